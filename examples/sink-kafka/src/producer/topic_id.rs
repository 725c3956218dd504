//! The identity of a topic within one shared producer.

/// Identifies a topic within its producer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicId(pub(super) u64);
