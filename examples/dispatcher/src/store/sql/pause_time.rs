//! Keeps a pause from using up the retry time of its deliveries.
//!
//! Before a pause ends, their first attempts and grace periods move forward by its length. If that is interrupted and
//! repeated, or if pauses overlap, a delivery only gets more time.

use super::{Storage, Update};
use crate::database::row::first;
use crate::database::{BULK_BATCH, Statement, list, values};
use crate::model::DeliveryState::Pending;
use crate::model::{Result, SinkId};
use crate::tenant::sql::lane_tenant;

#[derive(Clone, Copy)]
pub(super) enum Paused<'a> {
    Node,
    /// By id.
    Sink(&'a SinkId),
    Tenant(&'a str),
}

/// Returns whether there is such a pause.
pub(super) async fn discount(db: &impl Storage, paused: Paused<'_>) -> Result<bool> {
    let select = match paused {
        Paused::Node => Statement::new("SELECT at FROM delivery_pause", Vec::new()),
        Paused::Sink(sink) => {
            Statement::new("SELECT at FROM pauses WHERE sink = $1", values![sink])
        }
        Paused::Tenant(tenant) => Statement::new(
            "SELECT at FROM tenant_pauses WHERE tenant = $1",
            values![tenant],
        ),
    };
    let Some(since) = first::<i64>(&db.read(select).await?, "at")? else {
        return Ok(false);
    };

    let (sink, tenant) = match paused {
        Paused::Node => (None, None),
        Paused::Sink(sink) => (Some(sink.to_owned()), None),
        Paused::Tenant(tenant) => (None, Some(tenant)),
    };
    let sinks = match sink {
        Some(sink) => vec![sink],
        None => sinks_with_retries(db, tenant).await?,
    };

    for sink in sinks {
        shift(db, &sink, tenant, (db.now() - since).max(0)).await?;
    }
    Ok(true)
}

/// Whether the delivery belongs to the tenant `$1`, if there is one.
fn is_of_tenant() -> String {
    let tenant = lane_tenant("tenant");
    format!("{tenant} = coalesce($1, {tenant})")
}

pub(super) async fn sinks_with_retries(
    db: &impl Storage,
    tenant: Option<&str>,
) -> Result<Vec<SinkId>> {
    let is_of_tenant = is_of_tenant();
    let sql = format!(
        "SELECT DISTINCT sink FROM deliveries WHERE state = {Pending} AND attempts > 0 AND {is_of_tenant}"
    );
    let rows = db.read(Statement::new(sql, values![tenant])).await?;
    rows.iter().map(|row| row.get("sink")).collect()
}

/// Goes from the latest first attempt to the earliest, so that it meets no delivery twice.
async fn shift(db: &impl Storage, sink: &SinkId, tenant: Option<&str>, length: i64) -> Result<()> {
    let is_of_tenant = is_of_tenant();
    let select = format!(
        "SELECT first_at, hook FROM deliveries
         WHERE state = {Pending} AND attempts > 0 AND {is_of_tenant} AND sink = $2
             AND first_at > 0 AND first_at <= $3 AND (first_at < $3 OR hook < $4)
         ORDER BY first_at DESC, hook DESC LIMIT {BULK_BATCH}"
    );

    let (mut first_at, mut hook) = (db.now(), i64::MAX);
    loop {
        let values = values![tenant, sink, first_at, hook];
        let rows = db.read(Statement::new(select.clone(), values)).await?;
        let Some(last) = rows.last() else {
            return Ok(());
        };
        (first_at, hook) = (last.get("first_at")?, last.get("hook")?);

        let hooks = rows.iter().map(|row| row.get("hook"));
        let hooks = list(hooks.collect::<Result<Vec<i64>>>()?);
        let update = Update::new(
            Pending,
            Pending,
            "first_at = CASE WHEN first_at + $1 < $2 THEN first_at + $1 ELSE $2 END,
             grace_at = CASE WHEN grace_at + $1 > $2 THEN $2 WHEN grace_at > 0 THEN grace_at + $1 ELSE grace_at END",
            &format!("sink = $3 AND hook IN ({hooks}) AND first_at > 0"),
            values![length, db.now(), sink],
        );
        db.update(update).await?;
    }
}
