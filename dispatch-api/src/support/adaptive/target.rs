//! The latency that an adaptive limit aims for, and the limit that follows from it.
//!
//! A baseline includes the requests that other senders have queued, because a measurement lowers only
//! one limit. If each sender aimed for a multiple of it, every measurement would multiply the queue.
//! Above [`LONG_BASELINE`], the target therefore exceeds the baseline by a margin that a queue does not
//! widen: a queue delays all requests alike, whereas a slow destination's latencies vary.
//!
//! `tests/it/endpoints/backlogs.rs` measures the effect of these constants.

use std::time::Duration;

use super::{INITIAL_LIMIT, Load, TOLERANCE};

/// The target latency is this multiple of the baseline, plus a margin for the host's own delays.
const FACTOR: f64 = 1.75;
pub(super) const MARGIN: Duration = Duration::from_millis(5);

const LONG_BASELINE: Duration = Duration::from_millis(250);
/// The margin above a long baseline is this, plus half of the latencies' spread.
const NARROW_MARGIN: Duration = Duration::from_millis(50);
/// A doubling would overshoot that margin so far that the others adopt the queue.
const CAREFUL_GROWTH: f64 = 1.15;

#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) latency: Duration,
    /// Up to this latency, no request seems to wait.
    unqueued: Duration,
    is_narrow: bool,
}

impl Target {
    /// Returns the target for latencies that vary as in `load`.
    pub(super) fn new(baseline: Duration, load: Load) -> Self {
        let (wide, margin) = (Self::wide(baseline), NARROW_MARGIN + load.spread / 2);
        match baseline > LONG_BASELINE && baseline + margin < wide.latency {
            true => Self {
                latency: baseline + margin,
                unqueued: baseline + margin / 3,
                is_narrow: true,
            },
            false => wide,
        }
    }

    /// Returns the target for latencies of any spread.
    pub(super) fn wide(baseline: Duration) -> Self {
        Self {
            latency: baseline.mul_f64(FACTOR) + MARGIN,
            unqueued: baseline.mul_f64(TOLERANCE) + MARGIN / 2,
            is_narrow: false,
        }
    }

    /// Returns the limit that follows a period with this load.
    pub(super) fn limit_after(self, load: Load, limit: f64, has_measured: bool) -> f64 {
        if load.latency <= self.unqueued {
            let is_careful = self.is_narrow && has_measured;
            return limit * if is_careful { CAREFUL_GROWTH } else { 2.0 };
        }

        let scale = self.latency.div_duration_f64(load.latency);
        if scale >= 1.0 {
            return (load.in_flight * scale).clamp(limit, limit * 2.0);
        }
        let lower = match self.is_narrow {
            // One of several senders has only a part of the queue, so it must give up more. The mean in
            // flight is too low for so small a step if the requests end in waves.
            true => limit * scale * scale,
            false => load.in_flight * scale,
        };
        lower.clamp(limit / 2.0, limit)
    }

    /// Returns the lowest limit that latency alone can cause. A few slow requests look like a queue,
    /// and would block a lower one, unless all requests are about equally slow.
    pub(super) fn least_limit(self, load: Load) -> f64 {
        match self.is_narrow && load.spread < load.latency / 2 {
            true => INITIAL_LIMIT as f64 / 2.0,
            false => INITIAL_LIMIT as f64,
        }
    }
}
