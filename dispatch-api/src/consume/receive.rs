//! Receives in a task of its own.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::delivery::Delivery;
use super::error::SourceError;

/// Runs a receive in its own task, for a [`Subscription`](super::Subscription) whose broker leases
/// messages.
///
/// `receive_once` makes one request to the broker. It returns whether the response was empty, and
/// the usable deliveries. If all the messages in a response were corrupt or out of attempts, it is
/// called again, until `patience` has elapsed.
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
    patience: Duration,
    mut receive_once: impl FnMut() -> F + Send + 'static,
) -> Result<Vec<Box<dyn Delivery>>, SourceError>
where
    F: Future<Output = Result<(bool, Vec<Box<dyn Delivery>>), SourceError>> + Send,
{
    let latest = Instant::now() + patience;
    let (sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let received = loop {
            match receive_once().await {
                Ok((false, none)) if none.is_empty() && Instant::now() < latest => {}
                ended => break ended.map(|(_, deliveries)| deliveries),
            }
        };
        if let Err(Ok(deliveries)) = sender.send(received) {
            join_all(deliveries.into_iter().map(|delivery| delivery.give_back())).await;
        }
    });
    receiver.await.unwrap_or_else(|_| {
        Err(SourceError::transient(
            "ReceiveStopped",
            "the receive panicked, or its runtime shut down",
        ))
    })
}
