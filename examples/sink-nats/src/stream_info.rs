//! The server's description of a stream.

use serde::Deserialize;

use crate::subject::filter_matches;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamInfo {
    pub(crate) created: String,
    pub(crate) config: StreamConfig,
    pub(crate) state: StreamState,
}

/// The settings that the plugin reads. A limit applies only if it is positive.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamConfig {
    pub(crate) name: String,
    pub(crate) retention: String,
    pub(crate) storage: String,
    pub(crate) discard: String,
    pub(crate) discard_new_per_subject: bool,
    pub(crate) max_age: i64,
    pub(crate) max_bytes: i64,
    pub(crate) max_msgs: i64,
    pub(crate) max_msgs_per_subject: i64,
    pub(crate) mirror: Option<Upstream>,
    pub(crate) sources: Vec<Upstream>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamState {
    pub(crate) last_seq: u64,
    pub(crate) consumer_count: u64,
}

/// A stream from which another one copies messages.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Upstream {
    pub(crate) name: String,
    filter_subject: String,
    subject_transforms: Vec<Transform>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Transform {
    src: String,
}

impl Upstream {
    /// Returns whether the messages of `subject` are copied.
    pub(crate) fn includes(&self, subject: &str) -> bool {
        let matches = |filter: &str| filter.is_empty() || filter_matches(filter, subject);
        match self.subject_transforms.as_slice() {
            [] => matches(&self.filter_subject),
            transforms => transforms.iter().any(|it| matches(&it.src)),
        }
    }
}
