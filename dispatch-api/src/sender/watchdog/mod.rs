//! Keeps a send whose future is not being polled from blocking other sends.
//!
//! A send holds room and a position in its group, and normally runs in its caller's task, where the
//! sink sees the caller's task-locals. But a caller can stop polling without dropping the future:
//! `buffered` does so while the body of its loop awaits something else, such as another send.
//!
//! Such a send gets a task of its own, its *stand-in*. Each runtime has a task that checks the sends
//! once per tick. A send is *overdue* if it was woken a tick ago and has not been polled since. It
//! is *blocked* if it waits for a turn or a permit.
//!
//! If its sinks read no task-locals, a send gets its stand-in as soon as it is blocked or overdue.
//! Any other send *needs its caller*, and is taken from it only as a last resort:
//!
//! 1. If one send is overdue and another is blocked, all are *probed*, by waking their callers.
//! 2. A send whose caller does not poll it after the probe is *neglected*.
//! 3. If a blocked send responds to this probe and a second one, or if sends are running out of
//!    time, each neglected send gets a stand-in until its caller polls it again.
//!
//! No task can run on a runtime that is idle or has shut down. The sends of such a runtime are
//! *evicted* instead: they are cancelled, and start again when their callers return.

mod watcher;

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use foldhash::HashMap;
use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Id};
use tokio::task::{self, AbortHandle};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use self::watcher::{Watcher, find};
use super::lock;
use crate::batch::Answer;
use crate::contention::is_blocked;
use crate::departure::TimeLimit;

#[derive(Default)]
pub(super) struct Watchdog {
    next_number: AtomicU64,
    /// A job's lock is taken first. No send is polled, woken or dropped under this lock.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sends: HashMap<u64, Watched>,
    runtimes: Vec<Runtime>,
    /// No send has a poll outstanding, so a tick need not look at each one.
    is_quiet: bool,
    /// A blocked send has given up, perhaps too soon to respond to the probes, or an overdue one
    /// has used a quarter of its time.
    is_urgent: bool,
}

/// A runtime that has a watching task.
struct Runtime {
    handle: Handle,
    ticked_at: Instant,
}

struct Watched {
    job: Arc<Job>,
    span: Span,
    time: TimeLimit,
    /// The runtime on which the send was last polled.
    runtime: Id,
    /// The waker of the caller or the stand-in, until it is used.
    waker: Option<Waker>,
    /// Whether the send itself can continue. A probe does not set this.
    is_woken: bool,
    /// The first tick at which a poll was outstanding.
    unpolled_since: Option<Instant>,
    stand_in: Option<StandIn>,
}

struct StandIn {
    task: AbortHandle,
    /// The caller's waker, unless the caller has yet to respond to an earlier wakeup.
    caller: Option<Waker>,
}

/// A send's future, which its caller and its stand-in share. It is also that future's waker.
pub(super) struct Job {
    number: u64,
    watchdog: Arc<Watchdog>,
    stage: Mutex<Stage>,
    is_blocked: AtomicBool,
    needs_caller: AtomicBool,
}

enum Stage {
    Running(BoxFuture<'static, Answer>),
    /// The result, or `None` if the send was cancelled.
    Ended(Option<Answer>),
}

#[derive(Clone, Copy)]
enum Poller {
    Caller,
    StandIn,
}

impl Watchdog {
    /// Runs a send. Returns `None` if the send was evicted.
    pub(super) async fn run<F: Future<Output = Answer> + Send + 'static>(
        self: &Arc<Self>,
        time: TimeLimit,
        send: impl FnOnce(Arc<Job>) -> F,
    ) -> Option<Answer> {
        let job = Arc::new(Job {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            watchdog: Arc::clone(self),
            stage: Mutex::new(Stage::Ended(None)),
            needs_caller: AtomicBool::new(true),
            is_blocked: AtomicBool::new(false),
        });
        *lock(&job.stage) = Stage::Running(Box::pin(send(Arc::clone(&job))));
        self.add(&job, time);
        let _cancel = CancelOnDrop(&job);

        poll_fn(|cx| {
            let mut stage = lock(&job.stage);
            job.advance(&mut stage, Poller::Caller, cx.waker());
            match &mut *stage {
                Stage::Running(_) => Poll::Pending,
                Stage::Ended(answer) => Poll::Ready(answer.take()),
            }
        })
        .await
    }

    fn add(&self, job: &Arc<Job>, time: TimeLimit) {
        let watched = Watched {
            job: Arc::clone(job),
            span: Span::current(),
            time,
            runtime: Handle::current().id(),
            waker: None,
            is_woken: true,
            unpolled_since: None,
            stand_in: None,
        };
        lock(&self.state).sends.insert(job.number, watched);
    }

    /// Records a poll, and returns whether the poller must poll the send's future.
    fn record_poll(self: &Arc<Self>, number: u64, poller: Poller, waker: &Waker) -> bool {
        let handle = Handle::current();
        let mut state = lock(&self.state);
        let Some(send) = state.sends.get_mut(&number) else {
            return false;
        };
        let can_stay = !send.job.needs_caller() && send.runtime == handle.id();
        let _relieved = match (poller, &mut send.stand_in) {
            (Poller::Caller, Some(stand_in)) if can_stay => {
                stand_in.caller = Some(waker.clone());
                return false;
            }
            (Poller::Caller, stand_in) => stand_in.take(),
            (Poller::StandIn, Some(stand_in)) if stand_in.is_current() => None,
            (Poller::StandIn, _) => return false,
        };

        let _previous = send.waker.replace(waker.clone());
        send.runtime = handle.id();
        send.unpolled_since = None;
        let is_woken = std::mem::take(&mut send.is_woken);

        let is_watched = find(&state.runtimes, handle.id()).is_some();
        if !is_watched {
            let (handle, ticked_at) = (handle.clone(), Instant::now());
            state.runtimes.push(Runtime { handle, ticked_at });
        }
        // A runtime that is shutting down drops a task at once, and that drop takes the lock.
        drop(state);
        if !is_watched {
            let (watchdog, runtime) = (Arc::clone(self), Some(handle.id()));
            handle.spawn(Watcher { watchdog, runtime }.run());
        }
        is_woken
    }
}

impl Job {
    /// Records whether the next attempt needs its caller. If a swap has just made it so, this
    /// method returns in the caller's task.
    pub(super) async fn set_needs_caller(&self, needs_caller: bool) {
        if self.needs_caller.swap(needs_caller, Ordering::Relaxed) || !needs_caller {
            return;
        }
        if self.update(|send| send.stand_in.take()).flatten().is_some() {
            task::yield_now().await;
        }
    }

    fn needs_caller(&self) -> bool {
        self.needs_caller.load(Ordering::Relaxed)
    }

    fn update<T>(&self, change: impl FnOnce(&mut Watched) -> T) -> Option<T> {
        lock(&self.watchdog.state)
            .sends
            .get_mut(&self.number)
            .map(change)
    }

    fn advance(self: &Arc<Self>, stage: &mut Stage, poller: Poller, waker: &Waker) {
        if let Stage::Running(send) = stage
            && self.watchdog.record_poll(self.number, poller, waker)
        {
            let waker = Waker::from(Arc::clone(self));
            let mut polled = Poll::Pending;
            let poll = || polled = send.as_mut().poll(&mut Context::from_waker(&waker));
            let is_blocked = is_blocked(poll);
            self.is_blocked.store(is_blocked, Ordering::Relaxed);

            if let Poll::Ready(answer) = polled {
                self.end(stage, Some(answer));
            } else if is_blocked && !self.needs_caller() {
                self.update(|send| send.start_stand_in(&Handle::current()));
            }
        }
    }

    /// Drops the send's future, which releases everything that it holds, and ends its stand-in.
    fn end(&self, stage: &mut Stage, answer: Option<Answer>) {
        if matches!(stage, Stage::Running(_)) {
            let mut state = lock(&self.watchdog.state);
            let watched = state.sends.remove(&self.number);
            state.is_urgent |= watched.as_ref().is_some_and(Watched::blocks_its_caller);
            drop(state);
            *stage = Stage::Ended(answer);
        }
    }
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.watchdog.state);
        state.is_quiet = false;
        let waker = state.sends.get_mut(&self.number).and_then(|send| {
            send.is_woken = true;
            send.waker.take()
        });
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

struct CancelOnDrop<'a>(&'a Job);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end(&mut lock(&self.0.stage), None);
    }
}

impl StandIn {
    fn is_current(&self) -> bool {
        task::try_id() == Some(self.task.id())
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.task.abort();
        self.caller.take().into_iter().for_each(Waker::wake);
    }
}

impl Watched {
    fn start_stand_in(&mut self, runtime: &Handle) {
        if self.stand_in.is_some() {
            return;
        }

        let job = Arc::clone(&self.job);
        let polling = poll_fn(move |cx| {
            job.advance(&mut lock(&job.stage), Poller::StandIn, cx.waker());
            Poll::<()>::Pending
        });
        self.stand_in = Some(StandIn {
            task: runtime
                .spawn(polling.instrument(self.span.clone()))
                .abort_handle(),
            caller: self.waker.take(),
        });
    }

    fn blocks_its_caller(&self) -> bool {
        let is_awaited = self.stand_in.as_ref().is_none_or(|it| it.caller.is_some());
        is_awaited && self.job.is_blocked.load(Ordering::Relaxed)
    }

    fn has_ignored(&self, probed_at: Instant) -> bool {
        self.unpolled_since.is_some_and(|since| since <= probed_at)
    }
}
