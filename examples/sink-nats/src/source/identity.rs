//! Detects that a consumer was deleted, or replaced by another of the same name.
//!
//! An acknowledgement identifies its message by sequence number. In a recreated stream that number
//! belongs to another message, so the source must not acknowledge deliveries of the old consumer.
//!
//! Only a changed creation time proves a deletion, because a starting server briefly reports its
//! consumers as missing.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The time for which a lookup of the consumer counts as current. The protocol has no conditional
/// acknowledgement, so the consumer can always be replaced between a lookup and an acknowledgement.
/// With this value, settlements cause at most 20 lookups per second.
const MAX_AGE: Duration = Duration::from_millis(50);

/// Tracks which instance of the consumer a subscription is using.
#[derive(Debug, Default)]
pub(super) struct Identity {
    state: Mutex<State>,
    /// Lets concurrent settlements share a lookup.
    pub(super) lookups: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    deletions: u64,
    /// The consumer's last known creation time, as the server prints it.
    created: Option<String>,
    presence: Presence,
}

#[derive(Clone, Copy, Debug, Default)]
enum Presence {
    #[default]
    Unknown,
    Found {
        requested_at: Instant,
    },
    /// Every lookup has reported the consumer as missing since this time.
    Missing {
        since: Instant,
    },
}

impl Identity {
    /// Returns the number of times that the consumer was found to be replaced.
    pub(super) fn deletions(&self) -> u64 {
        self.state().deletions
    }

    /// Records a successful lookup. A changed creation time counts as a deletion.
    pub(super) fn record_lookup(&self, created: &str, requested_at: Instant) {
        let mut state = self.state();
        let previous = state.created.replace(created.to_owned());
        state.deletions += u64::from(previous.is_some_and(|it| it != created));
        state.presence = Presence::Found { requested_at };
    }

    /// Records that the consumer was not found, and returns how long it has been missing.
    pub(super) fn record_missing(&self) -> Duration {
        let mut state = self.state();
        let since = match state.presence {
            Presence::Missing { since } => since,
            Presence::Unknown | Presence::Found { .. } => Instant::now(),
        };
        state.presence = Presence::Missing { since };
        since.elapsed()
    }

    /// Records a failed lookup, which interrupts a period in which the consumer is missing.
    pub(super) fn record_failure(&self) {
        let mut state = self.state();
        if let Presence::Missing { .. } = state.presence {
            state.presence = Presence::Unknown;
        }
    }

    /// Returns whether the consumer was found since it was last missing.
    pub(super) fn is_found(&self) -> bool {
        matches!(self.state().presence, Presence::Found { .. })
    }

    /// Returns whether the last lookup was still current at the time `at`.
    pub(super) fn was_current_at(&self, at: Instant) -> bool {
        let presence = self.state().presence;
        matches!(presence, Presence::Found { requested_at } if at < requested_at + MAX_AGE)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
