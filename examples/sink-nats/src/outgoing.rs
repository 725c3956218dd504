//! A message to send, and its headers.

use std::fmt;

use async_nats::{HeaderMap, HeaderName, Subject};
use bytes::Bytes;
use dispatch_api::SinkError;

/// An outgoing message that expects a reply.
pub struct Outgoing {
    pub(crate) subject: Subject,
    pub(crate) headers: Headers,
    pub(crate) payload: Bytes,
}

impl Outgoing {
    /// Creates a message without headers.
    pub(crate) fn new(subject: impl Into<Subject>, payload: impl Into<Bytes>) -> Self {
        Self {
            subject: subject.into(),
            headers: Headers::default(),
            payload: payload.into(),
        }
    }

    /// The size as the server counts it: headers and payload.
    pub(crate) fn size(&self) -> usize {
        self.headers.size() + self.payload.len()
    }

    /// Checks that the size is at most `max`. `limit` is the name of that limit in the error.
    pub(crate) fn check_size(&self, max: usize, limit: &str) -> Result<(), SinkError> {
        let size = self.size();
        if size <= max {
            return Ok(());
        }
        Err(SinkError::permanent(
            "MessageTooLarge",
            format!(
                "the message of {size} bytes, including headers, exceeds {limit} ({max}): raise \
                 that limit, or use a claim check and lower inline_max_bytes (not with the raw \
                 format)"
            ),
        ))
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing")
            .field("size", &self.size())
            .finish_non_exhaustive()
    }
}

/// The headers of an outgoing message. The client consumes a `HeaderMap`, and keeping a copy of
/// that map for a second connection would take three allocations per header.
#[derive(Default)]
pub(crate) struct Headers {
    /// Each name, with the length of its value.
    names: Vec<(HeaderName, usize)>,
    values: String,
}

impl Headers {
    /// Creates headers with room for those that the sink adds to every message.
    pub(crate) fn for_hook() -> Self {
        Self {
            names: Vec::with_capacity(8),
            values: String::with_capacity(256),
        }
    }

    /// Appends a header, whose value must have no line break.
    pub(crate) fn push(&mut self, name: HeaderName, value: &str) {
        self.names.push((name, value.len()));
        self.values.push_str(value);
    }

    pub(crate) fn to_map(&self) -> HeaderMap {
        let (mut map, mut values) = (HeaderMap::new(), self.values.as_str());
        for (name, length) in &self.names {
            let (value, rest) = values.split_at(*length);
            map.append(name.clone(), value);
            values = rest;
        }
        map
    }

    fn size(&self) -> usize {
        if self.names.is_empty() {
            return 0;
        }
        let names = self.names.iter().map(|(name, _)| -> &str { name.as_ref() });
        let lines: usize = names.map(|name| name.len() + ": \r\n".len()).sum();
        "NATS/1.0\r\n\r\n".len() + lines + self.values.len()
    }
}
