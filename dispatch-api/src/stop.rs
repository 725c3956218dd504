//! `Stop`: asks an engine to stop, and says by when.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

/// Asks a [`Consumer`](crate::consume::Consumer) or a [`Dispatcher`](crate::dispatch::Dispatcher)
/// to stop. A clone asks the same; who runs with a `Stop` that nobody holds any more goes on.
#[derive(Clone, Debug)]
pub struct Stop {
    deadline: Arc<watch::Sender<Option<Instant>>>,
    /// Wakes waiters in order, where `watch` wakes them at random: a seeded run has to repeat.
    changed: Arc<Notify>,
}

impl Stop {
    /// Nobody asked yet.
    #[must_use]
    pub fn new() -> Self {
        Self {
            deadline: Arc::new(watch::Sender::new(None)),
            changed: Arc::default(),
        }
    }

    /// Asks to stop; what runs has until `deadline`. An earlier deadline than one given before
    /// counts; a later one changes nothing.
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

    /// Whether somebody asked, and until when what runs has.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        *self.deadline.borrow()
    }

    /// Returns when somebody asks.
    pub async fn requested(&self) {
        let changed = self.changed.notified();
        if self.deadline().is_none() {
            changed.await;
        }
    }

    /// Returns when somebody has asked and the deadline has come.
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
