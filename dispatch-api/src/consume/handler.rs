//! `Handler`, which an application implements, and `Observer`, which is called for logs and
//! metrics.

use std::time::Duration;

use super::health::ConsumerHealth;
use crate::contract::source::delivery::{Received, Settlement};
use crate::contract::source::error::{SettleError, SourceError};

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
    ///
    /// A confirmed settlement other than `Ack` of a [last attempt](Received::is_last_attempt) sends
    /// the message to the dead-letter queue.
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

    /// Called when the consumer starts or stops consuming. For health checks, use
    /// [`health_changed`](Self::health_changed), which also covers handlers and settlements.
    ///
    /// Consuming starts when the source is opened or a receive succeeds. It stops at a `Config` or
    /// `Permanent` error, at the second consecutive failure of any class, and when the consumer
    /// ends.
    fn consuming(&self, _is_consuming: bool) {}

    /// Called when the consumer's health changes. Before the first call, the health is
    /// [`NotConsuming`](ConsumerHealth::NotConsuming).
    fn health_changed(&self, _health: ConsumerHealth) {}
}
