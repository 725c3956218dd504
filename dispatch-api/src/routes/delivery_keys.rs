//! The options that every sink has, whatever its plugin.

use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::options::{DeliveryOptions, OrderingKey};
use crate::contract::capacity::Concurrency;
use crate::field::Field;
use crate::plugin::options::problems::add_hazard;
use crate::plugin::options::suggest_keys;
use crate::plugin::{HostServices, OptionsSchema, Problems, read_options};
use crate::support::rate_limit::RateLimit;
use crate::support::rate_limit::RateLimitExt as _;

/// The options that every sink has.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DeliveryKeys {
    /// The field that splits the hooks of one tenant and source into independently ordered
    /// sequences. Default: one sequence per tenant and source.
    ordering_key: Option<RawOrderingKey>,
    /// Strict order: sends one hook of an ordering key at a time, and retries configuration errors.
    /// Default false: only FIFO queues, NATS and Kafka receive their hooks in order.
    ordered: bool,
    /// The maximum number of requests in flight, per node: 1 to 1024, or `"auto"` for a limit that
    /// follows the destination's latency. Default: `dispatch.sink_concurrency`.
    concurrency: Option<Concurrency>,
    /// Limits the rate of delivery attempts. Default: no limit.
    rate_limit: Option<RawRateLimit>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawOrderingKey {
    /// The name of a request header. Set either this or `json`.
    header: Option<String>,
    /// A path in the JSON body, such as `data.customer`.
    json: Option<String>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawRateLimit {
    /// Attempts per second, 0.001 to 1000000. Required.
    rate: f64,
    /// Attempts allowed at once after an idle period. 1 to 1000000. Default: `rate`, rounded up.
    #[schemars(range(min = 1, max = 1_000_000))]
    burst: Option<u32>,
    /// `node`: each node may use the whole rate. `cluster`: the nodes that deliver to the sink
    /// divide it. Default `node`.
    scope: RateScope,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum RateScope {
    #[default]
    Node,
    Cluster,
}

impl DeliveryKeys {
    /// The names of these options in a sink's table.
    pub const NAMES: [&str; 4] = ["ordering_key", "ordered", "concurrency", "rate_limit"];

    /// Removes these options from a sink's table and validates them. A key that is in the plugin's
    /// own schema stays with the plugin.
    pub fn extract(
        options: &mut Value,
        schema: &OptionsSchema,
        problems: &mut Problems,
    ) -> DeliveryOptions {
        let mut extracted = Map::new();
        if let Value::Object(options) = options {
            for key in Self::NAMES {
                if !schema.has_option(key) {
                    extracted.extend(options.remove_entry(key));
                }
            }
        }

        let mut delivery = DeliveryOptions::default();
        if extracted.is_empty() {
            return delivery;
        }

        for (key, example) in [
            (
                "ordering_key",
                r#"{ json = "data.customer" } or { header = "x-customer" }"#,
            ),
            ("rate_limit", "{ rate = 50, burst = 100 }"),
        ] {
            if extracted
                .get(key)
                .is_some_and(|value| !value.is_object() && !value.is_null())
            {
                extracted.remove(key);
                problems.add(key, format!("expected a table such as {example}"));
            }
        }

        let raw: Self = read_options(&extracted.into(), problems);
        delivery.ordering_key = raw.ordering_key.and_then(|key| key.validate(problems));
        delivery.ordered = raw.ordered;
        delivery.concurrency = raw.concurrency.and_then(Concurrency::fixed);
        delivery.adaptive_concurrency = raw.concurrency == Some(Concurrency::Auto);
        delivery.rate_limit = raw.rate_limit.and_then(|limit| limit.validate(problems));
        delivery
    }

    /// Adds these options to the keys that a plugin suggests for an unknown one.
    pub fn suggest_keys(schema: &OptionsSchema, problems: &mut Problems) {
        suggest_keys(schema.as_json(), &Self::NAMES, problems);
    }

    /// Returns the services with which to build the sink. A sink that batches takes its concurrency
    /// limit from them.
    pub fn services_for(delivery: &DeliveryOptions, services: &HostServices) -> HostServices {
        let services = services.clone();
        match (delivery.concurrency, delivery.adaptive_concurrency) {
            (None, false) => services,
            (None, true) => services.with_adaptive_concurrency(true),
            (Some(limit), is_adaptive) => services
                .with_sink_concurrency(limit)
                .with_adaptive_concurrency(is_adaptive),
        }
    }
}

impl RawOrderingKey {
    fn validate(self, problems: &mut Problems) -> Option<OrderingKey> {
        let field = match (self.header, self.json) {
            (Some(name), None) => problems.ok_at("ordering_key.header", Field::header(&name)),
            (None, Some(path)) => match Field::json(&path) {
                // A stored sink reads any non-empty names between the dots literally.
                Err(error) if !path.starts_with("$.") && !path.split('.').any(str::is_empty) => {
                    add_hazard(problems, "ordering_key.json", error);
                    Some(Field::Json(path))
                }
                field => problems.ok_at("ordering_key.json", field),
            },
            _ => {
                problems.add("ordering_key", "expected one of `header` and `json`");
                None
            }
        };
        field.map(OrderingKey::from)
    }
}

impl RawRateLimit {
    fn validate(self, problems: &mut Problems) -> Option<RateLimit> {
        let burst = self.burst.unwrap_or(self.rate.ceil() as u32);
        let limit = RateLimit::new(self.rate, NonZeroU32::new(burst).unwrap_or(NonZeroU32::MIN));
        if limit.is_none() {
            problems.add(
                "rate_limit.rate",
                "expected 0.001 to 1000000 (deliveries per second)",
            );
        }

        match self.scope {
            RateScope::Node => limit,
            RateScope::Cluster => limit.map(RateLimit::shared),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plugin_keeps_the_keys_of_its_own_schema() {
        let schema = OptionsSchema::new(json!({"properties": {"ordered": {}}}));
        let mut options = json!({
            "ordered": "by date",
            "ordering_key": {"json": "data.customer"},
            "concurrency": 32,
            "rate_limit": {"rate": 0.5},
        });
        let mut problems = Problems::new();
        let delivery = DeliveryKeys::extract(&mut options, &schema, &mut problems);
        assert!(problems.is_empty(), "{problems}");
        assert_eq!(options, json!({"ordered": "by date"}));

        let expected = DeliveryOptions {
            ordering_key: Some(OrderingKey::json("data.customer")),
            concurrency: 32.try_into().ok(),
            rate_limit: RateLimit::new(0.5, NonZeroU32::MIN),
            ..DeliveryOptions::default()
        };
        assert_eq!(delivery, expected);
    }
}
