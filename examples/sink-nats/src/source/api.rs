//! Requests to the JetStream API and acknowledgements, over the shared connection.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::consume::SourceMeter;
use dispatch_api::plugin::HostServices;
use dispatch_api::{ErrorClass, SinkError};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::Settings;
use super::checkpoint::Checkpoint;
use super::durable::checked;
use super::identity::Identity;
use super::info::{ConsumerInfo, StreamInfo};
use crate::connection::Outgoing;
use crate::errors::{self, Refusal};
use crate::link::Link;
use crate::stream;

/// There is no consumer of this name.
const NO_CONSUMER: u32 = 10014;
/// A consumer of this name was created by somebody else meanwhile.
const CONSUMER_EXISTS: u32 = 10148;

/// How long a pull may stay silent after its expiry before the server is asked.
const EXPIRY_MARGIN: Duration = Duration::from_millis(100);

pub(super) const STREAM_NOT_FOUND: &str = "StreamNotFound";

/// The JetStream API of one consumer of one stream.
#[derive(Debug)]
pub(crate) struct ConsumerApi {
    pub(super) link: Arc<Link>,
    pub(super) settings: Arc<Settings>,
    pub(super) services: HostServices,
    pub(super) meter: SourceMeter,
    pub(super) identity: Identity,
    /// The stream as it was when the source was opened.
    pub(super) stream: OnceLock<StreamInfo>,
    /// Shared by all subscriptions of the source.
    pub(super) checkpoint: Arc<Mutex<Option<Checkpoint>>>,
}

/// Where a message is acknowledged.
#[derive(Clone, Debug)]
pub(super) struct ReplyTo {
    pub(super) subject: Arc<str>,
    /// [`Identity::deletions`] when the message arrived.
    pub(super) deletions: u64,
}

impl ConsumerApi {
    pub(super) fn checkpoint(&self) -> MutexGuard<'_, Option<Checkpoint>> {
        self.checkpoint
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The moment by which a request that starts now has to be answered.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.timeout
    }

    /// The consumer in the API's subjects.
    fn path(&self) -> String {
        format!("{}.{}", self.settings.stream, self.settings.durable)
    }

    /// Looks up the stream when the source is opened.
    pub(super) async fn stream(&self, deadline: Instant) -> Result<&StreamInfo, SinkError> {
        let subject = format!("STREAM.INFO.{}", self.settings.stream);
        let found = self.api(&subject, Bytes::new(), deadline).await?;
        let found = found.map_err(|no| self.refused(&no))?;
        let stream = serde_json::from_value(found).map_err(unexpected)?;
        Ok(self.stream.get_or_init(|| stream))
    }

    /// The consumer; `None` where there is none of the name.
    pub(super) async fn consumer(
        &self,
        deadline: Instant,
    ) -> Result<Option<ConsumerInfo>, SinkError> {
        let subject = format!("CONSUMER.INFO.{}", self.path());
        let found = self
            .info_unless(NO_CONSUMER, &subject, Bytes::new(), deadline)
            .await;
        let is_deleted = match &found {
            Ok(info) => info.is_none(),
            Err(error) => error.code() == STREAM_NOT_FOUND,
        };
        if is_deleted {
            self.identity.deleted();
        }
        found
    }

    /// Creates the consumer, and never changes one that exists; `None` where there is one of the
    /// name already, of another configuration.
    pub(super) async fn create(
        &self,
        config: &Value,
        deadline: Instant,
    ) -> Result<Option<ConsumerInfo>, SinkError> {
        let mut subject = format!("CONSUMER.CREATE.{}", self.path());
        if let Some(filter) = config["filter_subject"].as_str()
            && !filter.is_empty()
        {
            subject = format!("{subject}.{filter}");
        }
        // Servers know the action from 2.10 on.
        let stream = &self.settings.stream;
        let request = json!({"stream_name": stream, "config": config, "action": "create"});
        self.info_unless(CONSUMER_EXISTS, &subject, request.to_string(), deadline)
            .await
    }

    /// The consumer that an answer tells of; `None` for this refusal.
    async fn info_unless(
        &self,
        none: u32,
        subject: &str,
        request: impl Into<Bytes>,
        deadline: Instant,
    ) -> Result<Option<ConsumerInfo>, SinkError> {
        let asked = Instant::now();
        match self.api(subject, request, deadline).await? {
            Ok(found) => {
                let info = ConsumerInfo {
                    raw_config: Map::deserialize(&found["config"]).map_err(unexpected)?,
                    ..ConsumerInfo::deserialize(&found).map_err(unexpected)?
                };
                self.identity.found(&info.created, asked);
                // A consumer that the source rejects must not return when an operator deletes it.
                if let Some(stream) = self.stream.get()
                    && checked(&self.settings, &info.config).is_ok()
                {
                    *self.checkpoint() = Some(Checkpoint::new(stream, &info));
                }
                Ok(Some(info))
            }
            Err(refusal) if refusal.err_code == none => Ok(None),
            Err(refusal) => Err(self.refused(&refusal)),
        }
    }

    /// The streams that take a subject.
    pub(super) async fn streams_of(
        &self,
        subject: &str,
        deadline: Instant,
    ) -> Result<Vec<String>, SinkError> {
        let request = json!({"subject": subject}).to_string();
        let found = self.api("STREAM.NAMES", request, deadline).await?;
        let mut found = found.map_err(|no| self.refused(&no))?;
        let streams: Option<_> =
            serde_json::from_value(found["streams"].take()).map_err(unexpected)?;
        Ok(streams.unwrap_or_default())
    }

    /// Pulls up to `max` messages, and hands over each as it comes.
    pub(super) async fn pull(
        &self,
        max: usize,
        wait: Duration,
        take: &(dyn Fn(async_nats::Message) + Send + Sync),
    ) -> Result<(), SinkError> {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}", self.path());
        // What is there, or else the first that comes before it expires.
        let request = json!({"batch": max, "no_wait": true, "expires": nanos(wait)});
        let message = Outgoing::new(subject, request.to_string());
        let deadline = self.deadline() + wait;
        // Older servers do not report the expiry of a pull if a message becomes due at that moment.
        let has_expired = async {
            sleep(wait + EXPIRY_MARGIN).await;
            matches!(self.consumer(deadline).await, Ok(Some(_)))
        };
        let pulled = tokio::select! {
            biased;
            pulled = self.link.pull(&message, max, deadline, take) => pulled,
            true = has_expired => Ok(()),
        };
        let mut error = match pulled {
            Ok(()) => return Ok(()),
            Err(error) => denied(error, &message.subject),
        };
        // Some servers say nothing to a pull of a consumer that is not there.
        if matches!(error.code(), errors::CONSUMER_UNAVAILABLE | "Timeout") {
            match self.consumer(self.deadline()).await {
                Ok(None) => error = errors::consumer_deleted(),
                Err(cause) if cause.code() == STREAM_NOT_FOUND => error = cause,
                _ => {}
            }
        }
        if matches!(error.code(), errors::CONSUMER_NOT_FOUND | STREAM_NOT_FOUND) {
            self.identity.deleted();
        }
        Err(error)
    }

    /// Settles a message, unless its consumer has been replaced.
    ///
    /// # Errors
    ///
    /// Everything but the server's confirmation.
    pub(super) async fn settle(
        &self,
        reply: &ReplyTo,
        kind: Bytes,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        // A busy subscription does not pull, and would notice a deletion in no other way.
        let needed = Instant::now();
        let turn = timeout_at(deadline, self.identity.lookups.lock()).await;
        if !self.identity.was_current_at(needed)
            && let Err(error) = self.consumer(deadline).await
            && error.code() != STREAM_NOT_FOUND
        {
            return Err(error);
        }
        drop(turn);
        self.acknowledge(reply, kind, deadline).await
    }

    /// Sends an acknowledgement of some kind, and returns when the server confirms it.
    ///
    /// # Errors
    ///
    /// Everything but the confirmation.
    pub(super) async fn acknowledge(
        &self,
        reply: &ReplyTo,
        kind: Bytes,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        if reply.deletions != self.identity.deletions() {
            return Err(errors::consumer_deleted());
        }
        let message = Outgoing::new(&*reply.subject, kind);
        let nobody = || {
            errors::not_stored(
                errors::CONSUMER_UNAVAILABLE,
                "the consumer is not accepting acknowledgements: it was deleted, or a leader \
                 election is in progress",
            )
        };
        let confirmed = self.link.request(Arc::new(message), deadline, nobody).await;
        if confirmed
            .as_ref()
            .is_err_and(|error| error.code() == errors::CONSUMER_UNAVAILABLE)
        {
            // The lookup records a deletion, which ends the retries.
            let _ = self.consumer(deadline).await;
        }
        confirmed
            .map(|_| ())
            .map_err(|error| denied(error, "$JS.ACK.>"))
    }

    /// Publishes a message, and returns when a stream has stored it.
    ///
    /// # Errors
    ///
    /// Everything but the stream's acknowledgement.
    pub(super) async fn store(
        &self,
        message: Outgoing,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let subject = message.subject.clone();
        let stored = stream::publish(&self.link, message, &subject, deadline).await;
        stored.map(drop).map_err(|error| denied(error, &subject))
    }

    /// Asks the API; the inner error is its refusal.
    async fn api(
        &self,
        subject: &str,
        payload: impl Into<Bytes>,
        deadline: Instant,
    ) -> Result<Result<Value, Refusal>, SinkError> {
        let message = Arc::new(Outgoing::new(format!("$JS.API.{subject}"), payload));
        let nobody = || {
            SinkError::config(
                "JetStreamNotEnabled",
                "JetStream does not respond: enable it for the server and the account",
            )
        };
        let answer = self
            .link
            .request(Arc::clone(&message), deadline, nobody)
            .await;
        let answer = answer.map_err(|error| denied(error, &message.subject))?;
        let mut answer: Value = serde_json::from_slice(&answer.payload).map_err(unexpected)?;
        match answer.get_mut("error") {
            Some(refusal) => serde_json::from_value(refusal.take()).map(Err),
            None => Ok(Ok(answer)),
        }
        .map_err(unexpected)
    }

    fn refused(&self, refusal: &Refusal) -> SinkError {
        let Settings {
            stream, durable, ..
        } = &*self.settings;
        let known = errors::refused(refusal);
        let (code, text) = match known.code() {
            "NoStream" => (
                STREAM_NOT_FOUND,
                format!(
                    "there is no stream `{stream}` that this user can see: create it, or correct \
                     stream; the source never creates one"
                ),
            ),
            "StreamError" if (400..500).contains(&refusal.code) => (
                "ConsumerRefused",
                format!(
                    "the server rejected the durable consumer `{durable}` of `{stream}` (err_code \
                     {}): correct filter_subject, ack_wait_ms or max_ack_pending, or raise the \
                     stream's limits",
                    refusal.err_code
                ),
            ),
            _ => return known,
        };
        SinkError::config(code, text).with_status(refusal.code)
    }
}

/// A refusal to publish names the subject, which here is no tenant's.
fn denied(error: SinkError, subject: &str) -> SinkError {
    match (error.class(), error.code()) {
        (ErrorClass::Config, "PermissionDenied") => SinkError::config(
            "PermissionDenied",
            format!("this user may not publish to `{subject}`: grant the permission"),
        ),
        _ => error,
    }
}

fn unexpected(error: serde_json::Error) -> SinkError {
    let text =
        "the response is not from the JetStream API: another subscriber responds on its subject";
    errors::unknown("UnexpectedReply", text).with_source(error)
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
