//! Checks that a consumer's configuration suits the source.

use std::time::Duration;

use dispatch_api::consume::SourceError;

use super::Settings;
use super::info::ConsumerConfig;

/// The maximum number of messages per receive. Each message needs a task that extends its lease.
const MAX_BATCH: usize = 256;

/// The effective settings of a validated consumer.
#[derive(Debug)]
pub(super) struct Durable {
    pub(super) ack_wait: Duration,
    pub(super) wait: Duration,
    /// The longest expiry that the server accepts for a pull.
    pub(super) max_expiry: Duration,
    pub(super) max_batch: usize,
    /// Whether the server repeats the original intervals between messages.
    pub(super) replays: bool,
}

/// Checks that a consumer meets the source's requirements and matches its options.
pub(super) fn check_consumer(
    config: &Settings,
    found: &ConsumerConfig,
) -> Result<Durable, SourceError> {
    let filters = found.filters();
    // A backoff list replaces `ack_wait` with a separate value for each delivery. Use the shortest.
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
        // 0 means no limit.
        let max_expiry = found.max_expires.filter(|max| *max > 0);
        let max_expiry = max_expiry.map_or(Duration::MAX, Duration::from_nanos);
        return Ok(Durable {
            ack_wait,
            wait: max_expiry.min(config.wait),
            max_expiry,
            max_batch: max_batch(found),
            replays: found.replays(),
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

fn max_batch(config: &ConsumerConfig) -> usize {
    // The server assigns a message to a pull before it waits to replay it, and only a pull for one
    // message stays open for long.
    if config.replays() {
        return 1;
    }

    // A pull for more than `max_ack_pending` would always wait for its expiry.
    let limits = [
        config.max_batch.and_then(|max| usize::try_from(max).ok()),
        config
            .max_ack_pending
            .and_then(|max| usize::try_from(max).ok()),
    ];
    let limits = limits.into_iter().flatten().filter(|max| *max > 0);
    limits.fold(MAX_BATCH, usize::min)
}
