//! Stand-ins for lock, tasks and clock, so that shuttle can model-check the batcher.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

pub(crate) use shuttle::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The model checker runs all tasks of an execution on one thread, and none is interrupted
/// in here.
struct World {
    now: Instant,
    sleepers: Vec<(Instant, Waker)>,
    /// A task that is spawned is dropped at once.
    is_shut_down: bool,
    runtimes: usize,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::new(World {
        now: Instant::now(),
        sleepers: Vec::new(),
        is_shut_down: false,
        runtimes: 1,
    });
}

/// A new execution begins.
pub(crate) fn begin(runtimes: usize) {
    WORLD.with_borrow_mut(|world| {
        world.sleepers.clear();
        world.is_shut_down = false;
        world.runtimes = runtimes;
    });
}

pub(crate) type RuntimeId = usize;

/// The threads are spread over the runtimes.
pub(crate) fn current_runtime() -> RuntimeId {
    usize::from(shuttle::thread::current().id()) % WORLD.with_borrow(|world| world.runtimes)
}

pub(crate) fn set_shut_down(is_shut_down: bool) {
    WORLD.with_borrow_mut(|world| world.is_shut_down = is_shut_down);
}

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if WORLD.with_borrow(|world| world.is_shut_down) {
        drop(task);
    } else {
        // A thread, so that a task which never ends fails the scenario.
        shuttle::thread::spawn(|| shuttle::future::block_on(task));
    }
}

pub(crate) fn now() -> Instant {
    WORLD.with_borrow(|world| world.now)
}

pub(crate) fn advance(by: Duration) {
    let due: Vec<Waker> = WORLD.with_borrow_mut(|world| {
        world.now += by;
        let now = world.now;
        let sleepers = world.sleepers.extract_if(.., |(at, _)| *at <= now);
        sleepers.map(|(_, waker)| waker).collect()
    });
    for waker in due {
        waker.wake();
    }
}

pub(crate) async fn sleep_until(at: Instant) {
    poll_fn(|context| {
        WORLD.with_borrow_mut(|world| {
            if world.now >= at {
                return Poll::Ready(());
            }
            world.sleepers.push((at, context.waker().clone()));
            Poll::Pending
        })
    })
    .await;
}

pub(crate) async fn timeout_at<T>(at: Instant, task: impl Future<Output = T>) -> Result<T, ()> {
    let mut task = pin!(task);
    tokio::select! {
        biased;
        done = &mut task => Ok(done),
        () = sleep_until(at) => Err(()),
    }
}
