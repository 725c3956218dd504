//! Decides which page of which backlog is moved next, and when a transfer has ended.
//!
//! A state machine without I/O or a clock. It works in rounds, in which each backlog gets a few
//! pages.
//!
//! A move takes four steps. Each step can be repeated, so a move continues after a crash.
//!
//! 1. A node stores the new routes as the next epoch, with a transfer for each backlog that leaves
//!    a sink. If the successor keeps order, no node claims from the old lane or the new one.
//! 2. Each node reads the epoch, waits for the writes that it routed earlier, and confirms the
//!    epoch.
//! 3. The leader moves the unclaimed deliveries in short transactions.
//! 4. The transfer ends when a scan that began after step 2 finds nothing to move.
//!
//! If the new sink keeps order or is a template, it receives nothing from the affected tenants
//! until the old requests have finished and the backlog has moved. The backlog is then sent first.
//! If a sink is removed without a successor, the route's other ordered sinks wait in the same way.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::iter::{once, repeat};
use std::ops::AddAssign;

use crate::model::{Cursor, OpenTransfer, Scope};

const PAGES_PER_ROUND: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Mover {
    scans: BTreeMap<Scope, Scan>,
    /// The backlogs that still get pages in this round.
    queue: VecDeque<Scope>,
}

/// The passes over one backlog. Its transfers end with a final pass that finds nothing to move.
#[derive(Debug, Default)]
struct Scan {
    transfers: Vec<OpenTransfer>,
    /// That of the newest transfer.
    epoch: i64,
    /// `None` between passes.
    cursor: Option<Cursor>,
    /// The pass began after all nodes had stopped adding to the backlog.
    is_final: bool,
    /// The pass has found nothing to move so far.
    is_clean: bool,
    pages_left: usize,
    tally: Tally,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) moved: usize,
    pub(crate) filtered: usize,
    pub(crate) dead_lettered: usize,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.moved += other.moved;
        self.filtered += other.filtered;
        self.dead_lettered += other.dead_lettered;
    }
}

/// A page to read and move.
pub(crate) struct Read {
    pub(crate) from: Scope,
    pub(crate) before: Option<Cursor>,
}

/// The result of a [`Read`].
pub(crate) struct Page {
    /// Absent after the last page.
    pub(crate) next: Option<Cursor>,
    /// No delivery had to leave, claimed or not.
    pub(crate) is_clean: bool,
    pub(crate) tally: Tally,
}

impl Mover {
    pub(crate) fn is_between_rounds(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether a pass has pages left.
    pub(crate) fn is_scanning(&self) -> bool {
        !self.queue.is_empty() || self.scans.values().any(|scan| scan.cursor.is_some())
    }

    /// `confirmed` is the epoch before which no node can still store a hook. `with_backlog` must
    /// have been read after it.
    pub(crate) fn begin_round(
        &mut self,
        open: &[OpenTransfer],
        confirmed: i64,
        with_backlog: &HashSet<i64>,
    ) {
        let mut earlier = std::mem::take(&mut self.scans);
        for open in open {
            let from = &open.transfer.from;
            let scan = self.scans.entry(from.clone()).or_insert_with(|| {
                self.queue.push_back(from.clone());
                Scan {
                    transfers: Vec::new(),
                    ..earlier.remove(from).unwrap_or_default()
                }
            });
            if open.epoch > scan.epoch {
                (scan.epoch, scan.is_final, scan.is_clean) = (open.epoch, false, false);
            }
            scan.transfers.push(open.clone());
        }

        self.queue.retain(|from| {
            let scan = self.scans.get_mut(from);
            scan.is_some_and(|scan| scan.begin_round(confirmed, with_backlog))
        });
    }

    /// The same until it is [recorded](Mover::record).
    pub(crate) fn next_read(&self) -> Option<Read> {
        let from = self.queue.front()?;
        Some(Read {
            from: from.clone(),
            before: self.scans.get(from)?.cursor.clone(),
        })
    }

    pub(crate) fn record(&mut self, page: Page) {
        let Some(scan) = self.queue.front().and_then(|from| self.scans.get_mut(from)) else {
            return;
        };
        scan.cursor = page.next;
        scan.is_clean &= page.is_clean;
        scan.tally += page.tally;
        scan.pages_left -= 1;
        if scan.cursor.is_none() || scan.pages_left == 0 {
            self.queue.pop_front();
        }
    }

    /// The transfers that can be closed at the end of a round, by id. The first of a backlog has its tally.
    pub(crate) fn finished(&self) -> Vec<(OpenTransfer, Tally)> {
        let scans = self.scans.iter();
        let (mut done, mut unfinished): (Vec<_>, Vec<_>) =
            scans.partition(|(_, scan)| scan.is_finished());
        // After A → B → C, the backlog of A goes straight to C, which must stay held for it.
        while let Some((_, earlier)) = unfinished.pop() {
            for to in earlier
                .transfers
                .iter()
                .filter_map(|open| open.transfer.to())
            {
                unfinished.extend(done.extract_if(.., |(from, _)| from.overlaps(&to)));
            }
        }

        let mut finished = Vec::new();
        for (_, scan) in done {
            let tallies = once(scan.tally).chain(repeat(Tally::default()));
            finished.extend(scan.transfers.iter().cloned().zip(tallies));
        }
        finished.sort_by_key(|(open, _)| open.id);
        finished
    }
}

impl Scan {
    /// Returns whether it has pages to read.
    fn begin_round(&mut self, confirmed: i64, with_backlog: &HashSet<i64>) -> bool {
        let is_confirmed = self.epoch <= confirmed;
        self.pages_left = PAGES_PER_ROUND;
        if !self
            .transfers
            .iter()
            .any(|it| with_backlog.contains(&it.id))
        {
            (self.cursor, self.is_final, self.is_clean) = (None, is_confirmed, true);
            return false;
        }

        // A finished one waits for another. After A → B → A each waits for the other, and passes that
        // kept restarting might never end in the same round.
        let restarts =
            self.cursor.is_none() && !self.is_finished() && (is_confirmed || !self.is_clean);
        if restarts {
            (self.is_final, self.is_clean) = (is_confirmed, true);
        }
        restarts || self.cursor.is_some()
    }

    fn is_finished(&self) -> bool {
        self.cursor.is_none() && self.is_final && self.is_clean
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Lane, SinkId, Transfer};

    /// Both lanes have deliveries that stay, as those of other sources do.
    #[test]
    fn the_transfers_of_a_swap_and_its_reversal_end_whatever_the_lengths_of_their_passes() {
        let transfer = |id, from: &str, to: &str| OpenTransfer {
            id,
            epoch: id,
            began_at: 0,
            transfer: Transfer {
                from: Scope::sink(&SinkId::from_text(from)),
                successor: Some(SinkId::from_text(to)),
                is_ordered: true,
            },
        };
        let open = [transfer(1, "a", "b"), transfer(2, "b", "a")];
        for pages in 1..=3 * PAGES_PER_ROUND as i64 {
            let mut mover = Mover::default();
            let mut run_round = |open: &[OpenTransfer], confirmed| {
                mover.begin_round(open, confirmed, &HashSet::from([1, 2]));
                while let Some(Read { from, before }) = mover.next_read() {
                    let left = before.map_or(pages, |cursor| cursor.hook) - 1;
                    mover.record(Page {
                        next: (left > 0).then(|| Cursor {
                            lane: Lane::new(&from.sink, &"acme".into()),
                            due: 0,
                            hook: left,
                        }),
                        is_clean: true,
                        tally: Tally::default(),
                    });
                }
                mover.finished().len()
            };
            run_round(&open[..1], 1);
            assert!((0..10).any(|_| run_round(&open, 2) == 2), "{pages} pages");
        }
    }
}
