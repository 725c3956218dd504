//! The lease on a received message (a visibility timeout on SQS): when it ends, and whether it
//! was lost.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Clone, Copy)]
struct State {
    until: Option<Instant>,
    is_lost: bool,
}

/// Each message has one. A `watch` channel would be several times as large.
struct Shared {
    state: Mutex<State>,
    lost: Notify,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lease on a received message, as its handler sees it. It is cheap to clone.
///
/// While the lease is held, the broker delivers the message to no other receiver. The source
/// extends the lease, but it can still be lost: the broker reports it lost, an extension does not
/// succeed in time, or the broker's own limit is reached. Another receiver may then have the
/// message, and the handler's remaining work may be done twice.
#[derive(Clone)]
pub struct Lease {
    shared: Arc<Shared>,
}

impl Lease {
    /// Creates a lease that never expires, for brokers without leases.
    #[must_use]
    pub fn unlimited() -> Self {
        LeaseExtender::new(None).1
    }

    /// Returns when the lease expires unless it is extended, or `None` if it does not expire.
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        self.shared.state().until
    }

    /// Whether the lease was lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.shared.state().is_lost
    }

    /// Waits until the lease is lost. If it is never lost, the future never completes.
    pub async fn lost(&self) {
        let lost = self.shared.lost.notified();
        if !self.is_lost() {
            lost.await;
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("until", &self.until())
            .field("is_lost", &self.is_lost())
            .finish()
    }
}

/// The source's side of a [`Lease`].
///
/// A lease is lost only through [`lose`](LeaseExtender::lose), not because its expiry time has
/// passed. Dropping the extender leaves the lease unchanged; if it was not lost, [`Lease::lost`]
/// then never completes. All times are on Tokio's clock.
pub struct LeaseExtender {
    shared: Arc<Shared>,
}

impl LeaseExtender {
    /// Creates an extender and its lease, which expires at `until`.
    #[must_use]
    pub fn new(until: Option<Instant>) -> (Self, Lease) {
        let is_lost = false;
        let shared = Arc::new(Shared {
            state: Mutex::new(State { until, is_lost }),
            lost: Notify::new(),
        });
        let lease = Lease {
            shared: Arc::clone(&shared),
        };
        (Self { shared }, lease)
    }

    /// Moves the expiry to `until`, which may be earlier or later than before. Has no effect once
    /// the lease is lost.
    pub fn extend_to(&self, until: Instant) {
        let mut state = self.shared.state();
        if !state.is_lost {
            state.until = Some(until);
        }
    }

    /// Marks the lease as lost.
    pub fn lose(&self) {
        self.shared.state().is_lost = true;
        self.shared.lost.notify_waiters();
    }

    /// Returns when the lease expires unless it is extended.
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        self.shared.state().until
    }

    /// Whether the lease was lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.shared.state().is_lost
    }
}

impl fmt::Debug for LeaseExtender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = *self.shared.state();
        f.debug_struct("LeaseExtender")
            .field("until", &state.until)
            .field("is_lost", &state.is_lost)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_lost_lease_wakes_its_waiters_and_is_no_longer_extended() {
        let begun = Instant::now();
        let (keeper, lease) = LeaseExtender::new(Some(begun));
        keeper.extend_to(begun + Duration::from_secs(30));
        assert_eq!(lease.until(), Some(begun + Duration::from_secs(30)));
        let waiting = tokio::spawn({
            let lease = lease.clone();
            async move { lease.lost().await }
        });
        keeper.lose();
        waiting.await.unwrap();
        keeper.extend_to(begun + Duration::from_secs(60));
        assert!(lease.is_lost());
        assert_eq!(lease.until(), Some(begun + Duration::from_secs(30)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_settled_lease_is_never_lost() {
        let (keeper, lease) = LeaseExtender::new(None);
        drop(keeper);
        let lost = tokio::time::timeout(Duration::from_secs(3_600), lease.lost()).await;
        assert!(lost.is_err());
    }
}
