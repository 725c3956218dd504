//! Converts between sets of partitions and librdkafka's lists.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::{Offset, TopicPartitionList};

pub(super) fn partitions(list: &TopicPartitionList) -> BTreeSet<i32> {
    let elements = list.elements();
    elements.iter().map(|element| element.partition()).collect()
}

/// Returns the offsets of the partitions that have one.
pub(super) fn offsets(list: &TopicPartitionList) -> BTreeMap<i32, i64> {
    let elements = list.elements();
    let known = elements.iter().filter_map(|it| match it.offset() {
        Offset::Offset(offset) => Some((it.partition(), offset)),
        _ => None,
    });
    known.collect()
}

pub(super) fn list(topic: &str, partitions: &BTreeSet<i32>) -> TopicPartitionList {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for partition in partitions {
        list.add_partition(topic, *partition);
    }
    list
}
