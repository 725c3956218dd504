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
//! 1. If one send is overdue and another is blocked, all are *probed*, by waking their callers. The
//!    same happens if an overdue send is *in demand*: a drain or another sender waits for it.
//! 2. A send whose caller does not poll it after the probe is *neglected*.
//! 3. If a blocked send responds to this probe and a second one, or if sends are running out of
//!    time, each neglected send gets a stand-in until its caller polls it again. Otherwise only
//!    those in demand do.
//!
//! No task can run on a runtime that is idle or has shut down. The sends of such a runtime are
//! *evicted* instead: they are cancelled, and start again when their callers return.

mod watcher;

use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use foldhash::HashMap;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Id};
use tokio::task::{self, AbortHandle};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use self::watcher::{Watcher, find};
use crate::contention::{Contention, Observer};

#[derive(Default)]
pub(crate) struct Watchdog {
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
    /// has used half of its time.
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
    began: Instant,
    kind: Kind,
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

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// A sender's send, which can start again after an eviction.
    Send { deadline: Instant },
    /// A single attempt, which is never evicted. Its sinks' timeouts limit how long others wait.
    Attempt,
}

struct StandIn {
    task: AbortHandle,
    /// The caller's waker, unless the caller has yet to respond to an earlier wakeup.
    caller: Option<Waker>,
}

/// A send's future, which its caller and its stand-in share. It is also that future's waker.
pub(crate) struct Job {
    number: u64,
    watchdog: Arc<Watchdog>,
    stage: Mutex<Stage>,
    /// Empty during a poll. No other lock is taken under this one.
    contention: Mutex<Contention>,
    needs_caller: AtomicBool,
}

enum Stage {
    Running(BoxFuture<'static, ()>),
    Ended,
}

#[derive(Clone, Copy)]
enum Poller {
    Caller,
    StandIn,
}

impl Watchdog {
    /// Runs a single attempt, which needs its caller.
    pub(crate) async fn run_once<T: Send + 'static>(
        self: &Arc<Self>,
        attempt: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let result = self.run(Instant::now(), Kind::Attempt, |_| attempt).await;
        result.expect("an attempt is never evicted")
    }

    /// Runs a send. Returns `None` if the send was evicted.
    pub(crate) async fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        self: &Arc<Self>,
        began: Instant,
        kind: Kind,
        send: impl FnOnce(Arc<Job>) -> F,
    ) -> Option<T> {
        let job = Arc::new(Job {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            watchdog: Arc::clone(self),
            stage: Mutex::new(Stage::Ended),
            needs_caller: AtomicBool::new(true),
            contention: Mutex::default(),
        });

        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let store = move |output| *lock(&slot) = Some(output);
        *lock(&job.stage) = Stage::Running(send(Arc::clone(&job)).map(store).boxed());
        self.add(&job, began, kind);
        let _cancel = CancelOnDrop(&job);

        poll_fn(|cx| {
            let mut stage = lock(&job.stage);
            job.advance(&mut stage, Poller::Caller, cx.waker());
            match *stage {
                Stage::Running(_) => {
                    self.watch();
                    Poll::Pending
                }
                Stage::Ended => Poll::Ready(lock(&result).take()),
            }
        })
        .await
    }

    fn add(&self, job: &Arc<Job>, began: Instant, kind: Kind) {
        let watched = Watched {
            job: Arc::clone(job),
            span: Span::current(),
            began,
            kind,
            runtime: Handle::current().id(),
            waker: None,
            is_woken: true,
            unpolled_since: None,
            stand_in: None,
        };
        lock(&self.state).sends.insert(job.number, watched);
    }

    /// Records a poll, and returns whether the poller must poll the send's future.
    fn record_poll(&self, number: u64, poller: Poller, waker: &Waker) -> bool {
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

        // The previous waker and stand-in are dropped outside the lock.
        drop(state);
        is_woken
    }

    /// Starts the watcher of the current runtime, unless it has one.
    fn watch(self: &Arc<Self>) {
        let handle = Handle::current();
        let mut state = lock(&self.state);
        if find(&state.runtimes, handle.id()).is_some() {
            return;
        }
        state.runtimes.push(Runtime {
            handle: handle.clone(),
            ticked_at: Instant::now(),
        });

        // A runtime that is shutting down drops a task at once, and that drop takes the lock.
        drop(state);
        let (watchdog, runtime) = (Arc::clone(self), Some(handle.id()));
        handle.spawn(Watcher { watchdog, runtime }.run());
    }
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watchdog").finish_non_exhaustive()
    }
}

impl Job {
    /// Records whether the next attempt needs its caller. If a swap has just made it so, this
    /// method returns in the caller's task.
    pub(crate) async fn set_needs_caller(&self, needs_caller: bool) {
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
            let poll = || send.as_mut().poll(&mut Context::from_waker(&waker));
            let mut contention = std::mem::take(&mut *lock(&self.contention));
            let polled = contention.observe(Observer(Arc::as_ptr(&self.watchdog).addr()), poll);
            let is_blocked = contention.is_blocked;
            *lock(&self.contention) = contention;

            if polled.is_ready() {
                self.end(stage);
            } else if is_blocked && !self.needs_caller() {
                self.update(|send| send.start_stand_in(&Handle::current()));
            }
        }
    }

    /// Drops the send's future, which releases everything that it holds, and ends its stand-in.
    fn end(&self, stage: &mut Stage) {
        if matches!(stage, Stage::Running(_)) {
            let mut state = lock(&self.watchdog.state);
            let watched = state.sends.remove(&self.number);
            state.is_urgent |= watched.as_ref().is_some_and(Watched::blocks_its_caller);
            drop(state);
            *stage = Stage::Ended;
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
        self.0.end(&mut lock(&self.0.stage));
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
        is_awaited && lock(&self.job.contention).is_blocked
    }

    fn is_in_demand(&self) -> bool {
        lock(&self.job.contention).is_in_demand()
    }

    /// Whether a stand-in did not suffice, because the send waits for another neglected one.
    fn is_blocked_in_demand(&self) -> bool {
        let contention = lock(&self.job.contention);
        self.stand_in.is_some() && contention.is_blocked && contention.is_in_demand()
    }

    fn is_running_out_of_time(&self, now: Instant) -> bool {
        matches!(self.kind, Kind::Send { deadline } if now - self.began > (deadline - self.began) / 2)
    }

    fn has_responded(&self, probed_at: Instant) -> bool {
        self.began <= probed_at && !self.has_ignored(probed_at)
    }

    fn has_ignored(&self, probed_at: Instant) -> bool {
        self.unpolled_since.is_some_and(|since| since <= probed_at)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
