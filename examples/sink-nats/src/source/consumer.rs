//! Finds or creates the durable JetStream consumer.

use std::time::Duration;

use dispatch_api::consume::SourceError;
use serde::Deserialize as _;
use serde_json::json;
use tokio::time::Instant;

use super::api::{ConsumerApi, nanos, unexpected};
use super::dead_letter::{DeadLetter, Destination};
use super::durable::{Durable, check_consumer};
use super::info::{ConsumerConfig, ConsumerInfo};
use super::{Settings, warnings};
use crate::stream_info::StreamInfo;

/// The `ack_wait` of a new consumer if `ack_wait_ms` is not set.
const DEFAULT_ACK_WAIT: Duration = Duration::from_secs(30);
/// Waiting retries count toward this limit. With five attempts, it allows about 200 failing messages a
/// second.
const DEFAULT_MAX_ACK_PENDING: u64 = 100_000;

/// Finds or creates the consumer. An existing consumer is never changed.
///
/// # Errors
///
/// Returns a `Config` error if the stream is missing, if the consumer differs
/// from the options or is unsuitable for a source, or if the dead-letter subject is unusable. Also
/// fails if a request to the server fails.
pub(super) async fn bind(
    api: &ConsumerApi,
    dead_letter: Option<&DeadLetter>,
) -> Result<Durable, SourceError> {
    let deadline = api.deadline();
    let stream = api.stream(deadline).await?;
    let dead_letters = match dead_letter {
        Some(policy) => Some(policy.destination(api, deadline).await),
        None => None,
    };
    // An interest stream would discard its messages while the source waits for the dead-letter stream.
    let (dead_letters, postponed) = match dead_letters.transpose() {
        Err(error) if stream.config.retention == "interest" => (None, Err(error)),
        found => (found?, Ok(())),
    };
    let dead_letters = dead_letters.as_ref();

    let found = match api.consumer(deadline).await? {
        Some(found) => found,
        None => match create(api, stream, dead_letters, deadline).await? {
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
    postponed?;
    let durable = check_consumer(&api.settings, &found.config)?;
    if let Some(destination) = dead_letters {
        destination.check_unread(&api.settings.stream, &found.config)?;
    }

    warnings::log(api, &stream.config, &found.config, dead_letters, deadline).await;
    Ok(durable)
}

/// Restores the consumer that the source used before, or else creates one from the options.
async fn create(
    api: &ConsumerApi,
    stream: &StreamInfo,
    dead_letters: Option<&Destination<'_>>,
    deadline: Instant,
) -> Result<Option<ConsumerInfo>, SourceError> {
    let checkpoint = api.checkpoint().clone();
    let is_restored = checkpoint.is_some();
    let mut config = match checkpoint {
        Some(checkpoint) => checkpoint.into_config(stream),
        None => json!(new_consumer_config(&api.settings)),
    };

    // A consumer left by a refused start would conflict with the corrected options.
    if let Some(destination) = dead_letters {
        let planned = ConsumerConfig::deserialize(&config).map_err(unexpected)?;
        destination.check_unread(&api.settings.stream, &planned)?;
    }

    // The server, the account and the stream can each have a lower limit.
    let may_lower = !is_restored && api.settings.max_ack_pending.is_none();
    let created = loop {
        let rejection = match api.create(&config, deadline).await? {
            Ok(created) => break created,
            Err(rejection) => rejection,
        };
        let is_lower = |limit: &i64| may_lower && Some(*limit) < config["max_ack_pending"].as_i64();
        let limit = rejection.max_ack_pending().filter(is_lower);
        config["max_ack_pending"] = limit.ok_or_else(|| api.rejected(&rejection))?.into();
    };
    if is_restored && created.is_some() {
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
        max_ack_pending: i64::try_from(config.max_ack_pending.unwrap_or(DEFAULT_MAX_ACK_PENDING))
            .ok(),
        ..ConsumerConfig::default()
    }
}
