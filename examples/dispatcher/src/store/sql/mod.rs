//! The operations that both databases share, in SQL that both accept.

mod bodies;
mod config;
mod dead_letters;
mod delays;
pub(super) mod encryption;
mod erase;
mod hooks;
mod notifications;
mod pause_time;
pub(super) mod quarantine;
mod queues;
mod replay_entries;
mod replayable;
mod replays;
mod routes;
mod tenants;

use std::collections::HashMap;

use async_trait::async_trait;

pub(super) use self::config::decode_spec;
pub(super) use self::erase::erase_tenant;
pub(super) use self::queues::{BY_OPERATOR, oldest_failing};
pub(super) use self::replays::COUNTS_DELIVERIES;
use super::lanes::Lanes;
use super::secrets::SecretsKeys;
use crate::database::{Row, Statement, Value, values};
use crate::model::DeliveryState::{self, Delivered, Pending};
use crate::model::Origin::{Moved, Returned};
use crate::model::{Holdings, Result, SinkId, Transition};
use crate::search::Searchable;

/// The most deliveries that one bulk operation changes.
const MAX_BULK: usize = 10_000;
/// The most rows with a payload that one transaction deletes, and the size that ends it sooner.
const DELETE_BATCH: usize = 200;
const DELETE_BATCH_BYTES: i64 = 4 << 20;

/// The reason of the last failure of the delivery `d`.
const LAST_REASON: &str = "coalesce((
    SELECT f.reason FROM failures f
    WHERE f.hook = d.hook AND f.sink = d.sink
    ORDER BY f.at DESC, f.attempt = 0 DESC LIMIT 1), '')";

/// What a database provides to run the shared operations.
#[async_trait]
pub(super) trait Storage: Searchable {
    /// The clause with which a `SELECT` locks its rows, if transactions can overlap.
    const FOR_UPDATE: &str;

    /// An expression for a sequence number that no stored hook or dedupe key exceeds, and every later
    /// hook does.
    const LAST_HOOK: &str;
    /// An expression for the node's time `{now}`, without any lead over the database's clock.
    const EXACT_TIME: &str;
    /// Keeps other transactions from changing `backlog_bytes`.
    const EXCLUDE_BACKLOG_COUNTS: &str;

    /// JSON text that the database can store.
    fn storable(&self, json: &str) -> String {
        json.to_owned()
    }

    /// See [`RouteRecords::holdings`](crate::routing::RouteRecords::holdings).
    async fn count_by_sink(&self, sinks: Vec<SinkId>) -> Result<HashMap<SinkId, Holdings>>;

    fn secrets_keys(&self) -> &SecretsKeys;

    /// Commits an update, and brings counts, lanes, key queues and requeue markers up to date. Returns
    /// how many deliveries changed.
    async fn update(&self, update: Update) -> Result<usize>;

    /// Waits briefly for the claimed deliveries that match, if the store may record a success late.
    async fn await_settlement(&self, _condition: &str, _values: Vec<Value>) -> Result<()> {
        Ok(())
    }

    /// Gives access to the in-memory schedule.
    async fn lanes<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a mut Lanes) -> T + Send + 'static,
    ) -> Result<T>;

    /// Tells the dispatcher that something may be due.
    fn notify_due(&self);

    /// Commits a statement, which ends with its `WHERE` clause, if `$1` is every node's newest key.
    async fn change_key(&self, change: Statement) -> Result<()>;

    /// Deletes the tenant's dedupe keys that the database has outside the table `repeats`, up to
    /// that of this hook.
    async fn erase_own_keys(&self, _tenant: &str, _last_hook: i64) -> Result<()> {
        Ok(())
    }

    /// Removes deleted data from the files, where the store manages them itself.
    async fn scrub(&self) -> Result<()>;
}

/// Moves deliveries from one state to another.
pub(super) struct Update {
    pub(super) from: DeliveryState,
    pub(super) to: DeliveryState,
    /// Ends with its `WHERE` clause, to which a database may append conditions and `RETURNING`.
    pub(super) statement: Statement,
    /// The update concerns this sink only, and must skip the deliveries that a dispatcher has claimed.
    pub(super) skip_claimed: Option<SinkId>,
    /// Run afterwards, in the same transaction.
    pub(super) then: Vec<Statement>,
    /// Takes requeued deliveries of one sink to its successors, before any claim can see them.
    /// A transition is ignored if the statement has not changed its delivery.
    pub(super) moves: Vec<Transition>,
    /// The replay that counts the changed deliveries as its progress.
    replay: Option<String>,
}

impl Update {
    fn new(
        from: DeliveryState,
        to: DeliveryState,
        assignments: &str,
        condition: &str,
        values: Vec<Value>,
    ) -> Self {
        let sql = format!(
            "UPDATE deliveries SET state = {to}, {assignments} WHERE state = {from} AND {condition}"
        );
        Self {
            from,
            to,
            statement: Statement::new(sql, values),
            skip_claimed: None,
            then: Vec::new(),
            moves: Vec::new(),
            replay: None,
        }
    }

    /// The last statement of the transaction: a settlement also locks a replay after its deliveries.
    pub(super) fn progress(&self, changed: usize) -> Option<Statement> {
        let sql = "UPDATE replays SET moved = moved + $2 WHERE id = $1";
        Some(Statement::new(
            sql,
            values![self.replay.as_deref()?, changed as i64],
        ))
    }

    pub(super) fn is_requeue(&self) -> bool {
        self.from != Pending && self.to == Pending
    }

    /// Requeues finished deliveries. `$1` is the current time and `$2` the replay id.
    pub(super) fn requeue(from: DeliveryState, condition: &str, values: Vec<Value>) -> Self {
        Self::requeue_keeping(from, "false", condition, values)
    }

    /// Likewise, but those that match `keeps_origin` do not return to their hook's route.
    fn requeue_keeping(
        from: DeliveryState,
        keeps_origin: &str,
        condition: &str,
        values: Vec<Value>,
    ) -> Self {
        let delivered_at = if from == Delivered {
            "due"
        } else {
            "delivered_at"
        };
        let assignments = format!(
            "due = $1, attempts = 0, first_at = NULL, replay = $2, delivered_at = {delivered_at},
             origin = CASE WHEN origin = {Returned} AND NOT ({keeps_origin}) THEN {Moved} ELSE origin END"
        );
        Self::new(from, Pending, &assignments, condition, values)
    }
}

/// Groups the `seq` of these rows, by number and `size`, into batches for one transaction each.
fn delete_batches(rows: &[Row]) -> Result<Vec<Vec<i64>>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for row in rows {
        batch.push(row.get("seq")?);
        bytes += row.get::<i64>("size")?;
        if batch.len() == DELETE_BATCH || bytes >= DELETE_BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    Ok(batches)
}
