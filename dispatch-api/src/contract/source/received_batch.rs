//! `Batch`: deliveries that are handled and settled together.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, vec};

use futures_util::future::join_all;
use tokio::task::unconstrained;

use super::delivery::{Delivery, Received, Settlement};
use super::error::{SettleError, SourceError};
use crate::contract::error::ErrorClass;

/// Messages that were received together. Their leases are extended while the batch is held.
///
/// Settle the batch in one call, or iterate over it to get each message's [`Delivery`]. Dropping it
/// acknowledges nothing: its messages are redelivered when their leases expire. If the future of a
/// settlement is dropped, each message may or may not be settled.
///
/// The messages of a FIFO group are in order. If you retry one, also retry the later ones of its
/// group.
#[must_use = "the messages are redelivered unless the batch is acknowledged"]
pub struct Batch {
    messages: Vec<Received>,
    /// Never locked. It makes the batch `Sync`, which a delivery is not.
    deliveries: Mutex<Vec<Box<dyn Delivery>>>,
}

impl Batch {
    pub(crate) fn new(deliveries: Vec<Box<dyn Delivery>>) -> Self {
        Self {
            messages: deliveries.iter().map(|it| it.received().clone()).collect(),
            deliveries: Mutex::new(deliveries),
        }
    }

    /// Returns the messages.
    #[must_use]
    pub fn messages(&self) -> &[Received] {
        &self.messages
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether the batch has no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Acknowledges every message, which deletes it.
    ///
    /// # Errors
    ///
    /// See [`Batch::settle`].
    pub async fn ack(self) -> Result<(), SourceError> {
        self.settle(|_| Settlement::Ack).await
    }

    /// Requests redelivery of every message after at least `delay`, which may be zero.
    ///
    /// # Errors
    ///
    /// See [`Batch::settle`].
    pub async fn retry_after(self, delay: Duration) -> Result<(), SourceError> {
        self.settle(|_| Settlement::RetryAfter(delay)).await
    }

    /// Calls `choose` for each message in order, and then carries out all settlements.
    ///
    /// # Errors
    ///
    /// Fails if any settlement is not known to have taken effect. The error lists the ids of those
    /// messages, and its source is the first [`SettleError`]. The other messages are settled.
    pub async fn settle(
        mut self,
        choose: impl FnMut(&Received) -> Settlement,
    ) -> Result<(), SourceError> {
        let messages = std::mem::take(&mut self.messages);
        let choices = Vec::from_iter(messages.iter().map(choose));
        let last_ack = choices.iter().rposition(|it| *it == Settlement::Ack);

        // Deferred acks fill their requests, and the last ack sends the remainder. It must start
        // last, so Tokio's budget must not postpone an earlier one.
        let mut settlements = Vec::with_capacity(choices.len());
        for (index, delivery) in self.into_iter().enumerate() {
            settlements.push(match choices[index] {
                Settlement::Ack if Some(index) != last_ack => delivery.ack_deferred(),
                choice => delivery.settle(choice),
            });
        }
        let results = unconstrained(join_all(settlements)).await;

        summarize(&messages, &results)
    }
}

fn summarize(
    messages: &[Received],
    results: &[Result<(), SettleError>],
) -> Result<(), SourceError> {
    let Some(first) = results.iter().find_map(|it| it.as_ref().err()) else {
        return Ok(());
    };
    let class = match first {
        SettleError::Lost(_) => ErrorClass::Permanent,
        SettleError::Refused(cause) | SettleError::Unknown(cause) => cause.class(),
    };

    let failed = messages.iter().zip(results).filter(|(_, it)| it.is_err());
    let ids = Vec::from_iter(failed.map(|(message, _)| message.id()));
    let text = format!(
        "cannot settle {} of {} messages, which may be delivered again: {}",
        ids.len(),
        messages.len(),
        ids.join(", ")
    );
    Err(SourceError::new(class, first.code().to_owned(), text).with_source(first.clone()))
}

impl IntoIterator for Batch {
    type Item = Box<dyn Delivery>;
    type IntoIter = vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        let deliveries = self.deliveries.into_inner();
        deliveries
            .unwrap_or_else(PoisonError::into_inner)
            .into_iter()
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Batch").field(&self.messages).finish()
    }
}
