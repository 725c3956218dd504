//! Decides when the consumer starts a receive, and for how many messages. It has no I/O and no
//! clock of its own.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::source::Subscription;

/// The maximum number of open receives.
const MAX_WINDOW: usize = 64;

/// Under a backlog, a free handler waits for other handlers to become free, so that one receive can
/// request more messages. The handler waits for this long, plus the duration of its last run
/// divided by [`IDLE_DIVISOR`].
const MIN_IDLE: Duration = Duration::from_millis(2);
const IDLE_DIVISOR: u32 = 8;

/// When the next receive can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Now, for this number of messages.
    Receive(NonZeroUsize),
    /// At this time, or after an earlier event.
    At(Instant),
    /// After an event, such as the end of a handler or of a receive.
    Later,
}

/// The open receives. Each reserves a handler for every message that it may return.
#[derive(Debug)]
pub(super) struct Intake {
    /// The size of a full receive, or `None` if the subscription allows only one receive at a time.
    full: Option<NonZeroUsize>,
    /// Whether the subscription is ordered. A handler of an ordered subscription has already waited
    /// for its settlement, so it does not also wait for a fuller receive.
    is_ordered: bool,
    /// The number of receives that may be open.
    window: usize,
    open: usize,
    reserved: usize,
    /// The last response was full.
    has_backlog: bool,
    /// When the free handlers stop waiting for a full receive.
    idle_until: Option<Instant>,
}

impl Intake {
    pub(super) fn new(subscription: &dyn Subscription, concurrency: NonZeroUsize) -> Self {
        let is_ordered = subscription.is_ordered();
        let single = subscription.receives_singly().then_some(NonZeroUsize::MIN);
        // If the broker does not lock groups, only the order of the responses keeps a group in
        // order. An ordered subscription then cannot have concurrent receives.
        let is_concurrent = !is_ordered || subscription.locks_groups();
        let max = subscription.max_receive().filter(|_| is_concurrent);
        Self {
            full: max.or(single).map(|max| max.min(concurrency)),
            is_ordered,
            window: 1,
            open: 0,
            reserved: 0,
            has_backlog: false,
            idle_until: None,
        }
    }

    /// The number of messages that the open receives may return.
    pub(super) fn reserved(&self) -> usize {
        self.reserved
    }

    /// Returns when a receive can start, if there is room for `room` messages, including the
    /// reserved ones.
    pub(super) fn next(&mut self, room: usize, now: Instant) -> Next {
        let Some(free) = NonZeroUsize::new(room.saturating_sub(self.reserved)) else {
            return Next::Later;
        };
        match self.full {
            Some(full) if free >= full && self.open < self.window => Next::Receive(full),
            _ if self.open > 0 => Next::Later,
            Some(_) if self.has_backlog && !self.is_ordered => {
                match *self.idle_until.get_or_insert(now + MIN_IDLE) {
                    until if now < until => Next::At(until),
                    _ => Next::Receive(free),
                }
            }
            _ => Next::Receive(free),
        }
    }

    /// Records the end of a handler that ran for `ran`.
    pub(super) fn handler_freed(&mut self, ran: Duration, now: Instant) {
        let until = now + MIN_IDLE + ran / IDLE_DIVISOR;
        self.idle_until = Some(self.idle_until.map_or(until, |other| other.min(until)));
    }

    pub(super) fn receive_started(&mut self, max: NonZeroUsize) {
        self.open += 1;
        self.reserved += max.get();
        self.idle_until = None;
    }

    /// Records the end of a receive. A failed one has received no messages.
    pub(super) fn receive_ended(&mut self, max: NonZeroUsize, received: usize) {
        self.open -= 1;
        self.reserved -= max.get();
        self.has_backlog = received >= max.get();
        self.window = match received {
            0 => 1,
            _ if self.has_backlog => MAX_WINDOW.min(self.window + 1),
            // SQS can return a short response even under a backlog, so a short response shrinks the
            // window by only one.
            _ => (self.window - 1).max(1),
        };
    }
}
