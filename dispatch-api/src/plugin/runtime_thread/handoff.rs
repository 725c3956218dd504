//! Starts a future on the calling thread, and moves it to another runtime when it is first woken.

use std::mem;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::unconstrained;

/// Polls `work` once. The tasks, timers and sockets that it creates belong to `runtime`.
pub(super) fn start(runtime: &Handle, mut work: BoxFuture<'static, ()>) {
    let handoff = Arc::new(Handoff {
        runtime: runtime.clone(),
        state: Mutex::new(State::Starting),
    });
    let waker = Waker::from(Arc::clone(&handoff));

    // If the caller's budget ran out, the wakeup would have to come from the caller's runtime.
    let _entered = runtime.enter();
    let polled = pin!(unconstrained(&mut work)).poll(&mut Context::from_waker(&waker));

    if polled.is_pending() && matches!(handoff.replace(State::Waiting(work)), State::Woken) {
        waker.wake();
    }
}

struct Handoff {
    runtime: Handle,
    state: Mutex<State>,
}

enum State {
    Starting,
    Waiting(BoxFuture<'static, ()>),
    Woken,
}

impl Handoff {
    fn replace(&self, next: State) -> State {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        mem::replace(&mut state, next)
    }
}

impl Wake for Handoff {
    fn wake(self: Arc<Self>) {
        if let State::Waiting(work) = self.replace(State::Woken) {
            self.runtime.spawn(work);
        }
    }
}
