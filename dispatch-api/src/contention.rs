//! Shows whether a future waits for something that another future holds, such as a permit.
//!
//! The wait can be inside any number of wrapped sinks, so it is reported through a thread-local.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

thread_local! {
    static IS_BLOCKED: Cell<bool> = const { Cell::new(false) };
}

/// Marks `wait` as a wait that only another future can end.
pub(crate) async fn contended<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    poll_fn(|cx| {
        let polled = wait.as_mut().poll(cx);
        if polled.is_pending() {
            IS_BLOCKED.set(true);
        }
        polled
    })
    .await
}

/// Runs one poll of a future, and returns whether it met an unfinished [`contended`] wait.
pub(crate) fn is_blocked(poll: impl FnOnce()) -> bool {
    let outer = IS_BLOCKED.replace(false);
    poll();
    IS_BLOCKED.replace(outer || IS_BLOCKED.get())
}
