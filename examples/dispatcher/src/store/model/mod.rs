//! The types that cross the store interface. Times are unix milliseconds of the store's clock.

mod delivery;
mod hook;
mod query;
mod records;
mod replay;
mod source;

use std::sync::Arc;

pub(crate) use self::delivery::DeliveryState;
pub use self::delivery::Key;
pub(super) use self::delivery::{BLOCKED, MAX_FAILURES, Transition, corrupt};
pub use self::hook::{Kept, NewHook};
pub(crate) use self::query::{
    DeadLetterCursor, DeadLetterRef, ERROR_CLASSES, Filter, HookQuery, Page,
};
pub(crate) use self::records::{
    Backlog, BlockedKey, DeadLetter, DeadLetterGroup, DeadLettered, DeliveryRecord, FailureRecord,
    HookRecord, HookSummary, RequestRecord,
};
pub(crate) use self::replay::{NewReplay, Replay, ReplayChange, ReplayStart, ReplayState};
pub(crate) use self::source::MadeSource;

/// Why an operation failed. The caller may retry.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Too many writes are queued, or another transaction holds a required lock.
    #[error("the store is busy")]
    Overload,
    /// The disk is full, or the database has failed.
    #[error("the store fails: {0}")]
    Unavailable(Arc<str>),
}

pub(super) type Result<T> = std::result::Result<T, StoreError>;
