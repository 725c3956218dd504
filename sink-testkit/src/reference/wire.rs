//! Requests and replies between the reference plugin and its in-memory broker.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::plugin::HostServices;
use dispatch_api::retry::{RETRY_AFTER_CEILING, throttle_after};
use dispatch_api::{Outcome, SinkError};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::conformance::{Operation, StoredMessage};

/// What a sink or a source asks of the broker.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub(super) host: String,
    pub(super) destination: String,
    pub(super) key_id: String,
    /// A proof of the secret that belongs to the key.
    pub(super) proof: String,
    pub(super) operation: Operation,
    /// Of a send: the messages.
    pub(super) entries: Vec<Entry>,
    /// Of a source: who shares the messages.
    pub(super) group: String,
    /// Of a receive: the most messages.
    pub(super) max: usize,
    /// Of a receive: how long to wait for a first one.
    pub(super) wait: Duration,
    /// Of a source: how long messages are leased or delayed from now on.
    pub(super) time: Duration,
    /// The deliveries that are settled or extended.
    pub(super) handles: Vec<Handle>,
}

/// One message of a request.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Its name within the request.
    pub(super) id: String,
    pub(super) message: StoredMessage,
}

/// One delivery: which message, and the how-manieth of its deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    /// The message, counted from the first of the broker.
    pub(super) message: u64,
    /// The delivery, counted from 1.
    pub(super) receive: u32,
}

/// A reply, or why nothing was carried out.
pub(super) type Replied = Result<Reply, Refusal>;

#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// To a send.
    Results(Results),
    /// To a receive: messages, in order.
    Messages(Vec<Handed>),
    /// For each handle of the request, in order, whether it was carried out, or the error's code.
    Answers(Vec<Result<(), String>>),
    /// Not to be understood.
    Garbage,
}

/// What became of the messages of a send.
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

/// A message as it is handed out.
#[derive(Clone, Debug)]
pub(super) struct Handed {
    /// By what this delivery is settled.
    pub(super) handle: Handle,
    pub(super) message: StoredMessage,
    /// Until when it is leased; without end in a log.
    pub(super) until: Option<Instant>,
    pub(super) body_digest: String,
    /// How often it was delivered, with those of what it is a copy of.
    pub(super) count: u32,
}

/// An error of the broker, of a connection to it, or of something in between.
#[derive(Clone, Debug, Default)]
pub(super) struct Refusal {
    pub(super) code: String,
    /// What something in between wrote.
    pub(super) page: String,
    /// When to come back.
    pub(super) retry_after: Option<String>,
    /// Where else to go.
    pub(super) location: Option<String>,
}

impl Refusal {
    pub(super) fn new(code: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            ..Self::default()
        }
    }

    /// What the plugin makes of it.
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
            "MessageTooLarge" | "InvalidAttribute" | "InvalidKey" | "Gone" => {
                SinkError::permanent(self.code, at("the request is refused"))
            }
            // The next request asks the vault again.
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

/// A pause of seconds, whole or not, or until a date.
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

/// The size of a message as the broker counts it: body, and names and values of attributes.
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

/// A way to the broker.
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
