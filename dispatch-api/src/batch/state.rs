//! The state that a batcher's callers and workers share under one lock.
//!
//! A *worker* is the task that sends requests on one Tokio runtime, and its *peers* are the workers
//! of the other runtimes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::entry::BatchSender;
use super::queue::{Batch, Next, Queue, Reserved};
use super::reply::Answer;
use super::settings::BatchSettings;
use crate::contract::departure::{Departure, RoundTrip, recalled};
use crate::contract::error::{Outcome, SinkError};
use crate::support::rate_limited_log::RateLimitedLog;
use crate::support::runtime::{Mutex, MutexGuard, RuntimeId};

pub(super) struct Shared<S: BatchSender> {
    pub(super) sender: S,
    state: Mutex<State<S::Entry>>,
    /// Notified when every admitted entry has its result.
    pub(super) finished: Notify,
    pub(super) overtaken: RateLimitedLog,
}

pub(super) struct State<E> {
    pub(super) queue: Queue<Slot<E>>,
    /// Batches that have left the queue, and wait for the worker of one of their callers.
    pub(super) formed: Vec<Batch<Slot<E>>>,
    pub(super) requests: Vec<Request>,
    /// One worker for each runtime that has submitted an entry and has not shut down.
    pub(super) workers: Vec<Arc<Worker>>,
    pub(super) round_trip: RoundTrip,
    pub(super) is_closed: bool,
}

/// A queued entry, and the caller that waits for its result.
pub(super) struct Slot<E> {
    pub(super) entry: E,
    pub(super) caller: Caller,
}

pub(super) struct Caller {
    pub(super) reply: oneshot::Sender<Answer>,
    pub(super) departure: Option<Departure>,
    pub(super) runtime: RuntimeId,
    pub(super) tenant: Arc<str>,
    pub(super) ordering_key: Option<Arc<str>>,
}

/// A request in flight. The request is recorded in the shared state, so that another worker can
/// fail it if the runtime that sent it stops running.
pub(super) struct Request {
    pub(super) runtime: RuntimeId,
    /// The request's number, which is unique within the runtime.
    pub(super) number: u64,
    pub(super) callers: Vec<Caller>,
    pub(super) reserved: Reserved,
}

/// The handle of the task that sends requests on one runtime.
pub(super) struct Worker {
    pub(super) runtime: RuntimeId,
    pub(super) wake: Notify,
    /// The number of iterations of the task's loop, by which peers check that it still runs.
    pub(super) turns: AtomicU64,
    /// A peer sets this flag when it finds this worker's runtime idle. This worker clears the flag
    /// when it runs again.
    pub(super) is_idle: AtomicBool,
}

impl Caller {
    pub(super) fn answer(self, answer: Answer) {
        self.recall_if_failed(&answer);
        // The caller may have dropped its future.
        let _ = self.reply.send(answer);
    }

    /// If the delivery failed, recalls the deliveries that must not overtake its retry. The caller
    /// would receive the error only after the next batch has been formed.
    pub(super) fn recall_if_failed(&self, answer: &Answer) {
        if let (Some(departure), Err(error)) = (&self.departure, answer) {
            departure.failed(error);
        }
    }

    fn waits_on(&self, runtime: RuntimeId) -> bool {
        self.runtime == runtime && !self.reply.is_closed()
    }
}

impl<S: BatchSender> Shared<S> {
    pub(super) fn new(sender: S, settings: BatchSettings) -> Self {
        Self {
            sender,
            state: Mutex::new(State {
                queue: Queue::new(settings),
                formed: Vec::new(),
                requests: Vec::new(),
                workers: Vec::new(),
                round_trip: RoundTrip::default(),
                is_closed: false,
            }),
            finished: Notify::new(),
            overtaken: RateLimitedLog::new(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<S::Entry>> {
        // Every change under the lock is complete, so the state is valid after a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes the workers and a drain that may be waiting for the change.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State<S::Entry>) -> T) -> T {
        let mut state = self.state();
        let output = change(&mut state);
        for worker in &state.workers {
            worker.wake.notify_one();
        }
        self.notify_if_finished(&state);
        output
    }

    pub(super) fn notify_if_finished(&self, state: &State<S::Entry>) {
        if state.queue.unanswered().entries == 0 {
            self.finished.notify_waiters();
        }
    }
}

impl<E> State<E> {
    pub(super) fn worker(&self, runtime: RuntimeId) -> Option<&Arc<Worker>> {
        self.workers.iter().find(|it| it.runtime == runtime)
    }

    pub(super) fn peers(&self, runtime: RuntimeId) -> impl Iterator<Item = &Arc<Worker>> {
        self.workers.iter().filter(move |it| it.runtime != runtime)
    }

    /// Returns the next batch that the worker of `runtime` should send. A batch that another worker
    /// should send is stored in `formed`, and that worker is woken.
    pub(super) fn next_for(&mut self, runtime: RuntimeId, now: Instant) -> Next<Slot<E>> {
        let is_own = |batch| self.other_sender(batch, runtime).is_none();
        if let Some(index) = self.formed.iter().position(is_own) {
            return Next::Send(self.formed.remove(index));
        }

        let round_trip = self.round_trip;
        let filter = |slot: Slot<E>| {
            let departure = slot.caller.departure.as_ref();
            let Some(error) = departure.and_then(|it| it.rejection(round_trip, now)) else {
                return Some(slot);
            };
            slot.caller.answer(Err(error));
            None
        };

        loop {
            let batch = match self.queue.next(now, filter) {
                Next::Send(batch) => batch,
                wait @ Next::Wait(_) => return wait,
            };

            match self.other_sender(&batch, runtime) {
                Some(worker) => worker.wake.notify_one(),
                None => return Next::Send(batch),
            }
            self.formed.push(batch);
        }
    }

    /// Returns the worker that should send the batch instead of the worker of `runtime`, if any. A
    /// batch should be sent on a runtime where one of its callers waits. Such a runtime keeps
    /// running until the response arrives, whereas any other runtime may stop.
    fn other_sender(&self, batch: &Batch<Slot<E>>, runtime: RuntimeId) -> Option<&Arc<Worker>> {
        let has_caller_on = |id| batch.entries.iter().any(|slot| slot.caller.waits_on(id));
        self.peers(runtime)
            .find(|peer| !peer.is_idle.load(Ordering::Relaxed) && has_caller_on(peer.runtime))
            .filter(|_| !has_caller_on(runtime))
    }

    /// Whether a caller on `runtime` waits for an unsent entry, or for one of the selected
    /// requests.
    pub(super) fn is_awaited_on(
        &self,
        runtime: RuntimeId,
        selects: impl Fn(&Request) -> bool,
    ) -> bool {
        let formed = self.formed.iter().flat_map(|batch| &batch.entries);
        let unsent = formed.chain(self.queue.waiting()).map(|slot| &slot.caller);
        let requests = self.requests.iter().filter(|request| selects(request));
        let sent = requests.flat_map(|request| &request.callers);
        sent.chain(unsent).any(|caller| caller.waits_on(runtime))
    }

    /// Recalls the queued entries whose routes no longer lead here.
    pub(super) fn rescue(&mut self) {
        let is_stranded = |slot: &Slot<E>| {
            slot.caller
                .departure
                .as_ref()
                .is_some_and(Departure::rescue)
        };
        for slot in self.queue.take_waiting(is_stranded) {
            slot.caller.answer(Err(recalled()));
        }
    }

    /// Fails the requests of a runtime with `BatcherStopped`.
    pub(super) fn abandon_requests(&mut self, runtime: RuntimeId, now: Instant) {
        for request in self.requests.extract_if(.., |it| it.runtime == runtime) {
            for caller in request.callers {
                caller.answer(Err(stopped()));
            }
            self.queue.answered(request.reserved, None, now);
        }
    }
}

pub(super) fn stopped() -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "BatcherStopped",
        "the request's runtime shut down or stopped running before the response arrived",
    )
}
