//! The quarantine. Triggers maintain `quarantine_usage`, whose empty source has the totals.

use async_trait::async_trait;
use dispatch_api::message::EnvelopeId;
use metrics::{counter, gauge};

use super::{Storage, delete_batches};
use crate::database::filter::and;
use crate::database::{Row, Statement, Value, list, values};
use crate::model::{
    Filter, Order, Page, QuarantineDeleted, QuarantineEntry, QuarantineLimits, QuarantineUsage,
    Quarantined, QuarantinedRequest, Result,
};
use crate::store::backend::Quarantine;
use crate::tenant::sql::hook_tenant;

/// Small, because each entry may have megabytes.
const EXPIRY_BATCH: usize = 16;
const ENTRY_COLUMNS: &str = "seq, id, source, tenant, received_at, reason, length(body) AS size";

#[async_trait]
impl<D: Storage> Quarantine for D {
    async fn list_quarantined(
        &self,
        filter: &Filter,
        order: Order,
        after: Option<i64>,
        limit: usize,
    ) -> Result<Page<QuarantineEntry, i64>> {
        let rows = self.read(select(filter, order, after, limit)).await?;
        let last = rows.last().filter(|_| rows.len() == limit);
        Ok(Page {
            entries: rows.iter().map(decode).collect::<Result<_>>()?,
            next: last.map(|row| row.get("seq")).transpose()?,
        })
    }

    async fn quarantined(&self, id: EnvelopeId) -> Result<Option<QuarantinedRequest>> {
        let sql = format!("SELECT {ENTRY_COLUMNS}, head, body FROM quarantine WHERE id = $1");
        let Some(row) = self.read(Statement::new(sql, values![id])).await?.pop() else {
            return Ok(None);
        };
        Ok(Some(QuarantinedRequest {
            entry: decode(&row)?,
            head: row.get("head")?,
            body: row.get::<Vec<u8>>("body")?.into(),
        }))
    }

    async fn set_quarantine_reason(&self, id: EnvelopeId, reason: &str) -> Result<()> {
        let sql = "UPDATE quarantine SET reason = $2 WHERE id = $1";
        self.write(Statement::new(sql, values![id, reason]))
            .await
            .map(drop)
    }

    async fn delete_quarantined(&self, filter: &Filter, limit: usize) -> Result<QuarantineDeleted> {
        let rows = self
            .read(select(filter, Order::OldestFirst, None, limit))
            .await?;
        let mut total = QuarantineDeleted::default();
        for batch in delete_batches(&rows)? {
            let sql = format!(
                "DELETE FROM quarantine WHERE seq IN ({}) RETURNING bytes",
                list(batch)
            );
            for row in self.write(Statement::new(sql, Vec::new())).await? {
                total.deleted += 1;
                total.bytes += row.get::<i64>("bytes")? as u64;
            }
        }
        Ok(total)
    }

    async fn quarantine_usage(&self) -> Result<Vec<QuarantineUsage>> {
        let sql = "SELECT * FROM quarantine_usage WHERE source <> '' ORDER BY source";
        let rows = self.read(Statement::new(sql, Vec::new())).await?;
        let usage = rows.iter().map(|row| {
            Ok(QuarantineUsage {
                source_id: row.get("source")?,
                entries: row.get("entries")?,
                bytes: row.get("bytes")?,
            })
        });
        usage.collect()
    }
}

/// Stores a request if it fits within the limits. The second half of a shared source's space is
/// reserved for the tenants that have at most a quarter of what is still free.
pub(in crate::store) async fn insert<D: Storage>(
    db: &D,
    request: QuarantinedRequest,
    limits: &QuarantineLimits,
) -> Result<Quarantined> {
    let lock = format!(
        "SELECT 1 FROM quarantine_usage WHERE source = '' {}",
        D::FOR_UPDATE
    );
    let insert = format!("
        INSERT INTO quarantine(id, source, tenant, received_at, expires, reason, bytes, head, body)
        SELECT $1, $2, $3, $4, $5, $6, $7, $8, $9
        FROM quarantine_usage total LEFT JOIN quarantine_usage own ON own.source = $2
        WHERE total.source = ''
            AND total.bytes + $7 <= $10
            AND total.entries < $11
            AND coalesce(own.bytes, 0) + $7 <= $12
            AND coalesce(own.entries, 0) < $13
            AND (coalesce(own.bytes, 0) + $7 <= $14 OR NOT EXISTS(
                SELECT 1 FROM quarantine_shares share
                WHERE share.source = $2 AND share.tenant = {tenant} AND share.bytes * 4 > $12 - own.bytes))
        RETURNING seq", tenant = hook_tenant("$3"));

    let limit = |limit: u64| i64::try_from(limit).unwrap_or(i64::MAX);
    let keep_ms = i64::try_from(limits.keep.as_millis()).unwrap_or(i64::MAX);
    let unreserved = limits.max_source_bytes >> u32::from(limits.is_shared);
    let bytes = request.stored_bytes();
    let QuarantinedRequest { entry, head, body } = request;
    let values = values![
        entry.id,
        entry.source_id,
        entry.tenant_id,
        entry.received_at,
        db.now().saturating_add(keep_ms),
        entry.reason,
        bytes,
        head,
        Value::Blob(body.into()),
        limit(limits.max_bytes),
        limit(limits.max_entries),
        limit(limits.max_source_bytes),
        limit(limits.max_source_entries),
        limit(unreserved),
    ];

    let statements = vec![
        Statement::new(lock, Vec::new()),
        Statement::new(insert, values),
    ];
    Ok(match db.write_all(statements).await?[1].is_empty() {
        true => Quarantined::Full,
        false => Quarantined::Stored,
    })
}

/// Deletes one batch of expired entries.
pub(in crate::store) fn expire(now: i64) -> Statement {
    let sql = "DELETE FROM quarantine
               WHERE seq IN (SELECT seq FROM quarantine WHERE expires <= $1 ORDER BY expires LIMIT $2)
               RETURNING seq";
    Statement::new(sql, values![now, EXPIRY_BATCH as i64])
}

/// Takes the result of [`expire`]. Returns whether more may have expired.
pub(in crate::store) fn record_expired(rows: &[Row]) -> bool {
    counter!("ankusa_quarantine_expired_total").increment(rows.len() as u64);
    rows.len() == EXPIRY_BATCH
}

pub(in crate::store) fn totals() -> Statement {
    let sql = "SELECT entries, bytes FROM quarantine_usage WHERE source = ''";
    Statement::new(sql, Vec::new())
}

/// Takes the result of [`totals`].
pub(in crate::store) fn record_totals(rows: &[Row]) -> Result<()> {
    if let Some(row) = rows.first() {
        gauge!("ankusa_quarantine_entries").set(row.get::<i64>("entries")? as f64);
        gauge!("ankusa_quarantine_bytes").set(row.get::<i64>("bytes")? as f64);
    }
    Ok(())
}

pub(super) async fn count(db: &impl Storage, filter: &Filter) -> Result<i64> {
    let mut values = Vec::new();
    let from = format!("quarantine WHERE true{}", matches(filter, &mut values));
    crate::database::count(db, &from, values, isize::MAX as usize).await
}

fn matches(filter: &Filter, values: &mut Vec<Value>) -> String {
    let of_tenant = format!("{} = ?", hook_tenant("tenant"));
    [
        and(values, "id = ?", filter.id),
        and(values, "source = ?", filter.source_id.as_deref()),
        and(values, &of_tenant, filter.tenant.as_deref()),
        and(values, "received_at > ?", filter.quarantined_after),
        and(values, "received_at <= ?", filter.cutoff.map(|it| it.at)),
        and(values, "received_at >= ?", filter.since),
        and(values, "received_at <= ?", filter.until),
    ]
    .concat()
}

fn select(filter: &Filter, order: Order, after: Option<i64>, limit: usize) -> Statement {
    let (is_after, direction) = match order {
        Order::OldestFirst => ("seq > ?", "ASC"),
        Order::NewestFirst => ("seq < ?", "DESC"),
    };
    let mut values = values![i64::try_from(limit).unwrap_or(i64::MAX)];
    let conditions = matches(filter, &mut values) + &and(&mut values, is_after, after);
    let sql = format!(
        "SELECT {ENTRY_COLUMNS} FROM quarantine WHERE true{conditions} ORDER BY seq {direction} LIMIT $1"
    );
    Statement::new(sql, values)
}

fn decode(row: &Row) -> Result<QuarantineEntry> {
    Ok(QuarantineEntry {
        id: row.get("id")?,
        source_id: row.get("source")?,
        tenant_id: row.get("tenant")?,
        received_at: row.get("received_at")?,
        reason: row.get("reason")?,
        size: row.get("size")?,
    })
}
