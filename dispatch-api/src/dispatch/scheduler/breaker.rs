//! A circuit breaker over a set of *members*: the hooks of a tenant, or the tenants of a sink.
//!
//! While the breaker is closed, each failing member counts once as *evidence* toward opening it. A
//! member that has failed is a *suspect*, and has a backoff of its own; any other is *fresh*. While
//! the breaker is open, every request is a *probe*. Probes are sent in rounds, with a delay between
//! two rounds, until one succeeds.
//!
//! Each node has its own breakers, and a restart closes them. Five consecutive failures of distinct
//! members open a breaker, and a failed batch counts as one failure. A throttle opens a lane's
//! breaker for the time that the destination requested (Backpressure).
//!
//! The delay between rounds is an eighth of the outage so far, from 1 to 15 seconds. A round has up
//! to 8 probes, including retries, so a long outage costs about 32 requests per minute. If a lane's
//! breaker opens again within 10 seconds of recovering, a round of 32 probes starts without a delay
//! (Recovery). At most one fresh member's probe and one suspect's probe are in flight at a time.
//!
//! The last attempt of an exhausted key's hook uses up no probe of a round, or the key's backlog could
//! grow faster than it is dead-lettered.
//!
//! While a breaker is open, a hook's backoff is at most 45 seconds, so that the next probe follows
//! within a minute. This limit does not apply if the destination has requested a longer delay, or
//! if the retry policy limits the number of attempts.

use std::time::Duration;

use tokio::time::Instant;

use crate::contract::envelope::EnvelopeId;
use crate::contract::retry::Draw;

/// The number of consecutive failed requests that opens a breaker.
pub(super) const THRESHOLD: usize = 5;
/// The delay before a round of probes is the duration of the outage so far, divided by this.
const OUTAGE_DIVISOR: u32 = 8;
pub(in crate::dispatch) const MIN_DELAY: Duration = Duration::from_secs(1);
/// With [`MAX_PROBES`] in a round, a long outage costs about 32 requests per minute.
pub(in crate::dispatch) const MAX_DELAY: Duration = Duration::from_secs(15);
const MAX_PROBES: usize = 8;
/// For this long, a success counts as a sign that its destination works.
pub(super) const RECENT: Duration = Duration::from_secs(10);

/// Returns the delay between two rounds of probes, when an outage has lasted this long.
pub(in crate::dispatch) fn probe_delay(outage: Duration) -> Duration {
    (outage / OUTAGE_DIVISOR).min(MAX_DELAY)
}

/// The kind of member whose failures a breaker counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Members {
    /// Consecutive failures may be *poison* hooks, which always fail, and not an outage.
    Hooks,
    Tenants,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Breaker {
    open: Option<Open>,
    /// The evidence since the last success or delay.
    failures: Vec<Evidence>,
    /// When the latest successful request departed.
    last_success: Option<Instant>,
    /// When a success last closed it.
    closed_at: Option<Instant>,
    /// Whether a fresh member's probe is in flight.
    has_fresh_probe: bool,
    /// Whether a suspect's probe is in flight.
    has_suspect_probe: bool,
}

/// The state of an open breaker. Nothing is sent before `until`. After it, probes are sent until
/// one succeeds.
#[derive(Clone, Copy, Debug)]
struct Open {
    since: Instant,
    until: Instant,
    cause: Cause,
    /// The minimum number of failed probes before the next delay.
    min_probes: usize,
    /// Whether the breaker has been open, or will be, for at least [`MIN_DELAY`]. Only then is it
    /// reported to operators.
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

/// Whether a breaker admits a delivery normally or as a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Normal,
    FreshProbe,
    SuspectProbe,
}

/// A failure that counts toward opening a breaker.
#[derive(Clone, Copy, Debug)]
pub(in crate::dispatch) struct Evidence {
    pub(in crate::dispatch) hook: EnvelopeId,
    /// The time of the hook's first attempt, if the failed attempt was a retry.
    pub(in crate::dispatch) failing_since: Option<Instant>,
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
    /// The attempt was the last of a hook whose ordering key is exhausted.
    pub(in crate::dispatch) is_overdue: bool,
    /// The hook's retry policy limits the number of its attempts.
    pub(in crate::dispatch) has_attempt_limit: bool,
    /// The shortest delay that a breaker may open with.
    pub(in crate::dispatch) min_delay: Duration,
    pub(in crate::dispatch) jitter: Draw,
}

impl Breaker {
    /// Returns a copy in which no probe is running.
    pub(super) fn without_probes(&self) -> Self {
        Self {
            has_fresh_probe: false,
            has_suspect_probe: false,
            ..self.clone()
        }
    }

    /// Returns `None` if the member may not send a request now. A suspect's probe never delays that
    /// of a fresh member.
    pub(super) fn admit(&self, is_suspect: bool, now: Instant) -> Option<Admission> {
        match self.open {
            None => Some(Admission::Normal),
            Some(open) if now < open.until || self.has_fresh_probe => None,
            Some(_) if !is_suspect => Some(Admission::FreshProbe),
            Some(_) => (!self.has_suspect_probe).then_some(Admission::SuspectProbe),
        }
    }

    /// Records the start or the end of a request that `admit` allowed.
    pub(super) fn set_running(&mut self, admission: Admission, is_running: bool) {
        match admission {
            Admission::Normal => {}
            Admission::FreshProbe => self.has_fresh_probe = is_running,
            Admission::SuspectProbe => self.has_suspect_probe = is_running,
        }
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

    /// Records a failure. `THRESHOLD` failures open a closed breaker. If the breaker is open, the
    /// last failed probe of a round starts the next delay.
    pub(super) fn failed(&mut self, evidence: Evidence, members: Members, now: Instant) {
        // Close a breaker whose throttle has ended: one failure is no evidence of an outage.
        self.open
            .take_if(|open| open.cause == Cause::Throttle && open.until <= evidence.departed);
        if !self.is_new(&evidence) {
            return;
        }
        self.failures.push(evidence);

        let since = self.opened_at().unwrap_or(now);
        let outage = now - since;
        // A round has one probe per 2 seconds of outage. A run of poison hooks looks like an
        // outage, and one probe per round would take too long to reach a good hook behind them.
        let probes = (outage.as_secs() as usize / 2).clamp(1, MAX_PROBES);
        let threshold = self
            .open
            .map_or(THRESHOLD, |open| probes.max(open.min_probes));
        if self.failures.len() < threshold {
            return;
        }
        self.failures.clear();

        // Just after a success has closed the breaker, more poison hooks are likelier than a new
        // outage, so probe through them without a delay.
        let is_relapse = members == Members::Hooks
            && self.open.is_none()
            && self.closed_at.is_some_and(|at| now - at < RECENT);

        // The delay depends on the length of the outage and not on the number of probes, so probes
        // that `retry_at` starts early do not lengthen it.
        let delay = probe_delay(outage);
        let (delay, min_probes) = match is_relapse {
            true => (Duration::ZERO, 4 * MAX_PROBES),
            false => (
                (delay - evidence.jitter.of(delay / 5)).max(evidence.min_delay),
                0,
            ),
        };

        self.open = Some(Open {
            since,
            until: now + delay,
            cause: Cause::Failures,
            min_probes,
            is_outage: outage + delay >= MIN_DELAY,
        });
    }

    /// Whether a failure counts. It does not if its request is already counted, if it departed
    /// before the current round of probes, or, while the breaker is closed, if its hook is already
    /// counted or a later request has succeeded.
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
        match self.open {
            Some(_) if evidence.is_overdue => false,
            Some(open) => open.until <= departed && !known.any(is_same_request),
            None => {
                !self.has_succeeded_since(failing_since.unwrap_or(departed))
                    && !known.any(|known| is_same_hook(known) || is_same_request(known))
            }
        }
    }

    /// Opens the breaker for at least `delay`, and for longer as the throttling continues.
    pub(super) fn throttled(&mut self, delay: Duration, now: Instant) {
        let since = self.opened_at().unwrap_or(now);
        let until = now + delay.max(probe_delay(now - since));
        let until = self.open.map_or(until, |open| open.until.max(until));
        let cause = match self.open.map(|open| open.cause) {
            Some(Cause::Failures | Cause::Both) => Cause::Both,
            _ => Cause::Throttle,
        };
        self.open = Some(Open {
            since,
            until,
            cause,
            min_probes: 0,
            is_outage: until - since >= MIN_DELAY,
        });
    }

    /// If `at` is in the future, opens the breaker until then. A past instant ends the delay of an
    /// open breaker, and `None` closes the breaker.
    pub(super) fn retry_at(&mut self, at: Option<Instant>, now: Instant) {
        match (at, &mut self.open) {
            (None, _) => self.close(),
            (Some(at), Some(open)) => open.until = at,
            (Some(until), None) if now < until => {
                self.open = Some(Open {
                    since: now,
                    until,
                    cause: Cause::Adopted,
                    min_probes: 0,
                    is_outage: true,
                });
            }
            (Some(_), None) => {}
        }
    }

    fn close(&mut self) {
        self.open = None;
        self.failures.clear();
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

    pub(super) fn has_fresh_probe(&self) -> bool {
        self.has_fresh_probe
    }

    pub(super) fn last_success(&self) -> Option<Instant> {
        self.last_success
    }

    /// When the current round of probes begins or began.
    pub(super) fn until(&self) -> Option<Instant> {
        self.open.map(|open| open.until)
    }

    /// Returns the end of the delay if the breaker is open, and otherwise the departure of the
    /// latest failure that counts toward opening it.
    pub(super) fn failing_at(&self) -> Option<Instant> {
        self.until()
            .or(self.failures.last().map(|last| last.departed))
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_open() || !self.failures.is_empty()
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
        self.open
            .filter(|open| open.is_outage)
            .map(|open| open.until)
    }
}
