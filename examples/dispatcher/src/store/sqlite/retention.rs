//! Deletes expired hooks and dedupe keys, at a cost proportional to what has expired.
//!
//! A durable cursor passes each hook once, in acceptance order, and stops at the first that has not
//! expired. A hook with a pending delivery or a dead letter stays behind the cursor. It is not read
//! again until one of its deliveries finishes, which enters it in `revisits`.

use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use metrics::counter;
use rusqlite::{Connection, OptionalExtension as _, params};
use tokio::time::Instant;

use super::open::used_bytes;
use super::statements::{execute, run};
use crate::store::Settings;
use crate::store::model::DeliveryState::{Dead, Discarded, Pending};
use crate::store::sql::quarantine;

/// How long one transaction deletes. Ingest waits meanwhile.
const STEP_TIME: Duration = Duration::from_millis(5);

pub(super) struct Retention {
    keep_ms: i64,
    keep_bytes: u64,
    /// Delivered hooks are deleted regardless of their age.
    pub(super) is_disk_low: bool,
    /// The cursor: every hook up to this one has been examined.
    swept: i64,
    early_deletions: RateLimitedLog,
}

/// A hook to examine.
struct Candidate {
    seq: i64,
    kept_at: i64,
}

impl Retention {
    pub(super) fn new(db: &Connection, settings: &Settings) -> rusqlite::Result<Self> {
        Ok(Self {
            keep_ms: i64::try_from(settings.keep.as_millis()).unwrap_or(i64::MAX),
            keep_bytes: settings.keep_bytes,
            is_disk_low: false,
            swept: db.query_row("SELECT swept FROM retention", [], |row| row.get("swept"))?,
            early_deletions: RateLimitedLog::new(),
        })
    }

    /// New hooks must have higher sequence numbers than this, even if the store is empty.
    pub(super) fn cursor(&self) -> i64 {
        self.swept
    }

    /// Records, in the current transaction, that a delivery of this hook no longer needs it.
    pub(super) fn released(&self, db: &Connection, hook: i64) -> rusqlite::Result<()> {
        if hook <= self.swept {
            execute(db, "INSERT OR IGNORE INTO revisits VALUES(?1)", [hook])?;
        }
        Ok(())
    }

    /// Deletes hooks for one step. Returns whether more may have expired.
    pub(super) fn delete_hooks(&mut self, db: &Connection, now: i64) -> rusqlite::Result<bool> {
        let deadline = Instant::now() + STEP_TIME;
        let expired_until = now.saturating_sub(self.keep_ms);
        let transaction = db.unchecked_transaction()?;
        let mut swept = self.swept;
        let (mut deleted_early, mut cause) = (0, "");
        let is_more = loop {
            let Some(hook) = next_candidate(db, swept)? else {
                break false;
            };
            let is_early = hook.kept_at > expired_until;
            if is_early {
                match self.pressure(db)? {
                    Some(pressure) => cause = pressure,
                    None => break false,
                }
            }
            let is_deleted = self.delete_if_finished(db, &hook, now)?;
            deleted_early += u64::from(is_deleted && is_early);
            match hook.seq <= swept {
                true => _ = execute(db, "DELETE FROM revisits WHERE hook = ?1", [hook.seq])?,
                false => swept = hook.seq,
            }
            if Instant::now() >= deadline {
                break true;
            }
        };
        if swept != self.swept {
            execute(db, "UPDATE retention SET swept = ?1", [swept])?;
        }
        transaction.commit()?;
        self.swept = swept;
        counter!("ankusa_store_deleted_early_total").increment(deleted_early);
        if deleted_early > 0 && self.early_deletions.due().is_some() {
            tracing::warn!("deleting delivered hooks before store.keep has passed: {cause}");
        }
        Ok(is_more)
    }

    /// Why hooks must be deleted early, if they must.
    fn pressure(&self, db: &Connection) -> rusqlite::Result<Option<&'static str>> {
        if self.is_disk_low {
            return Ok(Some("the disk is nearly full"));
        }
        // Forged requests must not shorten the retention of hooks.
        let mut usage =
            db.prepare_cached("SELECT bytes FROM quarantine_usage WHERE source = ''")?;
        let quarantined: i64 = usage.query_row([], |row| row.get("bytes"))?;
        let used = used_bytes(db)?.saturating_sub(quarantined as u64);
        Ok((used > self.keep_bytes).then_some("the store exceeds store.keep_bytes"))
    }

    /// Returns whether the hook was deleted.
    fn delete_if_finished(
        &self,
        db: &Connection,
        hook: &Candidate,
        now: i64,
    ) -> rusqlite::Result<bool> {
        let (mut finished_at, mut was_discarded) = (hook.kept_at, false);
        let mut deliveries =
            db.prepare_cached("SELECT state, due FROM deliveries WHERE hook = ?1")?;
        let mut rows = deliveries.query([hook.seq])?;
        while let Some(row) = rows.next()? {
            let state: i64 = row.get("state")?;
            if state == Pending as i64 || state == Dead as i64 {
                return Ok(false);
            }
            was_discarded |= state == Discarded as i64;
            finished_at = finished_at.max(row.get("due")?);
        }
        // A message in a queue may still refer to the body, however early or late the hook goes.
        let body_expires = finished_at.saturating_add(self.keep_ms).max(now);
        let sql =
            "UPDATE claims SET gone_at = ?2 WHERE hook = (SELECT id FROM hooks WHERE seq = ?1)";
        execute(db, sql, params![hook.seq, body_expires])?;
        if was_discarded {
            // The event was never delivered, so its sender may send it again.
            let sql = "DELETE FROM repeats WHERE (tenant, source, key, hook) = (
                           SELECT coalesce(tenant, 'default'), source,
                               iif(json_valid(request), request ->> 'dedupe_key', NULL), id
                           FROM hooks WHERE seq = ?1)";
            execute(db, sql, [hook.seq])?;
        }
        execute(db, "DELETE FROM deliveries WHERE hook = ?1", [hook.seq])?;
        execute(db, "DELETE FROM failures WHERE hook = ?1", [hook.seq])?;
        execute(db, "DELETE FROM hooks WHERE seq = ?1", [hook.seq])?;
        Ok(true)
    }
}

/// The oldest hook that needs to be examined.
fn next_candidate(db: &Connection, swept: i64) -> rusqlite::Result<Option<Candidate>> {
    let sql =
        "SELECT next.seq, coalesce((SELECT kept_at FROM hooks WHERE seq = next.seq), 0) AS kept_at
               FROM (SELECT coalesce(
                   (SELECT min(hook) FROM revisits),
                   (SELECT min(seq) FROM hooks WHERE seq > ?1)) AS seq) next
               WHERE next.seq IS NOT NULL";
    let candidate = db.prepare_cached(sql)?.query_row([swept], |row| {
        Ok(Candidate {
            seq: row.get("seq")?,
            kept_at: row.get("kept_at")?,
        })
    });
    candidate.optional()
}

/// Deletes dedupe keys for one step. Returns whether more may have expired.
pub(super) fn delete_keys(db: &Connection, now: i64) -> rusqlite::Result<bool> {
    let deadline = Instant::now() + STEP_TIME;
    // One key at a time: for `(…) IN (SELECT …)`, SQLite scans the whole table.
    let sql = "DELETE FROM repeats WHERE (tenant, source, key) = (
                   SELECT tenant, source, key FROM repeats WHERE expires <= ?1 LIMIT 1)";
    let transaction = db.unchecked_transaction()?;
    loop {
        let is_more = execute(db, sql, [now])? > 0;
        if !is_more || Instant::now() >= deadline {
            transaction.commit()?;
            return Ok(is_more);
        }
    }
}

/// Deletes quarantined requests for one step. Returns whether more may have expired.
pub(super) fn delete_quarantined(db: &Connection, now: i64) -> rusqlite::Result<bool> {
    Ok(quarantine::record_expired(&run(
        db,
        &quarantine::expire(now),
    )?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::super::open;
    use super::*;

    /// The SQLite instructions needed to delete one hook and its key, which lie between `count` old
    /// dead letters and `count` young hooks, after a restart.
    fn cost_of_one_expiry(count: i64) -> u64 {
        let mut db = open::read_write(None).unwrap();
        db.execute_batch(&format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i <= 2 * {count})
             INSERT INTO hooks SELECT i, randomblob(16), i, 'github', NULL, '', x'' FROM n;
             INSERT INTO repeats SELECT 'default', source, seq, id, kept_at FROM hooks;
             INSERT INTO deliveries(hook, sink, tenant, state, due)
             SELECT seq, 'main', '', iif(seq <= {count}, 2, 1), seq FROM hooks"
        ))
        .unwrap();
        let settings = Settings {
            keep: Duration::ZERO,
            ..Settings::default()
        };
        let sweep = |db: &Connection, now| {
            let mut retention = Retention::new(db, &settings).unwrap();
            while retention.delete_hooks(db, now).unwrap() {}
            while delete_keys(db, now).unwrap() {}
        };
        sweep(&db, count);
        let instructions = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&instructions);
        let count_one = move || counter.fetch_add(1, Ordering::Relaxed) == u64::MAX;
        db.progress_handler(1, Some(count_one)).unwrap();
        sweep(&db, count + 1);
        let cost = instructions.load(Ordering::Relaxed);
        let left = db.query_row("SELECT count(*) FROM hooks", [], |row| row.get::<_, i64>(0));
        assert_eq!(left.unwrap(), 2 * count);
        cost
    }

    #[tokio::test(start_paused = true)]
    async fn the_cost_of_a_sweep_does_not_depend_on_the_size_of_the_store() {
        assert_eq!(cost_of_one_expiry(5_000), cost_of_one_expiry(50));
    }
}
