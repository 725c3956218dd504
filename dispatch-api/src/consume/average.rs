//! A moving average of durations.

use std::time::Duration;

/// A sample moves the average by this fraction of the difference.
pub(super) const SMOOTHING: u32 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Average(Option<Duration>);

impl Average {
    /// Returns `None` before the first sample.
    pub(super) fn get(self) -> Option<Duration> {
        self.0
    }

    pub(super) fn add(&mut self, sample: Duration) {
        self.0 = Some((self.0).map_or(sample, |it| it - it / SMOOTHING + sample / SMOOTHING));
    }

    /// Records that the true value is at most `bound`.
    pub(super) fn limit(&mut self, bound: Duration) {
        self.0 = Some(self.0.map_or(bound, |it| it.min(bound)));
    }
}
