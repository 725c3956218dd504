//! The search for the newest delivery of a lane that was never tried.
//!
//! An index of untried deliveries would cost every hook a write, and only failing lanes need it. A
//! claim therefore reads the lane backward, past the retries. It reads a bounded number of rows, and
//! the next claim skips those.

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

#[derive(Debug, Default)]
pub(super) struct Searches(HashMap<Lane, Skip>);

impl Searches {
    pub(super) fn skip(&self, lane: &Lane, now: i64) -> Skip {
        let skip = self.0.get(lane).filter(|skip| skip.is_current(now));
        skip.copied().unwrap_or(Skip::NOTHING)
    }

    /// Records that a delivery is pending at `place`, where a search may already have passed.
    pub(super) fn added(&mut self, sink: &SinkId, tenant: &str, place: Place) {
        self.0.retain(|lane, skip| {
            let is_skipped = skip.first < place && place.due <= skip.last_due;
            !(is_skipped && lane.sink == *sink && *lane.tenant == *tenant)
        });
    }

    /// Records that a search reached its bound at the retry `first`.
    pub(super) fn stopped(&mut self, lane: Lane, first: Place, now: i64) {
        self.0.retain(|_, skip| skip.is_current(now));
        let skip = Skip {
            first,
            last_due: first.due.max(now - RECENT_MS),
            read_at: now,
        };
        self.0.insert(lane, skip);
    }
}
