//! Batching: combines many deliveries into few requests, and returns one result per delivery.

mod queue;
mod reply;
mod settings;

use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::queue::{Arrival, Batch, Feedback, Next, Queue, Reserved, Ticket};
pub use self::reply::{Answer, BatchReply};
pub use self::settings::{BatchSettings, FlushReason, QueueFull};
use crate::departure::Departure;
use crate::drain::DrainReport;
use crate::error::{ErrorClass, Outcome, SinkError};
use crate::runtime::{Mutex, MutexGuard, now, sleep_until, timeout_at};
use crate::sink::catch_recorder_panic;

/// How many admissions may pass between two reports of the load.
const LOAD_REPORTED_EVERY: u64 = 16;

/// Sends the requests of a [`Batcher`].
pub trait BatchSender: Send + Sync + 'static {
    /// The data that is sent for one delivery.
    type Entry: Send + 'static;

    /// Sends one request, and returns one result per entry, in the order of `entries`.
    ///
    /// [`BatchReply`] helps to produce a complete list. An entry without a result fails with
    /// `Transient`, outcome `Unknown` and code `BatchEntryMissing`. If this method panics, all its
    /// entries fail in the same way, with code `SinkPanicked`.
    ///
    /// The future is never cancelled, unless the runtime shuts down. It must apply its own timeout.
    fn send(
        &self,
        entries: Vec<Self::Entry>,
        flush: Flush,
    ) -> impl Future<Output = Vec<Answer>> + Send;

    /// Whether the sink that submitted this entry is closed, for a batcher that several sinks
    /// share. If so, an entry that is still queued fails with `SinkClosed`.
    ///
    /// This method is called at admission and by [`Batcher::withdraw`], under the batcher's lock.
    /// It must return quickly and must not use the batcher.
    fn is_withdrawn(&self, _entry: &Self::Entry) -> bool {
        false
    }

    /// Reports the number of unfinished entries and of requests in flight, for gauges.
    ///
    /// It is called when a request is sent or finishes, when entries start to queue or are
    /// cancelled, and at every sixteenth admission.
    fn load_changed(&self, _entries: usize, _requests: usize) {}
}

/// Why and when a batch was sent, for telemetry.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Flush {
    /// The event that triggered the request.
    pub reason: FlushReason,
    /// The total size of the entries in bytes.
    pub bytes: usize,
    /// How long the oldest entry was queued.
    pub waited: Duration,
}

/// One delivery for a [`Batcher`].
#[derive(Debug)]
#[non_exhaustive]
pub struct BatchEntry<E> {
    /// The tenant. Tenants are served round-robin.
    pub tenant: Arc<str>,
    /// The ordering key. Entries with the same key are sent in order of admission, with at most one
    /// request in flight.
    pub ordering_key: Option<Arc<str>>,
    /// The size of the entry in bytes.
    pub bytes: usize,
    /// The time by which the caller gets a result.
    pub deadline: Option<Instant>,
    /// The data to send.
    pub entry: E,
    departure: Option<Departure>,
}

impl<E> BatchEntry<E> {
    /// Creates an entry without an ordering key or a deadline.
    pub fn new(tenant: impl Into<Arc<str>>, bytes: usize, entry: E) -> Self {
        Self {
            tenant: tenant.into(),
            ordering_key: None,
            bytes,
            deadline: None,
            departure: None,
            entry,
        }
    }

    /// Sets the ordering key.
    #[must_use]
    pub fn with_ordering_key(mut self, key: impl Into<Arc<str>>) -> Self {
        self.ordering_key = Some(key.into());
        self
    }

    /// Reports to the dispatcher when the entry is sent, and lets it recall the entry until then.
    /// Such an entry needs no deadline.
    #[must_use]
    pub fn with_departure(mut self, departure: Departure) -> Self {
        self.departure = Some(departure);
        self
    }

    /// Sets the time by which the caller must get a result.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }
}

/// Combines deliveries to one destination into batch requests.
///
/// A batch is sent when it reaches its limit of entries or bytes, or when the linger time of its
/// first entry has elapsed. Tenants are served round-robin; a turn is one entry, or as many entries
/// of one ordering key as fit. [`BatchSettings`] limits the queue, and entries beyond the limits
/// are rejected.
///
/// # Guarantees
///
/// - Every admitted entry gets exactly one result, whatever the response contains, even if the
///   sender panics or the runtime shuts down.
/// - Entries with the same ordering key are sent in order of admission. A request that contains any
///   of them is sent only after the previous one has finished.
/// - An entry is sent at most once. To retry it, submit it again.
///
/// # Implementation
///
/// One lock protects all state, which changes only in short functions that do not await. One task
/// forms batches and drives their requests. The task starts with the first submission, on that
/// submission's runtime, and starts again if that runtime shuts down.
///
/// # Testing
///
/// - A model checker (shuttle) tests concurrent behavior in `tests/batcher_model`. It runs this
///   code with its own lock, task and clock, under random schedules. Submissions, deadlines,
///   cancelled callers, flushes, drains, withdrawals and runtime shutdown all race against the task
///   that forms batches. Correctness needs two invariants. An entry is queued, in a batch or
///   removed, and moves between these states only under the lock. The code that moves an entry is
///   responsible for its result.
/// - 10,000 random cases in `tests/it/batcher_properties` test sequential behavior, including timing.
pub struct Batcher<S: BatchSender> {
    shared: Arc<Shared<S>>,
}

struct Shared<S: BatchSender> {
    sender: S,
    state: Mutex<State<S::Entry>>,
    /// The task has something to do.
    wake: Notify,
    /// Nothing is unanswered.
    idle: Notify,
}

struct State<E> {
    queue: Queue<Slot<E>>,
    /// The task runs.
    driven: bool,
    /// Nothing is admitted any more.
    closed: bool,
}

struct Slot<E> {
    entry: E,
    caller: Caller,
}

struct Caller {
    reply: oneshot::Sender<Answer>,
    departure: Option<Departure>,
}

impl Caller {
    fn answer(self, answer: Answer) {
        if let (Some(departure), Err(error)) = (&self.departure, &answer)
            && matches!(error.class(), ErrorClass::RetryAfter(_))
        {
            // The next batch is formed before the dispatcher learns of the throttle.
            departure.recall_queued();
        }
        // A caller that went away wants no answer.
        let _ = self.reply.send(answer);
    }
}

impl<S: BatchSender> Batcher<S> {
    /// Creates a batcher that sends through `sender`. No task runs before the first submission.
    pub fn new(sender: S, settings: BatchSettings) -> Self {
        Self {
            shared: Arc::new(Shared {
                sender,
                state: Mutex::new(State {
                    queue: Queue::new(settings),
                    driven: false,
                    closed: false,
                }),
                wake: Notify::new(),
                idle: Notify::new(),
            }),
        }
    }

    /// Admits an entry on the first poll, and waits for its result.
    ///
    /// The future must be polled within a Tokio runtime. Dropping it before the entry is sent
    /// removes the entry from the queue; dropping it later does not stop the send. Neither affects
    /// other entries.
    ///
    /// Set a deadline on the entry instead of a timeout on this future: a caller that drops the
    /// future cannot know whether the entry was sent.
    ///
    /// # Errors
    ///
    /// - The sender's error for this entry.
    /// - The error that `full` returns, if the entry would exceed a limit of the queue.
    /// - `Transient` with code `SinkClosed`, after [`Batcher::drain`] or if the entry is withdrawn.
    /// - `Transient` with code `Timeout`, at the entry's deadline. If the entry was still queued,
    ///   the outcome is `NotStored` and the entry is never sent. If it was in a request, the
    ///   outcome is `Unknown`.
    pub async fn submit(
        &self,
        entry: BatchEntry<S::Entry>,
        full: impl FnOnce(QueueFull) -> SinkError + Send,
    ) -> Answer {
        let deadline = entry.deadline;
        let (reply, mut answer) = oneshot::channel();
        let arrival = Arrival {
            tenant: entry.tenant,
            ordering_key: entry.ordering_key,
            bytes: entry.bytes,
            entry: Slot {
                entry: entry.entry,
                caller: Caller {
                    reply,
                    departure: entry.departure,
                },
            },
        };
        let ticket = self.admit(arrival)?.map_err(full)?;
        let mut pending = CancelOnDrop {
            shared: &self.shared,
            ticket: Some(ticket),
        };
        let answered = match deadline {
            None => Some((&mut answer).await),
            Some(deadline) => timeout_at(deadline, &mut answer).await.ok(),
        };
        match answered {
            Some(answer) => {
                pending.ticket = None;
                answer.unwrap_or_else(|_| Err(stopped()))
            }
            None if pending.cancel() => Err(SinkError::transient(
                Outcome::NotStored,
                "Timeout",
                "the delivery's deadline passed while it waited for its batch",
            )),
            // The answer may have come in this moment.
            None => answer.try_recv().unwrap_or_else(|_| {
                Err(SinkError::transient(
                    Outcome::Unknown,
                    "Timeout",
                    "the batch had no response by the delivery's deadline",
                ))
            }),
        }
    }

    fn admit(
        &self,
        arrival: Arrival<Slot<S::Entry>>,
    ) -> Result<Result<Ticket, QueueFull>, SinkError> {
        let (ticket, starts) = {
            let mut state = self.shared.state();
            if state.closed || self.shared.sender.is_withdrawn(&arrival.entry.entry) {
                return Err(closed());
            }
            let ticket = match state.queue.admit(arrival, now()) {
                Ok(ticket) => ticket,
                Err(full) => return Ok(Err(full)),
            };
            let starts = !state.driven;
            state.driven = true;
            // The gauges also follow a queue that only grows.
            let is_due = ticket.number().is_multiple_of(LOAD_REPORTED_EVERY);
            if !starts && (is_due || state.queue.wakes_sender()) {
                self.shared.wake.notify_one();
            }
            (ticket, starts)
        };
        if starts {
            // Not under the lock: a runtime that is over drops the task at once, and the
            // task's end takes the lock.
            start(Arc::clone(&self.shared));
        }
        Ok(Ok(ticket))
    }

    /// Replaces the settings, and returns the previous ones. Entries that are already admitted are
    /// not rejected because of the change.
    pub fn reconfigure(&self, settings: BatchSettings) -> BatchSettings {
        let before = self.shared.state().queue.reconfigure(settings);
        self.shared.wake.notify_one();
        before
    }

    /// Ends the linger time of all entries that are currently queued.
    pub fn flush(&self) {
        self.shared.state().queue.flush();
        self.shared.wake.notify_one();
    }

    /// Stops admitting entries, sends the queued ones, and waits until all have finished or the
    /// deadline has passed.
    ///
    /// Entries that are still queued at the deadline fail with `Transient`, outcome `NotStored` and
    /// code `SinkClosed`. Requests in flight end by the sender's own timeout.
    pub async fn drain(&self, deadline: Instant) -> DrainReport {
        let before = {
            let mut state = self.shared.state();
            state.closed = true;
            state.queue.flush();
            state.queue.unanswered().entries
        };
        self.shared.wake.notify_one();
        let all_answered = async {
            loop {
                let mut idle = std::pin::pin!(self.shared.idle.notified());
                idle.as_mut().enable();
                if self.shared.state().queue.unanswered().entries == 0 {
                    return;
                }
                idle.await;
            }
        };
        if timeout_at(deadline, all_answered).await.is_ok() {
            return DrainReport::new(before as u64, 0);
        }
        let unanswered = self.load().0;
        self.refuse(|_| true);
        DrainReport::new(before.saturating_sub(unanswered) as u64, unanswered as u64)
    }

    /// Removes the queued entries for which [`BatchSender::is_withdrawn`] is true.
    ///
    /// They fail with `Transient`, outcome `NotStored` and code `SinkClosed`. Other entries are not
    /// affected.
    pub fn withdraw(&self) {
        self.refuse(|entry| self.shared.sender.is_withdrawn(entry));
    }

    fn refuse(&self, meant: impl Fn(&S::Entry) -> bool) {
        let refused = {
            let mut state = self.shared.state();
            let refused = state.queue.take_waiting(|slot| meant(&slot.entry));
            self.shared.notify_if_idle(&state);
            refused
        };
        self.shared.wake.notify_one();
        for slot in refused {
            slot.caller.answer(Err(closed()));
        }
    }

    /// Returns the number of admitted entries without a result, and the number of requests in
    /// flight.
    #[must_use]
    pub fn load(&self) -> (usize, usize) {
        let state = self.shared.state();
        (state.queue.unanswered().entries, state.queue.requests())
    }
}

impl<S: BatchSender> Drop for Batcher<S> {
    fn drop(&mut self) {
        // Whoever waits for an answer holds the batcher: nobody waits now.
        self.shared.state().closed = true;
        self.shared.wake.notify_one();
    }
}

impl<S: BatchSender> fmt::Debug for Batcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (entries, requests) = self.load();
        f.debug_struct("Batcher")
            .field("unanswered", &entries)
            .field("requests", &requests)
            .finish_non_exhaustive()
    }
}

impl<S: BatchSender> Shared<S> {
    fn state(&self) -> MutexGuard<'_, State<S::Entry>> {
        // Every change under the lock is complete or none: a panic is a fault of this
        // module, and what it leaves is still the best state there is.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_if_idle(&self, state: &State<S::Entry>) {
        if state.queue.unanswered().entries == 0 {
            self.idle.notify_waiters();
        }
    }
}

/// Cancels an entry that still waits when its caller goes away.
struct CancelOnDrop<'a, S: BatchSender> {
    shared: &'a Shared<S>,
    ticket: Option<Ticket>,
}

impl<S: BatchSender> CancelOnDrop<'_, S> {
    /// Takes the entry out, if it still waits. Entries enter a batch under the same lock:
    /// one that was cancelled is never sent, and one that was not has left.
    fn cancel(&mut self) -> bool {
        let Some(ticket) = self.ticket.take() else {
            return false;
        };
        let cancelled = {
            let mut state = self.shared.state();
            let cancelled = state.queue.cancel(&ticket);
            self.shared.notify_if_idle(&state);
            cancelled
        };
        if cancelled.is_some() {
            self.shared.wake.notify_one();
        }
        cancelled.is_some()
    }
}

impl<S: BatchSender> Drop for CancelOnDrop<'_, S> {
    fn drop(&mut self) {
        self.cancel();
    }
}

fn closed() -> SinkError {
    SinkError::transient(
        Outcome::NotStored,
        "SinkClosed",
        "the sink is drained and accepts no more deliveries",
    )
}

fn recalled() -> SinkError {
    SinkError::transient(
        Outcome::NotStored,
        "Recalled",
        "the delivery was recalled before its batch was sent",
    )
}

fn stopped() -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "BatcherStopped",
        "the batcher's runtime shut down before the response arrived",
    )
}

/// Starts the task on the runtime of the caller.
fn start<S: BatchSender>(shared: Arc<Shared<S>>) {
    let stopped = Stopped(shared);
    crate::runtime::spawn(async move { run(&stopped.0).await });
}

async fn run<S: BatchSender>(shared: &Shared<S>) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let until = loop {
            let next = shared.state().queue.next(now());
            match next {
                Next::Send(batch) => {
                    in_flight.push(request(shared, batch));
                    report_load(shared);
                }
                Next::Wait(until) => break until,
            }
        };
        if in_flight.is_empty() && until.is_none() {
            let state = shared.state();
            if state.closed && state.queue.unanswered().entries == 0 {
                return;
            }
        }
        let due = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Some((reserved, feedback)) = in_flight.next() => {
                {
                    let mut state = shared.state();
                    state.queue.answered(reserved, feedback, now());
                    shared.notify_if_idle(&state);
                }
                report_load(shared);
            }
            () = shared.wake.notified() => report_load(shared),
            () = due => {}
        }
    }
}

fn report_load<S: BatchSender>(shared: &Shared<S>) {
    let (entries, requests) = {
        let state = shared.state();
        (state.queue.unanswered().entries, state.queue.requests())
    };
    catch_recorder_panic(|| shared.sender.load_changed(entries, requests));
}

/// Sends one request and hands out its answers, one to each entry.
async fn request<S: BatchSender>(
    shared: &Shared<S>,
    batch: Batch<Slot<S::Entry>>,
) -> (Reserved, Feedback) {
    let now = now();
    let flush = Flush {
        reason: batch.reason,
        bytes: batch.bytes,
        waited: now - batch.oldest,
    };
    let mut entries = Vec::with_capacity(batch.entries.len());
    let mut callers = Vec::with_capacity(batch.entries.len());
    for Slot { entry, caller } in batch.entries {
        if caller
            .departure
            .as_ref()
            .is_none_or(|departure| departure.depart_under(Some(batch.limit), now))
        {
            entries.push(entry);
            callers.push(caller);
        } else {
            caller.answer(Err(recalled()));
        }
    }
    if entries.is_empty() {
        return (batch.reserved, Feedback::Nothing);
    }
    // The sender is shared with later requests, which see what a panic left of it with or
    // without this boundary.
    let sending = AssertUnwindSafe(async { shared.sender.send(entries, flush).await });
    let (answers, otherwise): (Vec<Answer>, fn() -> SinkError) = match sending.catch_unwind().await
    {
        Ok(answers) => (answers, missing),
        Err(_) => (Vec::new(), panicked),
    };
    let feedback = feedback(&answers, now);
    let mut answers = answers.into_iter();
    for caller in callers {
        caller.answer(answers.next().unwrap_or_else(|| Err(otherwise())));
    }
    (batch.reserved, feedback)
}

fn feedback(answers: &[Answer], departed: Instant) -> Feedback {
    // A request without a response has an unknown outcome.
    let is_overload = |error: &SinkError| match error.class() {
        ErrorClass::RetryAfter(_) => true,
        ErrorClass::Transient => error.outcome() == Outcome::Unknown,
        _ => false,
    };
    let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    if answers.iter().any(Result::is_ok) {
        Feedback::Succeeded { departed }
    } else if errors.clone().any(is_overload) {
        Feedback::Overloaded { departed }
    } else if errors.any(|error| error.class() == ErrorClass::Transient) {
        Feedback::Failed { departed }
    } else {
        Feedback::Nothing
    }
}

fn missing() -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "BatchEntryMissing",
        "the batch response does not list this entry",
    )
}

fn panicked() -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "SinkPanicked",
        "the sink panicked while it sent this batch",
    )
}

/// Leaves a clean state behind when the task ends, also when its runtime drops it.
struct Stopped<S: BatchSender>(Arc<Shared<S>>);

impl<S: BatchSender> Drop for Stopped<S> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.0.state();
            state.driven = false;
            // Requests in flight are gone, and with them what they held.
            let waiting = state.queue.reset();
            self.0.idle.notify_waiters();
            waiting
        };
        for slot in waiting {
            slot.caller.answer(Err(SinkError::transient(
                Outcome::NotStored,
                "BatcherStopped",
                "the batcher's runtime shut down before this entry was sent",
            )));
        }
    }
}
