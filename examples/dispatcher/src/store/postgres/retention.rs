//! The steps of maintenance, which the leader runs for all nodes. Each does one batch, and returns
//! whether more remains.

use metrics::counter;

use super::query::LONG_QUERY_TIMEOUT;
use super::{Postgres, queries};
use crate::database::Database as _;
use crate::model::Result;
use crate::store::sql::quarantine;

/// Longer retention periods are equivalent, and would overflow in SQL.
const MAX_KEEP_MS: i64 = 36_500 * 86_400_000;
/// An application that reuses one of these keys waits for the batch.
const KEY_BATCH: i64 = 1_000;
const TALLY_BATCH: i64 = 5_000;

impl Postgres {
    pub(super) async fn fold_tallies(&self) -> Result<bool> {
        // Revisions must ascend in commit order, even while two nodes consider themselves the leader.
        let lock = "SELECT pg_advisory_xact_lock(hashtext('dispatch'), hashtext('tallies'))";
        let fold = &queries::FOLD_TALLIES;
        let folded = self.with_client(LONG_QUERY_TIMEOUT, async |client| {
            let transaction = client.transaction().await?;
            transaction.batch_execute(lock).await?;
            let fold = transaction.prepare_cached(fold).await?;
            let row = transaction.query_one(&fold, &[&TALLY_BATCH]).await?;
            transaction.commit().await?;
            row.try_get("has_more")
        });
        folded.await
    }

    pub(super) async fn measure_backlog(&self) -> Result<bool> {
        let sql = "SELECT CASE WHEN unmeasured_to IS NULL THEN false ELSE measure_backlog() END AS has_more
                   FROM backlog_scan";
        Ok(self.long_query(sql, &[]).await?[0].try_get("has_more")?)
    }

    pub(super) async fn expire_quarantine(&self) -> Result<bool> {
        let expired = self.write(quarantine::expire(self.now())).await?;
        Ok(quarantine::record_expired(&expired))
    }

    pub(super) async fn expire_keys(&self) -> Result<bool> {
        // A locked key is being renewed.
        let sql = "DELETE FROM repeats WHERE ctid = ANY(ARRAY(
                       SELECT ctid FROM repeats WHERE expires <= (SELECT now_ms())
                       ORDER BY expires LIMIT $1 FOR UPDATE SKIP LOCKED))
                   RETURNING true";
        Ok(self.long_query(sql, &[&KEY_BATCH]).await?.len() as i64 == KEY_BATCH)
    }

    /// Deletes the reports of the nodes that have gone, and the requests to probe that are an hour old.
    pub(super) async fn expire_reports(&self) -> Result<bool> {
        let sql = "WITH reported AS (DELETE FROM reports WHERE node NOT IN (SELECT id FROM nodes))
                   DELETE FROM resumes WHERE at < now_ms() - 3600000";
        self.long_query(sql, &[]).await?;
        Ok(false)
    }

    pub(super) async fn expire_ledger(&self) -> Result<bool> {
        let sql = "SELECT expire_reroutes(now_ms() + 1 - $1) AS has_more";
        Ok(self.long_query(sql, &[&self.keep_ms()]).await?[0].try_get("has_more")?)
    }

    /// Drops the empty daily partitions that earlier releases have created.
    pub(super) async fn drop_partitions(&self) -> Result<bool> {
        let sql = "SELECT drop_partitions(now_ms() - $1, $1) AS has_more";
        Ok(self.long_query(sql, &[&self.keep_ms()]).await?[0].try_get("has_more")?)
    }

    pub(super) async fn expire_hooks(&self) -> Result<bool> {
        let sql = "SELECT has_more FROM delete_hooks(now_ms() + 1 - $1, $1, NULL)";
        let rows = self.long_query(sql, &[&self.keep_ms()]).await?;
        Ok(rows[0].try_get("has_more")?)
    }

    /// Deletes the oldest finished hooks while the store exceeds `keep_bytes`.
    pub(super) async fn limit_size(&self) -> Result<bool> {
        let measure = &queries::MEASURE_HOOKS;
        let bytes: i64 = self.long_query(measure, &[]).await?[0].try_get("bytes")?;
        let (backlog, counts) = (&self.0.backlog, self.totals().counts());
        let keep_bytes = backlog.size_limit(self.0.settings.keep_bytes, bytes as u64, counts);
        let keep_bytes = i64::try_from(keep_bytes).unwrap_or(i64::MAX);
        if bytes <= keep_bytes {
            return Ok(false);
        }

        let sql = "SELECT deleted, has_more FROM delete_hooks(now_ms() + 1, $1, $2)";
        let excess = bytes - keep_bytes;
        let row = &self.long_query(sql, &[&self.keep_ms(), &excess]).await?[0];
        let (mut deleted, has_more): (i64, bool) =
            (row.try_get("deleted")?, row.try_get("has_more")?);
        if deleted == 0 && !has_more {
            let sql = "SELECT evict_rerouted($1, $2) AS deleted";
            deleted =
                self.long_query(sql, &[&self.keep_ms(), &excess]).await?[0].try_get("deleted")?;
        }

        counter!("ankusa_store_deleted_early_total").increment(deleted as u64);
        if deleted > 0 && self.0.early_deletions.due().is_some() {
            tracing::warn!(
                bytes,
                keep_bytes,
                "deleting hooks before store.keep has passed: the store exceeds store.keep_bytes"
            );
        }
        Ok(has_more || deleted > 0)
    }

    fn keep_ms(&self) -> i64 {
        self.0.settings.keep.as_millis().min(MAX_KEEP_MS as u128) as i64
    }
}
