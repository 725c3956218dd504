//! Chooses whether the next claim reads the oldest deliveries of a lane, or looks for untried hooks.
//!
//! Seen from the front of a backlog, a run of hooks that always fail looks like an outage, and a run
//! that is always throttled like a rate limit. While the oldest hooks keep failing in either way,
//! claims therefore alternate between both ends of the backlog. Once the oldest hooks are retries, all
//! untried hooks go first.
//!
//! A new hook may fail too, and its retry is at neither end, so every second retry is the one that
//! [`choose_retry`] selects. That does not apply if the retry policy of a failed hook limits the number
//! of attempts, because an outage would then use up those of the newest hooks.
//!
//! At a sink that keeps order, only the oldest hook of a key may be sent. There, any claim that does
//! not read the oldest end [passes the blocked keys](crate::dispatch::outbox::ClaimExt::passes_blocked_keys).

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::Permit;
use super::breaker::{Evidence, THRESHOLD};
use super::pace::FIRST_ATTEMPTS_PER_RETRY;

/// The oldest hooks are tried again after this long, even if the newest keep succeeding.
const MAX_NEWEST_TIME: Duration = Duration::from_secs(5);
const FREE_RETRIES_AMONG_SUCCESSES: usize = 8;
/// The turn of a retry compares this many unclaimed deliveries of a lane, those that became due last.
pub const NEWEST_RETRY_WINDOW: usize = 256;

/// A delivery that the turn of a retry considers.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<P> {
    /// Its position in the outbox.
    pub place: P,
    /// Its number in the order of acceptance.
    pub number: u64,
    /// The number of its attempts so far.
    pub attempts: u32,
}

/// Returns the position of the retry to claim, or `None` if an untried hook has precedence.
///
/// Poison hooks come in runs, so a hook is more likely to succeed if it is newer and has failed less
/// often. Its *score* is its rank from the newest candidate, times the square of its next attempt's
/// number, and the lowest score wins. With the square, fewer than `s` retries score below `s`. While
/// its rank stays the same, a hook therefore waits for fewer turns than its score.
#[must_use]
pub fn choose_retry<P>(mut candidates: Vec<Candidate<P>>) -> Option<P> {
    candidates.sort_unstable_by_key(|it| Reverse(it.number));
    let ranked = (1_u128..).zip(candidates);
    let (_, best) = ranked.min_by_key(|(rank, it)| rank * (u128::from(it.attempts) + 1).pow(2))?;
    (best.attempts > 0).then_some(best.place)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::dispatch) enum End {
    #[default]
    Oldest,
    /// The newest hooks that have not been tried, and otherwise the same as `Oldest`.
    Newest,
    /// The retry that [`choose_retry`] returns, and otherwise the same as `Newest`.
    NewestRetry,
}

/// The end that the next claim reads, and the recent results at both ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    next: End,
    /// The number of failures at the oldest end of the backlog since the last success at that end.
    failures: usize,
    /// Whether a hook at the newest end has succeeded, and no hook at the oldest end has succeeded
    /// since.
    has_newest_succeeded: bool,
    /// The time of the first success at the newest end since the last failure at the oldest end.
    newest_since: Option<Instant>,
    /// Whether a retry has failed at the oldest end since the last success at that end.
    has_met_retry: bool,
    /// Whether the last slow failure at the oldest end gave the turn to a retry.
    is_turn_of_retry: bool,
    /// The number of failed first attempts since free retries were last granted.
    first_attempts: usize,
    free_retries: usize,
    /// Whether a hook with a limited number of attempts has failed. Each source has its own limit.
    has_attempt_limit: bool,
}

impl Reading {
    pub(super) fn next(&self) -> End {
        match self.free_retries {
            0 => self.next,
            _ => End::NewestRetry,
        }
    }

    /// A long series of first attempts admits as many retries as their time would have, and more if
    /// new hooks succeed. A new hook's retry would otherwise leave [`NEWEST_RETRY_WINDOW`] before its
    /// turn.
    pub(super) fn count_first_attempt(&mut self) {
        self.first_attempts += 1;
        if self.first_attempts >= FIRST_ATTEMPTS_PER_RETRY && !self.has_attempt_limit {
            self.first_attempts = 0;
            self.free_retries = match self.has_newest_succeeded {
                true => FREE_RETRIES_AMONG_SUCCESSES,
                false => 1,
            };
        }
    }

    pub(super) fn take_free_retry(&mut self) -> bool {
        let has_one = self.free_retries > 0;
        self.free_retries -= usize::from(has_one);
        has_one
    }

    pub(super) fn succeeded(&mut self, permit: &Permit, now: Instant) {
        let is_oldest = permit.end == End::Oldest || (permit.end == End::Newest && permit.is_retry);
        if is_oldest || self.failures == 0 {
            *self = Self::default();
            return;
        }
        // Only a paced lane takes its free retries.
        self.free_retries = 0;

        // The first success at the newest end may mean that an outage is over, so try the oldest
        // hooks again. Only after a second such success do claims stay at the newest end, for up to
        // `MAX_NEWEST_TIME`.
        let had_newest_succeeded = std::mem::replace(&mut self.has_newest_succeeded, true);
        let since = *self.newest_since.get_or_insert(now);
        if !had_newest_succeeded || now - since > MAX_NEWEST_TIME {
            self.next = End::Oldest;
        }
    }

    /// Records a failure or a throttle.
    pub(super) fn failed(&mut self, permit: &Permit, evidence: &Evidence) {
        let (end, is_retry) = (permit.end, permit.is_retry);
        self.has_attempt_limit |= evidence.has_attempt_limit;
        self.has_met_retry |= is_retry && end != End::NewestRetry;

        // Overdue hooks are cheap, and must not wait for an expensive retry each.
        let shares_turns = is_retry && !evidence.is_last && !self.has_attempt_limit;
        match end {
            End::Oldest => self.set_failures(self.failures + 1),
            End::Newest if shares_turns => self.next = End::NewestRetry,
            _ if self.has_met_retry => self.next = End::Newest,
            _ => self.next = End::Oldest,
        }
    }

    /// Records a request that failed after a long time. One such failure at the oldest end is
    /// enough to switch to the newest end, because waiting for several would take minutes.
    pub(super) fn hung(&mut self, end: End) {
        if end == End::Oldest {
            self.set_failures(self.failures.max(THRESHOLD));
            self.was_slow(end);
        }
    }

    /// Records that a failure has cost much time. The untried hooks may then take hours, so a retry
    /// cannot wait for all of them.
    pub(super) fn was_slow(&mut self, end: End) {
        if end == End::Oldest && self.is_stuck() {
            self.is_turn_of_retry = !self.is_turn_of_retry && !self.has_attempt_limit;
            if self.is_turn_of_retry {
                self.next = End::NewestRetry;
            }
        }
    }

    /// Whether the oldest hooks keep failing.
    pub(super) fn is_stuck(&self) -> bool {
        self.failures >= THRESHOLD
    }

    fn set_failures(&mut self, failures: usize) {
        self.failures = failures;
        if self.is_stuck() {
            self.next = End::Newest;
            self.newest_since = None;
        }
    }
}
