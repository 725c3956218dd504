//! Requests and replies between the reference plugin and its in-memory broker.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::consume::{Lease, Received};
use dispatch_api::plugin::HostServices;
use dispatch_api::retry::{RETRY_AFTER_CEILING, throttle_after};
use dispatch_api::{Outcome, SinkError};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::conformance::{Operation, StoredMessage};

/// A request from a sink or a source to the broker.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub(super) host: String,
    pub(super) destination: String,
    pub(super) key_id: String,
    /// A proof of the secret that belongs to the key.
    pub(super) proof: String,
    pub(super) operation: Operation,
    /// The messages to store. Used only by a send.
    pub(super) entries: Vec<Entry>,
    /// The consumer group. Used only by a source.
    pub(super) group: String,
    /// The maximum number of messages to return. Used only by a receive.
    pub(super) max: usize,
    /// The time to wait for the first message. Used only by a receive.
    pub(super) wait: Duration,
    /// The duration of the lease or the delay, measured from now. Used only by a source.
    pub(super) time: Duration,
    /// The deliveries to settle or extend.
    pub(super) handles: Vec<Handle>,
}

/// One message of a request.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The id that identifies the entry within its request.
    pub(super) id: String,
    pub(super) message: StoredMessage,
}

/// Identifies one delivery of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    /// The message's number, which is counted across all queues of the broker.
    pub(super) message: u64,
    /// The number of this delivery of the message, starting at 1.
    pub(super) receive: u32,
}

/// The broker's reply, or the error with which the request failed.
pub(super) type Replied = Result<Reply, Refusal>;

#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The reply to a send.
    Results(Results),
    /// The reply to a receive, with the messages in order.
    Messages(Vec<Handed>),
    /// The result for each handle of the request, in order: success or an error code.
    Answers(Vec<Result<(), String>>),
    /// A reply that cannot be parsed.
    Garbage,
}

/// The results for the messages of a send.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    pub(super) stored: Vec<StoredEntry>,
    pub(super) failed: Vec<FailedEntry>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredEntry {
    pub(super) id: String,
    pub(super) message_id: String,
    pub(super) sequence: String,
    pub(super) body_digest: Option<String>,
    pub(super) attributes_digest: String,
}

#[derive(Clone, Debug)]
pub(super) struct FailedEntry {
    pub(super) id: String,
    pub(super) code: String,
}

/// A message that the broker delivers to a source.
#[derive(Clone, Debug)]
pub(super) struct Handed {
    /// The handle with which this delivery is settled.
    pub(super) handle: Handle,
    pub(super) message: StoredMessage,
    pub(super) sent_at: SystemTime,
    /// The end of the lease, or `None` in a log, where leases do not expire.
    pub(super) until: Option<Instant>,
    pub(super) body_digest: String,
    /// The delivery count. For a copy, it includes the deliveries of the original message.
    pub(super) count: u32,
}

impl Handed {
    pub(super) fn into_received(self, lease: Lease, max_attempts: Option<u32>) -> Received {
        let id = format!("message-{:08}", self.handle.message);
        Received::new(id, self.message.body, lease)
            .with_attributes(self.message.attributes)
            .with_group(self.message.key)
            .with_redelivery_count(Some(self.count))
            .with_last_attempt(max_attempts.is_some_and(|max| self.count >= max))
            .with_sent_at(Some(self.sent_at))
    }
}

/// An error from the broker, from the connection, or from an intermediary such as a proxy.
#[derive(Clone, Debug, Default)]
pub(super) struct Refusal {
    pub(super) code: String,
    /// The error page that an intermediary returned.
    pub(super) page: String,
    /// The hint that says when to retry.
    pub(super) retry_after: Option<String>,
    /// The target of a redirect.
    pub(super) location: Option<String>,
}

impl Refusal {
    pub(super) fn new(code: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            ..Self::default()
        }
    }

    /// Converts this error to the [`SinkError`] that the plugin reports.
    pub(super) fn into_error(self, destination: &str, services: &HostServices) -> SinkError {
        let at = |text: &str| format!("{text} (destination {destination})");
        let not_stored = Outcome::NotStored;
        match &*self.code {
            "DestinationMissing" | "AccessDenied" => {
                SinkError::config(self.code, at("create it, or allow the key, then replay"))
            }
            "UnknownKey" | "BadProof" => {
                SinkError::config("BadCredentials", at("correct key_id and secret"))
            }
            "Redirect" => SinkError::config(self.code, at("the broker points elsewhere")),
            "MessageTooLarge" | "InvalidAttribute" | "InvalidBody" | "InvalidKey" | "Gone" => {
                SinkError::permanent(self.code, at("the request is refused"))
            }
            // An expired key is transient because the next request reads the vault again.
            "ExpiredKey" | "Internal" => {
                SinkError::transient(not_stored, self.code, at("it failed"))
            }
            "QueueFull" => SinkError::transient(not_stored, self.code, at("the queue is full")),
            "NotSent" => SinkError::transient(not_stored, "ConnectionLost", at("no connection")),
            "ConnectionLost" | "Timeout" => {
                SinkError::transient(Outcome::Unknown, self.code, at("no reply"))
            }
            "Throttled" => {
                let hint = self.retry_after.as_deref();
                let pause = hint.and_then(|hint| parse_hint(hint, services.now()));
                let own = || throttle_after(std::num::NonZeroU32::MIN, services.draw());
                let pause = pause.unwrap_or_else(own);
                SinkError::retry_after(pause, not_stored, self.code, at("too much at once"))
            }
            _ => SinkError::transient(Outcome::Unknown, "ServiceError", at("it is not available")),
        }
    }
}

/// Parses a retry hint, which is either a whole or fractional number of seconds or an HTTP date.
fn parse_hint(hint: &str, now: SystemTime) -> Option<Duration> {
    let hint = hint.trim();
    let pause = if hint.starts_with(|first: char| first.is_ascii_digit()) {
        let seconds: f64 = hint.parse().ok()?;
        Duration::try_from_secs_f64(seconds.min(RETRY_AFTER_CEILING.as_secs_f64())).ok()?
    } else {
        let until = httpdate::parse_http_date(hint).ok()?;
        until.duration_since(now).unwrap_or_default()
    };
    Some(pause.min(RETRY_AFTER_CEILING))
}

/// Returns a message's size as the broker counts it: the body plus the attribute names and values.
pub(super) fn size_of(message: &StoredMessage) -> usize {
    let attributes = message.attributes.iter();
    let attributes = attributes.map(|(name, value)| name.len() + value.len());
    message.body.len() + attributes.sum::<usize>()
}

pub(super) fn body_digest(message: &StoredMessage) -> String {
    hex::encode(Sha256::digest(&message.body))
}

pub(super) fn attributes_digest(message: &StoredMessage) -> String {
    let mut digest = Sha256::new();
    for (name, value) in &message.attributes {
        for part in [name.as_bytes(), value] {
            digest.update(part.len().to_be_bytes());
            digest.update(part);
        }
    }
    hex::encode(digest.finalize())
}

/// A connection to the broker.
#[async_trait]
pub(super) trait Wire: Send + Sync + 'static {
    /// Sends a request and waits for the reply, however long it takes.
    async fn call(&self, request: Request) -> Replied;
}

#[async_trait]
impl<W: Wire + ?Sized> Wire for Arc<W> {
    async fn call(&self, request: Request) -> Replied {
        (**self).call(request).await
    }
}
