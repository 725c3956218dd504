//! Lets another node send the notifications while the leader does not, such as one without `[notify]`.
//!
//! The node that sends them rewrites the stored state regularly. The others watch its revision.

use std::time::Duration;

const RENEW_AFTER: Duration = Duration::from_secs(10);
const TAKE_OVER_AFTER: Duration = Duration::from_secs(30);

/// The last write of the state, as one node knows it.
#[derive(Default)]
pub(super) struct Turn {
    revision: Option<i64>,
    since: Duration,
    is_own: bool,
}

impl Turn {
    pub(super) fn observe(&mut self, now: Duration, revision: i64) {
        if self.revision != Some(revision) {
            *self = Self {
                revision: Some(revision),
                since: now,
                is_own: false,
            };
        }
    }

    pub(super) fn record_write(&mut self, now: Duration, revision: i64) {
        self.observe(now, revision);
        self.is_own = true;
    }

    pub(super) fn is_own(&self) -> bool {
        self.is_own
    }

    /// Whether this node may send although it does not lead.
    pub(super) fn is_available(&self, now: Duration) -> bool {
        self.is_own || now - self.since >= TAKE_OVER_AFTER
    }

    /// Whether this node must write, even if nothing has changed, before it sends.
    pub(super) fn needs_write(&self, now: Duration) -> bool {
        !self.is_own || now - self.since >= RENEW_AFTER
    }
}
