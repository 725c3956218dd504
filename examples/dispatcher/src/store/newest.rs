//! The searches for the untried deliveries of a lane whose oldest ones keep failing.
//!
//! An index of untried deliveries would cost every hook a write, and only failing lanes need it. A
//! search therefore reads past the retries: backward in a lane without order, and forward in a lane
//! with order. It reads a bounded number of rows, and the next search skips those.

use std::collections::HashMap;

use dispatch_api::__private::Candidate;

use crate::model::{Lane, Place, SinkId};

/// How many retries one claim reads.
pub(super) const MAX_RETRIES_READ: usize = if cfg!(test) { 100 } else { 10_000 };
/// The most recent rows are read again, because more may still be committed among them.
const RECENT_MS: i64 = 2_000;
/// The search then starts again, because another node can add to the rows that it skips.
const SKIP_MS: i64 = 60_000;

/// Describes a delivery for the turn of a retry.
pub(crate) fn candidate(place: Place, attempts: u32) -> Candidate<Place> {
    Candidate {
        place,
        number: place.hook.cast_unsigned(),
        attempts,
    }
}

/// A part of a lane that held only retries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Skip {
    pub(super) first: Place,
    pub(super) last_due: i64,
    read_at: i64,
}

impl Skip {
    const NOTHING: Self = Self {
        first: Place {
            due: i64::MIN,
            hook: i64::MIN,
        },
        last_due: i64::MIN,
        read_at: 0,
    };

    fn is_current(&self, now: i64) -> bool {
        (0..SKIP_MS).contains(&(now - self.read_at))
    }
}

/// Before this place, all unclaimed deliveries of an ordered lane are failed heads. Their order depends
/// on that, so only a store that sees every change of the lane can use it.
#[derive(Clone, Copy, Debug)]
struct Unblocked {
    from: Place,
    read_at: i64,
}

/// Where a backward search has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reached {
    Untried(Place),
    /// The retry at which it had read as many as it may.
    Bound(Place),
    Beginning,
}

#[derive(Debug, Default)]
pub(super) struct Searches {
    skips: HashMap<Lane, Skip>,
    unblocked: HashMap<Lane, Unblocked>,
}

impl Searches {
    pub(super) fn skip(&self, lane: &Lane, now: i64) -> Skip {
        let skip = self.skips.get(lane).filter(|skip| skip.is_current(now));
        skip.copied().unwrap_or(Skip {
            read_at: now,
            ..Skip::NOTHING
        })
    }

    /// Records that a delivery is pending at `place`, where a search may already have passed.
    pub(super) fn added(&mut self, sink: &SinkId, tenant: &str, place: Place) {
        if self.skips.is_empty() && self.unblocked.is_empty() {
            return;
        }

        let lane = Lane::new(sink, &tenant.into());
        let is_skipped = |skip: &Skip| skip.first <= place && place.due <= skip.last_due;
        if self.skips.get(&lane).is_some_and(is_skipped) {
            self.skips.remove(&lane);
        }
        if let Some(unblocked) = self.unblocked.get_mut(&lane) {
            unblocked.from = unblocked.from.min(place);
        }
    }

    /// Records that a backward search has found only retries after what it has reached.
    pub(super) fn passed_retries(&mut self, lane: Lane, reached: Reached, now: i64) {
        let (read_at, last_due) = (self.skip(&lane, now).read_at, now - RECENT_MS);
        let (first, read_at) = match reached {
            // A new hook must not replace what is known about the older rows.
            Reached::Untried(first) if first.due > last_due => return,
            // It may stay unclaimed, so the next search must read it again.
            Reached::Untried(Place { due, hook }) => (
                Place {
                    due,
                    hook: hook + 1,
                },
                read_at,
            ),
            // A search that is still under way must not start again.
            Reached::Bound(first) => (first, now),
            Reached::Beginning => (Skip::NOTHING.first, read_at),
        };

        if self.skips.len() == self.skips.capacity() {
            self.skips.retain(|_, skip| skip.is_current(now));
        }
        let last_due = last_due.max(first.due);
        self.skips.insert(
            lane,
            Skip {
                first,
                last_due,
                read_at,
            },
        );
    }

    /// Where a forward search can start.
    pub(super) fn unblocked_from(&self, lane: &Lane) -> Option<Place> {
        Some(self.unblocked.get(lane)?.from)
    }

    /// Records that a forward search has found only failed heads before `from`.
    pub(super) fn passed_heads(&mut self, lane: Lane, from: Place, now: i64) {
        if self.unblocked.len() == self.unblocked.capacity() {
            self.unblocked.retain(|_, it| now - it.read_at < SKIP_MS);
        }
        self.unblocked
            .insert(lane, Unblocked { from, read_at: now });
    }
}
