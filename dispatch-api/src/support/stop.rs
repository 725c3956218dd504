//! `Stop`: requests a graceful shutdown with a deadline.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

/// A shutdown signal for a [`Consumer`](crate::consume::Consumer) or a
/// [`Dispatcher`](crate::dispatch::Dispatcher).
///
/// Clones share the same signal. Dropping them does not request a shutdown.
#[derive(Clone, Debug)]
pub struct Stop {
    deadline: Arc<watch::Sender<Option<Instant>>>,
    /// Wakes waiters in order, so that a seeded test is reproducible. `watch` wakes them in random
    /// order.
    changed: Arc<Notify>,
}

impl Stop {
    /// Creates a signal on which no shutdown has been requested.
    #[must_use]
    pub fn new() -> Self {
        Self {
            deadline: Arc::new(watch::Sender::new(None)),
            changed: Arc::default(),
        }
    }

    /// Requests a shutdown, and gives running work until `deadline` to finish. If this method is
    /// called more than once, the earliest deadline applies.
    pub fn by(&self, deadline: Instant) {
        self.deadline.send_if_modified(|known| match known {
            Some(known) if *known <= deadline => false,
            _ => {
                *known = Some(deadline);
                true
            }
        });
        self.changed.notify_waiters();
    }

    /// Returns the deadline, or `None` if no shutdown has been requested.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        *self.deadline.borrow()
    }

    /// Waits until a shutdown is requested.
    pub async fn requested(&self) {
        let changed = self.changed.notified();
        if self.deadline().is_none() {
            changed.await;
        }
    }

    /// Waits until a shutdown has been requested and its deadline has passed.
    pub async fn deadline_passed(&self) {
        loop {
            let changed = self.changed.notified();
            let deadline = self.deadline();
            let passed = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = passed => return,
                () = changed => {}
            }
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<Instant>> {
        self.deadline.subscribe()
    }
}

impl Default for Stop {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_second_request_only_brings_the_deadline_nearer() {
        let stop = Stop::new();
        let start = Instant::now();
        stop.by(start + Duration::from_secs(10));
        stop.by(start + Duration::from_secs(60));
        stop.requested().await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        let waiting = tokio::spawn({
            let stop = stop.clone();
            async move { stop.deadline_passed().await }
        });
        tokio::task::yield_now().await;
        stop.by(start + Duration::from_secs(1));
        waiting.await.unwrap();
        assert_eq!(start.elapsed(), Duration::from_secs(1));
    }
}
