//! Decodes a message and checks it against the wire format.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};

use super::{Content, Message};
use crate::contract::claim::ClaimRef;
use crate::contract::envelope::Verification;
use crate::support::encoding::sha256_hex;

/// An error for bytes that are not a valid message. The same bytes always fail, so do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}{}", self.field.map(|field| format!(": {field}")).unwrap_or_default())]
#[non_exhaustive]
pub struct DecodeError {
    /// Which check failed.
    pub code: DecodeErrorCode,
    /// The invalid key. It is set only with [`DecodeErrorCode::InvalidField`].
    pub field: Option<&'static str>,
}

/// The checks of the wire format, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeErrorCode {
    /// The input is not a single JSON value in UTF-8.
    InvalidJson,
    /// The input is JSON, but not an object.
    NotAnObject,
    /// `v` is missing, not an integer, or neither 1 nor 2.
    UnsupportedVersion,
    /// A field is missing or has the wrong type or form.
    InvalidField,
    /// Both body forms are given.
    AmbiguousBody,
    /// Neither body form is given.
    MissingBody,
    /// The inline body is not strict base64.
    InvalidBodyBase64,
    /// The length of the inline body differs from `size`.
    SizeMismatch,
    /// The inline body does not match `sha256`.
    Integrity,
    /// The claim-check reference and the message have different tenants.
    TenantMismatch,
}

impl DecodeErrorCode {
    /// The code as a language-independent label, such as `invalid_json`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InvalidJson => "invalid_json",
            Self::NotAnObject => "not_an_object",
            Self::UnsupportedVersion => "unsupported_version",
            Self::InvalidField => "invalid_field",
            Self::AmbiguousBody => "ambiguous_body",
            Self::MissingBody => "missing_body",
            Self::InvalidBodyBase64 => "invalid_body_base64",
            Self::SizeMismatch => "size_mismatch",
            Self::Integrity => "integrity",
            Self::TenantMismatch => "tenant_mismatch",
        }
    }
}

impl fmt::Display for DecodeErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl<'a> Message<'a> {
    /// Decodes a message, and borrows the strings that need no unescaping.
    ///
    /// Unknown keys are ignored. If a key is repeated, its last value is used. Versions 1 and 2 are
    /// decoded in the same way.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] for the first check that fails.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        match serde_json::from_slice(bytes) {
            Err(_) => Err(DecodeErrorCode::InvalidJson.into()),
            Ok(Value::Object(members)) => members.check(),
            Ok(_) => Err(DecodeErrorCode::NotAnObject.into()),
        }
    }

    /// Converts the message to one that owns all its data.
    #[must_use]
    pub fn into_owned(self) -> Message<'static> {
        fn own(text: Cow<'_, str>) -> Cow<'static, str> {
            Cow::Owned(text.into_owned())
        }
        Message {
            version: self.version,
            id: own(self.id),
            source_id: own(self.source_id),
            tenant_id: self.tenant_id.map(own),
            received_at: self.received_at,
            content_type: self.content_type.map(own),
            size: self.size,
            dedupe_key: self.dedupe_key.map(own),
            replay_id: self.replay_id.map(own),
            shipped_idempotency_key: self.shipped_idempotency_key.map(own),
            headers: self
                .headers
                .into_iter()
                .map(|(name, value)| (own(name), own(value)))
                .collect(),
            sha256: self.sha256.map(own),
            content: self.content,
            verification: self.verification,
            traceparent: self.traceparent.map(own),
            tracestate: self.tracestate.map(own),
            instance: self.instance.map(own),
            region: self.region.map(own),
            event_type: self.event_type.map(own),
            ordering_key: self.ordering_key.map(own),
            redelivery: self.redelivery,
            sink_mark: self.sink_mark,
            additions: self.additions,
            omits_labels: self.omits_labels,
            format: self.format,
        }
    }
}

impl From<DecodeErrorCode> for DecodeError {
    fn from(code: DecodeErrorCode) -> Self {
        Self { code, field: None }
    }
}

fn invalid(field: &'static str) -> DecodeError {
    DecodeError {
        code: DecodeErrorCode::InvalidField,
        field: Some(field),
    }
}

/// The members of a JSON object, in order.
struct Members<'a>(Vec<(Cow<'a, str>, Value<'a>)>);

impl<'a> Members<'a> {
    /// Takes the value of the last member with this name.
    fn take(&mut self, name: &str) -> Value<'a> {
        let mut members = self.0.iter_mut().rev();
        let member = members.find(|(known, _)| known == name);
        member.map_or(Value::Absent, |(_, value)| std::mem::take(value))
    }

    /// Runs the checks in the order that the wire format specifies, and returns the first failure.
    fn check(mut self) -> Result<Message<'a>, DecodeError> {
        let Value::Unsigned(version @ 1..=2) = self.take("v") else {
            return Err(DecodeErrorCode::UnsupportedVersion.into());
        };

        let id = match self.take("id") {
            Value::Text(id) if !id.is_empty() => id,
            _ => return Err(invalid("id")),
        };
        let Value::Text(source_id) = self.take("source_id") else {
            return Err(invalid("source_id"));
        };
        let received_at = match self.take("received_at") {
            Value::Unsigned(at) => i64::try_from(at).map_err(|_| invalid("received_at"))?,
            Value::Negative(at) => at,
            _ => return Err(invalid("received_at")),
        };
        let Value::Unsigned(size) = self.take("size") else {
            return Err(invalid("size"));
        };

        let tenant_id = self.take("tenant_id").optional_text("tenant_id")?;
        let content_type = self.take("content_type").optional_text("content_type")?;
        let dedupe_key = self.take("dedupe_key").optional_text("dedupe_key")?;
        let replay_id = self.take("replay_id").optional_text("replay_id")?;
        let shipped_idempotency_key = self
            .take("idempotency_key")
            .optional_text("idempotency_key")?;
        let traceparent = self.take("traceparent").optional_text("traceparent")?;
        let tracestate = self.take("tracestate").optional_text("tracestate")?;
        let instance = self.take("instance").optional_text("instance")?;
        let region = self.take("region").optional_text("region")?;
        let headers = self
            .take("headers")
            .headers()
            .ok_or_else(|| invalid("headers"))?;

        let sha256 = match self.take("sha256") {
            Value::Absent => None,
            Value::Text(digest) if is_digest(&digest) => Some(digest),
            _ => return Err(invalid("sha256")),
        };
        let verification = self
            .take("verification")
            .verification()
            .map_err(|()| invalid("verification"))?;

        let content = match (self.take("body_base64").given(), self.take("claim").given()) {
            (Some(_), Some(_)) => return Err(DecodeErrorCode::AmbiguousBody.into()),
            (None, None) => return Err(DecodeErrorCode::MissingBody.into()),
            (Some(body), None) => Content::Inline(decode_inline(body, size, sha256.as_deref())?),
            (None, Some(claim)) => {
                Content::Claim(decode_claim(claim, tenant_id.as_deref(), sha256.is_some())?)
            }
        };

        Ok(Message {
            version,
            id,
            source_id,
            tenant_id,
            received_at,
            content_type,
            size,
            dedupe_key,
            replay_id,
            shipped_idempotency_key,
            headers,
            sha256,
            content,
            verification,
            traceparent,
            tracestate,
            instance,
            region,
            event_type: self.take("event_type").label(),
            ordering_key: self.take("ordering_key").label(),
            redelivery: None,
            sink_mark: None,
            additions: None,
            omits_labels: false,
            format: super::Format::Message,
        })
    }
}

fn decode_inline(body: Value<'_>, size: u64, sha256: Option<&str>) -> Result<Bytes, DecodeError> {
    let Value::Text(body) = body else {
        return Err(DecodeErrorCode::InvalidBodyBase64.into());
    };
    let body = STANDARD
        .decode(body.as_bytes())
        .map_err(|_| DecodeErrorCode::InvalidBodyBase64)?;
    if body.len() as u64 != size {
        return Err(DecodeErrorCode::SizeMismatch.into());
    }
    if let Some(expected) = sha256
        && sha256_hex(&body) != expected
    {
        return Err(DecodeErrorCode::Integrity.into());
    }
    Ok(body.into())
}

fn decode_claim(
    claim: Value<'_>,
    tenant_id: Option<&str>,
    has_digest: bool,
) -> Result<ClaimRef, DecodeError> {
    let Value::Text(claim) = claim else {
        return Err(invalid("claim"));
    };
    let claim: ClaimRef = claim.parse().map_err(|_| invalid("claim"))?;
    if !has_digest {
        return Err(invalid("sha256"));
    }
    if tenant_id.is_some_and(|tenant| tenant != claim.tenant()) {
        return Err(DecodeErrorCode::TenantMismatch.into());
    }
    Ok(claim)
}

fn is_digest(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// A JSON value, with only the detail that a message needs.
///
/// Arrays are discarded but still traversed, so that the parser checks their nesting, escapes and
/// UTF-8 too.
#[derive(Default)]
enum Value<'a> {
    #[default]
    Absent,
    Null,
    Bool(bool),
    Unsigned(u64),
    Negative(i64),
    Text(Cow<'a, str>),
    Object(Members<'a>),
    Other,
}

impl<'a> Value<'a> {
    fn given(self) -> Option<Self> {
        match self {
            Self::Absent | Self::Null => None,
            other => Some(other),
        }
    }

    fn optional_text(self, field: &'static str) -> Result<Option<Cow<'a, str>>, DecodeError> {
        match self {
            Self::Absent | Self::Null => Ok(None),
            Self::Text(text) => Ok(Some(text)),
            _ => Err(invalid(field)),
        }
    }

    /// Reads an optional label. A value that is not a non-empty string counts as absent, because
    /// earlier decoders ignore these fields.
    fn label(self) -> Option<Cow<'a, str>> {
        match self {
            Self::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    fn headers(self) -> Option<Vec<(Cow<'a, str>, Cow<'a, str>)>> {
        let members = match self {
            Self::Absent | Self::Null => return Some(Vec::new()),
            Self::Object(members) => members,
            _ => return None,
        };
        last_of_each_name(members)
            .into_iter()
            .map(|(name, value)| match value {
                Self::Text(value) => Some((name, value)),
                _ => None,
            })
            .collect()
    }

    fn verification(self) -> Result<Option<Verification>, ()> {
        let mut members = match self {
            Self::Absent | Self::Null => return Ok(None),
            Self::Object(members) => members,
            _ => return Err(()),
        };
        match (members.take("status"), members.take("flagged")) {
            (Self::Text(status), Self::Bool(flagged)) if !status.is_empty() => {
                Ok(Some(Verification::new(status, flagged)))
            }
            _ => Err(()),
        }
    }
}

/// Removes duplicate members. The last one with each name is kept, as for the message's own keys.
fn last_of_each_name<'a>(Members(mut members): Members<'a>) -> Vec<(Cow<'a, str>, Value<'a>)> {
    let mut seen = HashSet::with_capacity(members.len());
    members.reverse();
    members.retain(|(name, _)| seen.insert(name.clone()));
    members.reverse();
    members
}

impl<'de> Deserialize<'de> for Value<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;

        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = Value<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON value")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value<'de>, A::Error> {
                let mut members = Vec::new();
                while let Some(Name(name)) = map.next_key()? {
                    members.push((name, map.next_value()?));
                }
                Ok(Value::Object(Members(members)))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value<'de>, A::Error> {
                while seq.next_element::<Value<'de>>()?.is_some() {}
                Ok(Value::Other)
            }

            fn visit_unit<E>(self) -> Result<Value<'de>, E> {
                Ok(Value::Null)
            }

            fn visit_bool<E>(self, value: bool) -> Result<Value<'de>, E> {
                Ok(Value::Bool(value))
            }

            fn visit_u64<E>(self, value: u64) -> Result<Value<'de>, E> {
                Ok(Value::Unsigned(value))
            }

            fn visit_i64<E>(self, value: i64) -> Result<Value<'de>, E> {
                Ok(Value::Negative(value))
            }

            fn visit_f64<E>(self, _: f64) -> Result<Value<'de>, E> {
                Ok(Value::Other)
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Value<'de>, E> {
                Ok(Value::Text(Cow::Borrowed(text)))
            }

            fn visit_str<E>(self, text: &str) -> Result<Value<'de>, E> {
                Ok(Value::Text(Cow::Owned(text.to_owned())))
            }
        }

        deserializer.deserialize_any(ValueVisitor)
    }
}

/// A member's name, borrowed where it needs no unescaping.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);
