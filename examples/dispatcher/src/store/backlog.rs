//! A node's copy of the tenants' backlog sizes, which ingest compares with their quotas.
//!
//! Triggers maintain the table `backlog_bytes`, but only once a quota or retention has needed
//! it. A background scan then adds the deliveries that are older.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::activity::Counts;
use crate::database::{Row, Statement};
use crate::model::{NewHook, Result};
use crate::tenant::TenantKey;
use crate::tenant::sql::lane_tenant;

/// A delivery with a smaller body counts as this many bytes, because its rows take space too.
pub(super) const MIN_DELIVERY_BYTES: usize = 512;
/// From this many pending deliveries on, their size matters to retention even if none has failed.
const LARGE_BACKLOG: i64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct BacklogSizes {
    is_used: AtomicBool,
    bytes: Mutex<HashMap<String, u64>>,
}

impl BacklogSizes {
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, tenant: &str) -> u64 {
        self.is_used.store(true, Ordering::Relaxed);
        self.bytes().get(tenant).copied().unwrap_or(0)
    }

    pub(super) fn all(&self) -> HashMap<String, u64> {
        self.bytes().clone()
    }

    /// The size above which a store of `used` bytes deletes hooks early. The backlog counts for at
    /// most three quarters of `keep_bytes`, so that failing tenants leave the others some history.
    pub(super) fn size_limit(&self, keep_bytes: u64, used: u64, counts: Counts) -> u64 {
        if used <= keep_bytes {
            return keep_bytes;
        }
        if counts.dead > 0 || counts.scheduled > 0 || counts.pending > LARGE_BACKLOG {
            self.is_used.store(true, Ordering::Relaxed);
        }
        let rows = (counts.pending + counts.dead).max(0) as u64 * MIN_DELIVERY_BYTES as u64;
        let backlog = self.bytes().values().sum::<u64>() + rows;
        keep_bytes.max(backlog + keep_bytes / 4)
    }

    /// Counts a new hook until the next refresh, so that a burst cannot outrun the quota.
    ///
    /// On PostgreSQL, a concurrent refresh may already include the hook, or may replace this count
    /// with an older one. An exact count would make ingest and the refresh wait for each other.
    pub(super) fn add(&self, hook: &NewHook) {
        if self.is_used() {
            let tenant = TenantKey::of_hook(&hook.envelope).name();
            let bytes = hook.envelope.body().len().max(MIN_DELIVERY_BYTES) * hook.targets().len();
            *self.bytes().entry(tenant.to_owned()).or_default() += bytes as u64;
        }
    }

    pub(super) fn query() -> Statement {
        let sql = format!(
            "SELECT {} AS tenant, CAST(sum(bytes) AS bigint) AS bytes
             FROM backlog_bytes WHERE bytes <> 0 GROUP BY 1 HAVING sum(bytes) > 0",
            lane_tenant("tenant")
        );
        Statement::new(sql, Vec::new())
    }

    /// Takes the result of [`Self::query`].
    pub(super) fn refresh(&self, rows: &[Row]) -> Result<()> {
        let mut bytes = HashMap::with_capacity(rows.len());
        for row in rows {
            bytes.insert(row.get("tenant")?, row.get::<i64>("bytes")? as u64);
        }
        *self.bytes() = bytes;
        self.is_used.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn bytes(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
