//! `Outgoing`: a message for a sender.

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::contract::envelope::Envelope;
use crate::contract::error::SinkError;
use crate::contract::message::additions::{Additions, is_valid_id};
use crate::contract::message::context::DeliveryContext;
use crate::plugin::HostServices;
use crate::support::encoding::Fingerprint;

/// A message for a [`Sender`](super::Sender).
///
/// ```
/// # use {dispatch_api::Outgoing, std::time::Duration};
/// # let order = [1];
/// let message = Outgoing::json(&order)?
///     .attribute("kind", "order")
///     .delay(Duration::from_secs(30));
/// # Ok::<(), dispatch_api::SinkError>(())
/// ```
///
/// If a value is invalid, or the sink does not support it, the send fails before any request.
///
/// | Method | SQS standard | SQS FIFO | NATS | Kafka | HTTP |
/// |---|---|---|---|---|---|
/// | [`attribute`](Self::attribute) | 2 to 10 | 2 to 10 | Header | Header | Header |
/// | [`delay`](Self::delay) | Up to 15 minutes | No | No | No | No |
/// | [`group`](Self::group) | Fair queuing | Message group | Ordering key | Record key | No |
/// | [`deduplication_id`](Self::deduplication_id) | No | Yes | Yes | No | No |
///
/// The number of SQS attributes depends on the sink's format. [On routes](super::Sender::for_routes),
/// each of these sinks accepts a group and a deduplication id.
///
/// Every send gives the message a new id, so sending a clone stores a second message. A message
/// that is converted from an [`Envelope`] keeps the envelope's id and source, and a queue that
/// deduplicates stores it once for each tenant. Those copies can
/// [share an idempotency key](Envelope::with_tenant).
///
/// A plain SQS sink, which `SqsQueue::send` uses, does not send the id: its FIFO queue needs a
/// [deduplication id](Self::deduplication_id), or must deduplicate by content.
#[derive(Clone)]
#[must_use]
pub struct Outgoing {
    body: Body,
    tenant: Option<String>,
    event_type: Option<String>,
    additions: Additions,
}

#[derive(Clone)]
enum Body {
    Own {
        bytes: Bytes,
        content_type: &'static str,
    },
    Hook(Envelope),
}

impl Outgoing {
    /// Creates a message whose payload is `value` as JSON.
    ///
    /// # Errors
    ///
    /// Returns a `Permanent` error with code `InvalidJson` if the value cannot be serialized.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, SinkError> {
        let bytes = serde_json::to_vec(value).map_err(|error| {
            SinkError::permanent("InvalidJson", "cannot serialize the value as JSON")
                .with_source(error)
        })?;
        Ok(Self::of(bytes.into(), "application/json"))
    }

    /// Creates a message whose payload is `text`.
    pub fn text(text: impl Into<String>) -> Self {
        Self::of(text.into().into(), "text/plain; charset=utf-8")
    }

    /// Creates a message whose payload is `bytes`.
    ///
    /// SQS carries only text. For other bytes, give the sink the
    /// [message format](crate::message::Format::Message).
    pub fn bytes(bytes: impl Into<Bytes>) -> Self {
        Self::of(bytes.into(), "application/octet-stream")
    }

    fn of(bytes: Bytes, content_type: &'static str) -> Self {
        Self {
            body: Body::Own {
                bytes,
                content_type,
            },
            tenant: None,
            event_type: None,
            additions: Additions::default(),
        }
    }

    /// Sets an attribute, and replaces an earlier one of that name.
    ///
    /// A name has 1 to 256 ASCII letters, digits, `_`, `-` and `.`. The names `content_type` and
    /// `dispatch_redelivery` are reserved, as are those that start with `ankusa_` or `x-ankusa-`,
    /// except at a plain SQS sink. The destination may have further rules.
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.additions.set_attribute(name.into(), value.into());
        self
    }

    /// Hides the message from consumers for at least this long. SQS rounds up to whole seconds.
    ///
    /// Every sink accepts a delay of zero. On a standard SQS queue, it overrides the queue's delay.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.additions.delay = Some(delay);
        self
    }

    /// Sets the group within which an ordered queue keeps the order of its messages.
    ///
    /// A group has 1 to 128 ASCII letters, digits and punctuation marks. Without one, the sink's
    /// option [`ordering_key`](super::Sender::for_routes) selects it. By default, all messages of a
    /// tenant form one group, and are consumed one at a time.
    ///
    /// A failed attempt [delays the later messages](super::Sender#order) of its group.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.additions.group = Some(group.into());
        self
    }

    /// Makes the queue drop this message if it has recently stored a message with the same id. The
    /// sender's own retries need no deduplication id, as long as the sender's timeout is within the
    /// queue's deduplication window.
    ///
    /// The id has the same form as a [group](Self::group). If the message has a tenant, the queue
    /// gets a digest of the tenant and the id, so that tenants who share a queue cannot cause each
    /// other's messages to be dropped.
    pub fn deduplication_id(mut self, id: impl Into<String>) -> Self {
        self.additions.deduplication_id = Some(id.into());
        self
    }

    /// Sets the tenant, which selects the [route](super::Sender::for_routes) and has its own
    /// share of the sender's capacity.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.tenant = Some(tenant.into());
        self
    }

    /// Sets the event type, which a route's [filters](crate::filter::Filter) can select. They do not
    /// read attributes. For a filter on a header, convert an [`Envelope`] that has the header.
    ///
    /// A plain SQS sink does not send the event type, so also set an attribute if its consumers need
    /// one.
    pub fn event_type(mut self, event_type: impl Into<String>) -> Self {
        self.event_type = Some(event_type.into());
        self
    }

    /// Returns the envelope, and the context of its first attempt.
    pub(super) fn into_delivery(
        self,
        source: Cow<'static, str>,
        is_routed: bool,
        services: &HostServices,
    ) -> (Envelope, DeliveryContext) {
        let has_callers_id = matches!(self.body, Body::Hook(_));
        let mut envelope = match self.body {
            Body::Own {
                bytes,
                content_type,
            } => services
                .new_envelope(String::new(), bytes)
                .labelled(source, content_type),
            Body::Hook(envelope) => envelope,
        };
        if let Some(tenant) = self.tenant {
            envelope = envelope.with_tenant(tenant);
        }
        if let Some(event_type) = self.event_type {
            envelope = envelope.with_event_type(event_type);
        }

        let mut additions = self.additions;
        if let Some(id) = additions.deduplication_id.as_deref().filter(|_| is_routed) {
            envelope = envelope.keyed_by(id);
        }
        // An invalid id stays as it is, so that the send rejects it.
        if let (Some(tenant), Some(id)) = (envelope.tenant_id(), &mut additions.deduplication_id)
            && is_valid_id(id)
        {
            *id = Fingerprint::of([tenant.as_bytes(), id.as_bytes()]).to_hex();
        }
        let mut ctx = DeliveryContext::attempt(NonZeroU32::MIN).with_additions(additions);
        ctx.is_awaited = true;
        if has_callers_id && !ctx.has_deduplication_id() {
            ctx = ctx.marked_for_tenant(&envelope);
        }
        (envelope, ctx)
    }
}

impl From<Envelope> for Outgoing {
    fn from(envelope: Envelope) -> Self {
        Self {
            body: Body::Hook(envelope),
            tenant: None,
            event_type: None,
            additions: Additions::default(),
        }
    }
}

/// Like [`Outgoing::text`].
impl From<String> for Outgoing {
    fn from(text: String) -> Self {
        Self::text(text)
    }
}

/// Like [`Outgoing::text`].
impl From<&str> for Outgoing {
    fn from(text: &str) -> Self {
        Self::text(text)
    }
}

/// Like [`Outgoing::text`].
impl From<&String> for Outgoing {
    fn from(text: &String) -> Self {
        Self::text(text)
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = match &self.body {
            Body::Own { bytes, .. } => bytes,
            Body::Hook(envelope) => envelope.body(),
        };
        f.debug_struct("Outgoing")
            .field("bytes", &bytes.len())
            .field("tenant", &self.tenant)
            .field("additions", &self.additions)
            .finish()
    }
}
