//! The identity of a topic within one shared producer.

/// Identifies a topic within its producer. It is unrelated to the id that Kafka gives a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicKey(pub(super) u64);
