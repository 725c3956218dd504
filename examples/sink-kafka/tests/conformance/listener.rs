//! The settings with which the plugin under test connects to the brokers.

use std::time::Duration;

use serde_json::{Value, json};

#[derive(Clone)]
pub(crate) struct Listener {
    /// Comma-separated addresses.
    brokers: String,
    properties: Value,
}

impl Listener {
    pub(crate) fn plaintext(brokers: &str) -> Self {
        Self {
            brokers: brokers.to_owned(),
            // The backoff is short so that the client reconnects quickly to a restarted broker.
            properties: json!({"reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 100}),
        }
    }

    /// The `SASL_SSL` listener of `scripts/with_kafka.sh`, if the environment names it.
    pub(crate) fn secure() -> Option<Self> {
        let required = |name| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
        Some(Self {
            brokers: std::env::var("KAFKA_SASL_BROKERS").ok()?,
            properties: json!({
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": "SCRAM-SHA-512",
                "sasl.username": required("KAFKA_SASL_USERNAME"),
                "sasl.password": required("KAFKA_SASL_PASSWORD"),
                "ssl.ca.location": required("KAFKA_CERT"),
            }),
        })
    }

    /// The options that sinks and sources have in common.
    pub(crate) fn options(&self, topic: &str, timeout: Duration) -> Value {
        json!({
            "brokers": self.brokers.split(',').collect::<Vec<_>>(),
            "topic": topic,
            "timeout_ms": timeout.as_millis() as u64,
            "properties": self.properties,
        })
    }
}
