//! Chooses whether the next claim reads the oldest or the newest hooks of an unordered lane.
//!
//! Seen from the front of a backlog, a run of hooks that always fail looks like an outage, and a run
//! that is always throttled like a rate limit. While the oldest hooks keep failing in either way,
//! claims therefore alternate between both ends of the backlog.
//!
//! The newest hooks are then sent within about 30 seconds, plus three timeouts if the failing hooks
//! hang, or plus the delays that their throttles request. Three kinds of delivery must still wait
//! until the failing hooks before them have been tried: one at a sink that keeps order, one with
//! newer failing hooks behind it, and a retry. The failing hooks are tried at 32 per minute or more.
//! If they hang, each takes a timeout, and they also wait for the delays between rounds of probes
//! and for the turns of other hanging lanes.

use std::time::Duration;

use tokio::time::Instant;

use super::breaker::THRESHOLD;

/// The oldest hooks are tried again after this long, even if the newest keep succeeding.
const MAX_NEWEST_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::dispatch) enum End {
    #[default]
    Oldest,
    /// The newest hooks that have not been tried.
    Newest,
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

    pub(super) fn failed(&mut self, end: End) {
        match end {
            End::Newest => self.next = End::Oldest,
            End::Oldest => self.set_failures(self.failures + 1),
        }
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
            self.next = End::Newest;
            self.newest_since = None;
        }
    }
}
