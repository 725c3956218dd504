//! What is kept of a hook beside its body, as JSON that an operator can read.

use std::borrow::Cow;

use bytes::Bytes;
use dispatch_api::Envelope;
use dispatch_api::message::{EnvelopeId, HeaderField, Verification, is_needed_for_delivery};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Request<'a> {
    received_at: i64,
    #[serde(borrow)]
    method: Cow<'a, str>,
    #[serde(borrow)]
    path: Cow<'a, str>,
    #[serde(borrow)]
    headers: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    content_type: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    event_type: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    dedupe_key: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    verification: Option<(Cow<'a, str>, bool)>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    traceparent: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    tracestate: Option<Cow<'a, str>>,
    /// Of the body, so that damage on the disk is noticed.
    #[serde(borrow)]
    sha256: Cow<'a, str>,
}

pub(super) fn encode(envelope: &Envelope) -> String {
    let headers = envelope.headers().iter();
    // What no destination is shown, no operator is either.
    let headers = headers.filter(|header| {
        is_needed_for_delivery(
            &header.name().to_ascii_lowercase(),
            header.value().as_bytes(),
        )
    });
    let request = Request {
        received_at: envelope.received_at(),
        method: envelope.method().into(),
        path: envelope.path().into(),
        headers: headers
            .map(|header| (header.name().into(), header.value().into()))
            .collect(),
        content_type: envelope.content_type().map(Cow::Borrowed),
        event_type: envelope.event_type().map(Cow::Borrowed),
        dedupe_key: envelope.dedupe_key().map(Cow::Borrowed),
        idempotency_key: Some(envelope.idempotency_key()),
        verification: envelope
            .verification()
            .map(|verification| (verification.status.as_str().into(), verification.flagged)),
        traceparent: envelope.traceparent().map(Cow::Borrowed),
        tracestate: envelope.tracestate().map(Cow::Borrowed),
        sha256: envelope.sha256().into(),
    };
    serde_json::to_string(&request).expect("strings and numbers are JSON")
}

/// The text that a stored request contains if, and only if, it has this event type.
pub(super) fn event_type_member(event_type: &str) -> String {
    format!(r#""event_type":{}"#, serde_json::Value::from(event_type))
}

/// The fields that operators see.
#[derive(Default, Deserialize)]
pub(super) struct Fields {
    pub(super) received_at: Option<i64>,
    pub(super) method: Option<String>,
    pub(super) path: Option<String>,
    pub(super) headers: Option<Vec<[String; 2]>>,
    pub(super) content_type: Option<String>,
    pub(super) event_type: Option<String>,
    pub(super) dedupe_key: Option<String>,
    pub(super) verification: Option<(String, bool)>,
    pub(super) traceparent: Option<String>,
}

impl Fields {
    /// All are absent if the request is corrupt.
    pub(super) fn parse(request: &str) -> Self {
        serde_json::from_str(request).unwrap_or_default()
    }
}

/// Reads it back; says what is wrong with a row that was damaged.
pub(super) fn decode(
    id: EnvelopeId,
    source: String,
    tenant: Option<String>,
    request: &str,
    body: Vec<u8>,
) -> Result<Envelope, &'static str> {
    let request: Request<'_> =
        serde_json::from_str(request).map_err(|_| "the stored request is not valid JSON")?;
    let headers = request.headers.into_iter();
    let mut envelope = Envelope::new(id, source, request.received_at, Bytes::from(body))
        .with_request(request.method, request.path)
        .with_headers(headers.map(|(name, value)| HeaderField::new(name, value)));
    if let Some(key) = request.idempotency_key {
        envelope = envelope.with_idempotency_key(key);
    }
    if let Some(tenant) = tenant {
        envelope = envelope.with_tenant(tenant);
    }
    if let Some(content_type) = request.content_type {
        envelope = envelope.with_content_type(content_type);
    }
    if let Some(event_type) = request.event_type {
        envelope = envelope.with_event_type(event_type);
    }
    if let Some(key) = request.dedupe_key {
        envelope = envelope.with_dedupe_key(key);
    }
    if let Some((status, flagged)) = request.verification {
        envelope = envelope.with_verification(Verification::new(status, flagged));
    }
    if let Some(traceparent) = request.traceparent {
        let tracestate = request.tracestate.map(Cow::into_owned);
        envelope = envelope.with_trace(traceparent, tracestate);
    }
    match envelope.sha256() == request.sha256 {
        true => Ok(envelope),
        false => Err("the body does not match its checksum"),
    }
}
