//! Chooses whether the next claim reads the oldest or the newest hooks of an unordered lane.
//!
//! Seen from the front of a backlog, a run of hooks that always fail looks like an outage, and a run
//! that is always throttled like a rate limit. While the oldest hooks keep failing in either way,
//! claims therefore alternate between both ends of the backlog.
//!
//! The newest hooks are then sent within about 30 seconds, plus three timeouts if the failing hooks
//! hang, or plus the delays that their throttles request.
//!
//! A new hook may fail too, and its retry is at neither end. While the newest end fails, every second
//! turn there admits a retry, which [`choose_retry`] selects. The other turns keep retries from
//! crowding out the untried hooks. No retry is admitted if the retry policy of a failed hook limits
//! the number of attempts, because an outage would then use up those of the newest hooks.
//!
//! Three kinds of delivery must still wait until the failing hooks before them have been tried: one
//! at a sink that keeps order, one in the middle of the run, and a retry whose score is so high that
//! it leaves [`NEWEST_RETRY_WINDOW`] before its turn. The failing hooks are tried at about 32 per
//! minute or more, including these retries. If they hang, each takes a timeout, and they also wait
//! for the delays between rounds of probes and for the turns of other hanging lanes.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::breaker::{Evidence, THRESHOLD};

/// The oldest hooks are tried again after this long, even if the newest keep succeeding.
const MAX_NEWEST_TIME: Duration = Duration::from_secs(5);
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
    /// The newest hooks that have not been tried.
    Newest,
    /// The retry that [`choose_retry`] returns, and otherwise the same as `Newest`.
    NewestRetry,
}

/// The end that the next claim reads, and the recent results at both ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) next: End,
    /// The number of failures at the oldest end of the backlog since the last success at that end.
    failures: usize,
    /// Whether a hook at the newest end has succeeded, and no hook at the oldest end has succeeded
    /// since.
    has_newest_succeeded: bool,
    /// The time of the first success at the newest end since the last failure at the oldest end.
    newest_since: Option<Instant>,
    /// Whether the next turn of the newest end admits a retry.
    is_turn_of_retry: bool,
    /// Whether a hook with a limited number of attempts has failed. Each source has its own limit.
    has_attempt_limit: bool,
}

impl Reading {
    pub(super) fn succeeded(&mut self, end: End, now: Instant) {
        if end == End::Oldest || self.failures == 0 {
            *self = Self::default();
            return;
        }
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
    pub(super) fn failed(&mut self, end: End, evidence: &Evidence) {
        self.has_attempt_limit |= evidence.has_attempt_limit;
        if end == End::Oldest {
            return self.set_failures(self.failures + 1);
        }
        self.is_turn_of_retry = end == End::Newest;
        self.next = End::Oldest;
    }

    /// Records a request that failed after a long time. One such failure at the oldest end is
    /// enough to switch to the newest end, because waiting for several would take minutes.
    pub(super) fn hung(&mut self, end: End) {
        if end == End::Oldest {
            self.set_failures(self.failures.max(THRESHOLD));
        }
    }

    fn set_failures(&mut self, failures: usize) {
        self.failures = failures;
        if failures >= THRESHOLD {
            self.next = match self.is_turn_of_retry && !self.has_attempt_limit {
                true => End::NewestRetry,
                false => End::Newest,
            };
            self.newest_since = None;
        }
    }
}
