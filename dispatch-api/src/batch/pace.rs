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
/// A runtime that was idle for hours must not turn the pauses off.
const MAX_SKIPS: usize = 1_000;

#[derive(Default)]
pub(super) struct Pace {
    skips: usize,
}

impl Pace {
    pub(super) async fn pause(&mut self) {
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
