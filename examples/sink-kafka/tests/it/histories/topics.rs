//! Reads the topics and the group's offsets with a plain client.

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::OwnedMessage;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::consuming::STEP_TIMEOUT;
use crate::support::{Cluster, TOPIC};

pub(super) const PARTITIONS: i32 = 3;

pub(super) struct Topics(BaseConsumer);

impl Topics {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let reader = ClientConfig::new()
            .set("bootstrap.servers", cluster.mock.bootstrap_servers())
            .set("group.id", "workers")
            .set("enable.auto.commit", "false")
            .set("fetch.wait.max.ms", "10")
            .create();
        Self(reader.unwrap())
    }

    pub(super) fn ends(&self, topic: &str) -> Vec<i64> {
        let end = |partition| {
            self.0
                .fetch_watermarks(topic, partition, STEP_TIMEOUT)
                .unwrap()
                .1
        };
        (0..PARTITIONS).map(end).collect()
    }

    pub(super) fn committed(&self) -> Vec<i64> {
        let offsets = self
            .0
            .committed_offsets(all_of(TOPIC), STEP_TIMEOUT)
            .unwrap();
        let offsets = offsets.elements();
        offsets
            .iter()
            .map(|it| it.offset().to_raw().unwrap().max(0))
            .collect()
    }

    pub(super) fn records(&self, topic: &str) -> Vec<OwnedMessage> {
        let count: i64 = self.ends(topic).iter().sum();
        self.0.assign(&all_of(topic)).unwrap();
        let next = |_| self.0.iter().next().unwrap().unwrap().detach();
        let records = (0..count).map(next).collect();
        self.0.unassign().unwrap();
        records
    }
}

fn all_of(topic: &str) -> TopicPartitionList {
    let mut all = TopicPartitionList::new();
    all.add_partition_range(topic, 0, PARTITIONS - 1);
    all.set_all_offsets(Offset::Beginning).unwrap();
    all
}
