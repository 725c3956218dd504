//! Stand-ins for lock, tasks and clock, so that shuttle can model-check the batcher.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

pub(crate) use shuttle::future::{yield_now, yield_now as requeue};
pub(crate) use shuttle::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The simulated clock and runtimes. The model checker runs all tasks of an execution on one
/// thread, and never switches tasks while this state is borrowed.
struct World {
    now: Instant,
    sleepers: Vec<(Instant, Waker)>,
    /// Whether the runtime has shut down, so that a spawned task is dropped at once.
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

/// Resets the state for a new execution with this number of runtimes.
pub(crate) fn begin(runtimes: usize) {
    WORLD.with_borrow_mut(|world| {
        world.sleepers.clear();
        world.is_shut_down = false;
        world.runtimes = runtimes;
    });
}

pub(crate) type RuntimeId = usize;

/// Returns the runtime of the current thread. Threads are assigned to runtimes round-robin.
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
        // The task runs as a thread, so that a task which never ends fails the scenario.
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
