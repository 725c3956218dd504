//! The lock, task and clock functions that the batcher uses.
//!
//! `tests/batcher_model` compiles the batcher a second time, with a model checker's replacements.

use std::future::poll_fn;
pub(crate) use std::sync::{Mutex, MutexGuard};
pub(crate) use tokio::runtime::Id as RuntimeId;
pub(crate) use tokio::task::{spawn, yield_now};
pub(crate) use tokio::time::{sleep_until, timeout_at};

use std::task::Poll;
use tokio::time::Instant;

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn current_runtime() -> RuntimeId {
    tokio::runtime::Handle::current().id()
}

/// Moves the task to the back of its thread's run queue, which also wakes an idle worker thread.
/// [`yield_now`] would instead wait until that queue is empty.
pub(crate) fn requeue() -> impl Future<Output = ()> {
    let mut polled = Poll::Pending;
    poll_fn(move |cx| {
        if polled.is_pending() {
            cx.waker().wake_by_ref();
        }
        std::mem::replace(&mut polled, Poll::Ready(()))
    })
}
