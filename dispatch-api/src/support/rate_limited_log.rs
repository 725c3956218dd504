//! Logs a repeated warning at most once a minute, with a count.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The minimum time between two log lines for one kind of warning.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limits one kind of warning to one log line per minute, and counts the suppressed occurrences.
///
/// A fault that affects every message of a busy sink then does not log a line per message.
///
/// Use one instance for each kind of failure, shared by all the code that can encounter it. It uses
/// Tokio's clock.
///
/// ```
/// # let _runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
/// use dispatch_api::plugin::RateLimitedLog;
///
/// static FOREIGN: RateLimitedLog = RateLimitedLog::new();
///
/// if let Some(count) = FOREIGN.due() {
///     tracing::warn!(count, "the response has entries that were not in the request");
/// }
/// assert_eq!(FOREIGN.due(), None);
/// ```
#[derive(Debug, Default)]
pub struct RateLimitedLog(Mutex<(Option<Instant>, u64)>);

impl RateLimitedLog {
    /// Creates a limiter that allows the next warning.
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new((None, 0)))
    }

    /// Counts one occurrence. If it should be logged, returns the number of occurrences since the
    /// last logged one, including this one. Otherwise returns `None`.
    pub fn due(&self) -> Option<u64> {
        // A panic cannot leave the two values inconsistent, so poisoning is ignored.
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (logged_at, count) = &mut *state;
        *count += 1;
        if logged_at.is_some_and(|logged_at| logged_at.elapsed() < LOG_INTERVAL) {
            return None;
        }
        *logged_at = Some(Instant::now());
        Some(std::mem::take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_warning_per_minute_is_logged_with_its_count() {
        let log = RateLimitedLog::new();
        assert_eq!(log.due(), Some(1));
        assert_eq!(log.due(), None);
        tokio::time::advance(LOG_INTERVAL - Duration::from_millis(1)).await;
        assert_eq!(log.due(), None);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(log.due(), Some(3));
        assert_eq!(log.due(), None);
    }
}
