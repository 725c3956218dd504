//! Keeps the cursors of the lanes current: other nodes store, release and end deliveries too.
//!
//! A node polls every 750 ms, and reads only the lanes that a trigger has listed in `lane_changes`
//! since its last poll. It reads all lanes once a minute, and after a crash or a failover.

use std::time::Duration;

use tokio::time::Instant;

use super::query::{Commit, Query, json};
use super::rows::{FromRow as _, decode_next};
use super::{Postgres, queries};
use crate::model::{Cursor, Result};
use crate::store::claim::{LaneChange, Mark};

/// How often a poll reads every lane. No node therefore needs an older row of `lane_changes`.
const FULL_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The most rows of `lane_changes` that one statement deletes.
const EXPIRY_BATCH: i64 = 20_000;

/// A mark has no sink. As long as it exists, no later change has been lost.
const MARK: &str = "INSERT INTO lane_changes(sink, tenant, due, last_due)
                    VALUES('', '', 0, NULL) RETURNING xid::text, at";
const SNAPSHOT: &str = "SELECT pg_current_snapshot()::text AS snapshot";
/// The same test as in `starts.sql`.
const FIND_MARK: &str = "SELECT FROM lane_changes WHERE xid = $1::text::xid8 AND at = $2 AND sink = '' AND at > now_ms() - 90000";

/// Where the next poll continues.
#[derive(Debug)]
pub(super) struct Progress {
    /// The cursors reflect all transactions that this snapshot sees.
    snapshot: String,
    full_poll: FullPoll,
}

#[derive(Debug)]
struct FullPoll {
    started: Instant,
    mark: Mark,
}

impl Postgres {
    /// Replaces the cursors of all lanes.
    pub(super) async fn poll_all_lanes(&self) -> Result<()> {
        let mut progress = self.0.polling.lock().await;
        *progress = None;
        *progress = Some(self.read_all_lanes(None).await?);
        Ok(())
    }

    /// Replaces the cursors of the lanes that have changed. After a failure, it reads all of them.
    pub(super) async fn poll_lanes(&self) -> Result<()> {
        let mut progress = self.0.polling.lock().await;
        let node = self.state().lease.node();
        if let Some(last) = progress.take()
            && last.full_poll.mark.node == node
        {
            *progress = self.read_changed_lanes(last).await?;
        }
        let is_recent = |last: &Progress| last.full_poll.started.elapsed() < FULL_POLL_INTERVAL;
        if !progress.as_ref().is_some_and(is_recent) {
            let previous = progress.take().map(|last| last.full_poll.mark);
            *progress = Some(self.read_all_lanes(previous).await?);
        }
        Ok(())
    }

    /// Polls as if the interval between full polls had passed.
    #[cfg(test)]
    pub(super) async fn poll_all_lanes_as_scheduled(&self) -> Result<()> {
        if let Some(progress) = &mut *self.0.polling.lock().await {
            progress.full_poll.started -= FULL_POLL_INTERVAL;
        }
        self.poll_lanes().await
    }

    /// `previous` is the mark under which the spans have just been advanced, if any.
    async fn read_all_lanes(&self, previous: Option<Mark>) -> Result<Progress> {
        let (started, node) = (Instant::now(), self.state().lease.node());
        // Transactions from before the lease may not have recorded their changes.
        let has_mark = self.state().spans.has_mark_of(node);
        let is_recording = has_mark || self.await_writers("deliveries").await?;

        self.state().poll.begin_poll();
        let (xid, at) = previous.map(|mark| (mark.xid, mark.at)).unzip();
        let response = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(MARK, &[]),
                    Query::new(FIND_MARK, &[&xid, &at]).only_if(has_mark && at.is_some()),
                    Query::new(SNAPSHOT, &[]),
                    Query::new(&queries::LANES, &[]),
                ],
            )
            .await;

        let mut state = self.state();
        let woken = state.poll.take_woken_during_poll();
        let [mark, previous, snapshot, rows] = response?;
        state.replace_cursors(Cursor::from_rows(&rows)?, woken);
        self.0.due.notify_one();

        let mark = Mark {
            node,
            xid: mark[0].try_get("xid")?,
            at: mark[0].try_get("at")?,
        };
        match previous.is_empty() {
            true => state.spans.restart(is_recording.then(|| mark.clone())),
            false => state.spans.renew(mark.clone()),
        }
        Ok(Progress {
            snapshot: snapshot[0].try_get("snapshot")?,
            full_poll: FullPoll { started, mark },
        })
    }

    /// Returns `None` if the changes have been lost.
    async fn read_changed_lanes(&self, last: Progress) -> Result<Option<Progress>> {
        let reads = self.state().poll.begin_poll();
        let basis = self.state().spans.basis(last.full_poll.mark.node);
        let has_spans = !self.state().spans.is_empty();
        let full_poll = last.full_poll;
        let response = self
            .transaction(
                Commit::Asynchronous,
                [
                    // Otherwise a rare ordered claim would have a minute of changes to read. It comes
                    // first, because `hooks` must be locked before `deliveries`.
                    Query::new(&queries::NEXT, &[&"[]", &json(&basis)]).only_if(has_spans),
                    Query::new(FIND_MARK, &[&full_poll.mark.xid, &full_poll.mark.at]),
                    Query::new(SNAPSHOT, &[]),
                    Query::new(&queries::CHANGED_LANES, &[&last.snapshot, &json(&reads)]),
                ],
            )
            .await;

        let mut state = self.state();
        let woken = state.poll.take_woken_during_poll();
        let [next, mark, snapshot, rows] = response?;
        if mark.is_empty() {
            return Ok(None);
        }

        state.spans.advance(&basis, [], &decode_next(&next)?);
        state.apply_changes(LaneChange::from_rows(&rows)?, woken);
        self.0.due.notify_one();
        Ok(Some(Progress {
            snapshot: snapshot[0].try_get("snapshot")?,
            full_poll,
        }))
    }

    /// Deletes a batch of the changes that every node has read. Returns whether more remain.
    pub(super) async fn expire_lane_changes(&self) -> Result<bool> {
        let age = 2 * FULL_POLL_INTERVAL.as_millis() as i64;
        let rows = self
            .long_query(&queries::EXPIRE_CHANGES, &[&age, &EXPIRY_BATCH])
            .await?;
        Ok(rows[0].try_get::<_, i64>("count")? == EXPIRY_BATCH)
    }
}
