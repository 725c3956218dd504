//! What the results of requests say about the number of requests that may be in flight.

use std::time::Duration;

use tokio::time::Instant;

/// After this long without a timeout, the messages that timed out have been retried.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// The result of a request, as input for the adaptive concurrency limit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Feedback {
    Succeeded {
        departed: Instant,
    },
    TimedOut {
        departed: Instant,
    },
    Throttled {
        departed: Instant,
    },
    /// The request failed with another transient error.
    Failed {
        departed: Instant,
    },
    Nothing,
}

/// The latest request that timed out. Later successes tell an outage from a slow uplink.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastTimeout {
    pub(super) departed: Instant,
    pub(super) at: Instant,
    pub(super) bytes: usize,
}

impl LastTimeout {
    /// Returns how many such requests would finish in half of their timeout, if they shared a link
    /// that needs `latency` for `bytes`.
    pub(super) fn requests_in_time(&self, bytes: usize, latency: Duration) -> f64 {
        let share = (bytes as f64 / self.bytes as f64).min(1.0);
        (self.at - self.departed).div_duration_f64(2 * latency) * share
    }

    pub(super) fn is_past(&self, now: Instant) -> bool {
        now - self.at >= RETRY_TIME
    }
}
