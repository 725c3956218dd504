//! The settlements in progress, which share one task.
//!
//! A source usually completes many settlements with one response. A task for each of them would have
//! to be started and woken separately, which costs a quarter of the rate of instant handlers on SQS.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;

use super::settling::Done;

#[derive(Default)]
pub(super) struct Settlements {
    running: Mutex<FuturesUnordered<BoxFuture<'static, Done>>>,
    pub(super) signal: Arc<Signal>,
}

/// Wakes the task that calls [`Settlements::poll`].
#[derive(Default)]
pub(super) struct Signal {
    is_set: AtomicBool,
    notify: Notify,
}

impl Signal {
    pub(super) fn set(&self) {
        if !self.is_set.swap(true, Ordering::SeqCst) {
            self.notify.notify_one();
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    pub(super) async fn wait(&self) {
        self.notify.notified().await;
        self.is_set.store(false, Ordering::SeqCst);
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.set();
    }
}

impl Settlements {
    /// Adds a settlement, if one is given, and returns those that have completed. Adding one needs no
    /// other task, because this call polls it too.
    pub(super) fn poll(&self, new: Option<BoxFuture<'static, Done>>) -> Vec<Done> {
        let waker = Waker::from(Arc::clone(&self.signal));
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.extend(new);

        // Tokio wakes a future that has exceeded the task's budget only when this thread is idle, so a
        // handler that blocks the thread would hold up the settlement.
        let mut completed = Vec::new();
        while let Poll::Ready(Some(done)) =
            unconstrained(running.next()).poll_unpin(&mut Context::from_waker(&waker))
        {
            completed.push(done);
        }
        completed
    }
}
