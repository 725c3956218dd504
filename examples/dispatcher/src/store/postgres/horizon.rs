//! Finds the sequence number up to which no more hooks can appear.
//!
//! A hook is numbered by the clock before it commits, so hooks do not become visible in order. Its
//! transaction locks `hooks` before it draws the number. As in `CREATE INDEX CONCURRENTLY`, it is
//! therefore enough to outwait the transactions that hold this lock now.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Postgres;
use crate::model::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(1);

/// The margin tolerates small corrections of the clock.
const HORIZON: &str = "SELECT (now_ms() - 250) << 20 AS horizon";
const WRITERS: &str = "
    SELECT ARRAY(
        SELECT DISTINCT virtualtransaction FROM pg_locks
        WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND relation = ANY($1::text[]::regclass[]) AND mode = 'RowExclusiveLock') AS writers";

impl Postgres {
    /// `None`: a transaction that writes hooks is taking long.
    pub(super) async fn await_horizon(&self) -> Result<Option<i64>> {
        let horizon = self.query(HORIZON, &[]).await?[0].try_get("horizon")?;
        Ok(self.await_writers("hooks").await?.then_some(horizon))
    }

    /// Waits briefly for the transactions that are writing to a table. Returns whether all have ended.
    pub(super) async fn await_writers(&self, table: &str) -> Result<bool> {
        let writers = self.writers(&[table]).await?;
        Ok(self.outwait(writers, &[table], TIMEOUT).await?.is_empty())
    }

    /// Waits for these writers of the tables. Returns those that are still open after `timeout`.
    pub(super) async fn outwait(
        &self,
        mut awaited: Vec<String>,
        tables: &[&str],
        timeout: Duration,
    ) -> Result<Vec<String>> {
        let deadline = Instant::now() + timeout;
        while !awaited.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let writers = self.writers(tables).await?;
            awaited.retain(|writer| writers.contains(writer));
        }
        Ok(awaited)
    }

    /// The virtual ids of the transactions that are writing to any of the tables.
    pub(super) async fn writers(&self, tables: &[&str]) -> Result<Vec<String>> {
        Ok(self.query(WRITERS, &[&tables]).await?[0].try_get("writers")?)
    }
}
