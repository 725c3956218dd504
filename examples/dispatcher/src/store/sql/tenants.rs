//! The record of a tenant in `ended_tenants`, and the changes of its owner and state.
//!
//! # Deleted tenants
//!
//! Deleting a tenant through the API ends its *life*. Its name is then rejected until an operator
//! reuses it (`reload/names.rs`). That starts another life, whether the API or the configuration file
//! defines the new tenant, which inherits no hooks, event ids, quota usage or pauses.
//!
//! A tenant's tokens see only its own life in hooks, dead letters, the
//! quarantine, replays, outages, rejections, charts and claim-check bodies. Tokens for all tenants
//! see every life, but a request that names a tenant selects one (`admin/routes/selection.rs`).
//!
//! Hooks that arrive before the name is reused belong to the deleted tenant. Those that are still
//! pending when it is reused are dead-lettered, which an API write and its dry run report. Only
//! `replay --to` sends a deleted tenant's hooks, and its quarantined requests are never released.
//! A replay ends when the name is reused, and its pending deliveries are dead-lettered too.
//! Its consumers can fetch their claim-check bodies until the name is reused.
//!
//! A hook belongs to a life by its sequence number, which an enqueued hook gets only when it leaves the
//! inbox. A name is therefore not reused while the inbox, or an open transaction, may have its hooks.
//!
//! A tenant that was removed from the configuration file, or was never declared, lives until it is
//! deleted. If it is defined again before that, it is the same tenant.
//!
//! # Changes of owner
//!
//! Only the API can end a tenant that the API created. If the active configuration file sets that
//! tenant's sinks, the stored definition is emptied and never applies again. If a later file drops
//! the tenant, the tenant is broken: its hooks are accepted, and stay pending until the API sets
//! its sinks again.

use async_trait::async_trait;

use super::erase::delete_dedupe_keys;
use super::queues::sinks_with_backlog;
use super::{Storage, encryption};
use crate::database::{Row, Statement, values};
use crate::model::DeliveryState::Pending;
use crate::model::{ConfigKey, Cutoff, Erasure, ErasureStage, Result, SinkId};
use crate::store::backend::Tenants;
use crate::tenant::sql::lane_tenant;

/// Whether no new tenant has the name `$1` of a deleted one.
const IS_VACANT: &str = "NOT EXISTS(
    SELECT 1 FROM ended_tenants WHERE tenant = $1 AND reused_epoch = epoch
    UNION ALL SELECT 1 FROM tenants WHERE tenant = $1
    UNION ALL SELECT 1 FROM sources WHERE tenant = $1)";

#[async_trait]
impl<D: Storage> Tenants for D {
    async fn delete_tenant(&self, tenant: &str) -> Result<bool> {
        delete(self, tenant, None).await
    }

    async fn complete_deletion(&self, tenant: &str, is_erased: bool) -> Result<()> {
        let mut statements = vec![encryption::lock::<D>()];
        statements.extend(end_if(self, tenant, IS_VACANT));
        statements.extend(is_erased.then(|| record_erasure(tenant)));
        self.write_all(statements).await.map(drop)
    }

    async fn exact_time(&self) -> Result<i64> {
        let sql = format!("SELECT {} AS time", D::EXACT_TIME.replace("{now}", "$1"));
        let rows = self.read(Statement::new(sql, values![self.now()])).await?;
        rows[0].get("time")
    }

    async fn end_tenant(&self, tenant: &str) -> Result<()> {
        let statements = [vec![encryption::lock::<D>()], end(self, tenant)];
        self.write_all(statements.concat()).await.map(drop)
    }

    async fn reuse_name(&self, tenant: &str) -> Result<()> {
        let mark = "UPDATE ended_tenants SET reused_epoch = epoch WHERE tenant = $1";
        let mark = Statement::new(mark, values![tenant]);
        // They dead-letter the backlog, which no claim would find during a pause or a backoff.
        let transfers = format!(
            "{} INSERT INTO transfers(sink, tenant, is_ordered, is_from_file, revision, began_at, epoch)
             SELECT s.name, e.tenant, 0, 0, 0, e.at, e.epoch FROM sinks s, ended_tenants e
             WHERE e.tenant = $1 AND (
                 SELECT 1 FROM deliveries d WHERE d.state = {Pending} AND d.sink = s.name AND d.tenant = $1 LIMIT 1) = 1",
            sinks_with_backlog()
        );
        let transfers = Statement::new(transfers, values![tenant]);
        let statements = [
            vec![encryption::lock::<D>()],
            end(self, tenant),
            vec![mark, transfers],
        ];
        self.write_all(statements.concat()).await.map(drop)
    }

    async fn is_name_reused(&self, tenant: &str) -> Result<bool> {
        let sql = "SELECT 1 FROM ended_tenants WHERE tenant = $1 AND reused_epoch = epoch";
        let rows = self.read(Statement::new(sql, values![tenant])).await?;
        Ok(!rows.is_empty())
    }

    async fn delete_overridden(&self, tenant: &str, epoch: i64) -> Result<bool> {
        let sql = "UPDATE tenants SET spec = $3
                   WHERE tenant = $1 AND (SELECT key_id FROM encryption) = $4
                       AND EXISTS(SELECT 1 FROM routes WHERE kind = 'tenant' AND id = $1 AND epoch <= $2)
                   RETURNING tenant";
        let (key, key_id) = (
            ConfigKey::tenant(tenant),
            encryption::key_for_writing(self).await?,
        );
        let empty = self
            .secrets_keys()
            .encrypt(&key_id, &key, "{}".to_owned())?;
        let clear = Statement::new(sql, values![tenant, epoch, empty, key_id]);
        let results = self.write_all(vec![encryption::lock::<D>(), clear]).await?;
        Ok(!results[1].is_empty())
    }

    async fn pending_by_sink(&self, tenant: &str, limit: i64) -> Result<Vec<(SinkId, i64)>> {
        let sinks = sinks_with_backlog();
        let sql = format!(
            "{sinks}
             SELECT name, (
                 SELECT count(*) FROM (
                     SELECT 1 FROM deliveries d
                     WHERE d.state = {Pending} AND d.sink = s.name AND d.tenant = $1
                     LIMIT $2) lane) AS count
             FROM sinks s WHERE name IS NOT NULL"
        );

        let mut counts = Vec::new();
        for row in self
            .read(Statement::new(sql, values![tenant, limit]))
            .await?
        {
            match row.get("count")? {
                0 => {}
                count => counts.push((row.get("name")?, count)),
            }
        }
        Ok(counts)
    }

    async fn begin_erasure(&self, tenant: &str) -> Result<()> {
        let record = Some(record_erasure(tenant));
        delete(self, tenant, record).await.map(drop)
    }

    async fn unfinished_erasures(&self) -> Result<Vec<Erasure>> {
        let sql = "SELECT tenant, erased_hook, erased_at, erasure_stage, erasure_error
                   FROM ended_tenants WHERE erasure_stage <> 0 ORDER BY tenant";
        let rows = self.read(Statement::new(sql, Vec::new())).await?;
        rows.iter().map(decode_erasure).collect()
    }

    async fn update_erasure(&self, erasure: &Erasure) -> Result<()> {
        let sql = "UPDATE ended_tenants SET erasure_stage = $4, erasure_error = $5
                   WHERE tenant = $1 AND erased_hook = $2 AND erased_at = $3 AND erasure_stage <> 0";
        let Cutoff { last_hook, at } = erasure.cutoff;
        let (stage, error) = (erasure.stage as i64, erasure.error.as_deref());
        let values = values![&*erasure.tenant, last_hook, at, stage, error];
        self.write(Statement::new(sql, values)).await.map(drop)
    }

    async fn remove_remnants(&self) -> Result<()> {
        self.scrub().await
    }
}

/// Deletes a tenant and its sources, ends it, and runs `then`, in one transaction.
async fn delete<D: Storage>(db: &D, tenant: &str, then: Option<Statement>) -> Result<bool> {
    // Leaves few of them to the transaction.
    delete_dedupe_keys(db, tenant).await?;
    let delete = |table| {
        let sql = format!("DELETE FROM {table} WHERE tenant = $1 RETURNING tenant");
        Statement::new(sql, values![tenant])
    };
    let mut statements = vec![
        encryption::lock::<D>(),
        delete("tenants"),
        delete("sources"),
    ];
    statements.extend(end(db, tenant).into_iter().chain(then));
    let results = db.write_all(statements).await?;
    Ok(results[1..=2].iter().any(|rows| !rows.is_empty()))
}

/// Records that the hooks up to the end of a tenant must be erased, unless it has a successor.
fn record_erasure(tenant: &str) -> Statement {
    let sql = format!(
        "UPDATE ended_tenants
         SET erased_hook = last_hook, erased_at = at, erasure_stage = $2, erasure_error = NULL
         WHERE tenant = $1 AND {IS_VACANT}"
    );
    Statement::new(sql, values![tenant, ErasureStage::Rows as i64])
}

/// Ends a tenant: its hooks so far no longer count toward its backlog, or belong to a later tenant
/// with its name. The caller holds the lock of `encryption`.
fn end<D: Storage>(db: &D, tenant: &str) -> Vec<Statement> {
    end_if(db, tenant, "true")
}

/// An earlier end is moved only if the condition holds.
fn end_if<D: Storage>(db: &D, tenant: &str, condition: &str) -> Vec<Statement> {
    let latest = "FROM route_log ORDER BY epoch DESC LIMIT 1";
    let append = format!(
        "INSERT INTO route_log(epoch, nonce, author)
         VALUES(coalesce((SELECT epoch {latest}), 0) + 1, $1, coalesce((SELECT author {latest}), 0))"
    );
    let end = format!(
        "INSERT INTO ended_tenants AS e(tenant, last_hook, at, epoch) VALUES($1, {}, {}, (SELECT epoch {latest}))
         ON CONFLICT(tenant) DO UPDATE SET last_hook = {}(e.last_hook, excluded.last_hook), at = excluded.at, epoch = excluded.epoch
         WHERE {condition}",
        D::LAST_HOOK,
        D::EXACT_TIME.replace("{now}", "$2"),
        D::GREATEST,
    );
    let reset = format!(
        "DELETE FROM backlog_bytes WHERE {} = $1 AND {condition}",
        lane_tenant("tenant")
    );
    let delete_keys = format!("DELETE FROM repeats WHERE tenant = $1 AND {condition}");

    vec![
        Statement::new(append, values![fastrand::i64(..)]),
        Statement::new(delete_keys, values![tenant]),
        Statement::new(
            format!("SELECT 1 FROM backlog_scan {}", D::FOR_UPDATE),
            Vec::new(),
        ),
        Statement::new(D::EXCLUDE_BACKLOG_COUNTS, Vec::new()),
        Statement::new(end, values![tenant, db.now()]),
        Statement::new(reset, values![tenant]),
    ]
}

fn decode_erasure(row: &Row) -> Result<Erasure> {
    Ok(Erasure {
        tenant: row.get("tenant")?,
        cutoff: Cutoff {
            last_hook: row.get("erased_hook")?,
            at: row.get("erased_at")?,
        },
        stage: ErasureStage::from_number(row.get("erasure_stage")?),
        error: row.get("erasure_error")?,
    })
}
