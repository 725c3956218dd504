//! Batching: combines many deliveries into few requests, and returns one result per delivery.

mod entry;
mod feedback;
mod overtaking;
mod pace;
mod queue;
mod reply;
mod settings;
mod state;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub use self::entry::{BatchEntry, BatchSender, Flush};
use self::queue::{Admitted, Arrival, EntryId};
pub use self::reply::{Answer, BatchReply};
pub use self::settings::{AwaitedSettings, BatchSettings, FlushReason, QueueFull};
use self::state::{Caller, Shared, Slot, Worker, stopped};
use crate::contract::departure::Departure;
use crate::contract::drain::DrainReport;
use crate::contract::error::{Outcome, SinkError};
use crate::support::open_files::FileBudget;
use crate::support::runtime::{current_runtime, now, timeout_at};

/// The load is reported to the sender at least once in this many admissions.
const LOAD_REPORTED_EVERY: u64 = 16;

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
/// If a request stores an entry, but fails an earlier one of its key with a retryable error, the
/// batcher logs a warning at most once a minute, and counts `ankusa_batch_overtaken_total`.
///
/// # Runtimes
///
/// Callers on different Tokio runtimes share the queue, its limits and its batches. Each runtime
/// has one task, and a batch is sent on the runtime of one of its callers.
///
/// If the runtime that sends a batch shuts down, the request fails with `Transient` and code
/// `BatcherStopped`. The same happens if that runtime does not run for two seconds while a caller
/// on another runtime waits for the request. As after a timeout, the destination may still store
/// the request's entries, even after the entries of later requests.
///
/// # Testing
///
/// - A model checker (shuttle) tests concurrent behavior in `tests/batcher_model`. It runs this
///   code with its own lock, task and clock, under random schedules. Submissions, deadlines,
///   cancelled callers, flushes, drains, withdrawals and runtime shutdown all race against the
///   tasks that form batches. Correctness needs two invariants. An entry is queued, in a batch or
///   removed, and moves between these states only under the lock. The code that moves an entry is
///   responsible for its result.
/// - 10,000 random cases in `tests/it/batcher_properties` test sequential behavior, including
///   timing.
pub struct Batcher<S: BatchSender> {
    shared: Arc<Shared<S>>,
}

impl<S: BatchSender> Batcher<S> {
    /// Creates a batcher that sends through `sender`. No task runs before the first submission.
    pub fn new(sender: S, settings: BatchSettings) -> Self {
        Self {
            shared: Arc::new(Shared::new(sender, settings)),
        }
    }

    pub(crate) fn within(self, files: FileBudget) -> Self {
        self.shared.state().queue.files = Some(files);
        self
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
        let (deadline, direct_timeout) = (entry.deadline, entry.direct_timeout);
        let (reply, mut answer) = oneshot::channel();
        let id = self.admit(entry, reply)?.map_err(full)?;
        let mut pending = CancelOnDrop {
            shared: &self.shared,
            id: Some(id),
        };

        // A direct entry's timeout restarts whenever a request of its ordering key succeeds, so
        // compute it again each time the timer fires.
        let answered = loop {
            let stall =
                direct_timeout.and_then(|timeout| pending.last_progress()?.checked_add(timeout));
            if stall.is_some_and(|stall| stall <= now()) && pending.cancel() {
                let text =
                    "the timeout elapsed while no earlier message of its ordering key was stored";
                return Err(SinkError::transient(Outcome::NotStored, "Timeout", text));
            }

            let Some(until) = deadline.into_iter().chain(stall).min() else {
                break Some((&mut answer).await);
            };
            let answered = timeout_at(until, &mut answer).await.ok();
            if answered.is_some() || Some(until) == deadline {
                break answered;
            }
        };

        match answered {
            Some(answer) => {
                pending.id = None;
                answer.unwrap_or_else(|_| Err(stopped()))
            }
            None if pending.cancel() => Err(SinkError::transient(
                Outcome::NotStored,
                "Timeout",
                "the delivery's deadline passed while it waited for its batch",
            )),
            // The result may have arrived just after the deadline.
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
        entry: BatchEntry<S::Entry>,
        reply: oneshot::Sender<Answer>,
    ) -> Result<Result<EntryId, QueueFull>, SinkError> {
        let (runtime, is_direct) = (current_runtime(), entry.direct_timeout.is_some());
        let arrival = Arrival {
            tenant: Arc::clone(&entry.tenant),
            ordering_key: entry.ordering_key.clone(),
            bytes: entry.bytes,
            is_direct,
            is_awaited: entry
                .departure
                .as_ref()
                .is_some_and(Departure::is_of_sender),
            entry: Slot {
                entry: entry.entry,
                caller: Caller {
                    reply,
                    departure: entry.departure,
                    runtime,
                    tenant: entry.tenant,
                    ordering_key: entry.ordering_key,
                },
            },
        };

        let mut state = self.shared.state();
        if state.is_closed || self.shared.sender.is_withdrawn(&arrival.entry.entry) {
            return Err(closed());
        }

        let Admitted { id, wakes_worker } = match state.queue.admit(arrival, now()) {
            Ok(admitted) => admitted,
            Err(full) => return Ok(Err(full)),
        };

        if let Some(worker) = state.worker(runtime) {
            // Wake the worker to report the load, so that the gauges follow a queue that only
            // grows.
            let is_report_due = id.number().is_multiple_of(LOAD_REPORTED_EVERY);
            // With several runtimes, the worker that an earlier entry woke may not be running.
            let has_peers = state.workers.len() > 1;
            if is_direct || is_report_due || has_peers || wakes_worker {
                worker.wake.notify_one();
            }
        } else {
            let worker = Arc::new(Worker {
                runtime,
                wake: Notify::new(),
                turns: AtomicU64::new(0),
                is_idle: AtomicBool::new(false),
            });

            // The new worker may send entries that were submitted on other runtimes. Wake the
            // workers of those runtimes, so that they start to check that the new worker keeps
            // running.
            state.peers(runtime).for_each(|peer| peer.wake.notify_one());
            state.workers.push(Arc::clone(&worker));
            drop(state);
            worker::start(Arc::clone(&self.shared), worker);
        }

        Ok(Ok(id))
    }

    /// Replaces the settings, and returns the previous ones. Entries that are already admitted are
    /// not rejected because of the change.
    pub fn reconfigure(&self, settings: BatchSettings) -> BatchSettings {
        self.shared
            .update(|state| state.queue.reconfigure(settings))
    }

    /// Ends the linger time of all entries that are currently queued.
    pub fn flush(&self) {
        self.shared.update(|state| state.queue.flush());
    }

    /// Stops admitting entries, sends the queued ones, and waits until all have finished or the
    /// deadline has passed.
    ///
    /// Entries that are still queued at the deadline fail with `Transient`, outcome `NotStored` and
    /// code `SinkClosed`. Requests in flight end by the sender's own timeout.
    pub async fn drain(&self, deadline: Instant) -> DrainReport {
        let before = self.shared.update(|state| {
            state.is_closed = true;
            state.queue.flush();
            state.queue.unanswered().entries
        });

        let all_answered = async {
            loop {
                // Register before the check, so that a notification right after it is not lost.
                let mut idle = std::pin::pin!(self.shared.finished.notified());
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
        self.reject_queued(|_| true);
        DrainReport::new(before.saturating_sub(unanswered) as u64, unanswered as u64)
    }

    /// Removes the queued entries for which [`BatchSender::is_withdrawn`] is true.
    ///
    /// They fail with `Transient`, outcome `NotStored` and code `SinkClosed`. Other entries are not
    /// affected.
    pub fn withdraw(&self) {
        self.reject_queued(|entry| self.shared.sender.is_withdrawn(entry));
    }

    /// Fails the queued entries that `is_selected` matches with `SinkClosed`.
    fn reject_queued(&self, is_selected: impl Fn(&S::Entry) -> bool) {
        self.shared.update(|state| {
            for slot in state.queue.take_waiting(|slot| is_selected(&slot.entry)) {
                slot.caller.answer(Err(closed()));
            }
        });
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
        // Every waiting caller borrows the batcher, so no caller is waiting any more. Closing the
        // state lets the workers exit.
        self.shared.update(|state| state.is_closed = true);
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

/// Removes an entry from the queue when its caller's future is dropped.
struct CancelOnDrop<'a, S: BatchSender> {
    shared: &'a Shared<S>,
    id: Option<EntryId>,
}

impl<S: BatchSender> CancelOnDrop<'_, S> {
    /// Returns the time from which a direct entry's timeout counts, or `None` once the entry has
    /// left the queue.
    fn last_progress(&self) -> Option<Instant> {
        self.shared.state().queue.last_progress(self.id.as_ref()?)
    }

    /// Removes the entry if it is still queued, and returns whether it was. Batches are formed
    /// under the same lock, so a cancelled entry is never sent.
    fn cancel(&mut self) -> bool {
        let Some(id) = self.id.take() else {
            return false;
        };
        let cancelled = self.shared.update(|state| state.queue.cancel(&id));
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
