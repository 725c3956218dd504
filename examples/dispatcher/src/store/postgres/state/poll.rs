//! Keeps the cursors of the lanes current: other nodes store, release and end deliveries too.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::Row;

use super::{FromRow as _, NodeState};
use crate::model::Result;
use crate::routing::{Cursor, Lane};
use crate::store::postgres::Postgres;
use crate::store::postgres::query::{Commit, Query, json};

/// How often a poll reads every lane. No node therefore needs an older row of `lane_changes`.
const FULL_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The most rows of `lane_changes` that one statement deletes.
const EXPIRY_BATCH: i64 = 20_000;

const SNAPSHOT: &str = "SELECT pg_current_snapshot()::text AS snapshot";
/// Every node runs it, because the leader may be of an older version.
const EXPIRE: &str = "
    WITH expired AS (
        DELETE FROM lane_changes WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM lane_changes WHERE at < (SELECT now_ms() - $1) LIMIT $2 FOR UPDATE SKIP LOCKED))
        RETURNING 1)
    SELECT count(*) FROM expired";

/// Where the next poll continues.
#[derive(Debug)]
pub(in crate::store::postgres) struct Progress {
    /// The cursors reflect all transactions that this snapshot sees.
    snapshot: String,
    next_full_poll: Instant,
}

#[derive(Debug, Default)]
pub(in crate::store::postgres) struct PollState {
    /// Where claims have read since the last poll. A claim may pass over deliveries without changing
    /// them, for example in a lane that another node owns.
    reads: HashMap<Lane, Cursor>,
    /// Deliveries announced while a poll runs, which its snapshot may not include.
    pub(super) woken: Option<Vec<Cursor>>,
}

impl PollState {
    pub(in crate::store::postgres) fn record_read(&mut self, start: &Cursor) {
        let first = self.reads.entry(start.lane.clone());
        let first = first.or_insert_with(|| start.clone());
        first.due = first.due.min(start.due);
    }
}

impl Postgres {
    /// Replaces the cursors of all lanes.
    pub(in crate::store::postgres) async fn poll_all_lanes(&self) -> Result<()> {
        let mut progress = self.0.polling.lock().await;
        *progress = None;
        *progress = Some(self.poll_from(None).await?);
        Ok(())
    }

    /// Replaces the cursors of the lanes that have changed. After a failure, it reads all of them.
    pub(in crate::store::postgres) async fn poll_lanes(&self) -> Result<()> {
        let mut progress = self.0.polling.lock().await;
        let last = progress.take_if(|last| Instant::now() < last.next_full_poll);
        *progress = Some(self.poll_from(last).await?);
        Ok(())
    }

    async fn poll_from(&self, last: Option<Progress>) -> Result<Progress> {
        let (started, reads) = {
            let mut state = self.state();
            state.poll.woken = Some(Vec::new());
            (state.clock.now(), std::mem::take(&mut state.poll.reads))
        };
        let next_full_poll = match &last {
            Some(last) => last.next_full_poll,
            None => Instant::now() + FULL_POLL_INTERVAL,
        };
        let since = last.map(|last| last.snapshot);
        let reads = json(&Vec::from_iter(reads.into_values()));
        let response = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(SNAPSHOT, &[]),
                    Query::new(include_str!("../queries/lanes.sql"), &[]).only_if(since.is_none()),
                    Query::new(
                        include_str!("../queries/changed_lanes.sql"),
                        &[&since, &reads],
                    )
                    .only_if(since.is_some()),
                ],
            )
            .await;

        let mut state = self.state();
        let mut cursors = state.poll.woken.take().unwrap_or_default();
        let [snapshot, all, changed] = response?;
        for row in &all {
            cursors.push(Cursor::from_row(row)?);
        }
        if since.is_none() {
            state.lanes.clear_cursors();
        }
        for row in &changed {
            cursors.extend(state.apply_change(row)?);
        }
        cursors.into_iter().for_each(|cursor| state.wake(cursor));
        state.polled_at = started;
        self.0.due.notify_one();
        Ok(Progress {
            snapshot: snapshot[0].try_get("snapshot")?,
            next_full_poll,
        })
    }

    /// Deletes a batch of the changes that every node has read. Returns whether more remain.
    pub(in crate::store::postgres) async fn expire_lane_changes(&self) -> Result<bool> {
        let age = 2 * FULL_POLL_INTERVAL.as_millis() as i64;
        let rows = self.long_query(EXPIRE, &[&age, &EXPIRY_BATCH]).await?;
        Ok(rows[0].try_get::<_, i64>("count")? == EXPIRY_BATCH)
    }
}

impl NodeState {
    /// Drops the cursor that a row of `changed_lanes.sql` has outdated, and returns the new one.
    fn apply_change(&mut self, row: &Row) -> Result<Option<Cursor>> {
        self.lanes
            .clear_cursor_from(&Lane::from_row(row)?, row.try_get("since")?);
        let first = row.try_get::<_, Option<i64>>("hook")?;
        first.map(|_| Cursor::from_row(row)).transpose()
    }
}
