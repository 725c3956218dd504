//! A circuit breaker over a set of *members*: the hooks of a tenant, or the tenants of a sink.
//!
//! Five consecutive failures start the [`Pace`], and any success ends it. If they are failures of
//! distinct members, and a failed batch counts as one, they also *open* the breaker. That stops no
//! request: it is reported to operators, and keeps `Config` errors from dead-lettering hooks.
//!
//! A throttle opens a lane's breaker too, and stops the lane for the time that the destination
//! requested (Backpressure). Each node has its own breakers, and a restart closes them.

use std::time::Duration;

use tokio::time::Instant;

use super::pace::{Pace, Price};
use crate::contract::envelope::EnvelopeId;

/// The number of consecutive failed requests that starts the pace.
pub(super) const THRESHOLD: usize = 5;
/// The delay before a probe is the duration of the outage so far, divided by this.
const OUTAGE_DIVISOR: u32 = 8;
pub(in crate::dispatch) const MIN_DELAY: Duration = Duration::from_secs(1);
pub(in crate::dispatch) const MAX_DELAY: Duration = Duration::from_secs(15);
/// For this long, a success counts as a sign that its destination works.
pub(super) const RECENT: Duration = Duration::from_secs(10);

/// Returns the delay before the next probe, when an outage has lasted this long.
pub(in crate::dispatch) fn probe_delay(outage: Duration) -> Duration {
    (outage / OUTAGE_DIVISOR).min(MAX_DELAY)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Breaker {
    open: Option<Open>,
    /// The evidence since the last success.
    failures: Vec<Evidence>,
    /// When the latest successful request departed.
    last_success: Option<Instant>,
    /// When a success last closed it.
    closed_at: Option<Instant>,
    /// The number of failures since the last success, whether or not they are evidence.
    streak: usize,
    pace: Pace,
}

/// The state of an open breaker.
#[derive(Clone, Copy, Debug)]
struct Open {
    since: Instant,
    /// The end of a delay, before which nothing is sent, or else the departure of the last failure.
    until: Instant,
    cause: Cause,
    /// Whether it is reported to operators. A short throttle is not. Nor are failures that closely
    /// follow a recovery, until they have lasted for [`MIN_DELAY`].
    is_outage: bool,
}

/// The reason why a breaker is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Failures,
    Throttle,
    /// Failures opened the breaker, and then a probe was throttled.
    Both,
    /// Another dispatcher opened the breaker, possibly for a throttle.
    Adopted,
}

/// A failure that counts toward opening a breaker.
#[derive(Clone, Copy, Debug)]
pub(in crate::dispatch) struct Evidence {
    pub(in crate::dispatch) hook: EnvelopeId,
    /// The time of the hook's first attempt, if the failed attempt was a retry.
    pub(in crate::dispatch) failing_since: Option<Instant>,
    pub(in crate::dispatch) is_second_attempt: bool,
    pub(in crate::dispatch) departed: Instant,
    /// If true, failures with the same departure time were one request, and count once.
    pub(in crate::dispatch) is_batch: bool,
    /// The hook holds back others, which would meet the same `Config` error. Each of its failures
    /// counts, or they would be dead-lettered in turn. Any other error may concern only this hook.
    pub(in crate::dispatch) stands_for_others: bool,
    /// The error is a `Config` error. Unless a breaker is open, the hook is dead-lettered, at once
    /// or after a grace period.
    pub(in crate::dispatch) is_config: bool,
    /// The error is a `Config` error without a grace period.
    pub(in crate::dispatch) is_final: bool,
    /// The retry policy allows no further attempt.
    pub(in crate::dispatch) is_last: bool,
    /// The hook's retry policy limits the number of its attempts.
    pub(in crate::dispatch) has_attempt_limit: bool,
}

impl Breaker {
    pub(super) fn is_paced(&self) -> bool {
        self.streak >= THRESHOLD
    }

    /// Records a claimed delivery.
    pub(super) fn pay(&mut self, price: Price, now: Instant) {
        let delay = self.opened_at().map(|since| probe_delay(now - since));
        self.pace.pay(price, delay, now);
    }

    /// When the next delivery may be claimed, if that is still ahead.
    pub(super) fn next_claim(&self, now: Instant) -> Option<Instant> {
        self.blocked_until(now).max(self.pace.next_claim(now))
    }

    /// Records a success and closes the breaker, unless the request departed before the end of a
    /// delay that a throttle may have caused.
    pub(super) fn succeeded(&mut self, departed: Instant, now: Instant) {
        self.last_success = self.last_success.max(Some(departed));
        match self.open {
            // A request that was already in flight does not cancel a Retry-After.
            Some(open) if open.cause != Cause::Failures && departed < open.until => return,
            Some(open) if open.cause == Cause::Failures => self.closed_at = Some(now),
            _ => {}
        }
        self.close();
    }

    /// Records a failure. `THRESHOLD` failures open a closed breaker.
    pub(super) fn failed(&mut self, evidence: Evidence, now: Instant) {
        self.streak += usize::from(!self.has_succeeded_since(evidence.departed));
        // Close a breaker whose throttle has ended: one failure is no evidence of an outage.
        self.open
            .take_if(|open| open.cause == Cause::Throttle && open.until <= evidence.departed);

        if let Some(open) = &mut self.open {
            open.is_outage |= now - open.since >= MIN_DELAY;
            if open.until <= evidence.departed {
                (open.until, open.cause) = (evidence.departed, Cause::Failures);
            }
        } else if self.is_new(&evidence) {
            self.failures.push(evidence);
            self.open = (self.failures.len() >= THRESHOLD).then(|| Open {
                since: now,
                until: now,
                cause: Cause::Failures,
                is_outage: self.closed_at.is_none_or(|at| now - at >= RECENT),
            });
        }
    }

    /// Whether a failure is evidence. It is not if its request or its hook is already counted, or if
    /// a later request has succeeded.
    fn is_new(&self, evidence: &Evidence) -> bool {
        let Evidence {
            hook,
            departed,
            is_batch,
            stands_for_others,
            failing_since,
            ..
        } = *evidence;

        let is_same_request = |known: &Evidence| is_batch && known.departed == departed;
        let is_same_hook = |known: &Evidence| known.hook == hook && !stands_for_others;
        let mut known = self.failures.iter();
        !self.has_succeeded_since(failing_since.unwrap_or(departed))
            && !known.any(|known| is_same_hook(known) || is_same_request(known))
    }

    /// Opens the breaker for at least `delay`, and for longer as the throttling continues. That
    /// excludes overdue hooks, or their backlog would shrink by only four a minute.
    pub(super) fn throttled(&mut self, delay: Duration, evidence: &Evidence, now: Instant) {
        let since = self.opened_at().unwrap_or(now);
        let until = match evidence.is_last && !evidence.has_attempt_limit {
            true => now + delay,
            false => now + delay.max(probe_delay(now - since)),
        };
        let until = self.open.map_or(until, |open| open.until.max(until));
        let cause = match self.open.map(|open| open.cause) {
            Some(Cause::Failures | Cause::Both) => Cause::Both,
            _ => Cause::Throttle,
        };
        self.open = Some(Open {
            since,
            until,
            cause,
            is_outage: until - since >= MIN_DELAY,
        });
    }

    /// If `at` is in the future, opens the breaker until then. A past instant admits a probe at
    /// once, and `None` closes the breaker.
    pub(super) fn retry_at(&mut self, at: Option<Instant>, now: Instant) {
        self.pace.skip_wait(now);
        match (at, &mut self.open) {
            (None, _) => self.close(),
            (Some(at), Some(open)) => open.until = at,
            (Some(until), None) if now < until => {
                self.open = Some(Open {
                    since: now,
                    until,
                    cause: Cause::Adopted,
                    is_outage: true,
                });
            }
            (Some(_), None) => {}
        }
    }

    fn close(&mut self) {
        self.open = None;
        self.failures.clear();
        (self.streak, self.pace) = (0, Pace::default());
    }

    pub(super) fn opened_at(&self) -> Option<Instant> {
        self.open.map(|open| open.since)
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn may_be_throttled(&self) -> bool {
        self.open.is_some_and(|open| open.cause != Cause::Failures)
    }

    pub(super) fn last_success(&self) -> Option<Instant> {
        self.last_success
    }

    fn until(&self) -> Option<Instant> {
        self.open.map(|open| open.until)
    }

    /// Returns the end of the delay, or else the departure of the latest failure that counts.
    pub(super) fn failing_at(&self) -> Option<Instant> {
        self.until()
            .or(self.failures.last().map(|last| last.departed))
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_open() || !self.failures.is_empty()
    }

    /// Whether the hook has failed only once before, and that was before this breaker last closed.
    pub(super) fn explains_first_failure(&self, evidence: &Evidence) -> bool {
        evidence.is_second_attempt && self.closed_at > evidence.failing_since
    }

    pub(super) fn has_succeeded_since(&self, at: Instant) -> bool {
        self.last_success > Some(at)
    }

    /// The end of the delay, if it is still ahead.
    pub(super) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        self.until().filter(|until| now < *until)
    }

    /// Returns the time of the next probe, for operators. A brief delay is not reported.
    pub(super) fn reported_until(&self) -> Option<Instant> {
        let open = self.open.filter(|open| open.is_outage)?;
        Some(self.pace.next_claim(open.until).unwrap_or(open.until))
    }
}
