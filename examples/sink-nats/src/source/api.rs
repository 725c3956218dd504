//! Requests to the JetStream API and acknowledgements, over the shared connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use async_nats::Subject;
use bytes::Bytes;
use dispatch_api::consume::SourceMeter;
use dispatch_api::plugin::{HostServices, RateLimitedLog};
use dispatch_api::{ErrorClass, SinkError};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::Settings;
use super::checkpoint::Checkpoint;
use super::durable::check_consumer;
use super::identity::Identity;
use super::info::ConsumerInfo;
use crate::errors::{self, ApiError};
use crate::inbox::Response;
use crate::link::Link;
use crate::outgoing::Outgoing;
use crate::stream;
use crate::stream_info::StreamInfo;

/// The JetStream error number for a consumer that does not exist.
const NO_CONSUMER: u32 = 10014;
/// The JetStream error number for a consumer that already exists with another configuration.
const CONSUMER_EXISTS: u32 = 10148;

pub(super) const STREAM_NOT_FOUND: &str = "StreamNotFound";

/// How long a consumer must be missing before it is reported, unless the timeout is short.
const MAX_ABSENCE: Duration = Duration::from_secs(5);
/// The delay between two lookups of a missing consumer.
const LOOKUP_DELAY: Duration = Duration::from_millis(100);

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
    /// Limits the warnings about a consumer that has become unsuitable.
    pub(super) unsuitable: RateLimitedLog,
    /// Whether the latest lookup showed that retries fill `max_ack_pending`.
    pub(super) is_at_ack_limit: AtomicBool,
    /// When the last of this subscription's delayed retries is due.
    pub(super) retries_due_at: Mutex<Option<Instant>>,
}

/// The address to which a message's acknowledgements are sent.
#[derive(Clone, Debug)]
pub(super) struct ReplyTo {
    pub(super) subject: Subject,
    /// [`Identity::deletions`] when the message arrived.
    pub(super) deletions: u64,
}

impl ConsumerApi {
    pub(super) fn checkpoint(&self) -> MutexGuard<'_, Option<Checkpoint>> {
        self.checkpoint
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn retries_due_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.retries_due_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the deadline for a request that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.settings.timeout
    }

    /// Returns `<stream>.<durable>`, which names the consumer in API subjects.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.settings.stream, self.settings.durable)
    }

    /// Looks up the stream when the source is opened.
    pub(super) async fn stream(&self, deadline: Instant) -> Result<&StreamInfo, SinkError> {
        let subject = format!("STREAM.INFO.{}", self.settings.stream);
        let found = self.api(&subject, Bytes::new(), deadline).await?;
        let found = found.map_err(|api_error| self.rejected(&api_error))?;
        let stream = serde_json::from_value(found).map_err(unexpected)?;
        Ok(self.stream.get_or_init(|| stream))
    }

    /// Looks up the consumer. Returns `None` if it is not found.
    pub(super) async fn consumer(
        &self,
        deadline: Instant,
    ) -> Result<Option<ConsumerInfo>, SinkError> {
        let subject = format!("CONSUMER.INFO.{}", self.path());
        let found = self.request_consumer_info(NO_CONSUMER, &subject, Bytes::new(), deadline);
        found.await?.map_err(|api_error| self.rejected(&api_error))
    }

    /// Looks up a consumer that should exist, and waits out the brief absence that a starting
    /// server reports.
    ///
    /// # Errors
    ///
    /// Fails if a lookup fails, or if the consumer or its stream stays [missing](is_missing).
    pub(super) async fn existing_consumer(
        &self,
        deadline: Instant,
    ) -> Result<ConsumerInfo, SinkError> {
        let max_absence = MAX_ABSENCE.min(self.settings.timeout / 2);
        loop {
            let error = match self.consumer(deadline).await {
                Ok(Some(info)) => return Ok(info),
                Ok(None) => errors::consumer_deleted(),
                Err(error) => error,
            };
            if !is_missing(&error) {
                self.identity.record_failure();
                return Err(error);
            }

            let left = max_absence.saturating_sub(self.identity.record_missing());
            if left.is_zero() {
                return Err(error);
            }
            sleep(left.min(LOOKUP_DELAY)).await;
        }
    }

    /// Creates the consumer, but never changes an existing one. Returns `None` if a consumer with
    /// this name already exists with another configuration. The inner error is any other rejection.
    pub(super) async fn create(
        &self,
        config: &Value,
        deadline: Instant,
    ) -> Result<Result<Option<ConsumerInfo>, ApiError>, SinkError> {
        let mut subject = format!("CONSUMER.CREATE.{}", self.path());
        if let Some(filter) = config["filter_subject"].as_str()
            && !filter.is_empty()
        {
            subject = format!("{subject}.{filter}");
        }
        // Servers support the `action` field since version 2.10.
        let stream = &self.settings.stream;
        let request = json!({"stream_name": stream, "config": config, "action": "create"});
        self.request_consumer_info(CONSUMER_EXISTS, &subject, request.to_string(), deadline)
            .await
    }

    /// Sends a request whose response describes the consumer, and updates the identity and the
    /// checkpoint. Returns `None` if the server responds with the error number `expected_err_code`.
    async fn request_consumer_info(
        &self,
        expected_err_code: u32,
        subject: &str,
        request: impl Into<Bytes>,
        deadline: Instant,
    ) -> Result<Result<Option<ConsumerInfo>, ApiError>, SinkError> {
        let requested_at = Instant::now();
        match self.api(subject, request, deadline).await? {
            Ok(found) => {
                let info = ConsumerInfo {
                    raw_config: Map::deserialize(&found["config"]).map_err(unexpected)?,
                    ..ConsumerInfo::deserialize(&found).map_err(unexpected)?
                };
                self.identity.record_lookup(&info.created, requested_at);
                self.update_checkpoint(&info);
                self.is_at_ack_limit
                    .store(info.is_blocked_by_retries(), Ordering::Relaxed);
                Ok(Ok(Some(info)))
            }
            Err(api_error) if api_error.err_code == expected_err_code => Ok(Ok(None)),
            Err(api_error) => Ok(Err(api_error)),
        }
    }

    /// Remembers a suitable consumer, and warns if it has become unsuitable. The source must not
    /// restore an unsuitable configuration after an operator deletes the consumer.
    fn update_checkpoint(&self, info: &ConsumerInfo) {
        let Some(stream) = self.stream.get() else {
            return;
        };
        let Err(error) = check_consumer(&self.settings, &info.config) else {
            *self.checkpoint() = Some(Checkpoint::new(stream, info));
            return;
        };

        // If the consumer was never suitable, `open` returns this error.
        let was_suitable = self.checkpoint().is_some();
        if was_suitable && self.unsuitable.due().is_some() {
            tracing::warn!(source = self.settings.name, "{}", error.text());
        }
    }

    /// Returns the names of the streams that match `subject`.
    pub(super) async fn streams_matching(
        &self,
        subject: &str,
        deadline: Instant,
    ) -> Result<Vec<String>, SinkError> {
        let request = json!({"subject": subject}).to_string();
        let found = self.api("STREAM.NAMES", request, deadline).await?;
        let mut found = found.map_err(|api_error| self.rejected(&api_error))?;
        let streams: Option<_> =
            serde_json::from_value(found["streams"].take()).map_err(unexpected)?;
        Ok(streams.unwrap_or_default())
    }

    /// Settles a message, unless its consumer has been replaced.
    ///
    /// # Errors
    ///
    /// Fails unless the server confirms the settlement.
    pub(super) async fn settle(
        &self,
        reply: &ReplyTo,
        kind: Bytes,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        // Look up the consumer first, because a busy subscription does not pull and would not
        // otherwise notice a deletion.
        let needed_at = Instant::now();
        if !self.identity.was_current_at(needed_at) {
            Box::pin(self.confirm_identity(needed_at, deadline)).await?;
        }
        self.acknowledge(reply, kind, deadline).await
    }

    /// Looks up the consumer, unless a concurrent settlement has just done so.
    async fn confirm_identity(
        &self,
        needed_at: Instant,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let _turn = timeout_at(deadline, self.identity.lookups.lock()).await;
        if self.identity.was_current_at(needed_at) {
            return Ok(());
        }

        match self.existing_consumer(deadline).await {
            Err(error) if is_missing(&error) => Err(errors::consumer_deleted()),
            found => found.map(drop),
        }
    }

    /// Sends an acknowledgement of the given `kind`, such as `+ACK`, and waits for the server to
    /// confirm it. This must be called on the link's thread.
    ///
    /// # Errors
    ///
    /// Fails if the consumer was deleted after the message arrived, or if the server does not
    /// confirm the acknowledgement.
    pub(super) async fn acknowledge(
        &self,
        reply: &ReplyTo,
        kind: Bytes,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        if reply.deletions != self.identity.deletions() {
            return Err(errors::consumer_deleted());
        }

        let message = Outgoing::new(reply.subject.clone(), kind);
        match self.link.exchange(&message, Instant::now(), deadline).await {
            Ok(Response::Payload(_)) => Ok(()),
            Ok(Response::NoResponders) => Err(errors::not_stored(
                errors::CONSUMER_UNAVAILABLE,
                "the consumer is not accepting acknowledgements: it was deleted, or a leader \
                 election is in progress",
            )),
            Err(error) => Err(with_denied_subject(error, "$JS.ACK.>")),
        }
    }

    /// Publishes a message, and returns when a stream has stored it.
    ///
    /// # Errors
    ///
    /// Fails unless a stream acknowledges the message.
    pub(super) async fn store(
        &self,
        message: Outgoing,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let subject = message.subject.clone();
        let stored = stream::publish(&self.link, message, &subject, deadline).await;
        stored
            .map(drop)
            .map_err(|error| with_denied_subject(error, &subject))
    }

    /// Sends a request to the JetStream API. The inner error is an error response from the API.
    async fn api(
        &self,
        subject: &str,
        payload: impl Into<Bytes>,
        deadline: Instant,
    ) -> Result<Result<Value, ApiError>, SinkError> {
        let message = Arc::new(Outgoing::new(format!("$JS.API.{subject}"), payload));
        let no_responders = || {
            SinkError::config(
                "JetStreamNotEnabled",
                "JetStream does not respond: enable it for the server and the account",
            )
        };

        let response = self
            .link
            .request(Arc::clone(&message), deadline, no_responders)
            .await;
        let response = response.map_err(|error| with_denied_subject(error, &message.subject))?;

        let mut response: Value = serde_json::from_slice(&response).map_err(unexpected)?;
        match response.get_mut("error") {
            Some(api_error) => serde_json::from_value(api_error.take()).map(Err),
            None => Ok(Ok(response)),
        }
        .map_err(unexpected)
    }

    /// Classifies an error response, with advice that applies to a source instead of a sink.
    pub(super) fn rejected(&self, api_error: &ApiError) -> SinkError {
        let Settings {
            stream, durable, ..
        } = &*self.settings;
        let known = errors::rejected(api_error);
        let (code, text) = match known.code() {
            "NoStream" => (
                STREAM_NOT_FOUND,
                format!(
                    "there is no stream `{stream}` that this user can see: create it, or correct \
                     stream; the source never creates one"
                ),
            ),
            "StreamError" if (400..500).contains(&api_error.code) => (
                "ConsumerRefused",
                format!(
                    "the server rejected the durable consumer `{durable}` of `{stream}` (err_code \
                     {}): correct filter_subject, ack_wait_ms or max_ack_pending, or raise the \
                     stream's limits",
                    api_error.err_code
                ),
            ),
            _ => return known,
        };
        SinkError::config(code, text).with_status(api_error.code)
    }
}

/// Returns whether the error means that the consumer or its stream was not found.
pub(super) fn is_missing(error: &SinkError) -> bool {
    matches!(error.code(), errors::CONSUMER_NOT_FOUND | STREAM_NOT_FOUND)
}

/// Adds the denied subject to the text of a `PermissionDenied` error. The sink omits its subject
/// from errors because that subject can name a tenant. The subjects that the source publishes to
/// name no tenant, so they are safe to show.
pub(super) fn with_denied_subject(error: SinkError, subject: &str) -> SinkError {
    match (error.class(), error.code()) {
        (ErrorClass::Config, "PermissionDenied") => SinkError::config(
            "PermissionDenied",
            format!("this user may not publish to `{subject}`: grant the permission"),
        ),
        _ => error,
    }
}

pub(super) fn unexpected(error: serde_json::Error) -> SinkError {
    let text =
        "the response is not from the JetStream API: another subscriber responds on its subject";
    errors::unknown("UnexpectedReply", text).with_source(error)
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
