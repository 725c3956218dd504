//! A delivery of a record and its settlement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::SinkError;
use dispatch_api::consume::{Delivery, Received, SettleError, Settlement, SourceError};
use tokio::time::Instant;

use super::Shared;
use super::offsets::Place;
use super::record::StoredRecord;
use crate::errors;

/// The delay before a record that was dropped unsettled is redelivered. It prevents a busy loop.
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);

/// The delivery of one record, which is in flight until it is settled or dropped.
#[derive(Debug)]
pub(super) struct KafkaDelivery {
    pub(super) shared: Arc<Shared>,
    pub(super) place: Place,
    pub(super) record: Arc<StoredRecord>,
    pub(super) received: Received,
    /// Whether `give_back` has already put the record back, in which case `drop` must not.
    pub(super) is_back: AtomicBool,
}

impl KafkaDelivery {
    /// Publishes the retry copy or dead letter that the settlement needs, if any, and then commits
    /// the record.
    pub(super) async fn apply(&self, settlement: Settlement) -> Result<(), SettleError> {
        let shared = &self.shared;
        if !shared.context.offsets().is_held(self.place) {
            return Err(SettleError::Lost(None));
        }

        let deadline = Instant::now() + shared.settings.client.timeout;
        let policy = shared.dead_letter.as_ref();
        let policy = policy.filter(|_| self.received.is_last_attempt());
        let is_copied = match (settlement, policy) {
            (Settlement::Ack, _) | (Settlement::Drop, None) => false,
            (_, Some(policy)) => {
                let stored = policy.store(&self.record, deadline).await;
                let code = stored.as_ref().map_or_else(SinkError::code, |()| "");
                shared.context.meter.dead_lettered(code);
                stored?;
                true
            }
            (Settlement::RetryAfter(delay), None) => {
                shared.copy(&self.record, delay, deadline).await?;
                true
            }
            (Settlement::Retry, None) => {
                shared.copy(&self.record, Duration::ZERO, deadline).await?;
                true
            }
        };

        let committed = shared.commit(self.place).await;
        let committed = committed.unwrap_or_else(|_| Err(errors::timeout().into()));
        committed.map_err(|error| after_partial_settlement(error, is_copied))
    }

    /// Schedules the record for redelivery after `delay`. Returns `false` if this member no longer
    /// holds the record.
    fn put_back(&self, delay: Duration) -> bool {
        let context = &self.shared.context;
        let (due, record) = (Instant::now() + delay, Arc::clone(&self.record));
        let is_back = context.offsets().put_back(self.place, due, record);
        if is_back {
            context.wakeup.notify_one();
        }
        is_back
    }
}

/// Adjusts the error of a failed commit to reflect the effects that the settlement already had.
///
/// A rejected commit has an unknown outcome, because the record is marked as done and the next
/// commit of its partition will include it. A lost partition remains `Lost`, unless a copy was
/// published, which now exists in addition to the original.
fn after_partial_settlement(error: SettleError, is_copied: bool) -> SettleError {
    match error {
        SettleError::Refused(error) => SettleError::Unknown(error),
        SettleError::Lost(error) if is_copied => SettleError::Unknown(error.unwrap_or_else(|| {
            SourceError::transient(
                "NotAssigned",
                "the partition was reassigned after the copy was stored; the original is also \
                 redelivered",
            )
        })),
        other => other,
    }
}

#[async_trait]
impl Delivery for KafkaDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let result = self.apply(settlement).await;
        let code = result.as_ref().map_or_else(SettleError::code, |()| "");
        let meter = &self.shared.context.meter;
        meter.settled(settlement.as_str(), code);
        result
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        self.is_back.store(true, Ordering::Relaxed);
        let is_back = self.put_back(Duration::ZERO);
        is_back.then_some(()).ok_or(SettleError::Lost(None))
    }
}

impl Drop for KafkaDelivery {
    fn drop(&mut self) {
        if !self.is_back.load(Ordering::Relaxed) {
            // This has no effect if the record is done or its partition was lost.
            self.put_back(REDELIVERY_DELAY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_commit_after_a_copy_has_an_unknown_outcome() {
        let refused = || SettleError::Refused(SourceError::transient("BrokerError", ""));
        for (error, is_copied, expected) in [
            (refused(), false, "unknown"),
            (refused(), true, "unknown"),
            (SettleError::Lost(None), false, "lost"),
            (SettleError::Lost(None), true, "unknown"),
        ] {
            assert_eq!(
                after_partial_settlement(error, is_copied).as_str(),
                expected
            );
        }
    }
}
