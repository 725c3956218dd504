//! Receives in a task of its own.

use std::time::Duration;

use futures_util::future::{TryFutureExt as _, join_all};
use tokio::sync::oneshot;

use super::{Polled, poll_until_usable, receive_stopped};
use crate::contract::source::delivery::Delivery;
use crate::contract::source::error::SourceError;

/// Runs a receive in its own task. Prefer [`Poller`](super::Poller), which replaces this function:
/// with this function, a cancelled receive costs its messages an attempt.
///
/// `receive_once` makes one request to the broker. It returns whether the response was empty, and
/// the usable deliveries. If all the messages in a response were corrupt or out of attempts,
/// `receive_once` is called again, until `repeat_timeout` has elapsed since the first request. The
/// result is then an empty list. `repeat_timeout` only limits these repetitions, and never
/// interrupts a request.
///
/// If the caller has dropped the future when messages arrive, the task releases them immediately,
/// instead of holding them until their leases expire. This function must be called within a Tokio
/// runtime.
///
/// # Errors
///
/// Returns the errors of `receive_once`, or `Transient` with code `ReceiveStopped` if the task
/// panics or the runtime shuts down first.
pub async fn receive_detached<F>(
    repeat_timeout: Duration,
    mut receive_once: impl FnMut() -> F + Send + 'static,
) -> Result<Vec<Box<dyn Delivery>>, SourceError>
where
    F: Future<Output = Result<(bool, Vec<Box<dyn Delivery>>), SourceError>> + Send,
{
    let request = move || {
        receive_once().map_ok(|(is_empty, usable)| match is_empty && usable.is_empty() {
            true => Polled::Empty,
            false => Polled::Messages(usable),
        })
    };
    let (sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let received = poll_until_usable(repeat_timeout, request).await;
        if let Err(Ok(deliveries)) = sender.send(received) {
            join_all(deliveries.into_iter().map(|delivery| delivery.give_back())).await;
        }
    });
    receiver.await.unwrap_or_else(|_| Err(receive_stopped()))
}
