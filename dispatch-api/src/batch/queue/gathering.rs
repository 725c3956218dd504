//! Lets the callers of an ordering key return before its next request.
//!
//! A request locks its keys for a round trip. If it left with the first callers that send again, the
//! others would miss it, and the key would carry half as many entries. After a success, a lane
//! therefore stays locked, and *gathers* entries until each caller has had time to send its next.

use std::time::Duration;

use tokio::time::Instant;

use super::{LaneKey, Queue};

/// A lane gathers for at most its round trip divided by this, and for at most `MAX_WAIT`. That is the
/// cost to a key whose callers do not return.
const ROUND_TRIP_DIVISOR: u32 = 8;
const MAX_WAIT: Duration = Duration::from_millis(8);

/// The end of the wait, and a number that distinguishes equal ends.
pub(super) type GatheringId = (Instant, u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Gathering {
    id: GatheringId,
    /// The number of waiting entries that ends the wait.
    entries: usize,
}

impl<T> Queue<T> {
    /// Unlocks a lane once the callers of its `sent` entries have returned, or it has a full batch.
    pub(super) fn gather(&mut self, key: LaneKey, sent: usize, round_trip: Duration, now: Instant) {
        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };

        let wait = (round_trip / ROUND_TRIP_DIVISOR).min(MAX_WAIT);
        let id = (now + wait, self.gatherings);
        let entries = lane.waiting.len() + sent;
        self.gatherings += 1;
        lane.gathering = Some(Gathering { id, entries });
        if !self.end_gathering_if_complete(&key) {
            self.gathering.insert(id, key);
        }
    }

    /// Returns whether the lane was gathering, and is now unlocked.
    pub(super) fn end_gathering_if_complete(&mut self, key: &LaneKey) -> bool {
        let Some(lane) = self.lanes.get_mut(key) else {
            return false;
        };

        let is_complete = |gathering: &mut Gathering| {
            lane.waiting.len() >= gathering.entries.min(self.settings.max_entries.get())
                || lane.bytes >= self.settings.max_bytes
        };
        let Some(gathering) = lane.gathering.take_if(is_complete) else {
            return false;
        };
        self.gathering.remove(&gathering.id);
        self.unlock(key);
        true
    }

    /// Unlocks the lanes whose wait is over, and returns when the next wait ends.
    pub(super) fn end_gatherings(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let first = self.gathering.first_entry()?;
            let (until, _) = *first.key();
            if now < until {
                return Some(until);
            }

            let key = first.remove();
            if let Some(lane) = self.lanes.get_mut(&key) {
                lane.gathering = None;
            }
            self.unlock(&key);
        }
    }
}
