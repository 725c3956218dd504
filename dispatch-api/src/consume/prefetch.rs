//! Decides how many messages a consumer has in progress beyond one for each handler. It has no I/O
//! and no clock of its own.
//!
//! Handlers stay busy if the receives and the settlements in progress cover what they finish in two
//! round trips. A prefetched message then waits for about one round trip.

use std::time::Duration;

use tokio::time::Instant;

use super::average::{Average, SMOOTHING};
use super::intake::MAX_PROMPT;
use crate::contract::source::delivery::Received;
use crate::contract::source::properties::{AttemptLimit, GroupOrder, Properties};

const MAX_PER_HANDLER: usize = 9;
const MAX_BYTES: usize = 8 << 20;
/// Slower handlers gain little, and another consumer could start their messages sooner.
const MAX_HANDLER_TIME: Duration = Duration::from_secs(1);
/// A prefetched message is released only if it keeps this many attempts.
const KEPT_ATTEMPTS: u32 = 3;
/// With fewer attempts, releases and restarts together dead-letter messages that have never failed.
const MIN_ATTEMPTS: u32 = 5;
/// Slow handlers and throttles are likely to recur.
const PAUSE: Duration = Duration::from_secs(300);
/// Concurrent receives that saturate the client lengthen the round trip, which would call for still more
/// of them. Aiming at no more than this rate ends that feedback, which cost a quarter of the rate on SQS.
const MAX_CONCURRENT_RATE: f64 = 10_000.0;

#[derive(Debug)]
pub(super) struct Prefetch {
    handlers: usize,
    max: usize,
    /// Whether more messages need more receives at once, instead of a larger one.
    adds_receives: bool,
    /// `Unlimited` if a release uses no attempt.
    attempt_limit: AttemptLimit,
    handler_time: Average,
    round_trip: Average,
    /// The size of the largest recent message.
    message_bytes: usize,
    /// The number of successes since the last sign that prefetching is useless or harmful. It limits
    /// the prefetch, so that a few quick handlers cannot attract a long queue.
    credit: usize,
    paused_until: Option<Instant>,
}

impl Prefetch {
    pub(super) fn new(broker: Properties, handlers: usize, cancels_early: bool) -> Self {
        let has_spare_attempts = match broker.attempt_limit {
            AttemptLimit::Unknown => false,
            AttemptLimit::Unlimited => true,
            AttemptLimit::Max(attempts) => attempts >= MIN_ATTEMPTS,
        };
        let is_safe = has_spare_attempts || !broker.release_is_attempt;
        // Each free handler already requests a whole batch.
        let is_needed = broker.order != GroupOrder::LockedInBatches;
        let attempt_limit = match broker.release_is_attempt {
            true => broker.attempt_limit,
            false => AttemptLimit::Unlimited,
        };
        let per_handler = match attempt_limit {
            _ if !is_safe || !is_needed => 0,
            // A shutdown then waits for each handler only once, and must start every last attempt.
            AttemptLimit::Max(_) if !cancels_early => 1,
            _ => MAX_PER_HANDLER,
        };

        Self {
            handlers,
            max: handlers.saturating_mul(per_handler),
            adds_receives: broker.max_receive.is_some(),
            attempt_limit,
            handler_time: Average::default(),
            round_trip: Average::default(),
            message_bytes: 0,
            credit: 0,
            paused_until: None,
        }
    }

    pub(super) fn count(&self) -> usize {
        let (Some(handler_time), Some(round_trip)) =
            (self.handler_time.get(), self.round_trip.get())
        else {
            return 0;
        };
        if handler_time > MAX_HANDLER_TIME || round_trip.is_zero() {
            return 0;
        }

        let needed = self.handlers as f64 * (2 * round_trip).div_duration_f64(handler_time);
        let max_rate = match self.adds_receives {
            true => MAX_CONCURRENT_RATE,
            false => f64::INFINITY,
        };
        let useful =
            max_rate * (2 * round_trip + handler_time).as_secs_f64() - self.handlers as f64;
        let fitting = MAX_BYTES / self.message_bytes.max(1);
        (needed.min(useful) as usize).min(self.credit).min(fitting)
    }

    /// Records the end of a handler, with its message if it has succeeded.
    pub(super) fn handler_ended(
        &mut self,
        ran: Duration,
        handled: Option<&Received>,
        now: Instant,
    ) {
        self.handler_time.add(ran);
        if handled.is_some_and(|it| self.may_release(it))
            && self.paused_until.is_none_or(|until| until <= now)
        {
            self.credit = self.max.min(self.credit + 1);
        }
    }

    /// Records a response with `received` of the `requested` messages.
    pub(super) fn receive_ended(
        &mut self,
        requested: usize,
        received: usize,
        took: Duration,
        has_backlog: bool,
    ) {
        if received == 0 || took > MAX_PROMPT {
            return self.restart();
        }

        // A response that is not full may have waited for its messages.
        match received >= requested {
            true => self.round_trip.add(took),
            false => self.round_trip.limit(took),
        }
        self.message_bytes -= self.message_bytes / SMOOTHING as usize;

        // Without a backlog, further receives would only wait, each on a connection of its own.
        if self.adds_receives && !has_backlog {
            self.restart();
        }
    }

    pub(super) fn received(&mut self, message: &Received) {
        self.message_bytes = self.message_bytes.max(message.body().len());
        // More such messages may follow, and would have to wait here if the handlers turned slow.
        if !self.may_release(message) {
            self.restart();
        }
    }

    /// Whether a waiting message can spare the attempt that its release may cost.
    pub(super) fn may_release(&self, message: &Received) -> bool {
        let used = message.redelivery_count().unwrap_or(1);
        match self.attempt_limit {
            AttemptLimit::Unknown => used <= 1 && !message.is_last_attempt(),
            AttemptLimit::Unlimited => true,
            AttemptLimit::Max(attempts) => attempts.saturating_sub(used) >= KEPT_ATTEMPTS,
        }
    }

    /// Ends the prefetching for a while, because it has cost attempts or met a throttle.
    pub(super) fn pause(&mut self, now: Instant) {
        self.restart();
        self.paused_until = Some(now + PAUSE);
    }

    /// Ends the prefetching until handlers have succeeded again.
    fn restart(&mut self) {
        self.credit = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use super::*;
    use crate::consume::intake::Intake;
    use crate::contract::source::lease::Lease;

    fn message() -> Received {
        Received::new("", "", Lease::unlimited())
    }

    #[test]
    fn concurrent_receives_are_not_added_beyond_their_useful_rate() {
        let micros = Duration::from_micros;
        for (max_receive, handler_time, round_trip, expected) in [
            (10, micros(1), micros(500), 0..1),
            (0, micros(1), micros(500), 576..577),
            (10, micros(1), micros(40_000), 576..577),
            (10, micros(10_000), micros(1_500), 19..20),
        ] {
            let broker = Properties {
                max_receive: NonZeroUsize::new(max_receive),
                attempt_limit: AttemptLimit::Unlimited,
                ..Properties::default()
            };
            let mut prefetch = Prefetch::new(broker, 64, true);
            prefetch.receive_ended(10, 10, round_trip, true);
            for _ in 0..1_000 {
                prefetch.handler_ended(handler_time, Some(&message()), Instant::now());
            }

            let count = prefetch.count();
            assert!(expected.contains(&count), "{round_trip:?}: {count}");
        }
    }

    #[test]
    fn only_a_backlog_adds_concurrent_receives() {
        let (none, all) = (0..10, 90..91);
        // The first receives and settlements take 20 ms.
        for (max_receive, received, receive_ms, settlement_ms, expected, case) in [
            (10, 1, 20, 20, &none, "single messages"),
            (10, 9, 20, 20, &none, "short responses"),
            (10, 10, 500, 20, &all, "slow, but full responses"),
            (1, 1, 500, 20, &none, "a trickle"),
            (1, 1, 500, 5_000, &none, "a trickle with retried acks"),
            (1, 1, 100, 20, &all, "large bodies"),
            (1, 1, 20, 0, &all, "acks without a request"),
            (1, 1, 800, 400, &all, "a link that has become slow"),
            (0, 1, 500, 20, &all, "one receive at a time"),
        ] {
            let broker = Properties {
                max_receive: NonZeroUsize::new(max_receive),
                attempt_limit: AttemptLimit::Unlimited,
                ..Properties::default()
            };
            let requested = broker.max_receive.map_or(10, NonZeroUsize::get);
            let mut prefetch = Prefetch::new(broker, 10, true);
            let mut intake = Intake::new(broker);
            let mut consume = |receive_ms, settlement_ms| {
                let (max, took) = (
                    NonZeroUsize::new(requested).unwrap(),
                    Duration::from_millis(receive_ms),
                );
                intake.receive_started(max);
                intake.receive_ended(max, received, took, Instant::now());
                prefetch.receive_ended(requested, received, took, intake.has_backlog());
                for _ in 0..received {
                    prefetch.handler_ended(
                        Duration::from_millis(1),
                        Some(&message()),
                        Instant::now(),
                    );
                    intake.settlement_ended(Duration::from_millis(settlement_ms));
                }
            };

            (0..10).for_each(|_| consume(20, 20));
            (0..200).for_each(|_| consume(receive_ms, settlement_ms));

            let count = prefetch.count();
            assert!(expected.contains(&count), "{case}: {count}");
        }
    }
}
