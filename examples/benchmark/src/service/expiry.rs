//! Makes a seeded store expire hooks and keys during a trial, and counts the deletions.

use std::time::Duration;

use super::node::DEFAULT_KEEP;
use super::store::Store;
use crate::Failure;

const OLDEST_HOOK: &str = "(SELECT kept_at FROM hooks ORDER BY seq LIMIT 1)";

/// Hooks and keys that expire per second: about what the baseline ingests into an empty store.
pub(super) fn rate(store: &Store) -> u64 {
    match store {
        Store::Sqlite(_) => 5_000,
        Store::Postgres { .. } => 2_000,
    }
}

/// How many hooks may expire in a trial with this much load, including startup and draining.
pub(super) fn per_trial(store: &Store, duration: Duration) -> u64 {
    rate(store) * (duration.as_secs() + 4)
}

#[derive(Clone, Copy)]
pub(super) struct Rows {
    pub(super) hooks: u64,
    pub(super) keys: u64,
}

pub(super) struct Expiry<'a> {
    store: &'a Store,
    /// The value of `store.keep` at which the oldest hook expires now.
    pub(super) keep: Duration,
    count_hooks: String,
    count_keys: String,
}

impl<'a> Expiry<'a> {
    /// Resumes expiry where the previous trial left it. Call it just before the node starts.
    pub(super) fn resume(store: &'a Store, duration: Duration) -> Result<Self, Failure> {
        let rows = 2 * per_trial(store, duration);
        let keep = match store {
            Store::Sqlite(_) => advance_clock(store)?,
            Store::Postgres { .. } => {
                replace_expiring_keys(store, rows)?;
                Duration::from_millis(store.number(&format!("SELECT now_ms() - {OLDEST_HOOK}"))?)
            }
        };
        // Counting whole tables would take too long.
        let count_oldest = |table: &str, column: &str| {
            let last = store.number(&format!(
                "SELECT max({column}) FROM (SELECT {column} FROM {table} ORDER BY 1 LIMIT {rows}) oldest"
            ))?;
            Ok::<_, Failure>(format!(
                "SELECT count(*) FROM {table} WHERE {column} <= {last}"
            ))
        };
        Ok(Self {
            store,
            keep,
            // Each hook has one delivery, whose row is smaller.
            count_hooks: count_oldest("deliveries", "hook")?,
            count_keys: count_oldest(store.key_table()?, "expires")?,
        })
    }

    /// How many of the oldest rows are left.
    pub(super) fn remaining(&self) -> Result<Rows, Failure> {
        Ok(Rows {
            hooks: self.store.number(&self.count_hooks)?,
            keys: self.store.number(&self.count_keys)?,
        })
    }
}

/// The clock of an SQLite store resumes at its newest hook. Returns the retention period.
fn advance_clock(store: &Store) -> Result<Duration, Failure> {
    store.execute(&format!(
        "UPDATE hooks SET kept_at = max(kept_at, {OLDEST_HOOK} + {})
         WHERE seq = (SELECT max(seq) FROM hooks)",
        DEFAULT_KEEP.as_millis()
    ))?;
    Ok(DEFAULT_KEEP)
}

/// PostgreSQL's clock keeps running between trials, so each trial gets its own expiring keys.
fn replace_expiring_keys(store: &Store, count: u64) -> Result<(), Failure> {
    store.execute(&format!(
        "DELETE FROM repeats WHERE expires < {tomorrow};
         INSERT INTO repeats(tenant, source, key, hook, expires)
         SELECT 'tenant-0', 'github', sha256(id), id, now + n * 1000 / {rate}
         FROM now_ms() now, generate_series(1, {count}::bigint) n,
             LATERAL (SELECT int8send(now) || int8send(n) AS id) ids",
        tomorrow = store.number("SELECT now_ms() + 86400000")?,
        rate = rate(store),
    ))?;
    Ok(())
}
