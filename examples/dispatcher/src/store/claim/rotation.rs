//! Remembers which lanes were chosen while more were due than one claim reads.
//!
//! Due times alone would starve the newer lanes: reading a lane that a peer owns does not advance
//! it, and every poll restores its cursor.

use std::collections::HashMap;

use crate::model::Lane;

/// A lane is forgotten once this many claims have not chosen it.
const REMEMBERED_CLAIMS: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct Rotation {
    claims: u64,
    chosen_in: HashMap<Lane, u64>,
}

impl Rotation {
    /// The number of the last recorded claim that chose the lane.
    pub(super) fn last_chosen(&self, lane: &Lane) -> Option<u64> {
        self.chosen_in.get(lane).copied()
    }

    pub(super) fn record(&mut self, chosen: impl Iterator<Item = Lane>) {
        self.claims += 1;
        let current = self.claims;
        self.chosen_in.extend(chosen.map(|lane| (lane, current)));

        if current.is_multiple_of(REMEMBERED_CLAIMS) {
            self.chosen_in
                .retain(|_, claim| current - *claim < REMEMBERED_CLAIMS);
        }
    }
}
