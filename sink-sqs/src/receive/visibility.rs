//! Extends the visibility timeouts of received messages until they are settled.
//!
//! A background task extends them, up to ten in a request, and exits when no message
//! remains. It runs where the polls do: on the subscription's thread, or on a runtime whose clock
//! is paused.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::consume::{Lease, LeaseExtender};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tracing::instrument::WithSubscriber as _;

use super::api::is_receipt_handle_gone;
use crate::telemetry::QueueTelemetry;
use crate::wire::MAX_BATCH_ENTRIES;

/// The maximum time for which SQS hides a message after a receive.
const MAX_HIDDEN: Duration = Duration::from_secs(12 * 3_600);

/// Subtracted from [`MAX_HIDDEN`]. SQS rejects a timeout that ends beyond the limit, and the client
/// knows the server's receive time only approximately.
const END_MARGIN: Duration = Duration::from_secs(10);

/// The maximum number of extension requests in flight per task.
const MAX_CALLS: usize = 16;

/// The minimum delay between two attempts to extend the same timeout.
const MIN_EXTENSION_DELAY: Duration = Duration::from_millis(50);

/// Abstracts the requests that extend messages, so that tests can script their results.
pub(super) trait ChangeVisibility: Send + Sync + 'static {
    /// Sets the visibility timeouts of up to ten messages, each given as a receipt handle and a
    /// number of seconds from now. Returns one result per message, in order.
    fn change(
        &self,
        messages: &[(Arc<str>, u64)],
        deadline: Instant,
    ) -> impl Future<Output = Vec<Answer>> + Send;
}

/// Extends the visibility timeout of each unsettled message when half of it has elapsed. The lease
/// is lost if SQS rejects the receipt handle or the timeout expires.
pub(super) struct VisibilityExtender<C> {
    shared: Arc<Shared<C>>,
}

struct Shared<C> {
    calls: C,
    /// The visibility timeout that a receive or an extension requests.
    timeout: Duration,
    telemetry: QueueTelemetry,
    state: Mutex<State>,
    /// Wakes the tasks early.
    wake: Notify,
}

#[derive(Default)]
struct State {
    messages: BTreeMap<u64, ExtendedMessage>,
    /// The key most recently assigned in `messages`.
    last_number: u64,
    /// The next scheduled wakeup of each runtime's task, or `None` until the task first runs.
    tasks: HashMap<runtime::Id, Option<Instant>>,
}

struct ExtendedMessage {
    receipt_handle: Arc<str>,
    lease: Arc<LeaseExtender>,
    until: Instant,
    /// The time of the next extension, or `None` once the 12-hour limit prevents it.
    due: Option<Instant>,
    /// The time beyond which the timeout cannot be extended.
    latest: Instant,
    /// Closes when the call that is extending the timeout ends.
    call: Option<watch::Receiver<()>>,
}

/// The visibility timeout of one delivery.
#[derive(Debug)]
pub(super) struct VisibilityTimeout {
    pub(super) number: u64,
    pub(super) lease: Lease,
    /// The time beyond which the timeout cannot be extended.
    pub(super) latest: Instant,
}

impl<C: ChangeVisibility> VisibilityExtender<C> {
    pub(super) fn new(calls: C, timeout: Duration, telemetry: QueueTelemetry) -> Self {
        Self {
            shared: Arc::new(Shared {
                calls,
                timeout,
                telemetry,
                state: Mutex::default(),
                wake: Notify::new(),
            }),
        }
    }

    /// Starts extending the timeout of a newly received message. `requested_at` is the start time
    /// of the receive request.
    ///
    /// Must be called within a Tokio runtime.
    pub(super) fn start(
        &self,
        receipt_handle: Arc<str>,
        requested_at: Instant,
    ) -> VisibilityTimeout {
        let now = Instant::now();
        let until = now + self.shared.timeout;
        let due = half_way(now, until);
        let latest = requested_at + MAX_HIDDEN - END_MARGIN;
        let (extender, lease) = LeaseExtender::new(Some(until));

        let mut state = self.shared.state();
        state.last_number += 1;
        let number = state.last_number;
        let message = ExtendedMessage {
            receipt_handle,
            lease: Arc::new(extender),
            until,
            due: Some(due),
            latest,
            call: None,
        };
        state.messages.insert(number, message);
        self.shared.telemetry.leased(state.messages.len());

        // A task that sleeps past this message's first extension must reset its timer.
        if state
            .tasks
            .values()
            .flatten()
            .any(|wakes_at| due < *wakes_at)
        {
            self.shared.wake.notify_waiters();
        }
        drop(state);

        self.run_on_this_runtime();
        VisibilityTimeout {
            number,
            lease,
            latest,
        }
    }

    /// Starts a task on the current runtime, if there are messages and it has none.
    fn run_on_this_runtime(&self) {
        let runtime = Handle::current();
        let mut state = self.shared.state();
        if state.messages.is_empty() || state.tasks.contains_key(&runtime.id()) {
            return;
        }
        state.tasks.insert(runtime.id(), None);
        // Unlock first: a runtime that is shutting down drops the task immediately, and dropping
        // `Running` takes the lock.
        drop(state);

        let running = Running {
            shared: Arc::clone(&self.shared),
            runtime: runtime.id(),
            has_ended: false,
        };
        let extending = async move {
            run(&running.shared, running.runtime).await;
            running.end();
        };
        runtime.spawn(extending.with_current_subscriber());
    }

    /// Stops extending the timeout, and returns whether the lease is still held. Waits for an
    /// extension in flight, which could otherwise overwrite the timeout that the settlement sets.
    pub(super) async fn stop(&self, number: u64) -> bool {
        let Some(mut message) = self.remove(number) else {
            return false;
        };
        if let Some(call) = &mut message.call {
            let _ = call.changed().await;
        }
        // The call may have extended the lease during the wait.
        let until = message.lease.until().unwrap_or(message.until);
        if !message.lease.is_lost() && until <= Instant::now() {
            self.shared.lose(&message.lease);
        }
        !message.lease.is_lost()
    }

    /// Stops extending the timeout, without waiting for an extension in flight. Returns whether it
    /// was still being extended.
    pub(super) fn forget(&self, number: u64) -> bool {
        self.remove(number).is_some()
    }

    /// Whether no timeout is being extended.
    pub(super) fn is_idle(&self) -> bool {
        self.shared.state().messages.is_empty()
    }

    fn remove(&self, number: u64) -> Option<ExtendedMessage> {
        let mut state = self.shared.state();
        let message = state.messages.remove(&number)?;
        self.shared.telemetry.leased(state.messages.len());
        Some(message)
    }
}

impl<C> Drop for VisibilityExtender<C> {
    fn drop(&mut self) {
        // A sleeping task would keep the client's connections open.
        self.shared.wake.notify_waiters();
    }
}

impl<C> Shared<C> {
    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless, because no update leaves the state inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lose(&self, lease: &LeaseExtender) {
        lease.lose();
        self.telemetry.lease_lost();
    }
}

/// Returns the time of the next extension. The midpoint leaves time to retry a failure.
fn half_way(now: Instant, until: Instant) -> Instant {
    now + until.saturating_duration_since(now) / 2
}

impl<C> fmt::Debug for VisibilityExtender<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VisibilityExtender")
            .field("messages", &self.shared.state().messages.len())
            .finish_non_exhaustive()
    }
}

/// Unregisters a task that panics or whose runtime shuts down, so that a new one can start.
struct Running<C> {
    shared: Arc<Shared<C>>,
    runtime: runtime::Id,
    /// The task has already unregistered itself, so the entry may belong to its successor.
    has_ended: bool,
}

impl<C> Running<C> {
    fn end(mut self) {
        self.has_ended = true;
    }
}

impl<C> Drop for Running<C> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.shared.state().tasks.remove(&self.runtime);
        }
    }
}

/// One batch of extensions. `leases` and `request` list the same messages in the same order.
struct ExtendCall {
    leases: Vec<(u64, Arc<LeaseExtender>)>,
    request: Vec<(Arc<str>, u64)>,
    began: Instant,
    /// The earliest expiry among the messages.
    deadline: Instant,
    /// Dropped when the call ends, which wakes the settlements that wait for it.
    in_flight: watch::Sender<()>,
}

async fn run<C: ChangeVisibility>(shared: &Shared<C>, runtime: runtime::Id) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let woken = shared.wake.notified();
        let Some((calls, next)) = take_due(shared, runtime, in_flight.len()) else {
            return;
        };
        for call in calls {
            in_flight.push(extend(shared, call));
        }
        tokio::select! {
            Some(()) = in_flight.next() => {}
            () = woken => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Returns the calls to start, given that `in_flight` are running, and the next wakeup time.
/// Returns `None` if the task should exit because no messages or calls remain.
fn take_due<C>(
    shared: &Shared<C>,
    runtime: runtime::Id,
    in_flight: usize,
) -> Option<(Vec<ExtendCall>, Instant)> {
    let now = Instant::now();
    let mut state = shared.state();
    state.messages.retain(|_, message| {
        let is_over = message.until <= now;
        if is_over {
            shared.lose(&message.lease);
        }
        !is_over
    });
    shared.telemetry.leased(state.messages.len());

    if state.messages.is_empty() && in_flight == 0 {
        // Unregister under the lock, so that a new message never relies on an exiting task.
        state.tasks.remove(&runtime);
        return None;
    }

    let capacity = MAX_CALLS.saturating_sub(in_flight);
    // Look ahead slightly, so that messages received at about the same time share a batch.
    let ahead = now + shared.timeout / 10;
    let mut due: Vec<(Instant, u64)> = Vec::new();
    let mut next = now + shared.timeout;
    let mut is_due = false;
    for (number, message) in &state.messages {
        next = next.min(message.until);
        if let Some(at) = message.due.filter(|_| message.call.is_none()) {
            if at <= ahead {
                due.push((message.until, *number));
                is_due |= at <= now;
            }
            next = next.min(at);
        }
    }

    let mut calls = Vec::new();
    if is_due {
        // Earliest expiry first.
        due.sort_unstable();
        for part in due.chunks(MAX_BATCH_ENTRIES).take(capacity) {
            calls.extend(call_for(shared, &mut state, part, now));
        }
        // Avoid a busy loop, since `next` is not in the future. The end of a call wakes the task,
        // which then handles any messages that exceeded the capacity.
        next = next.max(now + MIN_EXTENSION_DELAY);
    }

    state.tasks.insert(runtime, Some(next));
    Some((calls, next))
}

/// Builds the call that extends `messages`, each given as its expiry and number. Returns `None` if
/// none of them can be extended.
fn call_for<C>(
    shared: &Shared<C>,
    state: &mut State,
    messages: &[(Instant, u64)],
    now: Instant,
) -> Option<ExtendCall> {
    let (in_flight, ends) = watch::channel(());
    let mut call = ExtendCall {
        leases: Vec::with_capacity(messages.len()),
        request: Vec::with_capacity(messages.len()),
        began: now,
        deadline: now + shared.timeout,
        in_flight,
    };

    for (until, number) in messages {
        let Some(message) = state.messages.get_mut(number) else {
            continue;
        };

        let left = message.latest.saturating_duration_since(now).as_secs();
        let seconds = left.min(shared.timeout.as_secs());
        if now + Duration::from_secs(seconds) <= message.until {
            shared.telemetry.twelve_hours_over();
            message.due = None;
            continue;
        }

        message.call = Some(ends.clone());
        call.leases.push((*number, Arc::clone(&message.lease)));
        let handle = Arc::clone(&message.receipt_handle);
        call.request.push((handle, seconds));
        call.deadline = call.deadline.min(*until);
    }

    (!call.leases.is_empty()).then_some(call)
}

async fn extend<C: ChangeVisibility>(shared: &Shared<C>, call: ExtendCall) {
    let answers = shared.calls.change(&call.request, call.deadline).await;
    let now = Instant::now();

    let mut failed = 0;
    let mut first = None;
    {
        let mut state = shared.state();
        let entries = call.leases.iter().zip(&call.request);
        for (((number, lease), (_, seconds)), answer) in entries.zip(&answers) {
            // A settlement may have removed the message. It waits for this call and then reads the
            // lease, so the lease must still be updated.
            let message = state.messages.get_mut(number);
            shared.telemetry.extended(answer);
            match answer {
                Ok(_) => {
                    let until = call.began + Duration::from_secs(*seconds);
                    lease.extend_to(until);
                    if let Some(message) = message {
                        message.call = None;
                        message.until = until;
                        message.due = Some(half_way(now, until));
                    }
                }
                Err(error) if is_receipt_handle_gone(error) => {
                    shared.lose(lease);
                    state.messages.remove(number);
                }
                Err(error) => {
                    failed += 1;
                    first.get_or_insert_with(|| error.clone());
                    if let Some(message) = message {
                        message.call = None;
                        message.due =
                            Some(half_way(now, message.until).max(now + MIN_EXTENSION_DELAY));
                    }
                }
            }
        }
        shared.telemetry.leased(state.messages.len());
    }

    if let Some(error) = first {
        shared.telemetry.not_extended(failed, &error);
    }

    // This wakes the settlements that wait in `stop`, so it must follow the lease updates.
    drop(call.in_flight);
}

#[cfg(test)]
mod tests;
