//! How the result of a poll changes the cursors.

use std::collections::HashMap;

use tokio_postgres::Row;

use super::{FromRow as _, NodeState};
use crate::model::Result;
use crate::routing::{Cursor, Lane};

#[derive(Debug, Default)]
pub(in crate::store::postgres) struct PollState {
    /// Where claims have read since the last poll. A claim may pass over deliveries without changing
    /// them, for example in a lane that another node owns.
    reads: HashMap<Lane, Cursor>,
    /// Deliveries announced while a poll runs, which its snapshot may not include.
    pub(in crate::store::postgres) woken: Option<Vec<Cursor>>,
}

/// A poll that is running.
pub(in crate::store::postgres) struct Poll {
    started_at: i64,
    pub(in crate::store::postgres) reads: Vec<Cursor>,
}

impl PollState {
    pub(in crate::store::postgres) fn record_read(&mut self, start: &Cursor) {
        let first = self.reads.entry(start.lane.clone());
        let first = first.or_insert_with(|| start.clone());
        first.due = first.due.min(start.due);
    }
}

impl NodeState {
    pub(in crate::store::postgres) fn begin_poll(&mut self) -> Poll {
        self.poll.woken = Some(Vec::new());
        Poll {
            started_at: self.clock.now(),
            reads: std::mem::take(&mut self.poll.reads).into_values().collect(),
        }
    }

    pub(in crate::store::postgres) fn end_poll(&mut self, poll: &Poll, cursors: Vec<Cursor>) {
        cursors.into_iter().for_each(|cursor| self.wake(cursor));
        self.polled_at = poll.started_at;
    }

    /// Drops the cursor that a row of `changed_lanes.sql` has outdated, and returns the new one.
    pub(in crate::store::postgres) fn apply_change(&mut self, row: &Row) -> Result<Option<Cursor>> {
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
