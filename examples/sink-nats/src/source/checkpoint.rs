//! Remembers a consumer's configuration and position, so that it can be restored after a deletion.

use serde_json::{Map, Value};

use super::info::ConsumerInfo;
use crate::stream_info::StreamInfo;

/// The last known state of a consumer.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    /// The whole configuration, including the fields that the source does not interpret.
    config: Map<String, Value>,
    /// Identifies the stream to which `next` refers.
    stream_created: String,
    /// The stream sequence at which to resume. All earlier messages of the consumer are settled.
    next: u64,
}

impl Checkpoint {
    pub(super) fn new(stream: &StreamInfo, consumer: &ConsumerInfo) -> Self {
        // If no acknowledgement is pending, every delivered message is settled. Use `delivered` in
        // that case, because `ack_floor` is 0 after a server restart.
        let settled = match consumer.num_ack_pending {
            0 => consumer.delivered.stream_seq,
            _ => consumer.ack_floor.stream_seq,
        };
        Self {
            config: consumer.raw_config.clone(),
            stream_created: stream.created.clone(),
            next: settled.saturating_add(1),
        }
    }

    /// Returns the configuration of a consumer that continues where this one stopped.
    ///
    /// The original deliver policy cannot be reused: `all` would repeat acknowledged messages, and
    /// `new` or `last` would skip pending ones.
    pub(super) fn into_config(self, stream: &StreamInfo) -> Value {
        let mut config = self.config;
        config.remove("opt_start_seq");
        config.remove("opt_start_time");
        let is_same_stream =
            stream.created == self.stream_created && self.next - 1 <= stream.state.last_seq;
        // A work queue accepts only `all`, and deletes a message when it is acknowledged.
        if is_same_stream && stream.config.retention != "workqueue" {
            config.insert("deliver_policy".to_owned(), "by_start_sequence".into());
            config.insert("opt_start_seq".to_owned(), self.next.into());
        } else {
            config.insert("deliver_policy".to_owned(), "all".into());
        }
        config.into()
    }
}
