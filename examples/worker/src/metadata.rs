//! What is known about the hook in a message, in either format.

use std::borrow::Cow;

use dispatch_api::consume::Received;
use dispatch_api::message::Message;

/// Precedes the name of a hook's field in the name of its attribute.
pub(crate) const FIELD_PREFIX: &str = "ankusa_";

type Text<'a> = Option<Cow<'a, str>>;

/// A hook's fields. A message from another producer may have none of them.
#[derive(Default)]
pub(crate) struct Metadata<'a> {
    pub(crate) id: Text<'a>,
    pub(crate) source_id: Text<'a>,
    pub(crate) tenant_id: Text<'a>,
    pub(crate) event_type: Text<'a>,
    pub(crate) ordering_key: Text<'a>,
    pub(crate) received_at: Option<i64>,
    pub(crate) content_type: Text<'a>,
    pub(crate) dedupe_key: Text<'a>,
    pub(crate) idempotency_key: Text<'a>,
    pub(crate) replay_id: Text<'a>,
    pub(crate) is_trusted: bool,
    pub(crate) traceparent: Text<'a>,
    pub(crate) tracestate: Text<'a>,
    pub(crate) headers: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

impl<'a> Metadata<'a> {
    /// Reads a decoded message. If it has no trace context, that of its attributes is used.
    pub(crate) fn of_message(message: Message<'a>, received: &'a Received) -> Self {
        let idempotency_key = Some(message.idempotency_key().into_owned().into());
        let is_trusted = message.is_trusted();
        let (traceparent, tracestate) = match attribute(received, "traceparent") {
            Some(parent) if message.traceparent.is_none() => {
                (Some(parent), attribute(received, "tracestate"))
            }
            _ => (message.traceparent, message.tracestate),
        };

        Self {
            id: Some(message.id),
            source_id: Some(message.source_id),
            tenant_id: message.tenant_id,
            event_type: message.event_type,
            ordering_key: message.ordering_key,
            received_at: Some(message.received_at),
            content_type: message.content_type,
            dedupe_key: message.dedupe_key,
            idempotency_key,
            replay_id: message.replay_id,
            is_trusted,
            traceparent,
            tracestate,
            headers: message.headers.into_iter().collect(),
        }
    }

    /// Reads the attributes that a sink sends beside a raw body.
    pub(crate) fn of_attributes(received: &'a Received) -> Self {
        let text = |name| attribute(received, name);
        let field = |name| attribute(received, &format!("{FIELD_PREFIX}{name}"));
        Self {
            id: field("id"),
            source_id: field("source_id"),
            tenant_id: field("tenant_id"),
            event_type: field("event_type"),
            ordering_key: field("ordering_key"),
            content_type: text("content_type"),
            dedupe_key: field("dedupe_key"),
            idempotency_key: field("idempotency_key"),
            replay_id: field("replay_id"),
            traceparent: text("traceparent"),
            tracestate: text("tracestate"),
            ..Self::default()
        }
    }

    /// The hook's id, or else the broker's.
    pub(crate) fn id_or<'b>(&'b self, received: &'b Received) -> &'b str {
        self.id.as_deref().unwrap_or(received.id())
    }

    /// The key that duplicates share. A replay has its own, because it is meant to be handled again.
    /// So has each tenant's copy of one hook.
    ///
    /// The broker's id is no substitute: a stream or topic that is created again reuses its ids.
    pub(crate) fn duplicate_key(&self) -> Option<String> {
        let key = self.idempotency_key.as_deref()?;
        let tenant = self.tenant_id.as_deref().unwrap_or("default");
        Some(match &self.replay_id {
            Some(replay_id) => format!("{tenant:?}{key}#replay:{replay_id}"),
            None => format!("{tenant:?}{key}"),
        })
    }
}

/// NATS and Kafka send an empty attribute where SQS sends none.
fn attribute<'a>(received: &'a Received, name: &str) -> Text<'a> {
    received
        .attribute(name)
        .filter(|value| !value.is_empty())
        .map(Cow::Borrowed)
}
