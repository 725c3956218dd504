//! `Handler`, which an application implements, and `Observer`, which is called for logs and
//! metrics.

use std::time::Duration;

use super::delivery::{Received, Settlement};
use super::error::{SettleError, SourceError};
use crate::error::ErrorChain;
use crate::rate_limited_log::RateLimitedLog;

/// Application code that handles deliveries.
///
/// This trait is implemented for every `Fn(Received) -> impl Future<Output = Settlement>`.
pub trait Handler: Send + Sync + 'static {
    /// Handles one delivery, and returns how to settle it.
    ///
    /// The future is dropped without notice when the handler times out and at the consumer's
    /// shutdown deadline. Use [`Received::lease`] to detect a lost lease.
    fn handle(&self, received: Received) -> impl Future<Output = Settlement> + Send;
}

impl<F, R> Handler for F
where
    F: Fn(Received) -> R + Send + Sync + 'static,
    R: Future<Output = Settlement> + Send,
{
    fn handle(&self, received: Received) -> impl Future<Output = Settlement> + Send {
        self(received)
    }
}

/// Receives a consumer's events, for logs and metrics.
///
/// The methods must return immediately. A panic in one of them is ignored.
pub trait Observer: Send + Sync + 'static {
    /// Called after each settlement, including one that is not known to have taken effect.
    fn settled(
        &self,
        _received: &Received,
        _settlement: Settlement,
        _result: Result<(), &SettleError>,
    ) {
    }

    /// Called when a handler panics. The delivery is retried.
    fn handler_panicked(&self, _received: &Received) {}

    /// Called when a handler times out. The delivery is retried.
    fn handler_timed_out(&self, _received: &Received) {}

    /// Called when a receive or an attempt to open the source fails. `in_a_row` counts consecutive
    /// failures, and `pause` is the delay before the next attempt.
    fn receive_failed(&self, _error: &SourceError, _in_a_row: u64, _pause: Duration) {}

    /// Called when a receive succeeds after `failures` consecutive failures.
    fn receive_recovered(&self, _failures: u64) {}

    /// Called when the consumer starts or stops consuming, for health checks.
    ///
    /// It starts when the source is opened or a receive succeeds. It stops at a `Config` or
    /// `Permanent` error, at the second consecutive failure of any class, and when the consumer
    /// ends.
    fn consuming(&self, _is_consuming: bool) {}
}

/// The default observer of a [`Consumer`](super::Consumer), which logs failures through `tracing`
/// at a limited rate.
///
/// It logs a warning at the first, second, fourth (and so on) consecutive failed receive, and
/// another when receiving recovers. Handler panics, handler timeouts and unconfirmed settlements
/// are each logged as a warning at most once a minute, with a count. Payloads are never logged.
#[derive(Debug, Default)]
pub struct LogObserver {
    panicked: RateLimitedLog,
    timed_out: RateLimitedLog,
    unsettled: RateLimitedLog,
}

impl LogObserver {
    /// Creates an observer.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl Observer for LogObserver {
    fn settled(
        &self,
        received: &Received,
        settlement: Settlement,
        result: Result<(), &SettleError>,
    ) {
        if let Err(error) = result
            && let Some(count) = self.unsettled.due()
        {
            tracing::warn!(
                message_id = received.id(),
                settlement = settlement.as_str(),
                count,
                error = %ErrorChain(error),
                "a settlement was not confirmed; the message may be redelivered"
            );
        }
    }

    fn handler_panicked(&self, received: &Received) {
        if let Some(count) = self.panicked.due() {
            tracing::warn!(
                message_id = received.id(),
                count,
                "a handler panicked; its message will be retried"
            );
        }
    }

    fn handler_timed_out(&self, received: &Received) {
        if let Some(count) = self.timed_out.due() {
            tracing::warn!(
                message_id = received.id(),
                count,
                "a handler exceeded handler_timeout; its message will be retried"
            );
        }
    }

    fn receive_failed(&self, error: &SourceError, in_a_row: u64, pause: Duration) {
        if in_a_row.is_power_of_two() {
            tracing::warn!(
                in_a_row,
                pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
                error = %ErrorChain(error),
                "cannot receive; retrying"
            );
        }
    }

    fn receive_recovered(&self, failures: u64) {
        tracing::warn!(failures, "receiving again");
    }
}
