//! The due times at which an ordered lane must be read, so that no delivery is overtaken.
//!
//! A cursor is not enough, because other nodes may have committed earlier deliveries since the last
//! poll. Reading the whole lane is too slow, because the index keeps the entries of finished and
//! parked deliveries until a vacuum. So a node keeps a snapshot, and a few spans of time per lane:
//!
//! > An unclaimed pending delivery is due within a span of its lane, or within a row of
//! > `lane_changes` that the snapshot does not see.
//!
//! `starts.sql` combines the two in the statement that reads the lane, and `next.sql` advances both.
//! A lane that the node has not read since its last full poll is read whole.
//!
//! A read that passes the failed heads has spans of its own, which need not include those. A head that
//! becomes a follower stays behind an older one, and its release is a change like any other.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use serde::{Deserialize, Serialize, Serializer};

use crate::model::{BLOCKED, Cursor, Lane, SinkId};

/// Each costs an index lookup. A lane typically has one each for heads, new hooks and retries.
const MAX_SPANS: usize = 4;
/// A longer list would cost each statement more than the changes of the other sinks do.
const MAX_LISTED_SINKS: usize = 64;

/// Disjoint and ascending ranges of due times. They are serialized as an `int8multirange`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spans(pub(crate) Vec<Range<i64>>);

impl Spans {
    fn all() -> Self {
        let mut spans = Self::default();
        spans.add(0..BLOCKED);
        spans
    }

    /// Beyond [`MAX_SPANS`], the smallest gap is filled.
    fn add(&mut self, new: Range<i64>) {
        let spans = &mut self.0;
        spans.insert(spans.partition_point(|span| span.start < new.start), new);
        loop {
            let gaps = spans.windows(2).map(|pair| pair[1].start - pair[0].end);
            match gaps.enumerate().min_by_key(|(_, gap)| *gap) {
                Some((index, gap)) if gap <= 0 || spans.len() > MAX_SPANS => {
                    let next = spans.remove(index + 1);
                    spans[index].end = spans[index].end.max(next.end);
                }
                _ => return,
            }
        }
    }
}

impl Serialize for Spans {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = |span: &Range<i64>| format!("[{},{})", span.start, span.end);
        let spans = Vec::from_iter(self.0.iter().map(text)).join(",");
        serializer.collect_str(&format_args!("{{{spans}}}"))
    }
}

/// The row that a full poll adds to `lane_changes`. If it is gone, so are the changes since: a crash
/// or a failover has emptied the table, and may have undone transactions.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Mark {
    /// A mark is valid only under the lease that wrote it. Changes may not be recorded without a lease.
    pub(crate) node: i64,
    pub(crate) xid: String,
    pub(crate) at: i64,
}

/// The snapshot for which the spans are complete, and the mark that proves that `lane_changes` has
/// every change since. `starts.sql` adds those changes to the spans.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Basis {
    #[serde(flatten)]
    pub(crate) mark: Option<Mark>,
    /// `None` while no lane has been read.
    pub(crate) snapshot: Option<String>,
    /// The sinks whose changes are needed. `None`: all.
    pub(crate) sinks: Option<BTreeSet<SinkId>>,
    /// Increases when spans are replaced, so that `advance` can detect an outdated result.
    #[serde(skip)]
    version: u64,
}

/// Where a statement starts to read a lane.
#[derive(Debug, Serialize)]
pub(crate) struct Start {
    #[serde(flatten)]
    pub(crate) cursor: Cursor,
    /// `None` if the lane keeps no order: it is read from the cursor on.
    pub(crate) spans: Option<Spans>,
    /// The sources whose deliveries this node leaves alone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) skipped: Vec<String>,
    /// Whether it passes the heads that have failed. It then skips no source.
    pub(crate) passes_heads: bool,
}

/// The result of `next.sql`.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Next {
    /// The spans that have an unclaimed pending delivery, from the first one on.
    pub(crate) found: Vec<SpanRow>,
    pub(crate) changed: Vec<SpanRow>,
    /// `None` if the changes are incomplete.
    pub(crate) snapshot: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct SpanRow {
    #[serde(flatten)]
    pub(crate) first: Cursor,
    pub(crate) until: i64,
}

impl SpanRow {
    fn span(&self) -> Range<i64> {
        self.first.due..self.until
    }
}

impl Next {
    /// The first unclaimed pending delivery of each lane that has one.
    pub(crate) fn into_cursors(mut self) -> HashMap<Lane, Cursor> {
        // Latest first, so that the earliest of a lane overwrites the others.
        self.found.sort_by_key(|row| -row.first.due);
        let cursors = self.found.into_iter().map(|row| row.first);
        cursors.map(|at| (at.lane.clone(), at)).collect()
    }
}

#[derive(Debug)]
struct KnownLane {
    spans: Spans,
    /// The spans need not include the deliveries of these sources.
    skipped: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct LaneSpans {
    basis: Basis,
    lanes: HashMap<Lane, KnownLane>,
    unblocked: HashMap<Lane, Unblocked>,
}

/// The spans of a lane's deliveries other than its failed heads.
#[derive(Debug)]
struct Unblocked {
    spans: Spans,
    /// Whether the lane has been read this way since the last full poll.
    is_used: bool,
}

impl LaneSpans {
    /// Forgets all lanes after a full poll, which also bounds their number. Without a mark, every
    /// lane is read whole.
    pub(crate) fn restart(&mut self, mark: Option<Mark>) {
        (self.lanes, self.unblocked) = Default::default();
        self.basis = Basis {
            mark,
            sinks: Some(BTreeSet::new()),
            snapshot: None,
            version: self.basis.version + 1,
        };
    }

    /// Replaces `restart` if no change has been lost since the last statement. The lanes with skipped
    /// sources or heads stay, because reading one whole would pass over all those deliveries again.
    pub(crate) fn renew(&mut self, mark: Mark) {
        self.lanes.retain(|_, known| !known.skipped.is_empty());
        self.unblocked
            .retain(|_, it| std::mem::take(&mut it.is_used));
        if self.is_empty() {
            return self.restart(Some(mark));
        }

        let lanes = self.lanes.keys().chain(self.unblocked.keys());
        let sinks = BTreeSet::from_iter(lanes.map(|lane| lane.sink.clone()));
        self.basis.sinks = Some(sinks).filter(|sinks| sinks.len() <= MAX_LISTED_SINKS);
        self.basis.mark = Some(mark);
        self.basis.version += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.unblocked.is_empty()
    }

    pub(crate) fn has_mark_of(&self, node: i64) -> bool {
        self.basis
            .mark
            .as_ref()
            .is_some_and(|mark| mark.node == node)
    }

    /// The basis for a statement. The caller must read it under the same lock as the statement's spans.
    pub(crate) fn basis(&self, node: i64) -> Basis {
        let mut basis = self.basis.clone();
        basis.mark.take_if(|mark| mark.node != node);
        basis
    }

    pub(crate) fn to_read(&self, start: &Start) -> Spans {
        let lane = &start.cursor.lane;
        match self.unblocked.get(lane).filter(|_| start.passes_heads) {
            Some(unblocked) => unblocked.spans.clone(),
            None => self.get(lane, &start.skipped),
        }
    }

    /// The spans for a read that skips these sources.
    fn get(&self, lane: &Lane, skipped: &[String]) -> Spans {
        let applies = |known: &&KnownLane| known.skipped.iter().all(|name| skipped.contains(name));
        let known = self.lanes.get(lane).filter(applies);
        known.map_or_else(Spans::all, |known| known.spans.clone())
    }

    /// Continues the last read of a lane.
    pub(crate) fn resume(&self, lane: &Lane) -> Start {
        let known = self.lanes.get(lane);
        let skipped = known.map(|known| known.skipped.clone()).unwrap_or_default();
        Start {
            cursor: Cursor {
                lane: lane.clone(),
                due: 0,
                hook: 0,
            },
            spans: Some(self.get(lane, &skipped)),
            skipped,
            passes_heads: false,
        }
    }

    /// Moves to the snapshot of a committed statement. Of concurrent statements that read lanes only the
    /// first counts, which is safe because older spans still hold with their snapshot.
    pub(crate) fn advance<'a>(
        &mut self,
        basis: &Basis,
        starts: impl IntoIterator<Item = &'a Start>,
        next: &Next,
    ) {
        let starts = starts.into_iter().filter(|start| start.spans.is_some());
        if basis.version != self.basis.version || next.snapshot.is_none() {
            // Otherwise `resume` would find a skipped delivery, and wake its lane at once.
            for start in starts.filter(|start| !start.skipped.is_empty()) {
                self.set(start, self.get(&start.cursor.lane, &start.skipped));
            }
            return;
        }

        // Wider spans still hold with the previous snapshot, so this outdates no running statement.
        for row in &next.changed {
            let lane = &row.first.lane;
            let all = self.lanes.get_mut(lane).map(|it| &mut it.spans);
            let unblocked = self.unblocked.get_mut(lane).map(|it| &mut it.spans);
            all.into_iter()
                .chain(unblocked)
                .for_each(|spans| spans.add(row.span()));
        }

        let mut found = HashMap::<&Lane, Spans>::new();
        for row in &next.found {
            found.entry(&row.first.lane).or_default().add(row.span());
        }
        for start in starts {
            self.set(start, found.remove(&start.cursor.lane).unwrap_or_default());
            self.basis.version += 1;
        }
        self.basis.snapshot.clone_from(&next.snapshot);
    }

    fn set(&mut self, start: &Start, spans: Spans) {
        let (lane, skipped) = (start.cursor.lane.clone(), start.skipped.clone());
        if let Some(sinks) = &mut self.basis.sinks {
            sinks.insert(SinkId::clone(&lane.sink));
        }
        self.basis
            .sinks
            .take_if(|sinks| sinks.len() > MAX_LISTED_SINKS);
        if start.passes_heads {
            let is_used = true;
            self.unblocked.insert(lane, Unblocked { spans, is_used });
        } else {
            self.lanes.insert(lane, KnownLane { spans, skipped });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane() -> Lane {
        Lane::new(&"main".into(), &"acme".into())
    }

    /// The result of a statement that found nothing.
    fn drained() -> Next {
        Next {
            snapshot: Some("1:1:".to_owned()),
            ..Next::default()
        }
    }

    #[test]
    fn a_concurrent_read_outdates_a_statement_but_a_poll_does_not() {
        for reads_a_lane in [false, true] {
            let mut known = LaneSpans::default();
            let (basis, start) = (known.basis(0), known.resume(&lane()));
            let other = known.resume(&Lane::new(&"audit".into(), &"acme".into()));
            known.advance(&basis, reads_a_lane.then_some(&other), &drained());
            known.advance(&basis, [&start], &drained());
            assert_eq!(known.get(&lane(), &[]).0.is_empty(), !reads_a_lane);
        }
    }

    #[test]
    fn skipped_sources_are_remembered_and_read_whole_once_they_return() {
        for next in [drained(), Next::default()] {
            let mut known = LaneSpans::default();
            let mut start = known.resume(&lane());
            start.skipped.push("orders".to_owned());
            known.advance(&known.basis(0), [&start], &next);
            assert_eq!(known.resume(&lane()).skipped, ["orders"]);
            assert_eq!(known.get(&lane(), &[]).0, Spans::all().0);
        }
    }
}
