//! Turns the rows that `dispatch.enqueue` writes to the inbox into hooks.
//!
//! That function writes only to `inbox` and `repeats`. Nodes take the rows round-robin by tenant,
//! so one tenant's bulk load delays no other tenant.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{Postgres, Shared};
use crate::jobs::{DRAIN_INBOX, Runner};
use crate::model::Result;

/// `dispatch.enqueue` notifies at most every 50 ms, so the inbox is polled for a while after a
/// notification or a hook.
const ACTIVE_PERIOD: Duration = Duration::from_millis(100);
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Postgres {
    /// Drains one batch. Returns whether there was one.
    pub(super) async fn drain_inbox(&self) -> Result<bool> {
        let mut rows = self.query("SELECT * FROM drain_inbox()", &[]).await?;
        let has_drained = !rows.is_empty();
        rows.retain(|row| !matches!(row.try_get("hook"), Ok(None::<i64>)));
        self.wake(&rows)?;
        Ok(has_drained)
    }
}

/// Drains the inbox until the store is dropped.
pub(super) async fn drain(shared: Weak<Shared>, enqueued: Arc<Notify>) {
    let mut runner = Runner::new(DRAIN_INBOX);
    let mut last_activity = Instant::now();
    while let Some(store) = shared.upgrade().map(Postgres) {
        let started = Instant::now();
        runner.run(&store, store.drain_inbox()).await;
        if runner.has_more() {
            last_activity = Instant::now();
        }
        drop(store);

        if last_activity.elapsed() < ACTIVE_PERIOD {
            // A backlog leaves at least half of the time to the application.
            sleep(
                started
                    .elapsed()
                    .clamp(ACTIVE_POLL_INTERVAL, DRAIN_INBOX.interval),
            )
            .await;
        } else if timeout(runner.delay(), enqueued.notified()).await.is_ok() {
            last_activity = Instant::now();
        }
    }
}
