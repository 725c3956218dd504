//! The lock, task and clock functions that the batcher uses.
//!
//! `tests/batcher_model` compiles the batcher a second time, with a model checker's replacements.

pub(crate) use std::sync::{Mutex, MutexGuard};
pub(crate) use tokio::runtime::Id as RuntimeId;
pub(crate) use tokio::task::{spawn, yield_now};
pub(crate) use tokio::time::{sleep_until, timeout_at};

use tokio::time::Instant;

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn current_runtime() -> RuntimeId {
    tokio::runtime::Handle::current().id()
}
