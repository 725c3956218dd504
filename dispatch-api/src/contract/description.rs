//! The result of [`Sink::describe`](crate::Sink::describe).

use std::collections::BTreeMap;
use std::fmt;

/// A description of a sink's destination.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The protocol, such as `sqs`.
    pub protocol: String,
    /// The server, such as an endpoint without credentials.
    pub server: String,
    /// The address at that server, such as the queue's name.
    pub address: String,
    /// Additional properties of the destination.
    pub properties: BTreeMap<String, String>,
}

impl Description {
    /// Creates a description without additional properties.
    pub fn new(
        protocol: impl Into<String>,
        server: impl Into<String>,
        address: impl Into<String>,
    ) -> Self {
        Self {
            protocol: protocol.into(),
            server: server.into(),
            address: address.into(),
            properties: BTreeMap::new(),
        }
    }

    /// Adds a property.
    #[must_use]
    pub fn with_property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(name.into(), value.into());
        self
    }
}

/// The address, followed by the `region` property if there is one.
impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.properties.get("region") {
            Some(region) => write!(f, "{} ({region})", self.address),
            None => f.write_str(&self.address),
        }
    }
}
