//! Destinations and the messages that they store.

use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::message::{EnvelopeId, Message};
use dispatch_api::{DeliveryContext, Envelope};

use super::failure::{Checked, Failure};

/// A fixture's destination, such as a queue, a subject or a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Destination {
    name: String,
}

impl Destination {
    /// Creates a handle for the destination with this name.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into() }
    }

    /// Returns the destination's name at the server.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// A message as the destination stores it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// The body.
    pub body: Bytes,
    /// The metadata that the sink set, in the destination's order. It excludes metadata that the
    /// destination's protocol adds.
    pub attributes: Vec<(String, Bytes)>,
    /// The key by which the message is ordered or grouped.
    pub key: Option<String>,
    /// The deduplication id.
    pub dedup_id: Option<String>,
    /// The id that the destination assigned, as it appears in a receipt.
    pub provider_id: Option<String>,
    /// The position in the destination's order, as it appears in a receipt.
    pub sequence: Option<String>,
    /// The name of the credentials that sent the message.
    pub sent_by: Option<String>,
    /// The delay with which the message was sent. A fixture that cannot read it must instead omit
    /// the message until the delay has elapsed.
    pub delay: Option<Duration>,
}

impl StoredMessage {
    /// Creates a message that has only a body.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self {
            body: body.into(),
            attributes: Vec::new(),
            key: None,
            dedup_id: None,
            provider_id: None,
            sequence: None,
            sent_by: None,
            delay: None,
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds an attribute.
    #[must_use]
    pub fn with_attribute(mut self, name: &str, value: impl Into<Bytes>) -> Self {
        self.attributes.push((name.to_owned(), value.into()));
        self
    }

    /// Creates a message for a hook whose own body was stored, with the id that accompanied it. See
    /// [`Profile::carries_own_bodies`](super::Profile::carries_own_bodies).
    #[must_use]
    pub fn of_hook(id: EnvelopeId, body: impl Into<Bytes>) -> Self {
        let (envelope, ctx) = (Envelope::new(id, "", 0, body), DeliveryContext::direct());
        Self::new(Message::for_delivery(&envelope, &ctx, NonZeroUsize::MAX).encode())
    }

    /// Decodes the body as a message in the wire format.
    pub fn message(&self) -> Result<Message<'_>, String> {
        Message::decode(&self.body).map_err(|error| error.to_string())
    }

    /// Like [`StoredMessage::message`], but a corrupt body fails the case.
    pub(super) fn decoded(&self) -> Checked<Message<'_>> {
        self.message().map_err(|error| {
            let observed = format!("a body of {} bytes: {error}", self.body.len());
            Failure::new(
                "stored messages",
                "only messages of the wire format",
                observed,
            )
        })
    }

    /// Returns the id of the envelope in the message, or an empty string if the body cannot be
    /// decoded.
    #[must_use]
    pub fn envelope_id(&self) -> String {
        self.message()
            .map(|message| message.id.into_owned())
            .unwrap_or_default()
    }

    /// Returns the value of an attribute, or `None` if it is missing or is not UTF-8.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes
            .iter()
            .find(|(known, _)| known == name)
            .and_then(|(_, value)| std::str::from_utf8(value).ok())
    }
}

impl fmt::Debug for StoredMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.attributes.iter().map(|(name, _)| &**name).collect();
        f.debug_struct("StoredMessage")
            .field("envelope_id", &self.envelope_id())
            .field("bytes", &self.body.len())
            .field("attributes", &names)
            .field("key", &self.key)
            .field("provider_id", &self.provider_id)
            .finish_non_exhaustive()
    }
}
