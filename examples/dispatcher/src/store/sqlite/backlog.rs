//! Counts each tenant's backlog in `backlog_bytes`.

use rusqlite::Connection;

use super::Sqlite;
use super::statements::execute;
use crate::database::Database as _;
use crate::model::DeliveryState::{Dead, Pending};
use crate::store::backlog::MIN_DELIVERY_BYTES;
use crate::tenant::sql::{is_of_current_life, lane_tenant};

/// How many older deliveries one step of the scan examines.
const SCAN_BATCH: i64 = 1_000;
const ACCUMULATE: &str = "ON CONFLICT(tenant) DO UPDATE SET bytes = bytes + excluded.bytes";

/// The hooks up to this one are not counted yet. `None`: counting is off.
pub(super) fn unmeasured_to(db: &Connection) -> rusqlite::Result<Option<i64>> {
    let mut select = db.prepare_cached("SELECT unmeasured_to FROM backlog_scan")?;
    select.query_row([], |row| row.get("unmeasured_to"))
}

/// The triggers are not part of the schema, because even one that does nothing slows every write.
pub(super) fn create_triggers(db: &Connection) -> rusqlite::Result<()> {
    let [old, new] = ["old", "new"].map(is_backlog);
    for (event, row, change) in [
        ("INSERT", "new", new.clone()),
        ("UPDATE", "new", format!("({new} - {old})")),
        ("DELETE", "old", format!("-{old}")),
    ] {
        let (size, is_counted) = (delivery_size(row), is_of_current_tenant(row));
        db.execute_batch(&format!(
            "CREATE TEMP TRIGGER IF NOT EXISTS count_backlog_on_{event} AFTER {event} ON main.deliveries
             WHEN {change} <> 0 AND {row}.hook > (SELECT unmeasured_to FROM backlog_scan) AND {is_counted}
             BEGIN
                 INSERT INTO backlog_bytes VALUES({row}.tenant, {change} * {size}) {ACCUMULATE};
             END"
        ))?;
    }
    Ok(())
}

/// Turns counting on, and adds some deliveries that predate it. Returns whether there are more.
pub(super) fn scan(db: &Connection) -> rusqlite::Result<bool> {
    let last = match unmeasured_to(db)? {
        Some(0) => return Ok(false),
        Some(last) => last,
        None => {
            create_triggers(db)?;
            i64::MAX
        }
    };

    let transaction = db.unchecked_transaction()?;
    let advance = "UPDATE backlog_scan SET unmeasured_to = coalesce(
                       (SELECT hook - 1 FROM deliveries WHERE hook <= ?1 ORDER BY hook DESC LIMIT 1 OFFSET ?2), 0)";
    execute(db, advance, [last, SCAN_BATCH])?;
    let rest = unmeasured_to(db)?.unwrap_or(0);

    let (size, is_counted) = (delivery_size("d"), is_of_current_tenant("d"));
    let is_backlog = is_backlog("d");
    let add = format!(
        "INSERT INTO backlog_bytes SELECT tenant, sum({size}) FROM deliveries d
         WHERE hook > ?1 AND hook <= ?2 AND {is_backlog} AND {is_counted}
         GROUP BY tenant {ACCUMULATE}"
    );
    execute(db, &add, [rest, last])?;
    transaction.commit()?;
    Ok(rest > 0)
}

/// A replay must not use up the quota of live hooks.
fn is_backlog(row: &str) -> String {
    format!("({row}.state IN ({Pending}, {Dead}) AND {row}.replay IS NULL)")
}

fn delivery_size(row: &str) -> String {
    format!(
        "max(coalesce((SELECT {} FROM hooks WHERE seq = {row}.hook), 0), {MIN_DELIVERY_BYTES})",
        Sqlite::BODY_SIZE
    )
}

/// The deliveries of a deleted tenant do not count toward the backlog of its namesake.
fn is_of_current_tenant(row: &str) -> String {
    let tenant = lane_tenant(&format!("{row}.tenant"));
    is_of_current_life(&format!("{row}.hook"), &tenant)
}
