//! Finds or creates the durable JetStream consumer.

use std::time::Duration;

use dispatch_api::consume::SourceError;
use serde_json::json;
use tokio::time::Instant;

use super::Settings;
use super::api::{ConsumerApi, nanos};
use super::durable::{Durable, check_consumer};
use super::info::{ConsumerConfig, ConsumerInfo, StreamInfo};

/// The `ack_wait` of a new consumer if `ack_wait_ms` is not set.
const DEFAULT_ACK_WAIT: Duration = Duration::from_secs(30);

/// Finds or creates the consumer. An existing consumer is never changed.
///
/// # Errors
///
/// Returns a `Config` error if the stream is missing, or if the consumer differs from the options
/// or is unsuitable for a source. Also fails if a request to the server fails.
pub(super) async fn bind(api: &ConsumerApi, deadline: Instant) -> Result<Durable, SourceError> {
    let config = &*api.settings;
    let stream = api.stream(deadline).await?;
    let found = match api.consumer(deadline).await? {
        Some(found) => found,
        None => match create(api, stream, deadline).await? {
            Some(created) => created,
            // Another client created the consumer first.
            None => api.consumer(deadline).await?.ok_or_else(|| {
                SourceError::transient(
                    "ConsumerUnavailable",
                    "another client keeps creating and deleting the durable consumer",
                )
            })?,
        },
    };
    check_consumer(config, &found.config)
}

/// Restores the consumer that the source used before, or else creates one from the options.
async fn create(
    api: &ConsumerApi,
    stream: &StreamInfo,
    deadline: Instant,
) -> Result<Option<ConsumerInfo>, SourceError> {
    let Some(checkpoint) = api.checkpoint().clone() else {
        return Ok(api
            .create(&json!(new_consumer_config(&api.settings)), deadline)
            .await?);
    };
    let config = checkpoint.into_config(stream);
    let created = api.create(&config, deadline).await?;
    if created.is_some() {
        tracing::warn!(
            source = api.settings.name,
            start_sequence = config["opt_start_seq"].as_u64().unwrap_or(1),
            "recreated the deleted consumer with its last known configuration"
        );
    }
    Ok(created)
}

fn new_consumer_config(config: &Settings) -> ConsumerConfig {
    ConsumerConfig {
        durable_name: Some(config.durable.clone()),
        ack_policy: "explicit".to_owned(),
        ack_wait: nanos(config.ack_wait.unwrap_or(DEFAULT_ACK_WAIT)),
        max_deliver: -1,
        filter_subject: config.filter_subject.clone(),
        max_ack_pending: config
            .max_ack_pending
            .and_then(|messages| i64::try_from(messages).ok()),
        ..ConsumerConfig::default()
    }
}
