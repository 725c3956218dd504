//! Fills the batches for a destination that counts requests, once it has throttled one.
//!
//! Processes share the quota without knowing of each other, so each finds its own part of it.

use std::time::Duration;

use tokio::time::Instant;

/// It delays a lone entry by this much at most.
const MAX_INTERVAL: Duration = Duration::from_millis(250);
const HALF_LIFE: Duration = Duration::from_secs(10);

/// The interval between partial batches, which each round of throttles doubles.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spacing {
    interval: Duration,
    raised_at: Instant,
}

impl Spacing {
    /// Returns the spacing after a throttle of a request that departed then.
    pub(super) fn after_throttle(
        before: Option<Self>,
        base: Duration,
        departed: Instant,
        now: Instant,
    ) -> Self {
        if let Some(before) = before.filter(|it| departed < it.raised_at) {
            return before;
        }
        let current = before.map_or(base, |it| it.interval(now).max(base));
        Self {
            interval: (2 * current).min(MAX_INTERVAL),
            raised_at: now,
        }
    }

    pub(super) fn interval(self, now: Instant) -> Duration {
        let halvings = (now - self.raised_at).div_duration_f64(HALF_LIFE);
        self.interval.mul_f64((-halvings).exp2())
    }
}
