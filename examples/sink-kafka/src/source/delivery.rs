//! A delivery of a record and its settlement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{Delivery, Received, SettleError, Settlement, SourceError};
use dispatch_api::message::Redelivery;
use tokio::time::Instant;

use super::Shared;
use super::record::StoredRecord;
use super::record_id::RecordId;

/// The delay before a record is redelivered after a failure other than its handler's.
pub(super) const REDELIVERY_DELAY: Duration = Duration::from_secs(1);

/// The shortest delay of a retry in place. It prevents a busy loop.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The longest retry delay that a consumer with `until_empty` waits for by itself.
const MAX_AWAITED_DELAY: Duration = Duration::from_secs(60);

/// The delivery of one record, which is in flight until it is settled or dropped.
#[derive(Debug)]
pub(super) struct KafkaDelivery {
    pub(super) shared: Arc<Shared>,
    pub(super) record_id: RecordId,
    pub(super) record: Arc<StoredRecord>,
    pub(super) received: Received,
    /// Whether the subscription has taken the record back, in which case `drop` must not put it back.
    pub(super) is_back: AtomicBool,
}

impl KafkaDelivery {
    /// Publishes the retry copy or dead letter that the settlement needs, if any, and then commits
    /// the record.
    async fn apply(&self, settlement: Settlement) -> Result<(), SettleError> {
        // A commit checks this itself.
        if settlement != Settlement::Ack && !self.shared.context.offsets().is_held(self.record_id) {
            return Err(SettleError::Lost(None));
        }

        let policy = self.shared.dead_letter.as_ref();
        match (
            settlement,
            policy.filter(|_| self.received.is_last_attempt()),
        ) {
            (Settlement::Ack, _) | (Settlement::Drop, None) => self.commit(false).await,
            (Settlement::Retry, None) => self.retry(Duration::ZERO).await,
            (Settlement::RetryAfter(delay), None) => self.retry(delay).await,
            (_, Some(policy)) => {
                if let Err(error) = policy.store(&self.record, &self.shared.context.meter).await {
                    self.is_back.store(true, Ordering::Relaxed);
                    let record = Arc::clone(&self.record);
                    self.shared
                        .dead_letter_later(self.record_id, record, REDELIVERY_DELAY);
                    return Err(error.into());
                }
                self.commit(true).await
            }
        }
    }

    async fn retry(&self, delay: Duration) -> Result<(), SettleError> {
        let (shared, record) = (&self.shared, &self.record);
        let next = shared.next_attempt(record, delay);
        let deadline = Instant::now() + shared.settings.client.timeout;

        let Some(retries) = &shared.retry_sink else {
            return self.retry_in_place(next, delay);
        };

        let copied = shared.copy_through(&*retries.sink, record, next.clone(), deadline);
        match copied.await {
            Ok(()) => {
                // The copy lies behind the reported end, and a quota can delay its fetch.
                if retries.is_own_topic {
                    let partition = self.record_id.partition;
                    shared.context.offsets().at_end.remove(&partition);
                }
                self.commit(true).await
            }
            Err(error) if error.code() == "NotRepeatable" => Err(error.into()),
            Err(error) => {
                // If the partition is lost, its new owner redelivers the record.
                let _ = self.retry_in_place(next, delay.max(REDELIVERY_DELAY));
                Err(error.into())
            }
        }
    }

    /// Buffers the record until its next attempt, and holds its key until it is done.
    fn retry_in_place(&self, next: Redelivery, delay: Duration) -> Result<(), SettleError> {
        let mut record = StoredRecord::clone(&self.record);
        record.redelivery = Some(next);
        record.is_postponed = delay > MAX_AWAITED_DELAY;
        self.is_back.store(true, Ordering::Relaxed);

        let mut offsets = self.shared.context.offsets();
        if !offsets.is_held(self.record_id) {
            return Err(SettleError::Lost(None));
        }
        // A receive applies the rest of a longer delay, from the record's mark.
        let due = Instant::now() + delay.clamp(MIN_RETRY_DELAY, REDELIVERY_DELAY);
        offsets.buffer.retry(self.record_id, due, Arc::new(record));
        self.shared.context.wakeup.notify_one();
        Ok(())
    }

    async fn commit(&self, is_copied: bool) -> Result<(), SettleError> {
        self.is_back.store(true, Ordering::Relaxed);
        let committed = self.shared.commit(self.record_id).await;
        committed.map_err(|error| after_partial_settlement(error, is_copied))
    }

    /// Schedules the record for redelivery after `delay`. Returns `false` if this member no longer
    /// holds the record.
    fn put_back(&self, delay: Duration) -> bool {
        let context = &self.shared.context;
        let (due, record) = (Instant::now() + delay, Arc::clone(&self.record));
        let is_back = context.offsets().put_back(self.record_id, due, record);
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

    async fn ack_deferred(self: Box<Self>) -> Result<(), SettleError> {
        if *self.shared.is_stopping.borrow() {
            return self.settle(Settlement::Ack).await;
        }

        self.is_back.store(true, Ordering::Relaxed);
        let result = self.shared.commit_later(self.record_id);
        let code = result.as_ref().map_or_else(SettleError::code, |()| "");
        self.shared.context.meter.settled("ack", code);
        result
    }

    fn make_last_attempt(&mut self) {
        let has_dead_letter = self.shared.dead_letter.is_some();
        self.received = self.received.clone().with_last_attempt(has_dead_letter);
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
