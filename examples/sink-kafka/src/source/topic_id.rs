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

/// A fact about the topic that librdkafka reports only in its log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Logged<'a> {
    TopicId(&'a str),
    PartitionCount(i32),
    LeaderEpoch { partition: i32, epoch: i32 },
}

impl<'a> Logged<'a> {
    pub(super) fn parse(message: &'a str) -> Option<Self> {
        if let Some((_, ids)) = message.split_once(" changed id from ") {
            let id = ids.split_once(" to ")?.1.trim();
            return (id != NO_TOPIC_ID).then_some(Self::TopicId(id));
        }

        if let Some((_, counts)) = message.split_once(" partition count changed from ") {
            let count = counts.split_once(" to ")?.1.trim();
            return count.parse().ok().map(Self::PartitionCount);
        }

        let (before, leader) = message.split_once("] Leader ")?;
        Some(Self::LeaderEpoch {
            partition: before.rsplit_once('[')?.1.parse().ok()?,
            epoch: leader.split_once(" Epoch ")?.1.trim().parse().ok()?,
        })
    }
}

/// Tracks which topic the position of each assigned partition belongs to.
#[derive(Debug, Default)]
pub(super) struct TopicIds {
    /// The topic's current id. `None` until the brokers report it, which requires Kafka 2.8.
    current: Option<Arc<str>>,
    /// For each partition, the id of the topic that its position belongs to.
    positions: BTreeMap<i32, Option<Arc<str>>>,
    /// The assigned partitions whose committed metadata has not been read.
    unread: BTreeSet<i32>,
    /// The topic's id before its latest change.
    previous: Option<Arc<str>>,
    /// The highest leader epoch of each partition of the current topic.
    epochs: BTreeMap<i32, i32>,
    /// The latest number of partitions that librdkafka has logged. It is zero once the topic was
    /// missing, and stays so when the topic returns, because a change from zero is not logged.
    partition_count: Option<i32>,
    /// The highest epochs of deleted topics, until the partition's new epoch is known.
    deleted_epochs: BTreeMap<i32, i32>,
    /// Whether a partition has a lower leader epoch than in a deleted topic. librdkafka keeps the
    /// higher one, and the brokers then reject its fetches without any error being reported.
    pub(super) has_epoch_decreased: bool,
}

impl TopicIds {
    pub(super) fn set_current(&mut self, id: &str) {
        if self.current.as_deref().is_some_and(|known| known != id) {
            self.previous = self.current.take();
            self.deleted_epochs.append(&mut self.epochs);
        }

        let id = self.current.insert(id.into());
        for position in self.positions.values_mut() {
            position.get_or_insert_with(|| Arc::clone(id));
        }
    }

    /// Whether the topic's id has changed since the brokers first reported it.
    pub(super) fn has_changed(&self) -> bool {
        self.previous.is_some()
    }

    pub(super) fn set_partition_count(&mut self, count: i32) {
        self.partition_count = Some(count);
        self.forget_epochs();
    }

    /// The client forgets the epoch of a partition that it has seen disappear, unless that partition
    /// is still assigned.
    fn forget_epochs(&mut self) {
        self.epochs.retain(|partition, _| {
            self.partition_count.is_none_or(|count| *partition < count)
                || self.unread.contains(partition)
                || self.positions.contains_key(partition)
        });
    }

    pub(super) fn set_epoch(&mut self, partition: i32, epoch: i32) {
        // A broker without leader epochs reports -1, which the client always accepts.
        let deleted = self.deleted_epochs.remove(&partition);
        self.has_epoch_decreased |= deleted.is_some_and(|it| (0..it).contains(&epoch));

        let highest = self.epochs.entry(partition).or_insert(epoch);
        *highest = epoch.max(*highest);
    }

    pub(super) fn assigned(&mut self, partitions: BTreeSet<i32>) {
        self.unread.extend(partitions);
    }

    pub(super) fn revoked(&mut self, partition: i32) {
        self.unread.remove(&partition);
        self.positions.remove(&partition);
        self.forget_epochs();
    }

    pub(super) fn unread(&self) -> &BTreeSet<i32> {
        &self.unread
    }

    /// Records the metadata of a partition's committed offset, or that it has no such offset.
    pub(super) fn read(&mut self, partition: i32, metadata: Option<&str>) {
        if !self.unread.remove(&partition) {
            return;
        }

        let id = match metadata {
            Some(metadata) => metadata.strip_prefix(METADATA_PREFIX).map(Arc::from),
            // The client starts at its cached beginning, which may be that of the deleted topic.
            None => self.previous.clone(),
        };
        self.positions
            .insert(partition, id.or(self.current.clone()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_topic_ids_partition_counts_and_leader_epochs() {
        let epoch = Logged::LeaderEpoch {
            partition: 12,
            epoch: 3,
        };
        for (message, expected) in [
            ("changed id from a to b", Some(Logged::TopicId("b"))),
            ("changed id from a to AAAAAAAAAAAAAAAAAAAAAA", None),
            ("[12] Leader 1 Epoch 3", Some(epoch)),
            (
                "partition count changed from 6 to 0",
                Some(Logged::PartitionCount(0)),
            ),
            (
                "(id a) partition count changed from 3 to 6",
                Some(Logged::PartitionCount(6)),
            ),
            ("with 12 partitions", None),
        ] {
            let message = format!("[thrd:main]: Topic hooks {message}");
            assert_eq!(Logged::parse(&message), expected);
        }
    }

    #[test]
    fn only_a_lower_epoch_in_a_new_topic_needs_a_new_client() {
        for (partitions_meanwhile, is_revoked, id, epoch, expected) in [
            (1, true, "new", 0, true),
            (1, false, "new", 2, false),
            (1, false, "new", -1, false),
            (0, true, "new", 0, false),
            (0, false, "new", 0, true),
            // A broker's metadata can lag.
            (1, false, "old", 0, false),
        ] {
            let mut ids = TopicIds::default();
            ids.set_current("old");
            ids.set_epoch(0, 2);
            ids.assigned(BTreeSet::from([0]));
            ids.set_partition_count(partitions_meanwhile);
            if is_revoked {
                ids.revoked(0);
            }

            ids.set_current(id);
            ids.set_epoch(0, epoch);
            assert_eq!(ids.has_epoch_decreased, expected, "{id} {epoch}");
        }
    }
}
