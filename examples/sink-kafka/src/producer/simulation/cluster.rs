//! The brokers' side: which broker leads each partition, and whether it can store records.

use dispatch_api::SinkError;
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::errors;
use crate::producer::client::Found;

/// The number of partitions of every topic.
pub(super) const PARTITIONS: i32 = 3;

/// A partition of a topic. The topic's name is its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) topic: usize,
    pub(super) partition: i32,
}

impl Place {
    pub(super) fn all_of(topic: usize) -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(move |partition| Self { topic, partition })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    NoLeader,
    /// Lookups still report the leader, and librdkafka keeps its records beyond their timeout.
    LeaderDown,
    TooFewReplicas,
    Denied,
    /// The whole topic is missing.
    Deleted,
}

#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub(super) broker: i32,
    pub(super) epoch: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Partition {
    pub(super) leader: Leader,
    pub(super) fault: Option<Fault>,
}

pub(super) struct Cluster {
    brokers: i32,
    topics: Vec<Vec<Partition>>,
}

impl Cluster {
    pub(super) fn new(brokers: i32, topics: usize) -> Self {
        let mut cluster = Self {
            brokers,
            topics: vec![Vec::new(); topics],
        };
        for (topic, broker) in (0..topics).zip(0..) {
            cluster.create(topic, broker);
        }
        cluster
    }

    /// Creates or recreates a topic. `first_broker` leads its first partition.
    pub(super) fn create(&mut self, topic: usize, first_broker: i32) {
        let partition = |number| Partition {
            leader: Leader {
                broker: (first_broker + number) % self.brokers,
                epoch: 0,
            },
            fault: None,
        };
        self.topics[topic] = Vec::from_iter((0..PARTITIONS).map(partition));
    }

    pub(super) fn partition(&self, place: Place) -> Partition {
        self.topics[place.topic][place.partition as usize]
    }

    pub(super) fn set_fault(&mut self, place: Place, fault: Option<Fault>) {
        self.topics[place.topic][place.partition as usize].fault = fault;
    }

    /// Moves the leadership of each partition to the next broker.
    pub(super) fn elect(&mut self, topic: usize) {
        for Partition { leader, .. } in &mut self.topics[topic] {
            leader.broker = (leader.broker + 1) % self.brokers;
            leader.epoch += 1;
        }
    }

    pub(super) fn look_up(&self, topic: usize) -> Result<Found, SinkError> {
        let leader = |partition: &Partition| match partition.fault {
            Some(Fault::Deleted) => Err(errors::failed(Code::UnknownTopic, "", false)),
            Some(Fault::NoLeader) => Ok(-1),
            _ => Ok(partition.leader.broker),
        };
        let leaders: Result<Vec<_>, _> = self.topics[topic].iter().map(leader).collect();
        Ok(Found::new(&leaders?, self.brokers as usize))
    }
}
