//! The consumer's circuit breaker: a state machine without I/O or a clock of its own.
//!
//! ```text
//! Closed ── a row of failures ──► Open ── the time limit ──► Bypassed
//!    ▲                             │                            │
//!    └───────── a success ─────────┴────────────────────────────┘
//! ```
//!
//! A row is a run of consecutive failures of first deliveries, or of those that count as such.
//!
//! While the breaker is open, the consumer holds failed deliveries instead of settling them, so
//! that they use no more attempts. The consumer keeps receiving, so that a good message is not
//! delayed by bad ones. A probe periodically tests for a recovery: the probe settles held
//! deliveries, and allows one message to be received.
//!
//! Results are compared in the order in which their handlers started. Failures often finish much
//! sooner than successes. In the order of completion, a few bad messages would therefore form a
//! row, and a slow success from before an outage would seem to end that outage.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::contract::source::delivery::Received;
use crate::contract::source::properties::{GroupOrder, Properties};

/// The number of consecutive messages that must fail their first delivery to open the breaker.
const FAILURES_TO_OPEN: usize = 5;
/// Receiving stops while this many deliveries are held.
const MAX_HELD: usize = 100;
/// The number of released messages that the breaker recognizes.
const MAX_RELEASED: usize = 1_000;
const FIRST_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest interval between probes. It is below a minute, so that a probe has time to finish
/// within a minute of the end of an outage.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(55);

/// A delivery's position in the order in which handlers started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// Identifies a message, so that its later attempts can be recognized.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Identity {
    id: String,
    /// Set if the source retries with a copy, which has the same body but another id.
    body: Option<Bytes>,
    /// Whether this is the message's first delivery, or the source reports no delivery count.
    is_first: bool,
    /// Whether the message is dead-lettered unless this delivery is acknowledged.
    is_last: bool,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.id).finish()
    }
}

impl Identity {
    pub(super) fn of(received: &Received, is_retried_as_copy: bool) -> Self {
        Self {
            id: received.id().to_owned(),
            body: is_retried_as_copy.then(|| received.body().clone()),
            is_first: is_first_delivery(received),
            is_last: received.is_last_attempt(),
        }
    }

    pub(super) fn is_first_of_several(&self) -> bool {
        self.is_first && !self.is_last
    }

    /// Whether this is the same message as `other`: it has the same id, or it is a retry copy with
    /// the same body.
    pub(super) fn is_attempt_of(&self, other: &Self) -> bool {
        self.id == other.id || !self.is_first && self.body.is_some() && self.body == other.body
    }
}

fn is_first_delivery(received: &Received) -> bool {
    received.redelivery_count().is_none_or(|count| count <= 1)
}

/// The result of a delivery, as evidence of the handler's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Success,
    Failure(Identity),
    /// The delivery was dropped, exempted or interrupted.
    Inconclusive,
}

/// The number of messages that the breaker allows the consumer to receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permit {
    Unlimited,
    /// A single message.
    Probe,
    Nothing,
}

#[derive(Debug)]
pub(super) struct Breaker {
    /// The longest time that the breaker stays open before it is bypassed.
    limit: Duration,
    last_ticket: Ticket,
    has_succeeded: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    Disabled,
    Closed(FirstDeliveries),
    /// `opened_by` is the last failure of the row. Only a success with a later ticket closes the
    /// breaker.
    Open {
        opened_by: Ticket,
        /// The time at which the breaker reaches its time limit and is bypassed, or `None` if that
        /// time is too distant to represent.
        bypass_at: Option<Instant>,
        probes: Probes,
        /// Whether the consumer holds nothing, and receives only probes. Holding is useless if the
        /// failures that opened the breaker were all last attempts. It is harmful if the broker
        /// locks a held message's group, which a healthy consumer could otherwise handle.
        is_probing_only: bool,
    },
    /// The breaker has reached its time limit. The messages themselves may be causing the failures,
    /// so they must be able to reach the dead-letter queue.
    Bypassed {
        opened_by: Ticket,
    },
}

impl Breaker {
    /// Creates a breaker that stays open for at most `limit`. Zero disables it.
    pub(super) fn new(limit: Duration) -> Self {
        let state = match limit.is_zero() {
            true => State::Disabled,
            false => State::Closed(FirstDeliveries::default()),
        };
        Self {
            limit,
            last_ticket: Ticket::default(),
            has_succeeded: false,
            state,
        }
    }

    /// Returns the ticket of the handler that started last.
    pub(super) fn last_ticket(&self) -> Ticket {
        self.last_ticket
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    pub(super) fn holds_failures(&self) -> bool {
        matches!(self.state, State::Open { is_probing_only, .. } if !is_probing_only)
    }

    /// Makes an open breaker leave the queue to other consumers, except for its probes.
    pub(super) fn probe_only(&mut self) {
        if let State::Open {
            is_probing_only, ..
        } = &mut self.state
        {
            *is_probing_only = true;
        }
    }

    pub(super) fn is_bypassed(&self) -> bool {
        matches!(self.state, State::Bypassed { .. })
    }

    /// Returns how much may be received while `held` deliveries are held.
    pub(super) fn permit(&self, held: usize) -> Permit {
        match &self.state {
            State::Open {
                probes,
                is_probing_only,
                ..
            } if held >= MAX_HELD || *is_probing_only => match probes.is_due {
                true => Permit::Probe,
                false => Permit::Nothing,
            },
            _ => Permit::Unlimited,
        }
    }

    /// Returns when [`advance`](Self::advance) must be called next.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        match &self.state {
            State::Open {
                bypass_at, probes, ..
            } => Some(bypass_at.map_or(probes.next_at, |at| at.min(probes.next_at))),
            State::Disabled | State::Closed(_) | State::Bypassed { .. } => None,
        }
    }

    /// Applies the timers that have expired. Returns how many held deliveries to settle as probes.
    pub(super) fn advance(&mut self, now: Instant) -> usize {
        let State::Open {
            opened_by,
            bypass_at,
            ref mut probes,
            ..
        } = self.state
        else {
            return 0;
        };
        if bypass_at.is_some_and(|at| at <= now) {
            self.state = State::Bypassed { opened_by };
            return 0;
        }
        probes.advance(now)
    }

    /// Records the arrival of a delivery, which uses up a probe that is due.
    pub(super) fn received(&mut self) {
        if let State::Open { probes, .. } = &mut self.state
            && std::mem::take(&mut probes.is_due)
        {
            probes.latest = Some(Ticket(self.last_ticket.0 + 1));
        }
    }

    /// Records the start of a handler. The ticket must be passed to [`finish`](Self::finish).
    pub(super) fn start(&mut self, received: &Received, broker: Properties) -> Ticket {
        self.last_ticket.0 += 1;
        let ticket = self.last_ticket;

        if let State::Closed(first) = &mut self.state {
            let counts = is_first_delivery(received) || {
                let message = Identity::of(received, broker.retries_as_copies);
                // A consumer that starts during an outage may get only redeliveries, and so does
                // one that has released the rest of a failed batch. Any message that has not failed
                // here yet then counts as a first delivery.
                let may_be_unhandled =
                    !self.has_succeeded || broker.order == GroupOrder::LockedInBatches;
                let is_new = may_be_unhandled && !first.has_failed(&message);
                first.take_released(&message) || is_new
            };
            if counts {
                first.running.insert(ticket);
            }
        }
        ticket
    }

    /// Records that a held or prefetched delivery is being released. If the breaker is closed, the
    /// message's next attempt counts like a first delivery, because an outage may be under way.
    pub(super) fn released(&mut self, received: &Received, is_retried_as_copy: bool) {
        if let State::Closed(first) = &mut self.state {
            let message = Identity::of(received, is_retried_as_copy);
            // Other consumers may take the messages.
            first.released.truncate(MAX_RELEASED - 1);
            first.released.push_front(message);
        }
    }

    /// Records the result of a handler.
    pub(super) fn finish(&mut self, ticket: Ticket, verdict: Verdict, now: Instant) {
        self.has_succeeded |= verdict == Verdict::Success;
        match (&mut self.state, verdict) {
            (State::Closed(first), verdict) => {
                first.finish(ticket, verdict);
                if let Some(opened_by) = first.end_of_failed_row() {
                    // The messages of a bad group's batch reach their last attempts together, which
                    // does not show that other messages have none to save.
                    let had_one_attempt =
                        |it: &Identity| it.is_last && (it.is_first || !self.has_succeeded);
                    self.state = State::Open {
                        opened_by,
                        bypass_at: now.checked_add(self.limit),
                        probes: Probes::new(now),
                        is_probing_only: first.failed.values().all(had_one_attempt),
                    };
                }
            }
            (State::Open { opened_by, .. } | State::Bypassed { opened_by }, Verdict::Success)
                if ticket > *opened_by =>
            {
                self.state = State::Closed(FirstDeliveries::default());
            }
            // The probe showed neither a failure nor a recovery, so allow another at once.
            (State::Open { probes, .. }, Verdict::Inconclusive)
                if probes.latest == Some(ticket) =>
            {
                probes.is_due = true;
            }
            _ => {}
        }
    }
}

/// The first deliveries that may yet form a row of failures.
#[derive(Debug, Default)]
struct FirstDeliveries {
    running: BTreeSet<Ticket>,
    failed: BTreeMap<Ticket, Identity>,
    /// The latest successful delivery, which may be a redelivery.
    latest_success: Ticket,
    /// The messages that were held when the breaker closed, or were released unhandled, and have not
    /// been redelivered yet.
    released: VecDeque<Identity>,
}

impl FirstDeliveries {
    fn finish(&mut self, ticket: Ticket, verdict: Verdict) {
        let is_first = self.running.remove(&ticket);
        match verdict {
            Verdict::Success => {
                self.latest_success = self.latest_success.max(ticket);
                self.failed.retain(|failed, _| *failed > ticket);
            }
            // If the source has no delivery counts, only the message's id reveals a redelivery.
            Verdict::Failure(message) if is_first && !self.has_failed(&message) => {
                self.failed.insert(ticket, message);
            }
            Verdict::Failure(_) | Verdict::Inconclusive => {}
        }
    }

    /// Removes `message` from the released messages. Returns `true` if the message was among them
    /// and this delivery is not its last attempt, so that holding it could still save an attempt.
    fn take_released(&mut self, message: &Identity) -> bool {
        let index = self
            .released
            .iter()
            .position(|it| message.is_attempt_of(it));
        index.map(|it| self.released.remove(it)).is_some() && !message.is_last
    }

    fn has_failed(&self, message: &Identity) -> bool {
        self.failed.values().any(|it| message.is_attempt_of(it))
    }

    /// Finds a row of failures with no running delivery inside the row and no success after it.
    /// Returns the ticket of the row's last failure.
    fn end_of_failed_row(&self) -> Option<Ticket> {
        // Each pair is the first and the last ticket of a window of `FAILURES_TO_OPEN` failures.
        let ends = self.failed.keys().skip(FAILURES_TO_OPEN - 1);
        self.failed.keys().zip(ends).find_map(|(&start, &end)| {
            let is_unbroken = self.running.range(start..end).next().is_none();
            (is_unbroken && end > self.latest_success).then_some(end)
        })
    }
}

/// The schedule of probes. It does not depend on their results, so that a probe that hangs does not
/// delay the next one.
#[derive(Debug)]
struct Probes {
    interval: Duration,
    next_at: Instant,
    /// Whether a probe is due, in which case one message may be received regardless of the number
    /// of held deliveries.
    is_due: bool,
    /// The number of held deliveries that the last probe settled.
    size: usize,
    /// The ticket of the first handler to start after the latest probe's message arrived.
    latest: Option<Ticket>,
}

impl Probes {
    fn new(now: Instant) -> Self {
        Self {
            interval: FIRST_PROBE_INTERVAL,
            next_at: now + FIRST_PROBE_INTERVAL,
            is_due: false,
            size: 1,
            latest: None,
        }
    }

    /// If the next probe is due, schedules the one after it, and returns the number of held
    /// deliveries to settle. Otherwise returns 0.
    fn advance(&mut self, now: Instant) -> usize {
        if now < self.next_at {
            return 0;
        }
        // If nothing has arrived since the last probe, other consumers may have received the
        // messages that the probe settled. The next probe then settles twice as many, because this
        // consumer can detect a recovery only from a delivery of its own.
        self.size = match self.is_due {
            true => self.size.saturating_mul(2),
            false => 1,
        };
        self.interval = (self.interval * 2).min(MAX_PROBE_INTERVAL);
        self.next_at = now + self.interval;
        self.is_due = true;
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::source::lease::Lease;

    fn failure(id: String) -> Verdict {
        let received = Received::new(id, "", Lease::unlimited());
        Verdict::Failure(Identity::of(&received, false))
    }

    struct Bench {
        breaker: Breaker,
        now: Instant,
    }

    impl Bench {
        fn new(limit: Duration) -> Self {
            Self {
                breaker: Breaker::new(limit),
                now: Instant::now(),
            }
        }

        fn start(&mut self, count: Option<u32>) -> Ticket {
            let received = Received::new("", "", Lease::unlimited()).with_redelivery_count(count);
            self.breaker.received();
            self.breaker.start(&received, Properties::default())
        }

        /// Handles one delivery per letter, and returns whether the breaker is open.
        ///
        /// The failures are `f` (first delivery), `r` (redelivery), `u` (no delivery count) and `=`
        /// (no delivery count, always the same message). `s` succeeds, `-` is inconclusive, and `?`
        /// keeps running.
        fn run(&mut self, letters: &str) -> bool {
            for letter in letters.chars() {
                let id = self.breaker.last_ticket.0.to_string();
                let (count, verdict) = match letter {
                    'f' => (Some(1), Some(failure(id))),
                    'r' => (Some(2), Some(failure(id))),
                    'u' => (None, Some(failure(id))),
                    '=' => (None, Some(failure("same".to_owned()))),
                    's' => (Some(2), Some(Verdict::Success)),
                    '-' => (Some(1), Some(Verdict::Inconclusive)),
                    _ => (Some(1), None),
                };
                let ticket = self.start(count);
                if let Some(verdict) = verdict {
                    self.breaker.finish(ticket, verdict, self.now);
                }
            }
            self.breaker.is_open()
        }

        /// Advances to the next timer, and returns the elapsed seconds.
        fn wait(&mut self) -> u64 {
            let before = std::mem::replace(&mut self.now, self.breaker.next_timer().unwrap());
            self.breaker.advance(self.now);
            (self.now - before).as_secs()
        }
    }

    #[test]
    fn five_failed_first_deliveries_in_a_row_open_it() {
        for (deliveries, is_open, case) in [
            ("ffff", false, "four failures"),
            ("fffff", true, "five failures"),
            ("ffffsffff", false, "a success between them"),
            ("fffffs", false, "a success after them"),
            ("rrrrr", true, "redeliveries before the first success"),
            ("sffffrrr--", false, "redeliveries and drops do not count"),
            ("sffr-fff", true, "nor do they break a row"),
            ("fff?fff", false, "a running handler between them"),
            ("?fffff?", true, "running handlers around them"),
            ("uuuuu", true, "uncounted deliveries of five messages"),
            ("=====", false, "uncounted deliveries of one message"),
        ] {
            assert_eq!(Bench::new(Duration::MAX).run(deliveries), is_open, "{case}");
        }
        assert!(!Bench::new(Duration::ZERO).run("fffff"));
    }

    #[test]
    fn a_success_that_started_before_the_failures_does_not_outweigh_them() {
        let mut bench = Bench::new(Duration::MAX);
        let (slow, slower) = (bench.start(Some(1)), bench.start(Some(1)));
        bench.run("ffff");
        bench.breaker.finish(slow, Verdict::Success, bench.now);
        assert!(bench.run("f"));
        bench.breaker.finish(slower, Verdict::Success, bench.now);
        assert!(bench.breaker.is_open());
    }

    #[test]
    fn failures_that_started_before_a_success_do_not_open_it() {
        let mut bench = Bench::new(Duration::MAX);
        let slow = [Some(1); 5].map(|count| bench.start(count));
        bench.run("s");
        for ticket in slow {
            bench
                .breaker
                .finish(ticket, failure(ticket.0.to_string()), bench.now);
        }
        assert!(!bench.breaker.is_open());
    }

    #[test]
    fn probes_follow_at_a_growing_interval_unless_one_is_inconclusive() {
        let mut bench = Bench::new(Duration::MAX);
        bench.run("fffff");
        assert_eq!(bench.breaker.permit(MAX_HELD - 1), Permit::Unlimited);
        for (seconds, probe) in [2, 4, 8, 16, 32, 55, 55].into_iter().zip("fr?fff-".chars()) {
            assert_eq!(bench.breaker.permit(MAX_HELD), Permit::Nothing);
            assert_eq!(bench.wait(), seconds);
            assert_eq!(bench.breaker.permit(MAX_HELD), Permit::Probe);
            bench.run(&probe.to_string());
        }
        assert_eq!(bench.breaker.permit(MAX_HELD), Permit::Probe);
    }

    #[test]
    fn after_its_limit_it_is_bypassed_until_the_next_success() {
        let mut bench = Bench::new(Duration::from_secs(900));
        bench.run("fffff");
        let mut seconds = 0;
        while bench.breaker.is_open() {
            seconds += bench.wait();
        }
        assert_eq!(seconds, 900);
        bench.run("ffffffffff");
        assert_eq!(bench.breaker.permit(MAX_HELD), Permit::Unlimited);
        assert!(bench.run("sfffff"));
    }
}
