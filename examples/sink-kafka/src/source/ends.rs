//! The positions at which partitions start with `start = "latest"`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::Offset;
use rdkafka::consumer::{Consumer as _, ConsumerContext, StreamConsumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};

use super::partitions::list;

/// Each partition's committed offset when the source opened, or else its end.
#[derive(Debug, Default)]
pub(super) struct Ends(BTreeMap<i32, i64>);

impl Ends {
    /// Reads the ends, and blocks until the brokers respond.
    pub(super) fn read(
        consumer: &StreamConsumer<impl ConsumerContext + 'static>,
        topic: &str,
        timeout: Duration,
    ) -> KafkaResult<Self> {
        // Naming the topic makes the client track its id, even while it has no partition. These
        // ends are then not applied to a later topic of the same name.
        let metadata = consumer.fetch_metadata(Some(topic), timeout)?;
        let found = metadata.topics().iter().find(|it| it.name() == topic);
        // An incomplete list would make the other partitions start at their beginning.
        let found = found.filter(|it| !it.partitions().is_empty());
        let found = found.ok_or(KafkaError::MetadataFetch(Code::LeaderNotAvailable))?;
        let mut partitions = BTreeSet::from_iter(found.partitions().iter().map(|it| it.id()));

        // A group that has its offsets must be able to open while a partition has no leader.
        let mut ends = Self::default();
        if let Ok(committed) = consumer.committed_offsets(list(topic, &partitions), timeout) {
            for element in committed.elements() {
                if let Offset::Offset(offset) = element.offset() {
                    ends.0.insert(element.partition(), offset);
                    partitions.remove(&element.partition());
                }
            }
        }
        if partitions.is_empty() {
            return Ok(ends);
        }

        let mut requested = list(topic, &partitions);
        requested.set_all_offsets(Offset::End)?;
        for element in consumer.offsets_for_times(requested, timeout)?.elements() {
            element.error()?;
            let Offset::Offset(end) = element.offset() else {
                return Err(KafkaError::OffsetFetch(Code::OffsetNotAvailable));
            };
            ends.0.insert(element.partition(), end);
        }
        Ok(ends)
    }

    /// Returns where a partition starts. All records of a partition that was added later are new.
    pub(super) fn start_of(&self, partition: i32) -> i64 {
        self.0.get(&partition).copied().unwrap_or(0)
    }
}
