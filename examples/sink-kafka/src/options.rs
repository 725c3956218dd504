//! The configuration options of the sink and the source, and their validation.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dispatch_api::plugin::{HostServices, Problems, Server, read_options};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::client_config::{Start, TopicClient};
use crate::properties::{self, Property};

const DEFAULT_PORT: u16 = 9092;

/// The only property with an address that users may set. Those that name brokers are reserved.
const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";

// The doc comments on the fields are the user reference: they become the descriptions in the JSON
// schema. The schema also defines the constraints that `read_options` checks.

/// Defines the options struct of the sink or the source: its own fields, plus the client fields
/// that both share. Users write them in one table. This is a macro because serde's `flatten` would
/// lose the key at which a problem occurred.
macro_rules! options_with_client {
    ($role:ident $(#[$attribute:meta])* $name:ident { $($own:tt)* }) => {
        dispatch_api::options_struct! {
            $role
            #[derive(Clone, Default, Serialize, JsonSchema)]
            $(#[$attribute])*
            #[serde(default)]
            pub struct $name {
                /// The bootstrap brokers, each `host` or `host:port` (default port 9092). Required.
                #[schemars(example = ["127.0.0.1:9092"], extend("x-destination" = "server"))]
                pub brokers: Option<Vec<String>>,
                $($own)*
                /// The timeout of a delivery or request in milliseconds, including librdkafka's
                /// retries. 100 to 300000, default 5000.
                #[schemars(range(min = 100, max = 300_000))]
                pub timeout_ms: Option<u64>,
                /// Additional librdkafka properties, such as `"security.protocol"`. Values are strings,
                /// integers or booleans, and are treated as secrets. Properties that the plugin sets
                /// itself are rejected. Default: none.
                #[schemars(extend("writeOnly" = true, "x-verbatim" = true))]
                pub properties: BTreeMap<String, Property>,
            }
        }

        impl $name {
            /// Takes the topic and the connection settings out of the options, and validates them.
            pub(crate) fn client(
                &mut self,
                services: &HostServices,
                problems: &mut Problems,
            ) -> TopicClient {
                crate::client::keep_openssl_at_exit();

                let properties = std::mem::take(&mut self.properties);
                TopicClient {
                    brokers: brokers(self.brokers.take(), problems),
                    topic: topic(self.topic.take(), problems),
                    timeout: Duration::from_millis(self.timeout_ms.unwrap_or(5_000)),
                    properties: properties::validate(properties, services, problems),
                }
            }
        }

        /// Omits all values, because any string in unvalidated options may be a misplaced secret.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

options_with_client! {
    sink
    /// Sends messages to a Kafka topic.
    #[schemars(rename = "KafkaSinkOptions", extend("required" = ["brokers", "topic"]))]
    SinkOptions {
        /// An existing topic: 1 to 249 letters, digits and `._-`. `{tenant_id}` selects one topic
        /// per tenant. Required.
        #[schemars(example = &"hooks", extend("x-destination" = "address", "x-template" = "tenant"))]
        pub topic: Option<String>,
        /// The largest body, in bytes before base64 encoding, that is sent inline. Larger bodies go
        /// to the claim check if the host has one. At least 1; default 65536, or half of
        /// `max_message_bytes` if that is less.
        #[schemars(range(min = 1))]
        pub inline_max_bytes: Option<u64>,
        /// The largest record in bytes, including key and headers; a larger one is rejected before
        /// sending. Keep it a few hundred bytes below the topic's `max.message.bytes`.
        /// 1 to 100000000, default 1000000.
        #[schemars(range(min = 1, max = 100_000_000))]
        pub max_message_bytes: Option<u64>,
    }
}

options_with_client! {
    source
    /// Consumes a Kafka topic as a member of a consumer group.
    #[schemars(rename = "KafkaSourceOptions", extend("required" = ["brokers", "topic", "group"]))]
    SourceOptions {
        /// An existing topic: 1 to 249 letters, digits and `._-`. Required.
        pub topic: Option<String>,
        /// The consumer group, whose members share the topic's partitions. 1 to 249 characters.
        /// Required.
        #[schemars(length(min = 1, max = 249))]
        pub group: Option<String>,
        /// Where a partition without a committed offset starts: `earliest` (default) or `latest`.
        pub start: Option<Start>,
        /// How long a receive waits for a message, in milliseconds. 0 to 60000, default 20000.
        #[schemars(range(min = 0, max = 60_000))]
        pub wait_ms: Option<u64>,
        /// Whether a source without `max_attempts` and `dead_letter` may retry a record forever. Such a
        /// record blocks its key and, in time, its partition, while the topic's retention continues to
        /// delete records. Default false.
        pub retry_without_limit: Option<bool>,
    }
}

impl SinkOptions {
    /// Creates options from the two required values. All others have their defaults.
    pub fn new(
        brokers: impl IntoIterator<Item = impl Into<String>>,
        topic: impl Into<String>,
    ) -> Self {
        Self {
            brokers: Some(brokers.into_iter().map(Into::into).collect()),
            topic: Some(topic.into()),
            ..Self::default()
        }
    }
}

impl SourceOptions {
    /// Creates options from the three required values. All others have their defaults.
    pub fn new(
        brokers: impl IntoIterator<Item = impl Into<String>>,
        topic: impl Into<String>,
        group: impl Into<String>,
    ) -> Self {
        Self {
            brokers: Some(brokers.into_iter().map(Into::into).collect()),
            topic: Some(topic.into()),
            group: Some(group.into()),
            ..Self::default()
        }
    }
}

fn brokers(brokers: Option<Vec<String>>, problems: &mut Problems) -> Vec<String> {
    let mut brokers = brokers.unwrap_or_default();
    for (index, broker) in brokers.iter_mut().enumerate() {
        *broker = broker.trim().to_owned();
        if !is_broker(broker) {
            problems.add(
                format!("brokers[{index}]"),
                "expected host or host:port; enable TLS with the property security.protocol",
            );
        }
    }
    brokers
}

/// Lists the servers of a sink. The client also connects to the brokers that these advertise.
pub(crate) fn sink_servers(options: &Value, _: &HostServices) -> Vec<Server> {
    let options: SinkOptions = read_options(options, &mut Problems::new());
    let brokers = options.brokers.iter().flatten().enumerate();
    let brokers =
        brokers.map(|(index, it)| Server::new(format!("brokers[{index}]"), it, DEFAULT_PORT));

    let token_endpoint = options.properties.get(TOKEN_ENDPOINT).map(|url| {
        let url = url.clone().into_text();
        Server::new(format!("properties.{TOKEN_ENDPOINT}"), &url, 80)
    });
    brokers.chain(token_endpoint).collect()
}

fn is_broker(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        // The colon belongs to an IPv6 address that has no port.
        Some((_, rest)) if rest.contains(']') => (text, None),
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    };
    let is_host = |c: char| c.is_ascii_alphanumeric() || "-._[]:".contains(c);
    !host.is_empty()
        && host.chars().all(is_host)
        && port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0))
}

fn topic(topic: Option<String>, problems: &mut Problems) -> String {
    let topic = topic.unwrap_or_default();
    if !is_topic(&topic) {
        problems.add(
            "topic",
            "expected 1 to 249 ASCII letters, digits, dots, underscores and hyphens",
        );
    }
    topic
}

pub(crate) fn is_topic(text: &str) -> bool {
    (1..=249).contains(&text.len())
        && text != "."
        && text != ".."
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use crate::KafkaSink;
    use dispatch_api::plugin::{HostServices, Registry};
    use serde_json::{Value, json};

    /// Merges `more` into minimal valid options, and checks the problems that are reported.
    fn check(more: &Value, expected: &[&str]) {
        let mut options = json!({"brokers": ["127.0.0.1:9092"], "topic": "hooks"});
        let members = options.as_object_mut().unwrap();
        members.extend(more.as_object().unwrap().clone());
        let sink = KafkaSink::from_options(&options, &HostServices::new());
        let problems = sink.err().unwrap_or_default();
        let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), expected.len(), "{more}: {found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}");
            assert!(!found.contains("canary"), "{found}");
        }
    }

    #[test]
    fn problems_name_their_key_and_never_quote_the_value() {
        check(&json!({"brokers": []}), &["brokers: missing"]);
        for broker in ["", "kafka://canary:1", "u:canary@host", "canary:0"] {
            let brokers = json!({"brokers": [broker]});
            check(&brokers, &["brokers[0]: expected host"]);
        }
        for topic in ["canary/b", ".."] {
            check(&json!({"topic": topic}), &["topic: expected 1 to 249"]);
        }
        for (name, value, problem) in [
            ("acks", "canary", "reserved by the plugin: the sink waits"),
            (
                "retries",
                "canary",
                "reserved by the plugin: set timeout_ms",
            ),
            (
                "delivery.report.only.error",
                "True",
                "reserved by the plugin",
            ),
            ("linger.ms", "canary", "invalid value"),
            ("no.such", "canary", "unknown librdkafka property"),
            // librdkafka words an unsupported property and an unsupported value differently.
            (
                "sasl.oauthbearer.scope",
                "canary",
                "not supported by this build",
            ),
            ("builtin.features", "oidc", "not supported by this build"),
            ("sasl.mechanism", "AWS_MSK_IAM", "IAM authentication is not"),
        ] {
            let expected = format!("properties.{name}: {problem}");
            check(&json!({"properties": {name: value}}), &[&expected]);
        }
    }

    #[test]
    fn the_servers_are_the_brokers_and_the_token_endpoint() {
        let options = json!({
            "brokers": [" a.test ", "[::1]:1"],
            "properties": {"sasl.oauthbearer.token.endpoint.url": "https://u:p@b.test/token"},
        });
        let found = (crate::PLUGIN.servers)(&options, &HostServices::new()).into_iter();
        let found = found.map(|it| format!("{} {} {}", it.option, it.host, it.port));
        let expected = [
            "brokers[0] a.test 9092",
            "brokers[1] ::1 1",
            "properties.sasl.oauthbearer.token.endpoint.url b.test 443",
        ];
        assert_eq!(Vec::from_iter(found), expected);

        for name in ["bootstrap.servers", "metadata.broker.list"] {
            let expected = format!("properties.{name}: reserved");
            check(&json!({"properties": {name: "127.0.0.1"}}), &[&expected]);
        }
    }

    #[test]
    fn the_registry_rejects_a_placeholder_in_a_property() {
        let registry = Registry::with([&crate::PLUGIN]).unwrap();
        for (password, is_valid) in [("${PASSWORD}", false), ("$PASSWORD", true)] {
            let properties = json!({"sasl.password": password});
            let options =
                json!({"brokers": ["127.0.0.1:1"], "topic": "a", "properties": properties});
            let built = registry.build("kafka", &options, &HostServices::new());
            assert_eq!(built.is_ok(), is_valid, "{password}");
        }
    }

    #[test]
    fn brokers_take_the_usual_forms() {
        let brokers = ["host", "host:9093", "10.0.0.1:1", "[::1]:9092", "[::1]"];
        check(&json!({"brokers": brokers}), &[]);
    }
}
