//! Reads the payload of a received message, in either format.

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::error::Category;

use super::delivery::Received;
use crate::contract::message::{Content, DecodeError};

const SNS_ADVICE: &str =
    "it is an SNS envelope (enable raw message delivery on the SNS subscription)";

/// The reason why a received message has no readable payload. It never quotes the payload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PayloadError {
    /// The message has a reference instead of its payload.
    #[error(
        "the payload is in a claim check: fetch it with `claim::redeem` and the reference in \
         `Received::message`"
    )]
    ClaimCheck,
    /// The body is in the message format, but is invalid or of a newer version.
    #[error("the message is corrupt: {0}")]
    Corrupt(DecodeError),
    /// The payload is not the expected JSON.
    #[error("cannot read the payload as {expected}: {cause} at line {line}, column {column}")]
    #[non_exhaustive]
    Json {
        /// The name of the Rust type.
        expected: &'static str,
        /// The kind of mismatch.
        cause: String,
        /// The line, counted from 1.
        line: usize,
        /// The column, counted from 1.
        column: usize,
    },
}

impl Received {
    /// Returns the bytes that were sent, in whichever [format](crate::message::Format) the sink
    /// sent them. For a message from another producer, this is the [body](Self::body).
    ///
    /// # Errors
    ///
    /// Fails if the payload is in a claim check, or the message is corrupt.
    pub fn payload(&self) -> Result<Bytes, PayloadError> {
        // A payload in the raw format can itself look like a message, and must not be unwrapped. In
        // that case the id in the body differs from the attribute `ankusa_id`.
        let is_own = |id: &str| self.attribute("ankusa_id").is_none_or(|own| own == id);
        let payload = match self.message() {
            Ok(message) if is_own(&message.id) => match message.content {
                Content::Inline(payload) => Ok(payload),
                Content::Claim(_) => Err(PayloadError::ClaimCheck),
            },
            Err(error) if id_in_message_format(self.body()).is_some_and(|id| is_own(&id)) => {
                Err(PayloadError::Corrupt(error))
            }
            Ok(_) | Err(_) => Ok(self.body().clone()),
        };
        payload.inspect_err(|_| self.set_unreadable(true))
    }

    /// Deserializes the [payload](Self::payload) from JSON.
    ///
    /// # Errors
    ///
    /// Fails if there is no payload, or it is not JSON of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, PayloadError> {
        let payload = self.payload()?;
        let read = serde_json::from_slice(&payload);
        self.set_unreadable(read.is_err());
        read.map_err(|error| PayloadError::Json {
            expected: std::any::type_name::<T>(),
            cause: match is_sns_envelope(&payload) {
                true => format!("{SNS_ADVICE}: {}", cause_of(&error)),
                false => cause_of(&error),
            },
            line: error.line(),
            column: error.column(),
        })
    }
}

/// Whether SNS has wrapped the message, as it does without raw message delivery.
#[must_use]
pub fn is_sns_envelope(body: &[u8]) -> bool {
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    json["Type"] == "Notification" && json["TopicArn"].is_string()
}

/// Returns the id of a body that has the keys with which every message starts.
fn id_in_message_format(body: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    #[expect(dead_code, reason = "only the presence of the other keys matters")]
    struct Head {
        v: IgnoredAny,
        id: String,
        source_id: IgnoredAny,
        received_at: IgnoredAny,
    }
    // Serde would also read the struct from a list.
    let head: Head = serde_json::from_slice(body)
        .ok()
        .filter(|_| body.trim_ascii_start().starts_with(b"{"))?;
    Some(head.id)
}

/// Describes a JSON error without quoting the payload. Serde's own messages quote values, so only
/// the name of a missing field and the expected type are passed on. Those two are certain to come
/// from the Rust type.
fn cause_of(error: &serde_json::Error) -> String {
    if error.classify() != Category::Data {
        return "invalid JSON".to_owned();
    }
    let text = error.to_string();
    let text = text.rsplit_once(" at line ").map_or(&*text, |(it, _)| it);
    if text.starts_with("missing field `") {
        return text.to_owned();
    }
    let mismatch = text.strip_prefix("invalid type: ");
    match mismatch.and_then(|it| it.rsplit_once(", expected ")) {
        Some((_value, expected)) => format!("expected {expected}"),
        None => "unexpected field or value".to_owned(),
    }
}
