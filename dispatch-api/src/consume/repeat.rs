//! Retries a settlement that has failed.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::contract::error::{ErrorClass, Outcome, SinkError};
use crate::contract::retry::throttle_after;
use crate::plugin::services::HostServices;

/// The maximum time for which a failed settlement is retried.
const SETTLEMENT_RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `settle`, and retries `Transient` and `RetryAfter` errors with a growing backoff.
///
/// Retries end at `until`, the time at which the message would be redelivered, and after one minute
/// at most. A settlement that may have taken effect is retried only if it `is_idempotent`, as an
/// acknowledgement is. For a delayed retry, use [`repeat_settlement_within`].
///
/// # Errors
///
/// Returns the error of the last attempt.
pub async fn repeat_settlement<F>(
    until: Option<Instant>,
    services: &HostServices,
    is_idempotent: bool,
    settle: impl Fn() -> F,
) -> Result<(), SinkError>
where
    F: Future<Output = Result<(), SinkError>>,
{
    let hidden_for = if is_idempotent {
        Duration::MAX
    } else {
        Duration::ZERO
    };
    repeat_settlement_within(until, services, hidden_for, settle).await
}

/// Like [`repeat_settlement`], for a settlement that keeps the message from other receivers for
/// `hidden_for`: the delay of a retry, or `Duration::MAX` for an acknowledgement.
///
/// Retries also end that long after the start of the first attempt that may have taken effect,
/// because another receiver may then have the message.
///
/// # Errors
///
/// Returns the error of the last attempt.
pub async fn repeat_settlement_within<F>(
    until: Option<Instant>,
    services: &HostServices,
    hidden_for: Duration,
    settle: impl Fn() -> F,
) -> Result<(), SinkError>
where
    F: Future<Output = Result<(), SinkError>>,
{
    let latest = Instant::now() + SETTLEMENT_RETRY_TIMEOUT;
    let latest = until.map_or(latest, |until| until.min(latest));
    let mut attempt = NonZeroU32::MIN;
    let mut visible_at = None;

    let mut began = Instant::now();
    let mut result = settle().await;
    while let Err(error) = result {
        if error.outcome() == Outcome::Unknown {
            visible_at = visible_at.or(began.checked_add(hidden_for));
        }

        let own = throttle_after(attempt, services.draw());
        let pause = match error.class() {
            ErrorClass::RetryAfter(asked) => own.max(asked),
            ErrorClass::Transient => own,
            ErrorClass::Config | ErrorClass::Permanent => return Err(error),
        };
        let end = visible_at.map_or(latest, |at: Instant| at.min(latest));
        if end.saturating_duration_since(Instant::now()) <= pause {
            return Err(error);
        }

        // Retries are rare, so their futures are boxed to keep this one small.
        Box::pin(sleep(pause)).await;
        attempt = attempt.saturating_add(1);
        began = Instant::now();
        result = match visible_at {
            // An attempt can wait in a batcher, and must not be sent late.
            Some(at) => Box::pin(timeout_at(at, settle()))
                .await
                .map_err(|_| error)?,
            None => settle().await,
        };
    }
    Ok(())
}
