//! Decodes the rows that tell the claim planner where deliveries are pending.

use std::iter::zip;

use tokio_postgres::Row;

use super::Postgres;
use crate::model::{Cursor, Lane, Place, Result, StoreError};
use crate::store::claim::{LaneChange, NewestRow, Next, Recent};
use crate::store::newest::candidate;

/// A value that has its own columns in a row.
pub(super) trait FromRow: Sized {
    fn from_row(row: &Row) -> Result<Self>;

    fn from_rows(rows: &[Row]) -> Result<Vec<Self>> {
        rows.iter().map(Self::from_row).collect()
    }
}

impl FromRow for Lane {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            sink: row.try_get("sink")?,
            tenant: row.try_get::<_, &str>("tenant")?.into(),
        })
    }
}

impl FromRow for Cursor {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            lane: Lane::from_row(row)?,
            due: row.try_get("due")?,
            hook: row.try_get("hook")?,
        })
    }
}

impl FromRow for LaneChange {
    fn from_row(row: &Row) -> Result<Self> {
        let first = Option::zip(row.try_get("due")?, row.try_get("hook")?);
        Ok(Self {
            lane: Lane::from_row(row)?,
            since: row.try_get("since")?,
            first: first.map(|(due, hook)| Place { due, hook }),
        })
    }
}

impl FromRow for NewestRow {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            cursor: Cursor::from_row(row)?,
            is_retry: row.try_get::<_, i32>("attempts")? > 0,
        })
    }
}

impl FromRow for Recent {
    fn from_row(row: &Row) -> Result<Self> {
        let dues: Vec<i64> = row.try_get("dues")?;
        let hooks: Vec<i64> = row.try_get("hooks")?;
        let attempts: Vec<i32> = row.try_get("attempts")?;

        let places = zip(dues, hooks).map(|(due, hook)| Place { due, hook });
        let candidates = zip(places, attempts)
            .map(|(place, attempts)| candidate(place, attempts.cast_unsigned()));
        Ok(Self {
            lane: Lane::from_row(row)?,
            candidates: candidates.collect(),
        })
    }
}

/// Decodes the result of `next.sql`. It is empty if the statement was skipped.
pub(super) fn decode_next(rows: &[Row]) -> Result<Next> {
    let Some(row) = rows.first() else {
        return Ok(Next::default());
    };
    serde_json::from_str(row.try_get("next")?)
        .map_err(|error| StoreError::Unavailable(format!("invalid lane positions: {error}").into()))
}

impl Postgres {
    /// Schedules the pending deliveries in these rows of `sink`, `tenant`, `due` and `hook`.
    pub(super) fn wake(&self, rows: &[Row]) -> Result<()> {
        let mut state = self.state();
        for row in rows {
            state.wake(Cursor::from_row(row)?);
        }
        if !rows.is_empty() {
            self.0.due.notify_one();
        }
        Ok(())
    }
}
