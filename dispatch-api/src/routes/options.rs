//! Options that a dispatcher or a sender applies to any sink, whatever its plugin.

use std::num::NonZeroUsize;

use crate::contract::capacity::Concurrency;
use crate::contract::envelope::Envelope;
use crate::field::Field;
use crate::support::encoding::sha256_hex;
use crate::support::rate_limit::RateLimit;

/// The maximum length of an ordering key. A longer key is replaced by its digest.
const MAX_KEY_BYTES: usize = 256;

/// How deliveries to a sink are ordered and limited.
///
/// Limits apply per dispatcher or [sender](crate::Sender::for_routes) and, for a
/// [template](super::NamedSink::per_tenant), per tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeliveryOptions {
    /// Splits the hooks of one tenant and source into independently ordered sequences.
    pub ordering_key: Option<OrderingKey>,
    /// Strict order: one hook of a key is in flight at a time, also at a sink that keeps no order. A
    /// dispatcher then retries configuration errors, and
    /// requires [`Outbox::supports_strict_order`](crate::dispatch::Outbox::supports_strict_order).
    pub ordered: bool,
    /// A fixed limit on requests in flight. A sink that
    /// [batches](crate::plugin::Capacity::Queue) enforces its own limit, which it takes from
    /// the [`HostServices`](crate::plugin::HostServices::sink_concurrency) that it is built with.
    ///
    /// By default, the limit adapts to the destination, up to 1,024. It starts at 8, rises while the
    /// latency stays near its minimum, and falls when requests queue, time out or are throttled.
    pub concurrency: Option<NonZeroUsize>,
    /// Selects the default even if `concurrency` or the host has set a number. A sink that batches
    /// takes this setting from its
    /// [`HostServices`](crate::plugin::HostServices::adaptive_concurrency) too.
    pub adaptive_concurrency: bool,
    /// The maximum rate of attempts.
    pub rate_limit: Option<RateLimit>,
}

impl DeliveryOptions {
    /// The option `concurrency`.
    pub(crate) fn limit(&self) -> Option<Concurrency> {
        match self.adaptive_concurrency {
            true => Some(Concurrency::Auto),
            false => self.concurrency.map(Concurrency::Fixed),
        }
    }

    /// Returns the hook's ordering key: `tenant/source/value`, or `tenant/source` if it has no
    /// value.
    pub(crate) fn key_of(&self, envelope: &Envelope) -> String {
        let tenant = envelope.tenant_id().unwrap_or_default();
        let source = envelope.source_id();
        let field = self.ordering_key.as_ref();
        let key = match field.and_then(|key| key.0.read(envelope)) {
            Some(value) => format!("{tenant}/{source}/{value}"),
            None => format!("{tenant}/{source}"),
        };

        if key.len() > MAX_KEY_BYTES || key.contains(char::is_control) {
            return format!("sha256:{}", sha256_hex(key.as_bytes()));
        }
        key
    }
}

/// The field that holds a hook's ordering key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OrderingKey(Field);

impl OrderingKey {
    /// The value of a header.
    pub fn header(name: impl Into<String>) -> Self {
        Self(Field::Header(name.into()))
    }

    /// The string or integer at a path in the JSON body, such as `data.customer`.
    pub fn json(path: impl Into<String>) -> Self {
        Self(Field::Json(path.into()))
    }
}

impl From<Field> for OrderingKey {
    fn from(field: Field) -> Self {
        Self(field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::envelope::{EnvelopeId, HeaderField};

    fn key(field: OrderingKey, body: &str) -> String {
        let hook = Envelope::new(EnvelopeId::v7(0, &[0; 10]), "shop", 0, body.to_owned())
            .with_tenant("acme")
            .with_headers([HeaderField::new("x-customer", "c1")]);
        let options = DeliveryOptions {
            ordering_key: Some(field),
            ..DeliveryOptions::default()
        };
        options.key_of(&hook)
    }

    #[test]
    fn a_key_is_scoped_by_tenant_and_source_and_falls_back_to_them() {
        assert_eq!(key(OrderingKey::header("X-Customer"), ""), "acme/shop/c1");
        for (body, expected) in [
            (r#"{"a":{"b":"c2"}}"#, "acme/shop/c2"),
            (r#"{"a":{"b":-7}}"#, "acme/shop/-7"),
            (r#"{"a":{"b":""}}"#, "acme/shop"),
            (r#"{"a":{"b":null}}"#, "acme/shop"),
            (r#"{"a":[1]}"#, "acme/shop"),
            ("not JSON", "acme/shop"),
        ] {
            assert_eq!(key(OrderingKey::json("a.b"), body), expected, "{body}");
        }
    }

    #[test]
    fn a_long_or_unprintable_key_is_hashed() {
        for value in [&"x".repeat(300), "\\u0000"] {
            let key = key(OrderingKey::json("a"), &format!(r#"{{"a":"{value}"}}"#));
            assert_eq!(key.strip_prefix("sha256:").map(str::len), Some(64));
        }
    }
}
