//! Limits the messages that use up their attempts during an outage, at a broker that redelivers
//! before it delivers new messages. It has no I/O and no clock of its own.
//!
//! While nearly all new messages fail, only a limited number may be between their attempts. A consumer
//! cannot ask for retries alone, so beyond that limit it receives one message for each retry that
//! becomes due, and an occasional probe.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tokio::time::Instant;

/// The limit for all consumers of a queue together.
const MAX_WAITING: usize = 1_000;
/// The time between the probes of all consumers of a queue.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Some messages succeed even in an outage, such as those that the handler ignores. One success
/// therefore makes up for only this many new messages that failed.
const FAILURES_PER_SUCCESS: usize = 3;
/// The most failures that successes must make up for before the limit ends.
const MAX_EXCESS: usize = 100;

#[derive(Default)]
pub(super) struct WaitingRetries {
    /// When each retry becomes due.
    delayed: BinaryHeap<Reverse<Instant>>,
    /// The retries that are due, and for which no message has been received yet.
    due: usize,
    /// The failures of new messages that no success has made up for.
    failures: usize,
    other_consumers: usize,
    /// When the next probe is allowed. `None` if it is allowed now.
    next_probe: Option<Instant>,
}

impl WaitingRetries {
    pub(super) fn set_other_consumers(&mut self, count: usize) {
        self.other_consumers = count;
    }

    pub(super) fn received(&mut self) {
        self.due = self.due.saturating_sub(1);
    }

    pub(super) fn succeeded(&mut self) {
        self.failures = self.failures.saturating_sub(FAILURES_PER_SUCCESS);
        self.next_probe = None;
    }

    /// Records the retry of a failed message, which `is_new` if this was its first attempt.
    pub(super) fn retried(&mut self, is_new: bool, delay: Duration, now: Instant) {
        self.delayed.extend(now.checked_add(delay).map(Reverse));
        if !is_new {
            return;
        }

        self.failures = (self.failures + 1).min(self.limit() / 2 + MAX_EXCESS);
        if self.free() == 0 {
            let consumers = u32::try_from(self.consumers()).unwrap_or(u32::MAX);
            self.next_probe = now.checked_add(PROBE_INTERVAL.saturating_mul(consumers));
        }
    }

    /// Returns how many deliveries may be received while some are `in_progress`, or `None` if there is
    /// no limit.
    pub(super) fn room(&self, in_progress: usize) -> Option<usize> {
        let for_new = self.free().max(usize::from(self.next_probe.is_none()));
        (self.is_outage()).then(|| self.due + for_new.saturating_sub(in_progress))
    }

    /// Returns when [`advance`](Self::advance) must be called next.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        let due = self.delayed.peek().map(|Reverse(due)| *due);
        let timers = [due, self.next_probe].into_iter().flatten();
        timers.min().filter(|_| self.is_outage())
    }

    pub(super) fn advance(&mut self, now: Instant) {
        while self.delayed.peek().is_some_and(|Reverse(due)| *due <= now) {
            self.delayed.pop();
            self.due += 1;
        }
        self.next_probe.take_if(|at| *at <= now);
    }

    fn is_outage(&self) -> bool {
        self.failures > self.limit() / 2
    }

    fn free(&self) -> usize {
        self.limit().saturating_sub(self.delayed.len() + self.due)
    }

    fn limit(&self) -> usize {
        MAX_WAITING.div_ceil(self.consumers())
    }

    fn consumers(&self) -> usize {
        self.other_consumers.saturating_add(1)
    }
}
