//! The reference sink's options.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::BatchSettings;
use dispatch_api::message::Format;
use dispatch_api::plugin::{Problems, WithFormat, inline_limit};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::broker::{Broker, HOST, MAX_BYTES};
use super::mode::Mode;

/// Sends messages to the reference broker.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ReferenceSinkOptions", extend("required" = ["destination"]))]
struct Options {
    /// The destination's name, required.
    destination: String,
    /// The id of the key that authenticates requests, required without `vault`.
    key_id: Option<String>,
    /// The secret that belongs to the key, required without `vault`.
    #[schemars(extend("writeOnly" = true))]
    secret: Option<String>,
    /// Whether the key and the secret come from the broker's vault instead of the options. Default
    /// false.
    vault: bool,
    /// Whether deliveries are sent in batches. Default true.
    batch: Option<bool>,
    /// The time that a batch waits to fill, in milliseconds. 1 to 60000, default 20.
    #[schemars(range(min = 1, max = 60_000))]
    batch_linger_ms: Option<u64>,
    /// The maximum number of messages in a batch. 1 to 10, default 10.
    #[schemars(range(min = 1, max = 10))]
    batch_max_entries: Option<usize>,
    /// The maximum number of pending messages. 1 to 100000, default 4096.
    #[schemars(range(min = 1, max = 100_000))]
    batch_queue_max: Option<usize>,
    /// The maximum number of pending messages per tenant. 1 to 100000, default 4096.
    #[schemars(range(min = 1, max = 100_000))]
    batch_queue_tenant_max: Option<usize>,
    /// The maximum number of requests in flight. 1 to 64, default 4.
    #[schemars(range(min = 1, max = 64))]
    batch_max_inflight: Option<usize>,
    /// The maximum size in bytes of a body that is sent inline. 1 to 16384, default half of
    /// `max_message_bytes`.
    #[schemars(range(min = 1, max = 16_384))]
    inline_max_bytes: Option<u64>,
    /// The maximum size of a message in bytes. 1024 to 65536, default 16384, which is the broker's
    /// limit.
    #[schemars(range(min = 1_024, max = 65_536))]
    max_message_bytes: Option<u64>,
    /// The timeout of one delivery, in milliseconds. 1 to 300000, default 5000.
    #[schemars(range(min = 1, max = 300_000))]
    timeout_ms: Option<u64>,
    /// The options for the connection to the broker.
    link: Link,
}

/// The options for the connection to the broker.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ReferenceLinkOptions")]
struct Link {
    /// The broker's host. Default `memory.internal`.
    host: Option<String>,
    /// The database that the connection selects. Each has its own destinations. 0 to 15, default 0.
    #[schemars(range(min = 0, max = 15))]
    database: Option<u32>,
}

/// The reference sink's configuration.
#[derive(Clone)]
pub(super) struct ReferenceConfig {
    /// The fixture's mode.
    pub(super) mode: Mode,
    /// The broker's name for the destination, which is `DATABASE/NAME` outside database 0.
    pub(super) destination: String,
    pub(super) key_id: String,
    pub(super) secret: String,
    /// The broker whose vault supplies the credentials, or `None` to use `key_id` and `secret`.
    pub(super) vault: Option<Arc<Broker>>,
    /// The batch settings, or `None` if batching is disabled.
    pub(super) batching: Option<BatchSettings>,
    pub(super) format: Format,
    pub(super) inline_max_bytes: NonZeroUsize,
    pub(super) max_message_bytes: usize,
    pub(super) timeout: Duration,
    pub(super) host: String,
}

impl ReferenceConfig {
    /// Parses the options, and reports all of their problems.
    pub(super) fn from_options(
        options: &Value,
        mode: Mode,
        broker: &Arc<Broker>,
    ) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let WithFormat {
            options, format, ..
        } = WithFormat::<Options>::read(options, &mut problems);

        let mut credential = |key: &str, value: Option<String>| {
            let value = value.unwrap_or_default();
            if !options.vault && value.trim().is_empty() {
                problems.add(key, "missing: set it, or `vault`");
            }
            value
        };
        let key_id = credential("key_id", options.key_id);
        let secret = credential("secret", options.secret);

        let host = options.link.host.unwrap_or_else(|| HOST.to_owned());
        if host.contains('@') {
            problems.add(
                "link.host",
                "holds credentials: set them as key_id and secret",
            );
        }

        let is_batched = options.batch.unwrap_or(true);
        if !is_batched && options.batch_linger_ms.is_some() {
            problems.add("batch_linger_ms", "is for batches, and `batch` is false");
        }
        let largest = options.max_message_bytes.unwrap_or(MAX_BYTES as u64);
        let inline = inline_limit(options.inline_max_bytes, Some(largest), &mut problems);

        let number = |value: Option<usize>, default: usize| {
            let value = value.unwrap_or(default);
            NonZeroUsize::new(value).expect("the schema asks for one or more")
        };
        let mut batching = BatchSettings::default();
        batching.max_bytes = MAX_BYTES;
        batching.linger = Duration::from_millis(options.batch_linger_ms.unwrap_or(20));
        batching.max_entries = number(options.batch_max_entries, 10);
        batching.max_inflight = number(options.batch_max_inflight, 4);
        batching.queue_max_entries = options.batch_queue_max.unwrap_or(4_096);
        batching.queue_max_tenant_entries = options.batch_queue_tenant_max.unwrap_or(4_096);

        let destination = match options.link.database.unwrap_or(0) {
            0 => options.destination,
            database => format!("{database}/{}", options.destination),
        };

        problems.into_result(Self {
            mode,
            destination,
            key_id,
            secret,
            vault: options.vault.then(|| Arc::clone(broker)),
            batching: is_batched.then_some(batching),
            format,
            inline_max_bytes: inline,
            max_message_bytes: usize::try_from(largest).unwrap_or(MAX_BYTES),
            timeout: Duration::from_millis(options.timeout_ms.unwrap_or(5_000)),
            host,
        })
    }

    /// The JSON schema of the options.
    pub(super) fn schema() -> Value {
        WithFormat::<Options>::schema()
    }

    /// Whether the destination keeps order.
    pub(super) fn is_ordered(&self) -> bool {
        self.mode.is_ordered()
    }
}

impl fmt::Debug for ReferenceConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReferenceConfig")
            .field("destination", &self.destination)
            .finish_non_exhaustive()
    }
}
