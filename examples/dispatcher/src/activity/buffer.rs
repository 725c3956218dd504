//! Accumulates rows in memory, and merges them into their table at a bounded rate.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Recording;
use crate::database::{Value, with_rows};
use crate::model::Result;

/// Further keys are dropped, which happens only while nothing can be flushed.
const MAX_ROWS: usize = 50_000;
const ROWS_PER_STATEMENT: usize = 200;
/// A large buffer waits this long for each of its rows, which limits writes to 500 rows per second.
const MS_PER_ROW: i64 = 2;

/// The part of a row that accumulates.
pub(super) trait Entry {
    /// Sorts like the table's primary key, so that nodes lock rows in the same order.
    type Key: Ord;

    /// A statement that merges `{rows}` into the table.
    fn upsert<D: Recording>() -> String;

    fn values(&self, key: &Self::Key) -> Vec<Value>;

    fn merge(&mut self, other: Self);
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    IfDue,
    All,
}

pub(super) struct Buffer<E: Entry> {
    rows: Mutex<BTreeMap<E::Key, E>>,
    /// Locked during a flush.
    flushed_at: tokio::sync::Mutex<i64>,
}

impl<E: Entry> Default for Buffer<E> {
    fn default() -> Self {
        Self {
            rows: Mutex::default(),
            flushed_at: tokio::sync::Mutex::default(),
        }
    }
}

impl<E: Entry> Buffer<E> {
    pub(super) fn add(&self, key: E::Key, entry: E) {
        let mut rows = self.rows();
        if let Some(known) = rows.get_mut(&key) {
            known.merge(entry);
        } else if rows.len() < MAX_ROWS {
            rows.insert(key, entry);
        }
    }

    /// Rows that cannot be written stay in the buffer.
    pub(super) async fn flush<D: Recording>(&self, db: &D, flush: Flush) -> Result<()> {
        let mut flushed_at = self.flushed_at.lock().await;
        let count = self.rows().len();
        let is_due = flush == Flush::All
            || count <= ROWS_PER_STATEMENT
            || db.now() - *flushed_at >= count as i64 * MS_PER_ROW;
        if !is_due || !db.is_writable() {
            return Ok(());
        }

        *flushed_at = db.now();
        let rows = Vec::from_iter(std::mem::take(&mut *self.rows()));
        let mut rows = scopeguard::guard(rows, |unwritten| self.restore(unwritten));

        while !rows.is_empty() {
            let rest = rows.len().saturating_sub(ROWS_PER_STATEMENT);
            // If this future is dropped, the batch in flight may still commit, so it is not restored.
            let batch = rows.split_off(rest);
            let statements = with_rows(&E::upsert::<D>(), &batch, |(key, entry)| entry.values(key));
            if let Err(error) = db.write_all(statements).await {
                self.restore(batch);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Makes this node's rows visible to a query. The regular flush reports a failure.
    pub(super) async fn flush_for_query(&self, db: &impl Recording) {
        let _ = self.flush(db, Flush::IfDue).await;
    }

    fn restore(&self, rows: Vec<(E::Key, E)>) {
        for (key, entry) in rows {
            self.add(key, entry);
        }
    }

    fn rows(&self) -> MutexGuard<'_, BTreeMap<E::Key, E>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
