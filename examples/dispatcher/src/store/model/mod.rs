//! The types that cross the store interface. Times are unix milliseconds of the store's clock.

mod activity;
mod config;
mod delivery;
mod hook;
mod quarantine;
mod query;
mod records;
mod replay;

use std::sync::Arc;

pub(crate) use self::activity::{
    BreakerId, MaintenanceFailure, Outage, OverQuota, Period, Rejection, Rejections, Series,
};
pub(crate) use self::config::{ConfigChanges, ConfigKey, Expect, Feature, Revision, Spec, Stored};
pub(crate) use self::delivery::DeliveryState;
pub use self::delivery::Key;
pub(super) use self::delivery::{BLOCKED, MAX_FAILURES, Transition, corrupt};
pub use self::hook::{Kept, NewHook};
pub(crate) use self::quarantine::{
    QuarantineDeleted, QuarantineEntry, QuarantineLimits, QuarantineUsage, Quarantined,
    QuarantinedRequest,
};
pub(crate) use self::query::{DeadLetterCursor, DeadLetterRef, Filter, HookQuery, Order, Page};
pub(crate) use self::records::{
    Backlog, BlockedKey, DeadLetter, DeadLetterGroup, DeadLettered, DeliveryRecord, Erased,
    FailureRecord, HookPage, HookRecord, HookSummary, RequestRecord, ResponseText, ScanProgress,
};
pub(crate) use self::replay::{
    NewReplay, Replay, ReplayChange, ReplayKind, ReplayStart, ReplayState, Replayable,
};

/// Why an operation failed. The caller may retry.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Too many writes are queued, or another transaction holds a required lock.
    #[error("the store is busy")]
    Overload,
    /// The disk is full, or the database has failed.
    #[error("the store is unavailable: {0}")]
    Unavailable(Arc<str>),
    /// An operator must act first, for example by upgrading a node or supplying a key.
    #[error("{0}")]
    Conflict(Arc<str>),
}

pub(super) type Result<T> = std::result::Result<T, StoreError>;
