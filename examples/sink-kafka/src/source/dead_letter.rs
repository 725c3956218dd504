//! Moves messages that have used up their attempts to the dead-letter topic.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dispatch_api::SinkError;
use dispatch_api::consume::{SourceError, SourceMeter, SubscriptionPlan};
use dispatch_api::plugin::{ErrorChain, HostServices, RateLimitedLog};
use tokio::time::{Instant, sleep};

use super::Shared;
use super::record::StoredRecord;
use super::record_id::RecordId;
use crate::client_config::TopicClient;
use crate::options::is_topic;
use crate::retention::Retention;
use crate::writer::Writer;

/// The range of the backoff after a failed dead letter.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The dead-letter policy: the maximum number of deliveries of a message, and the topic to which it
/// is moved afterwards.
pub(super) struct DeadLetter {
    pub(super) max_attempts: u32,
    pub(super) topic: String,
    writer: Writer,
    timeout: Duration,
    failures: RateLimitedLog,
    /// Whether any dead letter has failed. Until then, a spent record is only being moved.
    has_failed: AtomicBool,
}

impl DeadLetter {
    /// Reads the policy from a plan, and validates it without contacting a broker.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if the policy is incomplete or cannot be applied to a Kafka topic.
    pub(super) fn from_plan(
        plan: &SubscriptionPlan,
        client: &TopicClient,
        services: &HostServices,
    ) -> Result<Option<Self>, SourceError> {
        let Some((max_attempts, topic)) = plan.redrive()? else {
            return Ok(None);
        };

        let (code, text) = match topic {
            _ if !is_topic(topic) => (
                "InvalidDeadLetter",
                "dead_letter is not a valid topic name: expected 1 to 249 ASCII letters, digits, \
                 dots, underscores and hyphens",
            ),
            _ if topic == client.topic => (
                "DeadLetterIsSource",
                "dead_letter must differ from the consumed topic",
            ),
            _ => {
                return Ok(Some(Self {
                    max_attempts,
                    topic: topic.to_owned(),
                    writer: Writer::for_copies(topic, client, services),
                    timeout: client.timeout,
                    failures: RateLimitedLog::new(),
                    has_failed: AtomicBool::new(false),
                }));
            }
        };
        Err(SourceError::config(code, text))
    }

    pub(super) async fn warn_of_compaction(&self, client: &TopicClient) {
        let retention = Retention::read(client, &self.topic, Instant::now() + self.timeout).await;
        if retention.is_some_and(|it| it.is_compacted) {
            tracing::warn!(
                topic = self.topic,
                "the dead-letter topic is compacted, so it keeps one dead letter per key and rejects \
                 those without a key: set cleanup.policy to delete"
            );
        }
    }

    /// Stores the record in the dead-letter topic, byte for byte.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Writer::store`].
    pub(super) async fn store(
        &self,
        record: &StoredRecord,
        meter: &SourceMeter,
    ) -> Result<(), SinkError> {
        let deadline = Instant::now() + self.timeout;
        let stored = self
            .writer
            .store(record.to_copy(), deadline)
            .await
            .map(drop);
        meter.dead_lettered(stored.as_ref().map_or_else(SinkError::code, |()| ""));
        self.has_failed.fetch_or(stored.is_err(), Ordering::Relaxed);
        stored
    }
}

impl Shared {
    pub(super) fn has_pending_dead_letters(&self) -> bool {
        let policy = self.dead_letter.as_ref();
        policy.is_some_and(|it| it.has_failed.load(Ordering::Relaxed))
            && self.context.offsets().buffer.has_spent()
    }

    /// Moves a record that has used up its attempts in the background, so that no receive waits for
    /// the dead-letter topic. The record stays uncommitted until its dead letter is stored.
    pub(super) fn dead_letter_later(
        self: &Arc<Self>,
        record_id: RecordId,
        record: Arc<StoredRecord>,
        delay: Duration,
    ) {
        if self.context.offsets().mark_spent(record_id) {
            // The record's key continues.
            self.context.wakeup.notify_one();
            self.runtime
                .spawn(move_spent(Arc::downgrade(self), record_id, record, delay));
        }
    }
}

/// Repeats a dead letter until it is stored, or until the subscription no longer holds the record.
async fn move_spent(
    subscription: Weak<Shared>,
    record_id: RecordId,
    record: Arc<StoredRecord>,
    mut delay: Duration,
) {
    loop {
        sleep(delay).await;
        let holder = subscription.upgrade();
        let Some(shared) = holder.filter(|it| it.context.offsets().is_held(record_id)) else {
            return;
        };
        let Some(policy) = &shared.dead_letter else {
            return;
        };

        let Err(error) = policy.store(&record, &shared.context.meter).await else {
            // If this commit fails, the subscription repeats it.
            drop(shared.commit(record_id));
            return shared.context.wakeup.notify_one();
        };

        if let Some(count) = policy.failures.due() {
            tracing::warn!(
                source = shared.settings.name,
                message_id = record.id,
                error = %ErrorChain(&error),
                count,
                "cannot store a dead letter, so the partition's offset does not advance; retrying"
            );
        }
        delay = (delay * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
    }
}
