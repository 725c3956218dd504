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

pub(crate) mod contention;
mod watcher;

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use foldhash::HashMap;
use futures_util::future::BoxFuture;
use futures_util::lock::{MappedMutexGuard, Mutex as AsyncMutex, MutexGuard as AsyncMutexGuard};
use tokio::runtime::{Handle, Id};
use tokio::task::{self, AbortHandle};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use self::contention::{Contention, Observer};
use self::watcher::{Watcher, find};

/// `D` is the data of one send, which outlives an eviction and includes the result.
pub(crate) struct Watchdog<D> {
    next_number: AtomicU64,
    /// A job's lock is taken first. No send is polled, woken or dropped under this lock.
    state: Mutex<State<D>>,
}

struct State<D> {
    /// The sends that have been polled and have not ended.
    sends: HashMap<u64, Watched<D>>,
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

struct Watched<D> {
    job: Arc<Job<D>>,
    span: Span,
    /// Empty during a poll.
    contention: Contention,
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
pub(crate) struct Job<D> {
    number: u64,
    began: Instant,
    kind: Kind,
    watchdog: Arc<Watchdog<D>>,
    future: Mutex<SendFuture>,
    /// Locked by the future for as long as it exists. The caller then takes the data.
    data: AsyncMutex<Option<D>>,
    needs_caller: AtomicBool,
}

/// `None` once the send has finished, or has been cancelled or evicted.
type SendFuture = Option<BoxFuture<'static, ()>>;

/// The caller's side of a job. It returns the job's data, and cancels the job if it is dropped.
pub(crate) struct JobHandle<D: Send + 'static>(Option<Arc<Job<D>>>);

#[derive(Clone, Copy)]
enum Poller {
    Caller,
    StandIn,
}

impl<T: Send + 'static> Watchdog<Option<T>> {
    /// Runs a single attempt, which needs its caller.
    pub(crate) async fn run_once(
        self: &Arc<Self>,
        attempt: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let job = self.run(Instant::now(), Kind::Attempt, None, |job| {
            Box::pin(async move {
                let result = attempt.await;
                *job.data() = Some(result);
            })
        });
        job.await.expect("an attempt is never evicted")
    }
}

impl<D: Send + 'static> Watchdog<D> {
    /// Returns a future that runs a send until it has finished or is evicted.
    pub(crate) fn run(
        self: &Arc<Self>,
        began: Instant,
        kind: Kind,
        data: D,
        send: impl FnOnce(Arc<Job<D>>) -> BoxFuture<'static, ()>,
    ) -> JobHandle<D> {
        let job = Arc::new(Job {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            began,
            kind,
            watchdog: Arc::clone(self),
            future: Mutex::default(),
            data: AsyncMutex::new(Some(data)),
            needs_caller: AtomicBool::new(true),
        });
        *lock(&job.future) = Some(send(Arc::clone(&job)));
        JobHandle(Some(job))
    }

    /// Starts the watcher of a runtime, unless it has one.
    fn watch(self: &Arc<Self>, mut state: MutexGuard<'_, State<D>>, handle: &Handle) {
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

impl<D> Default for Watchdog<D> {
    fn default() -> Self {
        Self {
            next_number: AtomicU64::new(0),
            state: Mutex::new(State {
                sends: HashMap::default(),
                runtimes: Vec::new(),
                is_quiet: false,
                is_urgent: false,
            }),
        }
    }
}

impl<D> fmt::Debug for Watchdog<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watchdog").finish_non_exhaustive()
    }
}

impl<D: Send + 'static> Future for JobHandle<D> {
    type Output = D;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<D> {
        let has_ended = |job: &mut Arc<Job<D>>| job.advance(Poller::Caller, cx.waker()).is_ready();
        match self.0.take_if(has_ended) {
            Some(job) => Poll::Ready(job.take_data().expect("the future has been dropped")),
            None => Poll::Pending,
        }
    }
}

impl<D: Send + 'static> Drop for JobHandle<D> {
    fn drop(&mut self) {
        if let Some(job) = &self.0 {
            job.end(&mut lock(&job.future), None);
            // A stale waker can keep the job for much longer.
            job.take_data();
        }
    }
}

impl<D: Send + 'static> Job<D> {
    /// Lends the data to the job's future.
    pub(crate) fn data(&self) -> MappedMutexGuard<'_, Option<D>, D> {
        const LENT_ONCE: &str = "a running job's future is the only user of its data";
        let data = self.data.try_lock().expect(LENT_ONCE);
        AsyncMutexGuard::map(data, |data| data.as_mut().expect(LENT_ONCE))
    }

    fn take_data(&self) -> Option<D> {
        self.data.try_lock()?.take()
    }

    /// Records whether the next attempt needs its caller. If a swap has just made it so, this
    /// method returns in the caller's task.
    pub(crate) async fn set_needs_caller(&self, needs_caller: bool) {
        if self.needs_caller.swap(needs_caller, Ordering::Relaxed) || !needs_caller {
            return;
        }
        if self.take_stand_in().is_some() {
            task::yield_now().await;
        }
    }

    fn needs_caller(&self) -> bool {
        self.needs_caller.load(Ordering::Relaxed)
    }

    fn take_stand_in(&self) -> Option<StandIn> {
        let mut state = lock(&self.watchdog.state);
        state.sends.get_mut(&self.number)?.stand_in.take()
    }

    /// Polls the send's future if this poller has to. It is ready once the job has ended.
    fn advance(self: &Arc<Self>, poller: Poller, waker: &Waker) -> Poll<()> {
        let mut future = lock(&self.future);
        let Some(send) = &mut *future else {
            return Poll::Ready(());
        };

        let runtime = Handle::current();
        let mut contention = self.record_poll(poller, waker, runtime.id());
        if let Some(reports) = &mut contention {
            let waker = Waker::from(Arc::clone(self));
            let poll = || send.as_mut().poll(&mut Context::from_waker(&waker));
            let observer = Observer(Arc::as_ptr(&self.watchdog).addr());
            if reports.observe(observer, poll).is_ready() {
                self.end(&mut future, contention);
                return Poll::Ready(());
            }
        }

        let mut state = lock(&self.watchdog.state);
        if let (Some(contention), Some(send)) = (contention, state.sends.get_mut(&self.number)) {
            send.contention = contention;
            if send.contention.is_blocked && !self.needs_caller() {
                send.start_stand_in(&runtime);
            }
        }
        self.watchdog.watch(state, &runtime);
        Poll::Pending
    }

    /// Records a poll. Returns the send's earlier reports if the poller must poll its future.
    fn record_poll(
        self: &Arc<Self>,
        poller: Poller,
        waker: &Waker,
        runtime: Id,
    ) -> Option<Contention> {
        let mut state = lock(&self.watchdog.state);
        let send = state.sends.entry(self.number).or_insert_with(|| Watched {
            job: Arc::clone(self),
            span: Span::current(),
            contention: Contention::default(),
            runtime,
            waker: None,
            is_woken: true,
            unpolled_since: None,
            stand_in: None,
        });

        let can_stay = !self.needs_caller() && send.runtime == runtime;
        let _relieved = match (poller, &mut send.stand_in) {
            (Poller::Caller, Some(stand_in)) if can_stay => {
                stand_in.caller = Some(waker.clone());
                return None;
            }
            (Poller::Caller, stand_in) => stand_in.take(),
            (Poller::StandIn, Some(stand_in)) if stand_in.is_current() => None,
            (Poller::StandIn, _) => return None,
        };

        let _previous = send.waker.replace(waker.clone());
        send.runtime = runtime;
        send.unpolled_since = None;
        let is_woken = std::mem::take(&mut send.is_woken);
        let contention = is_woken.then(|| std::mem::take(&mut send.contention));

        // The previous waker and stand-in are dropped outside the lock.
        drop(state);
        contention
    }

    /// Drops the send's future, which releases everything that it holds, and ends its stand-in.
    /// `last_poll` has the reports of the poll that finished the send.
    fn end(&self, future: &mut SendFuture, last_poll: Option<Contention>) {
        let mut state = lock(&self.watchdog.state);
        let mut watched = state.sends.remove(&self.number);
        if let (Some(watched), Some(contention)) = (&mut watched, last_poll) {
            watched.contention = contention;
        }
        state.is_urgent |= watched.as_ref().is_some_and(Watched::blocks_its_caller);

        drop(state);
        *future = None;
    }
}

impl<D> Wake for Job<D> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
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

impl<D: Send + 'static> Watched<D> {
    fn start_stand_in(&mut self, runtime: &Handle) {
        if self.stand_in.is_some() {
            return;
        }

        let job = Arc::clone(&self.job);
        let polling = poll_fn(move |cx| job.advance(Poller::StandIn, cx.waker()));
        self.stand_in = Some(StandIn {
            task: runtime
                .spawn(polling.instrument(self.span.clone()))
                .abort_handle(),
            caller: self.waker.take(),
        });
    }

    fn blocks_its_caller(&self) -> bool {
        let is_awaited = self.stand_in.as_ref().is_none_or(|it| it.caller.is_some());
        is_awaited && self.contention.is_blocked
    }

    fn is_in_demand(&self) -> bool {
        self.contention.is_in_demand()
    }

    /// Whether a stand-in did not suffice, because the send waits for another neglected one.
    fn is_blocked_in_demand(&self) -> bool {
        self.stand_in.is_some() && self.contention.is_blocked && self.is_in_demand()
    }

    fn is_running_out_of_time(&self, now: Instant) -> bool {
        let Job { kind, began, .. } = *self.job;
        matches!(kind, Kind::Send { deadline } if now - began > (deadline - began) / 2)
    }

    fn has_responded(&self, probed_at: Instant) -> bool {
        self.job.began <= probed_at && !self.has_ignored(probed_at)
    }

    fn has_ignored(&self, probed_at: Instant) -> bool {
        self.unpolled_since.is_some_and(|since| since <= probed_at)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
