//! Lets the callers of a finished request run before the worker finishes the next one.
//!
//! Responses tend to arrive in bursts. If the worker finished a whole burst at once, it would queue
//! up behind all those callers, and their next requests would leave late and as a larger burst.

use std::time::Duration;

use crate::support::runtime::{now, requeue};

/// On a busy runtime, a pause is long. The worker makes up for it by finishing one request without
/// a pause for each of these periods, so pauses allow about 3,000 requests a second. A shorter period
/// would also count the callers' own work, and the benchmark's case `bulk` loses 5% with 100 µs.
const TIME_PER_REQUEST: Duration = Duration::from_micros(300);

#[derive(Default)]
pub(super) struct Pace {
    /// The number of requests that may still finish without a pause.
    credit: usize,
}

impl Pace {
    /// Call it after finishing a request. `unfinished` counts the other requests.
    pub(super) async fn pause(&mut self, unfinished: usize) {
        if self.credit > 0 || unfinished == 0 {
            self.credit = self.credit.saturating_sub(1);
            return;
        }

        let began = now();
        requeue().await;
        let earned = (now() - began).div_duration_f64(TIME_PER_REQUEST);
        self.credit = unfinished.min(earned as usize);
    }
}
