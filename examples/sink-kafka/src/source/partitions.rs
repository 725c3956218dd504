//! Converts between sets of partitions and librdkafka's lists.

use std::collections::BTreeSet;

use rdkafka::TopicPartitionList;

pub(super) fn partitions(list: &TopicPartitionList) -> BTreeSet<i32> {
    let elements = list.elements();
    elements.iter().map(|element| element.partition()).collect()
}

pub(super) fn list(topic: &str, partitions: &BTreeSet<i32>) -> TopicPartitionList {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for partition in partitions {
        list.add_partition(topic, *partition);
    }
    list
}
