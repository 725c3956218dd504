//! Moves messages that have used up their attempts to the dead-letter topic.

use std::sync::Arc;

use dispatch_api::SinkError;
use dispatch_api::consume::{SourceError, SubscriptionPlan};
use tokio::time::Instant;

use super::record::StoredRecord;
use crate::client_config::TopicClient;
use crate::options::is_topic;
use crate::producer::Producers;

/// The dead-letter policy: the maximum number of deliveries of a message, and the topic to which it
/// is moved afterwards.
pub(super) struct DeadLetter {
    pub(super) max_attempts: u32,
    pub(super) topic: String,
    producers: Arc<Producers>,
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
        can_retry: bool,
    ) -> Result<Option<Self>, SourceError> {
        let Some((max_attempts, topic)) = plan.redrive()? else {
            return Ok(None);
        };

        let (code, text) = match topic {
            // Only a retry copy increases the delivery count. If the source cannot publish copies,
            // no message would ever reach `max_attempts`.
            _ if max_attempts > 1 && !can_retry => (
                "NoRetrySink",
                "max_attempts above 1 needs out_retry, because a Kafka record is retried by \
                 publishing a copy",
            ),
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
                    producers: Producers::new(topic, client.copy_producer()),
                }));
            }
        };
        Err(SourceError::config(code, text))
    }

    /// Stores the record in the dead-letter topic, byte for byte.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Producers::store`].
    pub(super) async fn store(
        &self,
        record: &StoredRecord,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let record = record.to_copy(None);
        self.producers.store(&record, deadline).await.map(drop)
    }
}
