//! Erases a tenant's data in short transactions. Every step is idempotent.
//!
//! The transaction that deletes a tenant also records its erasure in `ended_tenants`. The leader
//! retries an unfinished erasure every five seconds, and spares the data of a new tenant with the
//! same name. An erasure has three stages:
//!
//! 1. *Rows.* The whole store is read, and the tenant's rows are deleted. Meanwhile the API rejects
//!    the tenant's name with 409.
//! 2. *Bodies.* The tenant's bodies are deleted from the claim-check store.
//! 3. *Remnants.* SQLite leaves deleted data in free pages, so `sqlite/rewrite.rs` replaces the
//!    file.
//!
//! # What remains
//!
//! The names of the tenant and its sinks remain in the stored routes, and its counts remain in the
//! charts. The indexes keep up to 36 bits of each key's hash.
//!
//! On SQLite, the old file's blocks are freed but not overwritten. The response names any
//! `PATH.replaced-TIME` files that restores have left, which the operator must delete. On
//! PostgreSQL, deleted rows remain in archived WAL, and in the data files until their space is
//! reused or `VACUUM FULL` runs.

use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use host_common::__private::last_claim_id;
use tokio::time::{Instant, sleep};

use super::{DELETE_BATCH, MAX_BULK, Storage, Update, delete_batches};
use crate::activity;
use crate::database::row::first;
use crate::database::{Statement, list, sequence_number, values};
use crate::model::DeliveryState::{Dead, Delivered, Discarded, Pending};
use crate::model::{Cutoff, Erased, Filter, Result, SinkId, StoreError, request};
use crate::store::backend::Quarantine as _;
use crate::tenant::sql::hook_tenant;

/// How many hooks one query examines. An index by tenant would slow every insert instead.
const WINDOW: i64 = if cfg!(test) { 250 } else { 10_000 };
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(in crate::store) async fn erase_tenant(
    db: &impl Storage,
    tenant: &str,
    cutoff: Cutoff,
) -> Result<Erased> {
    // First, so that no entry is released behind the scan of hooks.
    let quarantined = erase_quarantined(db, tenant, cutoff.at).await?;
    let hooks = erase_hooks(db, tenant, cutoff).await?;
    // Those in `repeats` were deleted when the tenant ended.
    db.erase_own_keys(tenant, cutoff.last_hook).await?;
    expire_bodies(db, tenant, cutoff.at).await?;
    clear_last_errors(db).await?;
    activity::erase_tenant(db, tenant, cutoff.at).await?;
    crate::search::index::expire(db).await?;
    Ok(Erased { hooks, quarantined })
}

async fn erase_quarantined(db: &impl Storage, tenant: &str, until: i64) -> Result<u64> {
    let filter = Filter {
        tenant: Some(tenant.to_owned()),
        until: Some(until),
        ..Filter::default()
    };
    let mut total = 0;
    loop {
        let deleted = db.delete_quarantined(&filter, MAX_BULK).await?.deleted;
        total += deleted;
        if deleted == 0 {
            return Ok(total);
        }
    }
}

/// Newest first, so that blocked deliveries go before their head, whose removal would release them.
async fn erase_hooks(db: &impl Storage, tenant: &str, cutoff: Cutoff) -> Result<u64> {
    let (mut total, mut busy, mut last) = (0, Vec::new(), i64::MAX);
    while last > 0 {
        let sql = "SELECT seq FROM hooks WHERE seq <= $1 ORDER BY seq DESC LIMIT 1 OFFSET $2";
        let rows = db.read(Statement::new(sql, values![last, WINDOW])).await?;
        let rest: i64 = first(&rows, "seq")?.unwrap_or(0);

        let sql = format!(
            "SELECT seq, length(body) AS size, CASE WHEN seq > $4 THEN request END AS later FROM hooks
             WHERE seq > $1 AND seq <= $2 AND {} = $3 ORDER BY seq DESC",
            hook_tenant("tenant")
        );
        let values = values![rest, last, tenant, cutoff.last_hook];
        let mut rows = Vec::new();
        for row in db.read(Statement::new(sql, values)).await? {
            let later: Option<String> = row.get("later")?;
            if later.is_none_or(|request| was_enqueued_by(&request, cutoff.at)) {
                rows.push(row);
            }
        }

        total += rows.len() as u64;
        busy.extend(erase_batches(db, delete_batches(&rows)?).await?);
        last = rest;
    }

    let deadline = Instant::now() + IN_FLIGHT_TIMEOUT;
    while !busy.is_empty() {
        if Instant::now() >= deadline {
            let problem = "some of the tenant's hooks are still in flight or locked";
            return Err(StoreError::Conflict(problem.into()));
        }
        sleep(RETRY_DELAY).await;
        busy = erase_batches(db, busy).await?;
    }
    Ok(total)
}

/// An enqueued hook gets its number when it leaves the inbox, which may be after the cutoff. Only
/// such a hook has an empty path, and a time of the store's clock.
fn was_enqueued_by(request: &str, at: i64) -> bool {
    let fields = request::Fields::parse(request);
    fields.path.as_deref() == Some("") && fields.received_at.is_some_and(|received| received <= at)
}

/// Returns the batches that must be tried again.
async fn erase_batches(db: &impl Storage, batches: Vec<Vec<i64>>) -> Result<Vec<Vec<i64>>> {
    let mut busy = Vec::new();
    for batch in batches {
        let started = Instant::now();
        match erase_batch(db, &list(batch.iter().copied())).await {
            Ok(true) => {}
            Ok(false) | Err(StoreError::Overload) => busy.push(batch),
            Err(error) => return Err(error),
        }
        // Leaves at least half of the time to ingest and delivery.
        sleep(started.elapsed()).await;
    }
    Ok(busy)
}

/// Deletes these hooks, except those in flight. Returns whether none is left.
async fn erase_batch<D: Storage>(db: &D, hooks: &str) -> Result<bool> {
    // Discarding brings counts, lanes and ordering keys up to date.
    let unfinished = format!(
        "SELECT DISTINCT sink, state FROM deliveries WHERE hook IN ({hooks}) AND state IN ({Pending}, {Dead})"
    );
    for row in db.read(Statement::new(unfinished, Vec::new())).await? {
        let sink: SinkId = row.get("sink")?;
        let condition = format!("sink = $2 AND hook IN ({hooks})");
        let values = values![db.now(), &sink];
        let discard = Update {
            skip_claimed: Some(sink),
            ..Update::new(row.get("state")?, Discarded, "due = $1", &condition, values)
        };
        db.update(discard).await?;
    }

    let statements = [
        format!("SELECT 1 FROM retention {}", D::FOR_UPDATE),
        format!(
            "DELETE FROM deliveries WHERE hook IN ({hooks}) AND state IN ({Delivered}, {Discarded})"
        ),
        format!(
            "DELETE FROM hooks WHERE seq IN ({hooks}) AND NOT EXISTS(SELECT 1 FROM deliveries WHERE hook = seq)"
        ),
        format!("DELETE FROM failures WHERE hook IN ({hooks})"),
        format!("DELETE FROM reroutes WHERE hook IN ({hooks})"),
        format!("SELECT seq FROM hooks WHERE seq IN ({hooks}) LIMIT 1"),
    ];
    let statements = statements.map(|sql| Statement::new(sql, Vec::new()));
    let results = db.write_all(statements.into()).await?;
    Ok(results.last().is_some_and(Vec::is_empty))
}

/// Deletes the tenant's keys in the table `repeats`.
pub(super) async fn delete_dedupe_keys(db: &impl Storage, tenant: &str) -> Result<()> {
    let keys = "FROM repeats WHERE tenant = $1 AND source = $2";
    // A short batch would not prove the end: expiry may have deleted some of its keys.
    let has_more = format!("SELECT 1 {keys} LIMIT 1 OFFSET {DELETE_BATCH}");
    let delete = format!("DELETE {keys} AND key IN (SELECT key {keys} LIMIT {DELETE_BATCH})");
    let sources = "SELECT DISTINCT source FROM repeats WHERE tenant = $1";
    for row in db.read(Statement::new(sources, values![tenant])).await? {
        let values = values![tenant, row.get::<String>("source")?];
        let step = [&has_more, &delete].map(|sql| Statement::new(sql.clone(), values.clone()));
        while !db.write_all(step.to_vec()).await?[0].is_empty() {}
    }
    Ok(())
}

/// Hands the tenant's claim-check bodies to garbage collection, which retries until they are gone.
async fn expire_bodies(db: &impl Storage, tenant: &str, until: i64) -> Result<()> {
    let select = "SELECT path FROM claims WHERE path > $1 AND path <= $4 AND substr(path, 1, length($2)) = $2
                  ORDER BY path LIMIT $3";
    let end = format!("{tenant}/{}", last_claim_id(until));
    let expire = "UPDATE claims SET gone_at = 0
                  WHERE path > $1 AND path <= $3 AND substr(path, 1, length($2)) = $2";
    let prefix = format!("{tenant}/");
    let mut after = prefix.clone();

    loop {
        let values = values![&*after, &*prefix, DELETE_BATCH as i64, &*end];
        let Some(last) = db.read(Statement::new(select, values)).await?.pop() else {
            return Ok(());
        };
        let last: String = last.get("path")?;
        db.write(Statement::new(expire, values![after, &*prefix, &*last]))
            .await?;
        after = last;
    }
}

/// A sink's last error outlives its hook, and a destination's message may quote that hook.
async fn clear_last_errors(db: &impl Storage) -> Result<()> {
    const CLEARED: &str = "the hook has been deleted";
    let errors = {
        let stats = db.recorder().stats();
        let errors = stats
            .last_errors()
            .filter(|(_, error)| error.reason != CLEARED);
        Vec::from_iter(errors.map(|(sink, error)| (sink.clone(), error.hook.clone())))
    };

    for (sink, hook) in errors {
        if let Ok(id) = hook.parse::<EnvelopeId>()
            && sequence_number(db, id).await?.is_some()
        {
            continue;
        }
        if let Some(sink) = db.recorder().stats().sinks.get_mut(&sink)
            && let Some(error) = &mut sink.last_error
            && error.hook == hook
        {
            error.reason = CLEARED.to_owned();
            // Nodes keep the later of two errors.
            error.at += 1;
        }
    }
    Ok(())
}
