//! A node's copy of the counts and last errors that all nodes share. It is read by its changes.

use std::collections::HashMap;

use tokio_postgres::Row;

use crate::activity::{Counts, LastError, LastHour, Stats};
use crate::model::{Result, SinkId};

/// Counting a larger inbox on every node would slow down its drain.
pub(super) const MAX_COUNTED_ENQUEUED: i64 = 10_000;
/// A sink whose counts are zero loses its rows after an hour, so an older copy is read again.
const MAX_AGE_MS: i64 = 1_800_000;
/// An error may be committed this long after its `changed_at`.
const ERROR_OVERLAP_MS: i64 = 15_000;

/// A server, and a time on its clock. A promoted standby may lack changes that the node has read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) server_started_at: i64,
    pub(super) at: i64,
}

/// What a node still has to read. The default is everything.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Changes {
    pub(super) after_revision: i64,
    pub(super) errors_since: i64,
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    read: Reading,
    revision: i64,
    /// The entry without a name only counts accepted hooks.
    sinks: HashMap<SinkId, SinkTotals>,
    errors: HashMap<SinkId, LastError>,
    enqueued: i64,
    counts: Counts,
}

#[derive(Debug, Default)]
struct SinkTotals {
    counts: Counts,
    accepted: LastHour,
    delivered: LastHour,
    dead: LastHour,
}

impl Totals {
    /// Includes the hooks in the inbox.
    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn has_uncounted_hooks(&self) -> bool {
        self.enqueued >= MAX_COUNTED_ENQUEUED
    }

    pub(super) fn is_newer(&self, sink: &SinkId, error: &LastError) -> bool {
        self.errors
            .get(sink)
            .is_none_or(|known| known.at < error.at)
    }

    pub(super) fn changes(&self, now: Reading) -> Changes {
        match self.is_continued_by(now) {
            true => Changes {
                after_revision: self.revision,
                errors_since: self.read.at - ERROR_OVERLAP_MS,
            },
            false => Changes::default(),
        }
    }

    fn is_continued_by(&self, now: Reading) -> bool {
        now.server_started_at == self.read.server_started_at
            && (0..MAX_AGE_MS).contains(&(now.at - self.read.at))
    }

    /// Takes the rows of `tallies.sql` and of `last_errors` that [`Totals::changes`] has asked for.
    pub(super) fn apply(
        &mut self,
        now: Reading,
        tallies: &[Row],
        errors: &[Row],
        enqueued: i64,
    ) -> Result<()> {
        let (mut changed, mut revision) = (HashMap::<_, SinkTotals>::new(), None);
        for row in tallies {
            let sink: SinkId = row.try_get("sink")?;
            changed.entry(sink).or_default().add(row)?;
            revision = revision.max(row.try_get::<_, Option<i64>>("revision")?);
        }

        if !self.is_continued_by(now) {
            *self = Self::default();
        }
        for row in errors {
            if let Ok(error) = serde_json::from_str(row.try_get("error")?) {
                self.errors.insert(row.try_get("sink")?, error);
            }
        }
        self.sinks.extend(changed);
        self.revision = self.revision.max(revision.unwrap_or(0));
        (self.read, self.enqueued) = (now, enqueued);

        self.counts = Counts {
            pending: enqueued,
            ..Counts::default()
        };
        for sink in self.sinks.values() {
            self.counts += sink.counts;
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> Stats {
        let mut summary = Stats::default();
        for (name, sink) in &self.sinks {
            summary.accepted.merge(&sink.accepted);
            summary.dead.merge(&sink.dead);
            if !name.as_str().is_empty() {
                let stats = summary.sinks.entry(name.clone()).or_default();
                stats.counts = sink.counts;
                stats.delivered.merge(&sink.delivered);
                stats.last_error = self.errors.get(name).cloned();
            }
        }
        if self.enqueued > 0 {
            let unrouted = summary.sinks.entry(SinkId::unrouted());
            unrouted.or_default().counts.pending += self.enqueued;
        }
        summary
    }
}

impl SinkTotals {
    fn add(&mut self, row: &Row) -> Result<()> {
        let number = |column| row.try_get::<_, i64>(column);
        self.counts += Counts {
            pending: number("pending")?,
            scheduled: number("scheduled")?,
            dead: number("dead")?,
        };
        for (hour, column) in [
            (&mut self.accepted, "accepted"),
            (&mut self.delivered, "delivered"),
            (&mut self.dead, "died"),
        ] {
            if let count @ 1.. = number(column)? {
                hour.add(number("minute")? * 60_000, count as u32);
            }
        }
        Ok(())
    }
}
