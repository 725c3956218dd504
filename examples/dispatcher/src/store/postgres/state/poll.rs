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
pub(in crate::store::postgres) const FULL_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The most rows of `lane_changes` that one statement deletes.
const EXPIRY_BATCH: i64 = 20_000;

/// A full poll adds a row without a lane. If that row is gone, so are the changes since: a crash or a
/// failover has emptied the table, and may have undone transactions.
const MARK: &str = "INSERT INTO lane_changes VALUES('', '', 0) RETURNING xid::text, at";
const SNAPSHOT: &str = "SELECT pg_current_snapshot()::text AS snapshot";
const FIND_MARK: &str =
    "SELECT FROM lane_changes WHERE xid = $1::text::xid8 AND at = $2 AND sink = ''";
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
    full_poll: FullPoll,
}

#[derive(Debug)]
struct FullPoll {
    started: Instant,
    /// Changes may not have been recorded while the node had no lease.
    node: i64,
    mark_xid: String,
    mark_at: i64,
}

#[derive(Debug, Default)]
pub(in crate::store::postgres) struct PollState {
    /// Where claims have read since the last poll. A claim may pass over deliveries without changing
    /// them, for example in a lane that another node owns.
    reads: HashMap<Lane, Cursor>,
    /// Deliveries announced while a poll runs, which its snapshot may not include.
    pub(super) woken: Option<Vec<Cursor>>,
}

/// A poll that is running.
struct Poll {
    started_at: i64,
    reads: Vec<Cursor>,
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
        *progress = Some(self.read_all_lanes().await?);
        Ok(())
    }

    /// Replaces the cursors of the lanes that have changed. After a failure, it reads all of them.
    pub(in crate::store::postgres) async fn poll_lanes(&self) -> Result<()> {
        let mut progress = self.0.polling.lock().await;
        let node = self.state().lease.node;
        if let Some(last) = progress.take()
            && last.full_poll.node == node
            && last.full_poll.started.elapsed() < FULL_POLL_INTERVAL
        {
            *progress = self.read_changed_lanes(last).await?;
        }
        if progress.is_none() {
            *progress = Some(self.read_all_lanes().await?);
        }
        Ok(())
    }

    async fn read_all_lanes(&self) -> Result<Progress> {
        let (started, node) = (Instant::now(), self.state().lease.node);
        let poll = self.state().begin_poll();
        let queries = [MARK, SNAPSHOT, include_str!("../queries/lanes.sql")];
        let queries = queries.map(|sql| Query::new(sql, &[]));
        let response = self.transaction(Commit::Asynchronous, queries).await;

        let mut state = self.state();
        let mut cursors = state.poll.woken.take().unwrap_or_default();
        let [mark, snapshot, rows] = response?;
        for row in &rows {
            cursors.push(Cursor::from_row(row)?);
        }
        state.lanes.clear_cursors();
        state.end_poll(&poll, cursors);
        self.0.due.notify_one();
        Ok(Progress {
            snapshot: snapshot[0].try_get("snapshot")?,
            full_poll: FullPoll {
                started,
                node,
                mark_xid: mark[0].try_get("xid")?,
                mark_at: mark[0].try_get("at")?,
            },
        })
    }

    /// Returns `None` if the changes have been lost.
    async fn read_changed_lanes(&self, last: Progress) -> Result<Option<Progress>> {
        let poll = self.state().begin_poll();
        let full_poll = last.full_poll;
        let response = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(FIND_MARK, &[&full_poll.mark_xid, &full_poll.mark_at]),
                    Query::new(SNAPSHOT, &[]),
                    Query::new(
                        include_str!("../queries/changed_lanes.sql"),
                        &[&last.snapshot, &json(&poll.reads)],
                    ),
                ],
            )
            .await;

        let mut state = self.state();
        let mut cursors = state.poll.woken.take().unwrap_or_default();
        let [mark, snapshot, rows] = response?;
        if mark.is_empty() {
            return Ok(None);
        }
        for row in &rows {
            cursors.extend(state.apply_change(row)?);
        }
        state.end_poll(&poll, cursors);
        self.0.due.notify_one();
        Ok(Some(Progress {
            snapshot: snapshot[0].try_get("snapshot")?,
            full_poll,
        }))
    }

    /// Deletes a batch of the changes that every node has read. Returns whether more remain.
    pub(in crate::store::postgres) async fn expire_lane_changes(&self) -> Result<bool> {
        let age = 2 * FULL_POLL_INTERVAL.as_millis() as i64;
        let rows = self.long_query(EXPIRE, &[&age, &EXPIRY_BATCH]).await?;
        Ok(rows[0].try_get::<_, i64>("count")? == EXPIRY_BATCH)
    }
}

impl NodeState {
    fn begin_poll(&mut self) -> Poll {
        self.poll.woken = Some(Vec::new());
        Poll {
            started_at: self.clock.now(),
            reads: std::mem::take(&mut self.poll.reads).into_values().collect(),
        }
    }

    fn end_poll(&mut self, poll: &Poll, cursors: Vec<Cursor>) {
        cursors.into_iter().for_each(|cursor| self.wake(cursor));
        self.polled_at = poll.started_at;
    }

    /// Drops the cursor that a row of `changed_lanes.sql` has outdated, and returns the new one.
    fn apply_change(&mut self, row: &Row) -> Result<Option<Cursor>> {
        let (lane, since) = (Lane::from_row(row)?, row.try_get("since")?);
        match self.lanes.cursor(&lane) {
            Some(known) if known.due < since => return Ok(None),
            Some(_) => self.lanes.set_cursor(&lane, None),
            None => {}
        }
        let first = row.try_get::<_, Option<i64>>("hook")?;
        first.map(|_| Cursor::from_row(row)).transpose()
    }
}
