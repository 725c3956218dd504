//! Keeps a key in order at a sink whose own queue does not do so.
//!
//! Such a sink cannot return the deliveries behind a failed one, so all that are in flight together
//! should have the same result. They form a *wave*: they start at nearly the same time, so that an
//! outage fails them all. Later sends wait until the wave has ended.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// A delivery joins a wave only while the oldest one in flight is younger than this.
///
/// Sends that start together never start at the same instant. Without this allowance, callers that
/// send in a loop would split into two waves that alternate, at half the rate. With a shorter round
/// trip, no send waits at all. The cost is that a wave fails in part if an outage ends between the
/// timeouts of its first and its last delivery.
const MAX_SPREAD: Duration = Duration::from_millis(10);

/// How many sends of a key may be in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WaveSize {
    One,
    #[default]
    Unlimited,
}

/// The deliveries of one key that are in flight.
#[derive(Default)]
pub(super) struct Wave {
    /// The number of each delivery's send, and its start. The oldest is first.
    deliveries: VecDeque<(u64, Instant)>,
    size: WaveSize,
    /// After a failure, one send at a time finds out whether the key has recovered. The outage
    /// could otherwise end in the middle of a wave, and the key would take other keys' capacity.
    pub(super) is_failing: bool,
}

impl Wave {
    /// Applies a sink's size until the wave has ended.
    pub(super) fn limit(&mut self, size: WaveSize) {
        self.size = match self.deliveries.is_empty() {
            true => size,
            false => size.min(self.size),
        };
    }

    /// Whether a delivery of this send may start. Its deliveries to other sinks do not count.
    pub(super) fn admits(&self, number: u64) -> bool {
        let oldest = self.deliveries.iter().find(|(it, _)| *it != number);
        oldest.is_none_or(|(_, started)| {
            self.size == WaveSize::Unlimited && !self.is_failing && started.elapsed() < MAX_SPREAD
        })
    }

    pub(super) fn enter(&mut self, number: u64, now: Instant) {
        self.deliveries.push_back((number, now));
    }

    pub(super) fn leave(&mut self, number: u64) {
        if let Some(index) = self.deliveries.iter().position(|(it, _)| *it == number) {
            self.deliveries.remove(index);
        }
    }
}
