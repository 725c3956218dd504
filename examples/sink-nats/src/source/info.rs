//! The server's descriptions of consumers and streams.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The fields of a consumer's configuration that the source uses. Durations are in nanoseconds.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct ConsumerConfig {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) durable_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deliver_subject: Option<String>,
    pub(super) ack_policy: String,
    pub(super) ack_wait: u64,
    pub(super) max_deliver: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) filter_subject: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) filter_subjects: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_ack_pending: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) backoff: Vec<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_batch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_expires: Option<u64>,
}

/// The server's description of a consumer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ConsumerInfo {
    pub(super) created: String,
    pub(super) config: ConsumerConfig,
    /// `config` with all of its fields.
    #[serde(skip)]
    pub(super) raw_config: Map<String, Value>,
    pub(super) delivered: Position,
    pub(super) ack_floor: Position,
    /// Messages that were delivered and are unsettled, or wait for a delayed retry.
    pub(super) num_ack_pending: i64,
    /// Messages that were never delivered.
    pub(super) num_pending: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Position {
    pub(super) stream_seq: u64,
}

/// The server's description of a stream.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamInfo {
    pub(super) created: String,
    pub(super) config: StreamConfig,
    pub(super) state: StreamState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamConfig {
    pub(super) retention: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamState {
    pub(super) last_seq: u64,
}
