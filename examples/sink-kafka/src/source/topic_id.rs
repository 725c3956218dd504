//! Detects that a topic was deleted and created again under the same name.
//!
//! If an offset that was committed for the deleted topic were applied to the new topic, the
//! consumer would skip that many records. Each commit therefore stores the topic's id in its
//! metadata, and an offset with a different id is not used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The placeholder that librdkafka logs for a topic id that it does not know yet.
const NO_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
const METADATA_PREFIX: &str = "topic_id=";

/// Tracks which topic the position of each assigned partition belongs to.
#[derive(Debug, Default)]
pub(super) struct TopicIds {
    /// The topic's current id. `None` until the brokers report it, which requires Kafka 2.8.
    current: Option<Arc<str>>,
    /// For each partition, the id of the topic that its position belongs to.
    positions: BTreeMap<i32, Option<Arc<str>>>,
    /// The assigned partitions whose committed metadata has not been read.
    unread: BTreeSet<i32>,
    /// Whether the topic's id has changed since the brokers first reported it.
    pub(super) has_changed: bool,
}

impl TopicIds {
    /// Returns the topic's new id, if this log message names one. librdkafka reports it in no other
    /// way.
    pub(super) fn in_log(message: &str) -> Option<&str> {
        let (_, ids) = message.split_once(" changed id from ")?;
        let (_, id) = ids.split_once(" to ")?;
        Some(id.trim()).filter(|id| *id != NO_TOPIC_ID)
    }

    pub(super) fn set_current(&mut self, id: &str) {
        self.has_changed |= self.current.as_deref().is_some_and(|known| known != id);
        let id = self.current.insert(id.into());
        for position in self.positions.values_mut() {
            position.get_or_insert_with(|| Arc::clone(id));
        }
    }

    pub(super) fn assigned(&mut self, partitions: BTreeSet<i32>) {
        self.unread.extend(partitions);
    }

    pub(super) fn revoked(&mut self, partition: i32) {
        self.unread.remove(&partition);
        self.positions.remove(&partition);
    }

    pub(super) fn unread(&self) -> &BTreeSet<i32> {
        &self.unread
    }

    /// Records the metadata of a partition's committed offset.
    pub(super) fn read(&mut self, partition: i32, metadata: &str) {
        if self.unread.remove(&partition) {
            let id = metadata.strip_prefix(METADATA_PREFIX).map(Arc::from);
            self.positions
                .insert(partition, id.or(self.current.clone()));
        }
    }

    /// Returns the metadata to commit with a partition's offset.
    pub(super) fn metadata(&self, partition: i32) -> Option<String> {
        let id = self
            .positions
            .get(&partition)
            .unwrap_or(&self.current)
            .as_ref()?;
        Some(format!("{METADATA_PREFIX}{id}"))
    }

    /// Whether the position of a partition belongs to another topic.
    pub(super) fn is_stale(&self, partition: i32) -> bool {
        let id = self.positions.get(&partition);
        self.current.is_some() && id.is_some_and(|id| *id != self.current)
    }

    pub(super) fn stale(&self) -> Vec<i32> {
        let partitions = self.positions.keys().copied();
        partitions.filter(|it| self.is_stale(*it)).collect()
    }

    pub(super) fn rewound(&mut self, partition: i32) {
        self.positions.insert(partition, self.current.clone());
    }
}
