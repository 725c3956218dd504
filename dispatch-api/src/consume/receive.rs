//! Receives in a task of its own.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::delivery::Delivery;
use super::error::SourceError;

/// Receives for a [`Subscription`](super::Subscription) whose broker leases messages.
///
/// `receive_once` asks the broker once, and returns whether that brought nothing at all and the
/// deliveries that can be handed out. Where all that came was damaged or spent, it is called
/// again, until `patience` is over.
///
/// Runs in a task of its own, so it must be called within a tokio runtime: if the caller is gone
/// when messages come, they are given back at once, and not held until their leases end.
///
/// # Errors
///
/// Those of `receive_once`; `Transient`, code `ReceiveStopped`, when the runtime ends first.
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
