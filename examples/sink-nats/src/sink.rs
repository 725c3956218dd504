//! `NatsSink`: delivers hooks to a JetStream stream.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_nats::header::{HeaderName, IntoHeaderName as _, NATS_MESSAGE_ID};
use async_trait::async_trait;
use dispatch_api::message::{Format, Message};
use dispatch_api::plugin::{
    CheckStatus, Description, Diagnosis, Fingerprint, Guarantees, HostServices, ManagedSink,
    Ordering, Problems, Publish, inline_limit,
};
use dispatch_api::{DeliveryContext, Envelope, Receipt, SinkError};
use tokio::time::Instant;

use crate::errors::no_stream;
use crate::link::Link;
use crate::options::SinkOptions;
use crate::outgoing::{Headers, Outgoing};
use crate::retention::{inspect, interest_warning, limit_warnings};
use crate::stream;
use crate::subject::SubjectTemplate;

/// The default limit on unacknowledged messages per sink.
const DEFAULT_CONCURRENCY: NonZeroUsize = NonZeroUsize::new(128).expect("128 is not zero");

/// A sink that publishes each delivery to a fixed or templated subject, and waits for the stream's
/// acknowledgement.
pub type NatsSink = ManagedSink<NatsPublisher>;

/// The publisher behind a [`NatsSink`]. `Debug` omits credentials.
#[derive(Debug)]
pub struct NatsPublisher {
    subject: SubjectTemplate,
    inline_max_bytes: NonZeroUsize,
    max_message_bytes: Option<usize>,
    duplicate_window: Option<Duration>,
    /// The deduplication scope is the same for all NATS sinks, because the options do not show
    /// which subjects and servers share a stream.
    dedup_scope: Fingerprint,
    timeout: Duration,
    /// Shared by every sink of the host with the same servers and credentials.
    link: Arc<Link>,
}

impl NatsPublisher {
    /// Returns the streams that match the subject, or the status of a check that finds none.
    async fn streams(&self, deadline: Instant) -> Result<Vec<String>, CheckStatus> {
        let subject = self.subject.as_str();
        let tokens = subject.split('.');
        let tokens = tokens.map(|token| if token.starts_with('{') { "*" } else { token });
        let filter = tokens.collect::<Vec<_>>().join(".");

        let names = stream::names(&self.link, &filter, subject, deadline).await;
        Err(match names {
            Ok(Some(names)) if names.is_empty() => CheckStatus::Failed(no_stream(subject)),
            Ok(Some(names)) => return Ok(names),
            Ok(None) => CheckStatus::NotVerified("the list of streams is unreadable".to_owned()),
            // A user who may publish hooks need not have access to the JetStream API.
            Err(error) if error.code() == "PermissionDenied" => CheckStatus::NotVerified(
                "access denied: the user may not publish to $JS.API.STREAM.NAMES".to_owned(),
            ),
            Err(error) => CheckStatus::Failed(error),
        })
    }
}

#[async_trait]
impl Publish for NatsPublisher {
    type Options = SinkOptions;
    type Record = Outgoing;

    const OPERATION: &'static str = "publish";
    const SUPPORTS_RAW: bool = true;
    const HAS_FIXED_ATTRIBUTES: bool = true;

    fn new(
        options: SinkOptions,
        services: &HostServices,
        mut problems: Problems,
    ) -> Result<Self, Problems> {
        let subject = options.subject.as_deref().unwrap_or_default().trim();
        let subject = problems.ok_at("subject", SubjectTemplate::parse(subject));
        let max_message_bytes = options.max_message_bytes;
        let inline_max_bytes =
            inline_limit(options.inline_max_bytes, max_message_bytes, &mut problems);
        let connection = options.connection(&mut problems);

        let Some(subject) = subject else {
            return Err(problems);
        };
        problems.into_result(Self {
            subject,
            inline_max_bytes,
            max_message_bytes: max_message_bytes
                .map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX)),
            duplicate_window: options.duplicate_window_ms.map(Duration::from_millis),
            dedup_scope: Fingerprint::of([b"nats".as_slice()]),
            timeout: options.timeout(),
            link: Link::shared(connection, services),
        })
    }

    fn describe(&self) -> Description {
        Description::new("nats", self.link.servers(), self.subject.as_str())
    }

    fn encode(&self, message: &Message<'_>) -> Result<Outgoing, SinkError> {
        let subject = self
            .subject
            .expand(message.tenant_id.as_deref(), &message.source_id)?;

        let message_id = message.deduplication_id();
        let mut headers = Headers::for_hook();
        for (name, value) in message.attributes() {
            match check_header(name, &value) {
                Ok(()) => headers.push(HeaderName::from_static(name), &value),
                Err(_) if Message::may_omit(name) => {}
                Err(error) => return Err(error),
            }
        }
        for (name, value) in message.own_attributes() {
            headers.push(name.as_str().into_header_name(), value);
        }
        check_header("Nats-Msg-Id", &message_id)?;
        if self.duplicate_window != Some(Duration::ZERO) {
            // A stream deduplicates across all of its subjects.
            headers.push(NATS_MESSAGE_ID, &[&*message_id, &subject].join(" "));
        }

        let record = Outgoing {
            subject: subject.into(),
            headers,
            payload: message.payload(),
        };
        if let Some(max) = self.max_message_bytes {
            record.check_size(max, "max_message_bytes")?;
        }
        Ok(record)
    }

    fn encode_delivery(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Outgoing, SinkError> {
        self.encode(&match ctx.format() {
            Format::Raw => Message::for_raw_delivery(envelope, ctx),
            _ => Message::for_delivery(envelope, ctx, self.inline_max_bytes),
        })
    }

    fn check_attribute(&self, name: &str, value: &str) -> Result<(), String> {
        if name.to_ascii_lowercase().starts_with("nats-") {
            return Err("NATS reserves the names that start with `Nats-`".to_owned());
        }
        if value.trim() != value {
            return Err("NATS removes white space around a value".to_owned());
        }
        check_header("the value", value).map_err(|error| error.text().to_owned())
    }

    async fn send(&self, record: Outgoing, deadline: Instant) -> Result<Receipt, SinkError> {
        // Errors show the template instead of the subject, so that they do not name a tenant.
        stream::publish(&self.link, record, self.subject.as_str(), deadline).await
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        let status = self.streams(deadline).await.err();
        status.unwrap_or(CheckStatus::Ok).into()
    }

    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        let names = match self.streams(deadline).await {
            Ok(names) => names,
            Err(status) => return Diagnosis::new(status),
        };

        let mut diagnosis = Diagnosis::new(CheckStatus::Ok);
        for stream in inspect(&self.link, &names, deadline).await {
            let consumers = stream.state.consumer_count;
            let interest = interest_warning(&stream.config, self.subject.as_str(), consumers);
            diagnosis.warnings.extend(interest);
            diagnosis.warnings.extend(limit_warnings(&stream.config));
        }
        diagnosis
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn inline_max_bytes(&self) -> NonZeroUsize {
        self.inline_max_bytes
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        let tenant = envelope.tenant_id().unwrap_or_default();
        let default = || [tenant, envelope.source_id()].join("/");
        Some(ctx.ordering_key().map_or_else(default, str::to_owned))
    }

    fn guarantees(&self) -> Guarantees {
        let mut guarantees = Guarantees::new(true)
            .with_ordering(Ordering::PerKey)
            .with_default_concurrency(DEFAULT_CONCURRENCY)
            .with_attribute_support(true)
            .with_group_support(true);
        if self.duplicate_window != Some(Duration::ZERO) {
            guarantees = guarantees
                .with_dedup_scope(self.dedup_scope)
                .with_deduplication_id_support(true);
        }
        // The sink does not query the stream's window, so it guarantees only a configured one.
        if let Some(window) = self.duplicate_window.filter(|window| !window.is_zero()) {
            guarantees = guarantees.with_dedup_window(window);
        }
        match self.max_message_bytes {
            Some(bytes) => guarantees.with_max_message_bytes(bytes),
            None => guarantees,
        }
    }
}

/// Rejects a header value that contains a line break or NUL. A line break would start another
/// header, or end the headers.
fn check_header(name: &str, value: &str) -> Result<(), SinkError> {
    match value
        .bytes()
        .position(|byte| matches!(byte, b'\r' | b'\n' | 0))
    {
        None => Ok(()),
        Some(at) => Err(SinkError::permanent(
            "InvalidHeader",
            format!(
                "{name} contains U+{:04X}; a NATS header cannot contain line breaks or NUL",
                u32::from(value.as_bytes()[at])
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dispatch_api::message::DEFAULT_INLINE_MAX_BYTES;
    use dispatch_api::{DeliveryContext, Envelope};

    #[test]
    fn a_line_break_or_nul_in_a_header_is_rejected_by_name_and_never_quoted() {
        let options = SinkOptions::new(["127.0.0.1"], "hooks");
        let publisher = NatsPublisher::new(options, &HostServices::new(), Problems::new());
        let publisher = publisher.unwrap();
        let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
        let hook = Envelope::new(id, "harbor", 1_767_225_600_123, "{}");
        let direct = DeliveryContext::direct();
        for (envelope, ctx, expected) in [
            (
                hook.clone().with_tenant("canary\0"),
                direct.clone(),
                "ankusa_tenant_id",
            ),
            (
                hook.clone().with_tenant("canary\n"),
                direct.clone(),
                "ankusa_tenant_id",
            ),
            (hook, direct.with_replay_id("canary\r"), "ankusa_replay_id"),
        ] {
            let message = Message::for_delivery(&envelope, &ctx, DEFAULT_INLINE_MAX_BYTES);
            let error = publisher.encode(&message).unwrap_err();
            assert_eq!(error.code(), "InvalidHeader");
            assert!(error.text().starts_with(expected), "{error}");
            assert!(!error.to_string().contains("canary"), "{error}");
        }
    }
}
