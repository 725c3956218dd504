//! Decides when the consumer starts a receive, and for how many messages. It has no I/O and no
//! clock of its own.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::average::Average;
use crate::contract::source::properties::{GroupOrder, Properties};

/// The maximum number of open receives.
const MAX_WINDOW: usize = 64;

/// Under a backlog, a free handler waits for other handlers to become free, so that one receive can
/// request more messages. The handler waits for this long, plus the duration of its last run
/// divided by [`IDLE_DIVISOR`], and for [`MAX_IDLE`] at most.
const MIN_IDLE: Duration = Duration::from_millis(2);
const IDLE_DIVISOR: u32 = 8;
const MAX_IDLE: Duration = Duration::from_secs(1);

/// A receive that takes longer than this has probably waited for its messages. A threshold that
/// follows the measured latency would mistake a slower network for an idle queue.
pub(super) const MAX_PROMPT: Duration = Duration::from_secs(1);

/// A receive has waited for its message if it takes this much longer than two settlements. The margin
/// allows for jitter, and for the transfer of the body.
const RECEIVE_MARGIN: Duration = Duration::from_millis(100);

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

/// The open receives. Each reserves room for every message that it may return, or one handler for
/// a batch, which may consist of a single group.
#[derive(Debug)]
pub(super) struct Intake {
    /// The broker's limit on a receive, or `None` if the subscription allows only one receive at a time.
    max: Option<NonZeroUsize>,
    /// Whether the subscription is ordered. A handler of an ordered subscription has already waited
    /// for its settlement, so it does not also wait for a fuller receive.
    is_ordered: bool,
    /// The size of a receive, if groups are handled in batches.
    batch: Option<NonZeroUsize>,
    /// The number of receives that may be open.
    window: usize,
    open: usize,
    reserved: usize,
    /// Whether the last response suggests that more messages are waiting.
    has_backlog: bool,
    /// Unlike the time of a receive, it includes no wait for a message.
    settlement_time: Average,
    /// When the free handlers stop waiting for a full receive.
    idle_until: Option<Instant>,
}

impl Intake {
    pub(super) fn new(broker: Properties) -> Self {
        let order = broker.order;
        // If the broker does not lock groups, only the order of the responses keeps a group in
        // order. An ordered subscription then cannot have concurrent receives.
        let max = broker.max_receive.filter(|_| !order.is_log());

        Self {
            max,
            is_ordered: order != GroupOrder::Unordered,
            batch: max.filter(|_| order == GroupOrder::LockedInBatches),
            window: 1,
            open: 0,
            reserved: 0,
            has_backlog: false,
            settlement_time: Average::default(),
            idle_until: None,
        }
    }

    /// The number of messages that the open receives may return.
    pub(super) fn reserved(&self) -> usize {
        self.reserved
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Whether no further receive can start until one has ended.
    pub(super) fn is_full(&self) -> bool {
        self.open >= self.max.map_or(1, |_| self.window)
    }

    /// Returns when a receive can start, if there is `room` for that many of at most `capacity`
    /// messages in progress. The room includes what the open receives have reserved.
    pub(super) fn next(&mut self, room: usize, capacity: NonZeroUsize, now: Instant) -> Next {
        if let Some(batch) = self.batch {
            return match self.open < room.min(self.window) {
                true => Next::Receive(batch),
                false => Next::Later,
            };
        }

        let Some(free) = NonZeroUsize::new(room.saturating_sub(self.reserved)) else {
            return Next::Later;
        };

        // In some optimized builds, Rust 1.95 turns `None` into `Some(0)` if `Option::map` applies
        // `min` to a `NonZeroUsize`. The tests show this with `--profile simulation`.
        let full = self.max.unwrap_or(capacity).min(capacity);
        match self.max {
            Some(_) if free >= full && self.open < self.window => Next::Receive(full),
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
        let until = now + MAX_IDLE.min(MIN_IDLE + ran / IDLE_DIVISOR);
        self.idle_until = Some(self.idle_until.map_or(until, |other| other.min(until)));
    }

    pub(super) fn settlement_ended(&mut self, took: Duration) {
        // A slower settlement has probably been retried.
        if took <= MAX_PROMPT {
            self.settlement_time.add(took);
        }
    }

    pub(super) fn receive_started(&mut self, max: NonZeroUsize) {
        self.open += 1;
        self.reserved += max.get();
        self.idle_until = None;
    }

    /// Records a response with `received` messages, which arrived after `took`.
    pub(super) fn receive_ended(
        &mut self,
        max: NonZeroUsize,
        received: usize,
        took: Duration,
        now: Instant,
    ) {
        self.close(max);
        // A response to a receive of one message is always full, so only its time shows a backlog.
        let max_prompt = 2 * self.settlement_time.get().unwrap_or_default() + RECEIVE_MARGIN;
        self.has_backlog = received >= max.get() && (received > 1 || took <= max_prompt);

        // The handlers of this response may soon be free too.
        self.idle_until.take_if(|until| *until <= now);
        if received == 0 {
            self.window = 1;
            return;
        }

        // SQS can return a short response even under a backlog, so only the time shows whether a
        // poll had to wait. A full batch can be slow because of its size.
        self.window = match took <= MAX_PROMPT || self.has_backlog {
            true => MAX_WINDOW.min(self.window + 1),
            false => (self.window - 1).max(1),
        };
    }

    /// Records a failed receive, and leaves room to replace it: if its response was lost, its
    /// groups stay locked until it is repeated. If all receives fail, one replaces them.
    pub(super) fn receive_failed(&mut self, max: NonZeroUsize) {
        self.close(max);
        self.has_backlog = false;
        self.window = self.open + 1;
    }

    fn close(&mut self, max: NonZeroUsize) {
        self.open -= 1;
        self.reserved -= max.get();
    }
}
