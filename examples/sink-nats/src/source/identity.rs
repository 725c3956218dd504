//! Detects that a consumer was deleted, or replaced by another of the same name.
//!
//! An acknowledgement identifies its message by sequence number. In a recreated stream that number
//! belongs to another message, so the source must not acknowledge deliveries of the old consumer.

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
    last: Option<Lookup>,
}

#[derive(Debug)]
struct Lookup {
    /// The consumer's creation time, as the server prints it.
    created: String,
    requested_at: Instant,
}

impl Identity {
    /// Returns the number of times that the consumer was found to be deleted or replaced.
    pub(super) fn deletions(&self) -> u64 {
        self.state().deletions
    }

    pub(super) fn record_deletion(&self) {
        let mut state = self.state();
        state.deletions += 1;
        state.last = None;
    }

    /// Records a successful lookup. A changed creation time counts as a deletion.
    pub(super) fn record_lookup(&self, created: &str, requested_at: Instant) {
        let mut state = self.state();
        let created = created.to_owned();
        let is_replaced = state.last.as_ref().is_some_and(|it| it.created != created);
        state.deletions += u64::from(is_replaced);
        state.last = Some(Lookup {
            created,
            requested_at,
        });
    }

    /// Returns whether the last lookup was still current at the time `at`.
    pub(super) fn was_current_at(&self, at: Instant) -> bool {
        let state = self.state();
        state
            .last
            .as_ref()
            .is_some_and(|it| at < it.requested_at + MAX_AGE)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
