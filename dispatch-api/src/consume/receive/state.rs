//! Tracks the open polls of a `Poller`, and which call waits for each.
//!
//! A call is one invocation of `Poller::receive`. A poll is the task that makes the request to the
//! broker. A poll whose call was cancelled is abandoned, until another call takes it over.

use std::collections::BTreeMap;
use std::mem;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::buffer::Buffer;
use super::{Deliveries, receive_stopped};
use crate::contract::source::error::SourceError;

/// The time for which a poll's messages are reserved for its call. The call's runtime may be idle,
/// so other calls may take the messages afterwards.
const RESERVATION: Duration = Duration::from_secs(1);

pub(super) type PollResult = Result<Deliveries, SourceError>;

#[derive(Default)]
pub(super) struct Shared {
    state: Mutex<State>,
    /// Wakes all calls and tasks when the state changes. A waiter must call `notified` before it
    /// reads the state, or it could miss a change.
    pub(super) changed: Arc<Notify>,
    /// Wakes only the tasks that expire reservations. It is separate from `changed`, so that the
    /// end of a poll wakes no other call or poll, and the cost of ending a poll does not grow with
    /// their number.
    pub(super) reserved: Notify,
    closed: Notify,
}

#[derive(Default)]
pub(super) struct State {
    polls: BTreeMap<u64, PollState>,
    last_id: u64,
    pub(super) buffer: Buffer,
    /// The error of an abandoned poll, which is stored for the next call. Otherwise a caller that
    /// always cancels its calls after a short timeout might never see an error.
    unreported: Option<SourceError>,
    pub(super) is_closed: bool,
}

enum PollState {
    /// A call waits for the poll, and is notified of its end.
    Awaited(runtime::Id, Arc<Notify>),
    /// The poll's call was cancelled. The next call on this runtime takes the poll over.
    Abandoned(runtime::Id),
    /// The poll has ended, and its call has not collected the result yet.
    Ended {
        result: PollResult,
        reserved_until: Instant,
    },
    /// The poll's task was dropped. Only its own call gets the error.
    Stopped,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        for id in Vec::from_iter(state.polls.keys().copied()) {
            state.abandon(id);
        }
        drop(state);
        self.closed.notify_waiters();
        self.changed.notify_waiters();
    }

    pub(super) async fn closed(&self) {
        let closed = self.closed.notified();
        if !self.state().is_closed {
            closed.await;
        }
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(&self.state()) {
                return;
            }
            changed.await;
        }
    }
}

impl State {
    /// Returns the oldest abandoned poll of the current runtime.
    pub(super) fn abandoned_poll(&self) -> Option<u64> {
        let current = Handle::current().id();
        self.polls.iter().find_map(|(id, poll)| {
            matches!(poll, PollState::Abandoned(runtime) if *runtime == current).then_some(*id)
        })
    }

    fn abandon(&mut self, id: u64) {
        match self.polls.remove(&id) {
            Some(PollState::Awaited(runtime, _) | PollState::Abandoned(runtime)) => {
                self.polls.insert(id, PollState::Abandoned(runtime));
            }
            Some(PollState::Ended { result, .. }) => self.store(result),
            Some(PollState::Stopped) | None => {}
        }
    }

    fn store(&mut self, result: PollResult) {
        self.unreported = match result {
            Ok(deliveries) => {
                self.buffer.extend(deliveries);
                None
            }
            Err(error) => Some(error),
        };
    }

    /// Buffers the messages whose reservations have expired, and notifies `changed` if there were
    /// any. Returns when the next reservation expires.
    pub(super) fn expire_reservations(&mut self, changed: &Notify) -> Option<Instant> {
        let now = Instant::now();
        let mut next: Option<Instant> = None;
        for poll in self.polls.values_mut() {
            if let PollState::Ended {
                result: Ok(deliveries),
                reserved_until,
            } = poll
                && !deliveries.is_empty()
            {
                if *reserved_until <= now {
                    self.buffer.extend(mem::take(deliveries));
                    changed.notify_waiters();
                } else if next.is_none_or(|next| *reserved_until < next) {
                    next = Some(*reserved_until);
                }
            }
        }
        next
    }
}

/// Holds a call's messages as the result of an ended poll, while the call waits for more. They go to
/// the buffer if the reservation expires or is dropped.
pub(super) struct Reservation<'a> {
    shared: &'a Shared,
    id: u64,
}

impl<'a> Reservation<'a> {
    pub(super) fn new(shared: &'a Shared, deliveries: Deliveries, duration: Duration) -> Self {
        let ended = PollState::Ended {
            result: Ok(deliveries),
            reserved_until: Instant::now() + duration,
        };

        let mut state = shared.state();
        state.last_id += 1;
        let id = state.last_id;
        state.polls.insert(id, ended);
        drop(state);

        shared.reserved.notify_waiters();
        Self { shared, id }
    }

    /// Returns the messages, or none if the reservation has expired or the poller was closed.
    pub(super) fn claim(self) -> Deliveries {
        match self.shared.state().polls.remove(&self.id) {
            Some(PollState::Ended { result, .. }) => result.unwrap_or_default(),
            _ => Vec::new(),
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        if state.polls.contains_key(&self.id) {
            state.abandon(self.id);
            drop(state);
            self.shared.changed.notify_waiters();
        }
    }
}

/// One call of `receive`. Dropping it leaves its poll to the next call.
pub(super) struct Call<'a> {
    shared: &'a Arc<Shared>,
    max: NonZeroUsize,
    poll: Option<u64>,
    pub(super) poll_ended: Arc<Notify>,
}

/// The next action of a [`Call`].
pub(super) enum Step {
    Return(PollResult),
    Wait,
    Start(OpenPoll),
}

impl<'a> Call<'a> {
    pub(super) fn new(shared: &'a Arc<Shared>, max: NonZeroUsize) -> Self {
        Self {
            shared,
            max,
            poll: None,
            poll_ended: Arc::default(),
        }
    }

    pub(super) fn step(&mut self) -> Step {
        let mut state = self.shared.state();
        if state.is_closed {
            return Step::Return(Err(SourceError::subscription_closed()));
        }

        let has_ended = match self.poll.and_then(|id| state.polls.get_key_value(&id)) {
            Some((_, PollState::Stopped)) => return Step::Return(Err(receive_stopped())),
            Some((&id, PollState::Ended { .. })) => {
                // The result goes through the buffer, behind any older messages.
                state.abandon(id);
                true
            }
            _ => false,
        };

        let deliveries = state.buffer.take(self.max, &self.shared.changed);
        if !deliveries.is_empty() {
            return Step::Return(Ok(deliveries));
        }
        if let Some(error) = state.unreported.take() {
            return Step::Return(Err(error));
        }

        match self.poll {
            Some(_) if has_ended => Step::Return(Ok(Vec::new())),
            Some(_) => Step::Wait,
            None => self.take_over_or_start(&mut state),
        }
    }

    fn take_over_or_start(&mut self, state: &mut State) -> Step {
        let abandoned = state.abandoned_poll();
        let id = abandoned.unwrap_or_else(|| {
            state.last_id += 1;
            state.last_id
        });
        let awaited = PollState::Awaited(Handle::current().id(), Arc::clone(&self.poll_ended));
        state.polls.insert(id, awaited);
        self.poll = Some(id);

        match abandoned {
            Some(_) => Step::Wait,
            None => Step::Start(OpenPoll {
                shared: Arc::clone(self.shared),
                id,
                result: None,
            }),
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        if let Some(id) = self.poll {
            state.abandon(id);
        }
        let has_leftovers = !state.buffer.is_empty() || state.unreported.is_some();
        drop(state);
        if has_leftovers {
            self.shared.changed.notify_waiters();
        }
    }
}

/// A task's side of a poll. Dropping it ends the poll, also after a panic or a runtime's shutdown.
pub(super) struct OpenPoll {
    pub(super) shared: Arc<Shared>,
    id: u64,
    result: Option<PollResult>,
}

impl OpenPoll {
    pub(super) fn end(mut self, result: PollResult) {
        self.result = Some(result);
    }
}

impl Drop for OpenPoll {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        match (state.polls.remove(&self.id), self.result.take()) {
            (Some(PollState::Awaited(_, call)), result) => {
                let ended = result.map_or(PollState::Stopped, |result| PollState::Ended {
                    result,
                    reserved_until: Instant::now() + RESERVATION,
                });
                state.polls.insert(self.id, ended);
                drop(state);
                call.notify_one();
                return self.shared.reserved.notify_waiters();
            }
            (_, Some(result)) => state.store(result),
            (_, None) => {}
        }

        drop(state);
        self.shared.changed.notify_waiters();
    }
}
