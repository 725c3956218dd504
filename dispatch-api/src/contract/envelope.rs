//! `Envelope`: one captured webhook, as a host hands it to sinks.

mod stored;

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::{Uuid, Variant, Version};

use crate::support::encoding::{Fingerprint, sha256_hex};

/// The id of an envelope: a UUID, of version 7 if this crate generated it.
///
/// The id is the same across attempts, sinks and restarts, and deduplication ids are derived from
/// it. It is displayed in lower case with hyphens (36 characters).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EnvelopeId(Uuid);

impl EnvelopeId {
    /// Creates a version 7 id from `unix_ms` (milliseconds since 1970) and ten random bytes.
    #[must_use]
    pub fn v7(unix_ms: u64, random: &[u8; 10]) -> Self {
        Self(uuid::Builder::from_unix_timestamp_millis(unix_ms, random).into_uuid())
    }

    /// Creates an id from the 16 bytes that [`EnvelopeId::as_bytes`] returned.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }

    /// Returns the id as 16 bytes, for storage in a database.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }
}

impl FromStr for EnvelopeId {
    type Err = InvalidEnvelopeId;

    /// Parses a UUID of any version in its 36-character form.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidEnvelopeId`] for any other text.
    fn from_str(text: &str) -> Result<Self, InvalidEnvelopeId> {
        if text.len() != 36 {
            return Err(InvalidEnvelopeId);
        }
        Uuid::try_parse(text)
            .map(Self)
            .map_err(|_| InvalidEnvelopeId)
    }
}

impl fmt::Display for EnvelopeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.0.as_hyphenated(), f)
    }
}

impl Serialize for EnvelopeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for EnvelopeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Debug for EnvelopeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an envelope id is a UUID such as 0199f3a0-4c11-7b2e-9d10-6f2a7c55e901")]
pub struct InvalidEnvelopeId;

/// The result of the host's verification of a hook when it was captured.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verification {
    /// `ok`, `failed`, `skipped`, or a status that a later version adds. Never empty.
    pub status: String,
    /// Whether the hook was accepted although its verification failed.
    pub flagged: bool,
}

impl Verification {
    /// Creates a verification result. An empty `status` becomes `skipped`, because the wire format
    /// does not allow an empty status.
    pub fn new(status: impl Into<String>, flagged: bool) -> Self {
        let mut status = status.into();
        if status.is_empty() {
            status.push_str("skipped");
        }
        Self { status, flagged }
    }

    /// Whether the hook is known to come from its sender: `ok` and not flagged.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.status == "ok" && !self.flagged
    }
}

/// One header of the captured request.
#[derive(Clone, PartialEq, Eq)]
pub struct HeaderField {
    name: String,
    value: String,
}

impl HeaderField {
    /// Creates a header with a text value.
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            value: value.into(),
        }
    }

    /// Creates a header from its raw bytes. A value that is not UTF-8 is decoded as ISO-8859-1, the
    /// historical encoding of such octets (RFC 9110, section 5.5).
    pub fn from_bytes(name: impl Into<String>, value: &[u8]) -> Self {
        let value = match std::str::from_utf8(value) {
            Ok(text) => text.to_owned(),
            Err(_) => value.iter().copied().map(char::from).collect(),
        };
        Self {
            name: name.into(),
            value,
        }
    }

    /// Returns the name as it was received.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the value. It may contain a secret, so never log it.
    #[must_use]
    pub fn value(&self) -> &str {
        &self.value
    }
}

impl fmt::Debug for HeaderField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: ({} bytes)", self.name, self.value.len())
    }
}

/// A captured hook, which a sink delivers.
///
/// Cheap to clone, because clones share their contents. `Debug` shows names and sizes, never the
/// body or a header's value.
///
/// # Storage
///
/// An envelope can be stored in any serde format without loss. The stored form has a version, and
/// every later release reads it. It contains the body and all headers, including credentials.
///
/// ```
/// # use dispatch_api::{Envelope, plugin::HostServices};
/// let hook = HostServices::new().new_envelope("github", vec![0xff]).with_tenant("acme");
/// let row = serde_json::to_vec(&hook)?;
/// let loaded: Envelope = serde_json::from_slice(&row)?;
/// assert_eq!((loaded.id(), loaded.body()), (hook.id(), hook.body()));
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone)]
pub struct Envelope {
    /// The fields are behind a pointer, because a hook moves through many queues and futures.
    fields: Arc<Fields>,
}

#[derive(Clone)]
struct Fields {
    id: EnvelopeId,
    source_id: Cow<'static, str>,
    tenant_id: Option<String>,
    received_at: i64,
    method: Cow<'static, str>,
    path: Cow<'static, str>,
    headers: Vec<HeaderField>,
    content_type: Option<Cow<'static, str>>,
    body: Bytes,
    dedupe_key: Option<String>,
    idempotency_key: Option<String>,
    event_type: Option<String>,
    skipped_sinks: Vec<Arc<str>>,
    verification: Option<Verification>,
    traceparent: Option<String>,
    tracestate: Option<String>,
    sha256: OnceLock<String>,
}

impl Envelope {
    /// Creates an envelope for `body`, captured from `source_id` at `received_at` (unix
    /// milliseconds). The method is `POST`, the path is `/`, and all other fields are unset.
    pub fn new(
        id: EnvelopeId,
        source_id: impl Into<String>,
        received_at: i64,
        body: impl Into<Bytes>,
    ) -> Self {
        let fields = Fields {
            id,
            source_id: Cow::Owned(source_id.into()),
            tenant_id: None,
            received_at,
            method: "POST".into(),
            path: "/".into(),
            headers: Vec::new(),
            content_type: None,
            body: body.into(),
            dedupe_key: None,
            idempotency_key: None,
            event_type: None,
            skipped_sinks: Vec::new(),
            verification: None,
            traceparent: None,
            tracestate: None,
            sha256: OnceLock::new(),
        };
        Self {
            fields: Arc::new(fields),
        }
    }

    /// Returns the total length of the texts, other than the body, that a message can contain.
    pub(crate) fn metadata_len(&self) -> usize {
        let texts = [
            Some(self.source_id()),
            self.tenant_id(),
            self.content_type(),
            self.dedupe_key(),
            self.fields.idempotency_key.as_deref(),
            self.event_type(),
            self.traceparent(),
            self.tracestate(),
        ];
        let headers = self.headers().iter();
        let headers = headers.map(|header| header.name().len() + header.value().len());
        texts
            .into_iter()
            .flatten()
            .map(str::len)
            .chain(headers)
            .sum()
    }

    fn fields_mut(&mut self) -> &mut Fields {
        Arc::make_mut(&mut self.fields)
    }

    /// Sets the source and the content type without copying them.
    pub(crate) fn labelled(
        mut self,
        source_id: Cow<'static, str>,
        content_type: &'static str,
    ) -> Self {
        let fields = self.fields_mut();
        (fields.source_id, fields.content_type) = (source_id, Some(content_type.into()));
        self
    }

    /// Replaces the body, as a wrapper does to redact or transform it.
    ///
    /// Deduplication and the claim check identify a body by its envelope's id, so a different body
    /// gets a new id. That id depends only on the old id and the new body, so every attempt has the
    /// same one. If the body differs between attempts, as it does with a nonce, a FIFO queue can
    /// store both copies. The [idempotency key](Self::idempotency_key) always stays, so use this
    /// method only for another form of the same message.
    #[must_use]
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        if body == *self.body() {
            return self;
        }

        let (old, key) = (self.id(), self.idempotency_key().into_owned());
        // The first six bytes of an id are its time.
        let (time, digest) = (
            &old.as_bytes()[..6],
            Fingerprint::of([old.as_bytes(), &body[..]]),
        );
        let mut id = [0; 16];
        id[..6].copy_from_slice(time);
        id[6..].copy_from_slice(&digest.0[..10]);
        let id = uuid::Builder::from_bytes(id).with_variant(Variant::RFC4122);

        let fields = self.fields_mut();
        fields.id = EnvelopeId(id.with_version(Version::SortRand).into_uuid());
        (fields.body, fields.sha256) = (body, OnceLock::new());
        fields.idempotency_key = Some(key);
        self
    }

    /// Derives the idempotency key from a caller's deduplication id, unless the envelope has a key
    /// of its own.
    pub(crate) fn keyed_by(self, id: &str) -> Self {
        let has_key = self.fields.idempotency_key.is_some() || self.dedupe_key().is_some();
        match idempotency_key(self.tenant_id(), self.source_id(), Some(id)) {
            Some(key) if !has_key => self.with_idempotency_key(key),
            _ => self,
        }
    }

    /// Sets the tenant.
    ///
    /// If you give one envelope to several tenants, a [`Sender`](crate::Sender), a
    /// [`Dispatcher`](crate::dispatch::Dispatcher) and [the routes](crate::routes::TenantRoutes)
    /// make a shared queue store each tenant's copy. A bare [`Sink::deliver`](crate::Sink::deliver)
    /// does not. The copies can share their [idempotency key](Self::idempotency_key), so consumers
    /// must deduplicate by tenant too.
    #[must_use]
    pub fn with_tenant(mut self, tenant_id: impl Into<String>) -> Self {
        self.fields_mut().tenant_id = Some(tenant_id.into());
        self
    }

    /// Sets the request's method and path.
    #[must_use]
    pub fn with_request(mut self, method: impl Into<String>, path: impl Into<String>) -> Self {
        self.fields_mut().method = Cow::Owned(method.into());
        self.fields_mut().path = Cow::Owned(path.into());
        self
    }

    /// Sets the request's headers, in order of arrival. Repeated names are preserved.
    #[must_use]
    pub fn with_headers(mut self, headers: impl IntoIterator<Item = HeaderField>) -> Self {
        self.fields_mut().headers = headers.into_iter().collect();
        self
    }

    /// Sets the content type, as the sender wrote it.
    #[must_use]
    pub fn with_content_type(mut self, content_type: impl Into<String>) -> Self {
        self.fields_mut().content_type = Some(Cow::Owned(content_type.into()));
        self
    }

    /// Sets the sender's key for the event, by which consumers deduplicate.
    #[must_use]
    pub fn with_dedupe_key(mut self, dedupe_key: impl Into<String>) -> Self {
        self.fields_mut().dedupe_key = Some(dedupe_key.into());
        self
    }

    /// Sets the key by which consumers deduplicate, for an envelope built from a message whose
    /// producer supplied one. An empty key counts as none.
    #[must_use]
    pub fn with_idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.fields_mut().idempotency_key = Some(key.into()).filter(|key| !key.is_empty());
        self
    }

    /// Sets the event type that messages carry. Filters use it too, unless the route
    /// [reads one from the request](crate::routes::RouteTable::with_event_type).
    #[must_use]
    pub fn with_event_type(mut self, event_type: impl Into<String>) -> Self {
        self.fields_mut().event_type = Some(event_type.into());
        self
    }

    /// Records the sinks whose filters rejected the hook, for display. Messages do not carry them.
    #[must_use]
    pub fn with_skipped_sinks(mut self, sinks: Vec<Arc<str>>) -> Self {
        self.fields_mut().skipped_sinks = sinks;
        self
    }

    /// Sets the verification result.
    #[must_use]
    pub fn with_verification(mut self, verification: Verification) -> Self {
        self.fields_mut().verification = Some(verification);
        self
    }

    /// Sets the W3C trace context, carried unchanged.
    #[must_use]
    pub fn with_trace(
        mut self,
        traceparent: impl Into<String>,
        tracestate: Option<String>,
    ) -> Self {
        self.fields_mut().traceparent = Some(traceparent.into());
        self.fields_mut().tracestate = tracestate;
        self
    }

    /// Returns the envelope's id.
    #[must_use]
    pub fn id(&self) -> EnvelopeId {
        self.fields.id
    }

    /// Returns the id of the webhook source that captured the hook.
    #[must_use]
    pub fn source_id(&self) -> &str {
        &self.fields.source_id
    }

    /// Returns the tenant, if the source has one.
    #[must_use]
    pub fn tenant_id(&self) -> Option<&str> {
        self.fields.tenant_id.as_deref()
    }

    /// When the hook was received, in unix milliseconds.
    #[must_use]
    pub fn received_at(&self) -> i64 {
        self.fields.received_at
    }

    /// The request's method.
    #[must_use]
    pub fn method(&self) -> &str {
        &self.fields.method
    }

    /// The request's path.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.fields.path
    }

    /// The request's headers, in order of arrival.
    #[must_use]
    pub fn headers(&self) -> &[HeaderField] {
        &self.fields.headers
    }

    /// The content type, as the sender wrote it.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.fields.content_type.as_deref()
    }

    /// The body, byte for byte.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.fields.body
    }

    /// The sender's key for the event.
    #[must_use]
    pub fn dedupe_key(&self) -> Option<&str> {
        self.fields.dedupe_key.as_deref()
    }

    /// The event type that was recorded when the hook was accepted.
    #[must_use]
    pub fn event_type(&self) -> Option<&str> {
        self.fields.event_type.as_deref()
    }

    /// The sinks whose filters rejected the hook when it was accepted.
    #[must_use]
    pub fn skipped_sinks(&self) -> &[Arc<str>] {
        &self.fields.skipped_sinks
    }

    /// The verification result.
    #[must_use]
    pub fn verification(&self) -> Option<&Verification> {
        self.fields.verification.as_ref()
    }

    /// The W3C `traceparent`.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        self.fields.traceparent.as_deref()
    }

    /// The W3C `tracestate`.
    #[must_use]
    pub fn tracestate(&self) -> Option<&str> {
        self.fields.tracestate.as_deref()
    }

    /// The SHA-256 of the body, 64 lower-case hex digits. Computed once for all
    /// sinks and attempts.
    #[must_use]
    pub fn sha256(&self) -> &str {
        self.fields
            .sha256
            .get_or_init(|| sha256_hex(&self.fields.body))
    }

    /// Returns the key by which a consumer deduplicates.
    ///
    /// This is the key that was set explicitly, if any. Otherwise it is the tenant (`default` if
    /// there is none), the source and the sender's key, joined by colons. If the sender gave no
    /// key, it is the envelope's id. See [`idempotency_key`].
    #[must_use]
    pub fn idempotency_key(&self) -> Cow<'_, str> {
        if let Some(key) = &self.fields.idempotency_key {
            return Cow::Borrowed(key);
        }
        match idempotency_key(
            self.fields.tenant_id.as_deref(),
            &self.fields.source_id,
            self.fields.dedupe_key.as_deref(),
        ) {
            Some(key) => Cow::Owned(key),
            None => Cow::Owned(self.fields.id.to_string()),
        }
    }
}

/// Returns `tenant:source:dedupe_key`, or `None` if the sender's key is absent or empty.
///
/// An absent tenant becomes `default`, but an empty one stays empty. Nothing is escaped.
#[must_use]
pub fn idempotency_key(
    tenant_id: Option<&str>,
    source_id: &str,
    dedupe_key: Option<&str>,
) -> Option<String> {
    let dedupe_key = dedupe_key.filter(|key| !key.is_empty())?;
    let tenant = tenant_id.unwrap_or("default");
    Some([tenant, source_id, dedupe_key].join(":"))
}

impl PartialEq for Envelope {
    fn eq(&self, other: &Self) -> bool {
        self.fields.id == other.fields.id
            && self.fields.source_id == other.fields.source_id
            && self.fields.tenant_id == other.fields.tenant_id
            && self.fields.received_at == other.fields.received_at
            && self.fields.method == other.fields.method
            && self.fields.path == other.fields.path
            && self.fields.headers == other.fields.headers
            && self.fields.content_type == other.fields.content_type
            && self.fields.body == other.fields.body
            && self.fields.dedupe_key == other.fields.dedupe_key
            && self.fields.idempotency_key == other.fields.idempotency_key
            && self.fields.event_type == other.fields.event_type
            && self.fields.skipped_sinks == other.fields.skipped_sinks
            && self.fields.verification == other.fields.verification
            && self.fields.traceparent == other.fields.traceparent
            && self.fields.tracestate == other.fields.tracestate
    }
}

impl Eq for Envelope {}

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Envelope")
            .field("id", &self.fields.id)
            .field("source_id", &self.fields.source_id)
            .field("tenant_id", &self.fields.tenant_id)
            .field("received_at", &self.fields.received_at)
            .field("content_type", &self.fields.content_type)
            .field("headers", &self.fields.headers)
            .field("body_bytes", &self.fields.body.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope() -> Envelope {
        let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
        Envelope::new(id, "harbor", 1_767_225_600_123, "{}")
    }

    #[test]
    fn a_generated_id_is_a_version_7_uuid_of_the_given_millisecond() {
        let id = EnvelopeId::v7(1_767_225_600_123, &[0xff; 10]);
        assert_eq!(id.to_string(), "019b76da-a87b-7fff-bfff-ffffffffffff");
    }

    #[test]
    fn an_id_in_any_other_form_is_rejected() {
        for text in ["", "evt_1", "0199f3a04c117b2e9d106f2a7c55e901"] {
            assert_eq!(text.parse::<EnvelopeId>(), Err(InvalidEnvelopeId), "{text}");
        }
    }

    #[test]
    fn the_key_is_tenant_source_and_the_senders_key_or_else_the_id() {
        let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
        let keyed = envelope().with_dedupe_key("mv-88");
        for (envelope, key) in [
            (keyed.clone().with_tenant("quay-7"), "quay-7:harbor:mv-88"),
            (keyed.clone(), "default:harbor:mv-88"),
            (keyed.with_tenant(""), ":harbor:mv-88"),
            (envelope(), id),
            (envelope().with_dedupe_key(""), id),
        ] {
            assert_eq!(envelope.idempotency_key(), key);
        }
    }

    #[test]
    fn header_octets_beyond_utf8_are_read_as_latin_1() {
        for octets in [&b"caf\xe9"[..], "café".as_bytes()] {
            assert_eq!(HeaderField::from_bytes("x", octets).value(), "café");
        }
    }
}
