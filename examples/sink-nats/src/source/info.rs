//! The server's description of a consumer.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::subject::filter_matches;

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
    #[serde(skip_serializing)]
    pub(super) headers_only: bool,
    #[serde(skip_serializing)]
    pub(super) inactive_threshold: i64,
    #[serde(skip_serializing)]
    pub(super) replay_policy: String,
}

impl ConsumerConfig {
    /// Returns the subject filters. An empty list matches every subject.
    pub(super) fn filters(&self) -> Vec<&str> {
        let filters = self.filter_subjects.iter().chain(&self.filter_subject);
        filters
            .map(String::as_str)
            .filter(|it| !it.is_empty())
            .collect()
    }

    /// Returns whether the server repeats the original intervals between messages.
    pub(super) fn replays(&self) -> bool {
        self.replay_policy == "original"
    }

    /// Returns whether the consumer delivers its stream's messages of `subject`.
    pub(super) fn reads(&self, subject: &str) -> bool {
        let filters = self.filters();
        filters.is_empty() || filters.iter().any(|filter| filter_matches(filter, subject))
    }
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
    /// The part of `num_ack_pending` that has been delivered more than once.
    pub(super) num_redelivered: i64,
    /// Messages that were never delivered.
    pub(super) num_pending: u64,
}

impl ConsumerInfo {
    /// Whether new messages wait because retries fill `max_ack_pending`. Busy handlers can fill a small
    /// limit too, and a settlement makes a little room just before the next message takes it.
    pub(super) fn is_blocked_by_retries(&self) -> bool {
        let limit = self.config.max_ack_pending.unwrap_or(0);
        let is_full = limit > 0 && self.num_ack_pending >= limit - limit / 10;
        is_full && self.num_pending > 0 && self.num_redelivered > limit / 10
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Position {
    pub(super) stream_seq: u64,
}
