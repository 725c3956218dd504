//! Keeps a send whose future is not being polled from blocking other sends.
//!
//! A send holds room and a position in its group, and normally runs in its caller's task, where the
//! sink sees the caller's task-locals. But a caller can stop polling without dropping the future:
//! `buffered` does so while the body of its loop awaits something else, such as another send.
//!
//! Each runtime therefore has a task that checks the sends once per tick:
//!
//! 1. If a send was woken a tick ago and has not been polled since, the task *probes* all sends,
//!    by waking their callers.
//! 2. A send whose caller does not poll it after the probe is *neglected*.
//! 3. If a send is *blocked*, waiting for a turn or a permit, and its caller responds to this probe
//!    and a second one, each neglected send gets a task of its own. This *stand-in* polls it until
//!    its caller does again. The same happens if a blocked send has given up. Otherwise the
//!    neglected sends are in nobody's way, and are left alone.
//!
//! No task can run on a runtime that is idle or has shut down. The sends of such a runtime are
//! *evicted* instead: they are cancelled, and start again when their callers return.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use foldhash::HashMap;
use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Id};
use tokio::task::{self, AbortHandle};
use tokio::time::{Instant, sleep};
use tracing::{Instrument as _, Span};

use super::lock;
use crate::batch::Answer;
use crate::contention::is_blocked;

/// A neglected send blocks others for five or six ticks. With a shorter tick, a caller that is
/// merely busy would be mistaken for one that has stopped polling.
const TICK: Duration = Duration::from_millis(30);
/// A probe ends when callers have stopped responding to it, or after this many ticks.
const MAX_PROBE_TICKS: usize = 20;
/// A runtime is idle if it has not ticked for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// A blocked send has timed out or was dropped, perhaps too soon to respond to the probes.
    has_given_up: bool,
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

struct StandIn(AbortHandle);

/// A send's future, which its caller and its stand-in share. It is also that future's waker.
struct Job {
    number: u64,
    watchdog: Arc<Watchdog>,
    stage: Mutex<Stage>,
    is_blocked: AtomicBool,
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
    /// Runs a send that began at `began`. Returns `None` if the send was evicted.
    pub(super) async fn run(
        self: &Arc<Self>,
        began: Instant,
        send: BoxFuture<'static, Answer>,
    ) -> Option<Answer> {
        let job = Arc::new(Job {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            watchdog: Arc::clone(self),
            stage: Mutex::new(Stage::Running(send)),
            is_blocked: AtomicBool::new(false),
        });
        self.add(&job, began);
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

    fn add(&self, job: &Arc<Job>, began: Instant) {
        let watched = Watched {
            job: Arc::clone(job),
            span: Span::current(),
            began,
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
        let _relieved = match poller {
            Poller::Caller => send.stand_in.take(),
            Poller::StandIn if send.stand_in.as_ref().is_some_and(StandIn::is_current) => None,
            Poller::StandIn => return false,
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
    fn advance(self: &Arc<Self>, stage: &mut Stage, poller: Poller, waker: &Waker) {
        if let Stage::Running(send) = stage
            && self.watchdog.record_poll(self.number, poller, waker)
        {
            let waker = Waker::from(Arc::clone(self));
            let mut polled = Poll::Pending;
            let poll = || polled = send.as_mut().poll(&mut Context::from_waker(&waker));
            self.is_blocked.store(is_blocked(poll), Ordering::Relaxed);
            if let Poll::Ready(answer) = polled {
                self.end(stage, Some(answer));
            }
        }
    }

    /// Drops the send's future, which releases everything that it holds, and aborts its stand-in.
    /// The caller needs no wakeup, because it has not yet responded to the probe.
    fn end(&self, stage: &mut Stage, answer: Option<Answer>) {
        if matches!(stage, Stage::Running(_)) {
            let mut state = lock(&self.watchdog.state);
            let watched = state.sends.remove(&self.number);
            state.has_given_up |= watched.as_ref().is_some_and(Watched::blocks_its_caller);
            drop(state);
            *stage = Stage::Ended(answer);
        }
    }

    fn spawn_stand_in(self: Arc<Self>, runtime: &Handle, span: Span) -> StandIn {
        let polling = poll_fn(move |cx| {
            self.advance(&mut lock(&self.stage), Poller::StandIn, cx.waker());
            Poll::<()>::Pending
        });
        StandIn(runtime.spawn(polling.instrument(span)).abort_handle())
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
        task::try_id() == Some(self.0.id())
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Watched {
    fn blocks_its_caller(&self) -> bool {
        self.stand_in.is_none() && self.job.is_blocked.load(Ordering::Relaxed)
    }

    fn has_ignored(&self, probed_at: Instant) -> bool {
        self.unpolled_since.is_some_and(|since| since <= probed_at)
    }
}

/// The task that checks the sends from one runtime, for as long as there are any.
struct Watcher {
    watchdog: Arc<Watchdog>,
    /// `None` once the runtime has been removed from the state.
    runtime: Option<Id>,
}

impl Watcher {
    async fn run(mut self) {
        while self.tick().await {
            if !self.needs_probe() {
                continue;
            }

            // A stream can poll some of its sends just before it is left, so one response does not
            // show that a caller is waiting.
            if let Some(first) = self.probe().await
                && let Some(second) = self.probe().await
            {
                self.unblock(first, second);
            }
        }
    }

    /// Waits for the next tick, and returns whether there are still sends to watch.
    async fn tick(&mut self) -> bool {
        sleep(TICK).await;

        let mut state = lock(&self.watchdog.state);
        if state.sends.is_empty() {
            state.remove_runtime(self.runtime.take());
        }
        let mut runtimes = state.runtimes.iter_mut();
        let Some(own) = runtimes.find(|it| Some(it.handle.id()) == self.runtime) else {
            return false;
        };
        own.ticked_at = Instant::now();
        true
    }

    /// Whether one send may be neglected while another is blocked.
    fn needs_probe(&self) -> bool {
        let state = &mut *lock(&self.watchdog.state);
        if std::mem::replace(&mut state.is_quiet, true) && state.runtimes.len() == 1 {
            state.has_given_up = false;
            return false;
        }

        let now = Instant::now();
        let (mut has_overdue, mut has_blocked) = (false, state.has_given_up);
        for send in state.sends.values_mut() {
            state.is_quiet &= send.waker.is_some();
            let is_overdue = match send.waker {
                None => now - *send.unpolled_since.get_or_insert(now) >= TICK,
                Some(_) if Some(send.runtime) == self.runtime => false,
                // An idle runtime wakes nothing, because it drives neither timers nor sockets.
                Some(_) => running(&state.runtimes, send.runtime, now).is_none(),
            };
            has_overdue |= is_overdue;
            has_blocked = has_blocked || (!is_overdue && send.blocks_its_caller());
        }

        state.has_given_up &= has_overdue;
        has_overdue && has_blocked
    }

    /// Wakes all callers, and waits for their responses. Returns the time of the probe if any send
    /// has ignored it.
    async fn probe(&mut self) -> Option<Instant> {
        let (now, mut wakers) = (Instant::now(), Vec::new());
        for send in lock(&self.watchdog.state).sends.values_mut() {
            send.unpolled_since.get_or_insert(now);
            wakers.extend(send.waker.take().map(|it| (send.job.number, it)));
        }
        // Evicted sends start again in the order in which they were woken.
        wakers.sort_unstable_by_key(|(number, _)| *number);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());

        // A caller with many sends needs time to poll them all.
        let mut previous = None;
        for _ in 0..MAX_PROBE_TICKS {
            if !self.tick().await {
                return None;
            }
            match self.count_neglected(now) {
                0 => return None,
                neglected if previous.replace(neglected) == Some(neglected) => break,
                _ => {}
            }
        }
        Some(now)
    }

    fn count_neglected(&self, probed_at: Instant) -> usize {
        let state = lock(&self.watchdog.state);
        let sends = state.sends.values();
        sends.filter(|send| send.has_ignored(probed_at)).count()
    }

    /// Takes over the neglected sends, if they are in the way of another.
    fn unblock(&self, probed_at: Instant, probed_again_at: Instant) {
        let mut state = lock(&self.watchdog.state);
        let has_given_up = std::mem::take(&mut state.has_given_up);
        let State {
            sends, runtimes, ..
        } = &mut *state;
        let is_waiting = |it: &Watched| {
            it.began <= probed_at && !it.has_ignored(probed_again_at) && it.blocks_its_caller()
        };
        if !has_given_up && !sends.values().any(is_waiting) {
            return;
        }

        let (now, mut stranded) = (Instant::now(), Vec::new());
        for send in sends.values_mut().filter(|it| it.has_ignored(probed_at)) {
            let job = Arc::clone(&send.job);
            match running(runtimes, send.runtime, now) {
                Some(_) if send.stand_in.is_some() => {}
                Some(handle) => send.stand_in = Some(job.spawn_stand_in(handle, send.span.clone())),
                None => stranded.push(job),
            }
        }
        drop(state);

        // The newest go first, so that none of them is sent without its predecessors.
        stranded.sort_unstable_by_key(|job| job.number);
        for job in stranded.iter().rev() {
            self.evict(job, probed_at);
        }
    }

    /// Cancels a send, unless its caller has just returned.
    fn evict(&self, job: &Job, probed_at: Instant) {
        let Ok(mut stage) = job.stage.try_lock() else {
            return;
        };
        let state = lock(&self.watchdog.state);
        let send = state.sends.get(&job.number);
        if send.is_some_and(|send| send.has_ignored(probed_at)) {
            drop(state);
            job.end(&mut stage, None);
        }
    }
}

/// Tokio signals the shutdown of a runtime only by dropping its tasks.
impl Drop for Watcher {
    fn drop(&mut self) {
        lock(&self.watchdog.state).remove_runtime(self.runtime);
    }
}

impl State {
    fn remove_runtime(&mut self, runtime: Option<Id>) {
        self.is_quiet = false;
        self.runtimes.retain(|it| Some(it.handle.id()) != runtime);
    }
}

fn find(runtimes: &[Runtime], id: Id) -> Option<&Runtime> {
    runtimes.iter().find(|it| it.handle.id() == id)
}

/// Returns the handle of a runtime, unless the runtime is idle or has shut down.
fn running(runtimes: &[Runtime], id: Id, now: Instant) -> Option<&Handle> {
    let runtime = find(runtimes, id)?;
    (now - runtime.ticked_at < IDLE_TIMEOUT).then_some(&runtime.handle)
}
