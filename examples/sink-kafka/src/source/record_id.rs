//! The identity of a record within a subscription.

/// Identifies a record within one assignment of its partition to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordId {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) assignment: u64,
}
