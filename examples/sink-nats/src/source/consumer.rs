//! Finds or creates the durable JetStream consumer.

use std::time::Duration;

use dispatch_api::consume::SourceError;
use serde_json::json;
use tokio::time::Instant;

use super::Settings;
use super::api::{ConsumerApi, ConsumerConfig, ConsumerInfo, StreamInfo, nanos};

/// The `ack_wait` of a consumer that is created, unless it is configured.
const DEFAULT_ACK_WAIT: Duration = Duration::from_secs(30);

/// The most messages of a receive, whatever is asked for: each is held by a task.
const MAX_BATCH: usize = 256;

/// A consumer as a source uses it.
#[derive(Debug)]
pub(super) struct Durable {
    pub(super) ack_wait: Duration,
    pub(super) wait: Duration,
    pub(super) max_batch: usize,
    /// What it delivers; none: every subject.
    pub(super) filters: Vec<String>,
}

/// Finds the consumer, or creates it. One that is there is never changed.
///
/// # Errors
///
/// `Config` where the stream is missing, or the consumer is not what the options say or what a
/// source needs; or why the server could not be asked.
pub(super) async fn bind(api: &ConsumerApi, deadline: Instant) -> Result<Durable, SourceError> {
    let config = &*api.settings;
    let stream = api.stream(deadline).await?;
    let found = match api.consumer(deadline).await? {
        Some(found) => found,
        None => match create(api, stream, deadline).await? {
            Some(created) => created,
            // Somebody else was faster.
            None => api.consumer(deadline).await?.ok_or_else(|| {
                SourceError::transient(
                    "ConsumerUnavailable",
                    "another client keeps creating and deleting the durable consumer",
                )
            })?,
        },
    };
    checked(config, &found.config)
}

/// Restores the consumer that the source used before, or else creates one from the options.
async fn create(
    api: &ConsumerApi,
    stream: &StreamInfo,
    deadline: Instant,
) -> Result<Option<ConsumerInfo>, SourceError> {
    let Some(checkpoint) = api.checkpoint().clone() else {
        return Ok(api.create(&json!(wanted(&api.settings)), deadline).await?);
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

fn wanted(config: &Settings) -> ConsumerConfig {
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

/// What is needed of a consumer, and what the options say of it.
pub(super) fn checked(config: &Settings, found: &ConsumerConfig) -> Result<Durable, SourceError> {
    let mut filters = found.filter_subjects.clone();
    filters.extend(found.filter_subject.clone().filter(|it| !it.is_empty()));
    // With a backoff the server waits as long as that says, and another time each delivery.
    let ack_wait = found.backoff.iter().copied().min();
    let ack_wait = Duration::from_nanos(ack_wait.unwrap_or(found.ack_wait));
    let wanted_pending = config.max_ack_pending.map(i64::try_from);
    let problem = if found
        .deliver_subject
        .as_ref()
        .is_some_and(|to| !to.is_empty())
    {
        "is a push consumer: use a pull consumer or a new name".to_owned()
    } else if found.ack_policy != "explicit" {
        let policy = &found.ack_policy;
        format!("has ack_policy {policy}: use a consumer with `explicit` or a new name")
    } else if found.max_deliver > 0 {
        format!(
            "has max_deliver {}, which abandons messages without dead-lettering them: set it to \
             -1, and use max_attempts with dead_letter",
            found.max_deliver
        )
    } else if let Some(wanted) = &config.filter_subject
        && filters != [wanted.as_str()]
    {
        format!("delivers {filters:?}, but filter_subject is `{wanted}`")
    } else if config.ack_wait.is_some_and(|wanted| wanted != ack_wait) {
        let millis = ack_wait.as_millis();
        format!("has an ack_wait of {millis} ms, which differs from ack_wait_ms")
    } else if ack_wait.is_zero() {
        "has no ack_wait, so messages would be redelivered while being handled".to_owned()
    } else if let (Some(wanted), Some(has)) = (wanted_pending, found.max_ack_pending)
        && wanted != Ok(has)
    {
        format!("has a max_ack_pending of {has}, which differs from the option")
    } else {
        // 0 stands for none.
        let most = found.max_batch.filter(|max| *max > 0);
        let most = most.and_then(|max| usize::try_from(max).ok());
        let longest = found.max_expires.filter(|max| *max > 0);
        let longest = longest.map_or(config.wait, Duration::from_nanos);
        return Ok(Durable {
            ack_wait,
            wait: longest.min(config.wait),
            max_batch: most.unwrap_or(MAX_BATCH).min(MAX_BATCH),
            filters,
        });
    };
    Err(SourceError::config(
        "ConsumerDiffers",
        format!(
            "the durable consumer `{}` of `{}` {problem}; the source never changes an existing \
             consumer",
            config.durable, config.stream
        ),
    ))
}
