//! The headers that the NATS and Kafka plugins add to a message, for the loops beside them.

use dispatch_api::message::Message;
use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Envelope};

const SAMPLE_TENANT: &str = "sample-tenant";

/// The library's headers. They are taken from a sample message, so that they follow its changes.
pub(crate) struct Headers(Vec<Header>);

struct Header {
    name: &'static str,
    value: Value,
}

enum Value {
    Id,
    Tenant,
    Fixed(String),
}

impl Headers {
    /// Returns the headers of a raw message without a tenant.
    pub(crate) fn without_tenant() -> Self {
        Self::of(&HostServices::new().new_envelope("default", ""))
    }

    /// Returns the headers of a tenant's raw message from `source`.
    pub(crate) fn with_tenant(source: &str) -> Self {
        let sample = HostServices::new().new_envelope(source, "");
        Self::of(&sample.with_tenant(SAMPLE_TENANT))
    }

    fn of(sample: &Envelope) -> Self {
        let ctx = DeliveryContext::direct();
        let message = Message::for_raw_delivery(sample, &ctx);

        let attributes = message.attributes().into_iter();
        let headers = attributes.map(|(name, value)| {
            let value = match &*value {
                id if id == message.id => Value::Id,
                SAMPLE_TENANT => Value::Tenant,
                fixed => Value::Fixed(fixed.to_owned()),
            };
            Header { name, value }
        });
        Self(headers.collect())
    }

    /// Returns the names and values for one message.
    fn fill<'a>(
        &'a self,
        id: &'a str,
        tenant: &'a str,
    ) -> impl Iterator<Item = (&'static str, &'a str)> {
        self.0.iter().map(move |header| match &header.value {
            Value::Id => (header.name, id),
            Value::Tenant => (header.name, tenant),
            Value::Fixed(value) => (header.name, &**value),
        })
    }

    /// Returns a new message's headers for NATS, which include its deduplication id.
    pub(crate) fn for_nats(&self, tenant: &str) -> async_nats::HeaderMap {
        let (id, mut headers) = (new_id(), async_nats::HeaderMap::new());
        for (name, value) in self.fill(&id, tenant) {
            headers.append(async_nats::HeaderName::from_static(name), value);
        }
        headers.append(async_nats::header::NATS_MESSAGE_ID, id);
        headers
    }

    /// Returns a new message's headers for Kafka. `group` is the key that its sender has chosen.
    #[cfg(feature = "kafka")]
    pub(crate) fn for_kafka(
        &self,
        tenant: &str,
        group: Option<&str>,
    ) -> rdkafka::message::OwnedHeaders {
        use rdkafka::message::{Header, OwnedHeaders};

        let (id, headers) = (new_id(), OwnedHeaders::new_with_capacity(self.0.len() + 1));
        let group = group.map(|it| ("ankusa_ordering_key", it));
        self.fill(&id, tenant)
            .chain(group)
            .fold(headers, |all, (key, value)| {
                let value = Some(value);
                all.insert(Header { key, value })
            })
    }
}

/// Returns a random id that is as long as a UUID.
fn new_id() -> String {
    format!("{:036x}", fastrand::u128(..))
}
