//! Lets the callers of a finished request run before the worker reads the next response.
//!
//! Responses tend to arrive in bursts. If the worker finished a whole burst at once, it would queue
//! up behind all those callers, and their next requests would leave late and as a larger burst.

use std::time::Duration;

use crate::support::runtime::{now, requeue};

/// On a busy runtime, a pause is long. The worker makes up for it by skipping one pause for each of
/// these periods, so it can finish at least 3,000 requests a second. A shorter period would also
/// count the callers' own work: the benchmark's case `bulk` loses 5% with 100 µs.
const TIME_PER_SKIP: Duration = Duration::from_micros(300);
/// If responses arrive more often than this on average, the worker's own speed limits the rate, and
/// pauses would lower it: by 15% in the benchmark's case `full-speed-small`.
const MIN_INTERVAL: Duration = Duration::from_micros(150);
/// A runtime that was idle for hours must not turn the pauses off.
const MAX_SKIPS: usize = 1_000;

#[derive(Default)]
pub(super) struct Pace {
    skips: usize,
}

impl Pace {
    /// Call it after a request that took `round_trip`, while `others` are still in flight.
    pub(super) async fn pause(&mut self, round_trip: Duration, others: usize) {
        if others == 0 || round_trip.div_duration_f64(MIN_INTERVAL) < others as f64 {
            return;
        }
        if self.skips > 0 {
            self.skips -= 1;
            return;
        }

        let began = now();
        requeue().await;
        let periods = (now() - began).div_duration_f64(TIME_PER_SKIP);
        self.skips = MAX_SKIPS.min(periods as usize);
    }
}
