//! Deletes expired hooks and dedupe keys, at a cost proportional to what has expired.
//!
//! A durable cursor passes each hook once, in acceptance order, and stops at the first that has not
//! expired. A hook with a pending delivery or a dead letter stays behind the cursor. It is not read
//! again until one of its deliveries finishes, which enters it in `revisits`. So does the expiry of
//! an entry in the ledger, which protects its hook until then.
//!
//! An early deletion spares the hooks without deliveries by entering them in the ledger. It takes
//! the hooks that only the ledger protects when no others are left.

use std::ops::Range;
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use metrics::counter;
use rusqlite::{Connection, OptionalExtension as _, params};
use tokio::time::Instant;

use super::dedupe;
use super::open::used_bytes;
use super::statements::{execute, run};
use crate::model::DeliveryState::{Delivered, Discarded};
use crate::model::Origin;
use crate::store::backlog::BacklogSizes;
use crate::store::sql::quarantine;
use crate::store::{Counts, Settings};

/// How long one transaction deletes. Ingest waits meanwhile.
const STEP_TIME: Duration = Duration::from_millis(3);
/// The most hooks that one statement deletes, and the size that ends a batch sooner.
const BATCH_HOOKS: u64 = 128;
const BATCH_BYTES: u64 = 1 << 20;

pub(super) struct Retention {
    keep_ms: i64,
    keep_bytes: u64,
    /// `keep_bytes`, or more beside a large backlog.
    size_limit: u64,
    /// Delivered hooks are deleted regardless of their age.
    pub(super) is_disk_low: bool,
    /// The cursor: every hook up to this one has been examined.
    swept: i64,
    /// The times that the clock has skipped in this run, oldest first. They age no hook.
    skipped: Vec<Range<i64>>,
    early_deletions: RateLimitedLog,
}

/// The hooks with `after < seq <= last`.
#[derive(Clone, Copy)]
struct Batch {
    after: i64,
    last: i64,
    /// Why they go before their time, if they do.
    pressure: Option<Pressure>,
}

#[derive(Clone, Copy)]
struct Pressure {
    cause: &'static str,
    excess_bytes: u64,
}

impl Retention {
    pub(super) fn new(db: &Connection, settings: &Settings) -> rusqlite::Result<Self> {
        Ok(Self {
            keep_ms: i64::try_from(settings.keep.as_millis()).unwrap_or(i64::MAX),
            keep_bytes: settings.keep_bytes,
            size_limit: settings.keep_bytes,
            is_disk_low: false,
            swept: db.query_row("SELECT swept FROM retention", [], |row| row.get("swept"))?,
            skipped: Vec::new(),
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

    pub(super) fn allow_for_backlog(
        &mut self,
        db: &Connection,
        backlog: &BacklogSizes,
        counts: Counts,
    ) -> rusqlite::Result<()> {
        self.size_limit = backlog.size_limit(self.keep_bytes, hook_bytes(db)?, counts);
        Ok(())
    }

    pub(super) fn discount(&mut self, skipped: Range<i64>) {
        let expired_until = self.expired_until(skipped.start);
        self.skipped.retain(|old| old.end > expired_until);
        self.skipped.push(skipped);
    }

    fn expired_until(&self, now: i64) -> i64 {
        let mut until = now.saturating_sub(self.keep_ms);
        for skipped in self.skipped.iter().rev() {
            if until < skipped.end {
                until = until.saturating_sub(skipped.end - skipped.start);
            }
        }
        until
    }

    /// Deletes hooks for one step. Returns whether more may have expired.
    pub(super) fn delete_hooks(&mut self, db: &Connection, now: i64) -> rusqlite::Result<bool> {
        let deadline = Instant::now() + STEP_TIME;
        let expired_until = self.expired_until(now);
        let transaction = db.unchecked_transaction()?;
        let mut swept = self.swept;
        let (mut deleted_early, mut cause) = (0, "");
        let has_more_entries = self.expire_ledger(db, expired_until)?;

        let is_more = loop {
            let Some(batch) = self.next_batch(db, swept, expired_until)? else {
                let Some(pressure) = self.pressure(db)? else {
                    break has_more_entries;
                };
                if !self.evict_rerouted(db, now)? {
                    break has_more_entries;
                }
                (deleted_early, cause) = (deleted_early + 1, pressure.cause);
                match Instant::now() >= deadline {
                    true => break true,
                    false => continue,
                }
            };

            if batch.pressure.is_some() {
                spare_filtered(db, batch)?;
            }
            let age = age_of(db, batch.last, now)?;
            let deleted = self.delete_finished(db, batch, now)?;
            if let Some(pressure) = batch.pressure.filter(|_| deleted > 0) {
                record_eviction(db, false, age, now)?;
                deleted_early += deleted;
                cause = pressure.cause;
            }

            match batch.last <= swept {
                true => _ = execute(db, "DELETE FROM revisits WHERE hook = ?1", [batch.last])?,
                false => swept = batch.last,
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
            tracing::warn!("deleting hooks before store.keep has passed: {cause}");
        }
        Ok(is_more)
    }

    /// Deletes some expired entries of the ledger. Returns whether there may be more.
    fn expire_ledger(&self, db: &Connection, expired_until: i64) -> rusqlite::Result<bool> {
        let mut select =
            db.prepare_cached("SELECT hook FROM reroutes WHERE at <= ?1 ORDER BY at LIMIT ?2")?;
        let hooks = select.query_map(params![expired_until, BATCH_HOOKS as i64], |row| {
            row.get("hook")
        })?;
        let hooks: Vec<i64> = hooks.collect::<rusqlite::Result<_>>()?;
        for hook in &hooks {
            execute(
                db,
                "DELETE FROM reroutes WHERE hook = ?1 AND at <= ?2",
                [*hook, expired_until],
            )?;
            self.released(db, *hook)?;
        }
        Ok(hooks.len() as u64 == BATCH_HOOKS)
    }

    /// Deletes the finished hook with the oldest entry in the ledger. Returns whether there was one.
    fn evict_rerouted(&self, db: &Connection, now: i64) -> rusqlite::Result<bool> {
        let mut select = db.prepare_cached(
            "SELECT hook, NOT EXISTS(SELECT 1 FROM deliveries d WHERE d.hook = r.hook AND +state = ?1) FROM reroutes r
             WHERE NOT EXISTS(SELECT 1 FROM deliveries d WHERE d.hook = r.hook AND +state NOT IN (?1, ?2))
             ORDER BY at LIMIT 1",
        )?;
        let oldest = select.query_row([Delivered as i64, Discarded as i64], |row| {
            <(i64, bool)>::try_from(row)
        });
        let Some((hook, is_undelivered)) = oldest.optional()? else {
            return Ok(false);
        };

        if is_undelivered {
            // Only its sender can still recover it.
            dedupe::release(db, hook)?;
        }
        record_eviction(db, is_undelivered, age_of(db, hook, now)?, now)?;
        execute(db, "DELETE FROM reroutes WHERE hook = ?1", [hook])?;
        self.delete_range(db, hook - 1, hook, now)?;
        Ok(true)
    }

    /// The oldest hooks to examine: one from `revisits`, or some that follow the cursor.
    fn next_batch(
        &self,
        db: &Connection,
        swept: i64,
        expired_until: i64,
    ) -> rusqlite::Result<Option<Batch>> {
        let mut revisits = db.prepare_cached("SELECT min(hook) FROM revisits")?;
        let revisit: Option<i64> = revisits.query_row([], |row| row.get(0))?;
        let after = revisit.map_or(swept, |hook| hook - 1);
        let mut batch = Batch {
            after,
            last: revisit.unwrap_or(after),
            pressure: None,
        };

        let mut hooks = db.prepare_cached(
            "SELECT seq, kept_at, octet_length(request) + octet_length(body) FROM hooks
             WHERE seq > ?1 AND seq <= ?2 ORDER BY seq",
        )?;
        let mut rows = hooks.query([after, revisit.unwrap_or(i64::MAX)])?;
        let (mut count, mut bytes, mut max_bytes) = (0, 0, BATCH_BYTES);
        while count < BATCH_HOOKS
            && bytes < max_bytes
            && let Some(row) = rows.next()?
        {
            let (seq, kept_at, size): (i64, i64, u32) = row.try_into()?;
            if kept_at > expired_until && batch.pressure.is_none() {
                if count > 0 {
                    break;
                }
                let Some(pressure) = self.pressure(db)? else {
                    return Ok(None);
                };
                batch.pressure = Some(pressure);
                // With its deliveries and indexes, a hook frees up to about twice its size.
                max_bytes = max_bytes.min(pressure.excess_bytes / 2);
            }

            batch.last = seq;
            count += 1;
            bytes += u64::from(size);
        }
        Ok((batch.last > after).then_some(batch))
    }

    /// Why hooks must be deleted early, if they must.
    fn pressure(&self, db: &Connection) -> rusqlite::Result<Option<Pressure>> {
        if self.is_disk_low {
            return Ok(Some(Pressure {
                cause: "the disk is nearly full",
                excess_bytes: u64::MAX,
            }));
        }
        let used = hook_bytes(db)?;
        Ok((used > self.size_limit).then(|| Pressure {
            cause: "the store exceeds store.keep_bytes",
            excess_bytes: used - self.size_limit,
        }))
    }

    /// Deletes the hooks that have no pending delivery, dead letter or entry in the ledger. Returns how many.
    fn delete_finished(&self, db: &Connection, batch: Batch, now: i64) -> rusqlite::Result<u64> {
        let mut select = db.prepare_cached(
            "SELECT hook, min(is_finished) FROM (
                 SELECT hook, state = ?4 AS is_finished FROM deliveries WHERE hook > ?1 AND hook <= ?2 AND state <> ?3
                 UNION ALL SELECT hook, 0 FROM reroutes WHERE hook > ?1 AND hook <= ?2
                 UNION ALL SELECT seq, 1 FROM hooks
                     WHERE seq > ?1 AND seq <= ?2 AND NOT EXISTS(SELECT 1 FROM deliveries WHERE hook = seq AND origin <> ?5))
             GROUP BY hook ORDER BY hook",
        )?;
        let values = [
            batch.after,
            batch.last,
            Delivered as i64,
            Discarded as i64,
            Origin::Directed as i64,
        ];
        let undelivered = select.query_map(values, |row| <(i64, bool)>::try_from(row))?;

        let (mut after, mut deleted) = (batch.after, 0);
        for (hook, is_finished) in undelivered.collect::<rusqlite::Result<Vec<_>>>()? {
            if is_finished {
                // The event was filtered or discarded, so its sender may send it again.
                dedupe::release(db, hook)?;
            } else {
                deleted += self.delete_range(db, after, hook - 1, now)?;
                after = hook;
            }
        }
        Ok(deleted + self.delete_range(db, after, batch.last, now)?)
    }

    fn delete_range(
        &self,
        db: &Connection,
        after: i64,
        last: i64,
        now: i64,
    ) -> rusqlite::Result<u64> {
        if after == last {
            return Ok(0);
        }

        // A message in a queue may still refer to the body, however early or late the hook goes.
        // The cast saturates.
        let sql = "UPDATE claims SET gone_at = max(?3, CAST(?4 + (
                       SELECT max(h.kept_at, coalesce(max(due), 0)) FROM deliveries d WHERE d.hook = h.seq
                   ) AS INTEGER))
                   FROM hooks h WHERE h.seq > ?1 AND h.seq <= ?2 AND claims.hook = +h.id";
        execute(db, sql, params![after, last, now, self.keep_ms])?;

        let range = [after, last];
        execute(
            db,
            "DELETE FROM deliveries WHERE hook > ?1 AND hook <= ?2",
            range,
        )?;
        execute(
            db,
            "DELETE FROM failures WHERE hook > ?1 AND hook <= ?2",
            range,
        )?;
        execute(db, "DELETE FROM hooks WHERE seq > ?1 AND seq <= ?2", range).map(i64::cast_unsigned)
    }
}

/// The size of the store without the quarantine: forged requests must not shorten retention.
fn hook_bytes(db: &Connection) -> rusqlite::Result<u64> {
    let mut usage = db.prepare_cached("SELECT bytes FROM quarantine_usage WHERE source = ''")?;
    let quarantined: i64 = usage.query_row([], |row| row.get("bytes"))?;
    Ok(used_bytes(db)?.saturating_sub(quarantined as u64))
}

/// Enters the hooks that were routed to no sink in the ledger, unless they are there.
fn spare_filtered(db: &Connection, batch: Batch) -> rusqlite::Result<()> {
    let sql = "INSERT INTO reroutes(hook, sink, at, successors) SELECT seq, '', kept_at, '[]' FROM hooks
               WHERE seq > ?1 AND seq <= ?2 AND NOT EXISTS(SELECT 1 FROM deliveries WHERE hook = seq AND origin <> ?3)
                   AND NOT EXISTS(SELECT 1 FROM reroutes WHERE hook = seq)";
    execute(db, sql, [batch.after, batch.last, Origin::Directed as i64]).map(drop)
}

fn age_of(db: &Connection, hook: i64, now: i64) -> rusqlite::Result<i64> {
    let mut select = db.prepare_cached("SELECT kept_at FROM hooks WHERE seq = ?1")?;
    let kept_at = select
        .query_row([hook], |row| row.get("kept_at"))
        .optional()?;
    Ok(now - kept_at.unwrap_or(now))
}

fn record_eviction(
    db: &Connection,
    is_undelivered: bool,
    age_ms: i64,
    now: i64,
) -> rusqlite::Result<()> {
    let sql = "INSERT OR REPLACE INTO evictions VALUES(?1, ?2, ?3)";
    execute(db, sql, params![is_undelivered, now, age_ms]).map(drop)
}

/// Deletes dedupe keys for one step. Returns whether more may have expired.
pub(super) fn delete_keys(db: &Connection, now: i64) -> rusqlite::Result<bool> {
    let deadline = Instant::now() + STEP_TIME;
    let transaction = db.unchecked_transaction()?;
    loop {
        let is_more = dedupe::expire(db, now)?;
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
    ///
    /// The ids are not random, because a search for the last key of an index takes one instruction less.
    fn cost_of_one_expiry(count: i64) -> u64 {
        let mut db = open::read_write(None).unwrap();
        db.execute_batch(&format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i <= 2 * {count})
             INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body) SELECT i, CAST(printf('%016d', i) AS BLOB), i, 'github', NULL, '', x'' FROM n;
             INSERT INTO repeats SELECT 'default', source, seq, id, kept_at FROM hooks;
             INSERT INTO dedupe_keys SELECT seq, 'default', source, -seq, id, kept_at FROM hooks;
             INSERT INTO claims SELECT seq, id, '', NULL FROM hooks;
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
