//! The operations that both databases share, in SQL that both accept.

mod bodies;
mod dead_letters;
mod filter;
mod hooks;
mod queues;
mod replays;
mod row;
mod sources;

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;

pub(super) use self::queues::oldest_failing;
pub(super) use self::row::{Row, Value};
use super::lanes::Lanes;
use super::model::DeliveryState::{self, Pending};
use super::model::Result;

/// The most deliveries that one bulk operation changes.
const MAX_BULK: usize = 10_000;
/// The most deliveries that one of its transactions changes. On SQLite, ingest waits meanwhile.
const BULK_BATCH: usize = 500;

/// The reason of the last failure of the delivery `d`.
const LAST_REASON: &str = "coalesce((
    SELECT f.reason FROM failures f
    WHERE f.hook = d.hook AND f.sink = d.sink
    ORDER BY f.at DESC, f.attempt = 0 DESC LIMIT 1), '')";

/// What a database provides to run the shared operations.
#[async_trait]
pub(super) trait Database: Send + Sync {
    /// The store's clock, in unix milliseconds.
    fn now(&self) -> i64;

    /// Runs a query without delaying writes.
    async fn read(&self, statement: Statement) -> Result<Vec<Row>>;

    /// Commits a statement that does not change `deliveries`.
    async fn write(&self, statement: Statement) -> Result<Vec<Row>>;

    /// Commits an update, and brings counts, lanes and key queues up to date. Returns how many
    /// deliveries changed.
    async fn update(&self, update: Update) -> Result<usize>;

    /// Gives access to the in-memory schedule.
    async fn lanes<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a mut Lanes) -> T + Send + 'static,
    ) -> Result<T>;

    /// Tells the dispatcher that something may be due.
    fn notify_due(&self);
}

/// SQL with its parameters, which are numbered from `$1`.
#[derive(Clone)]
pub(super) struct Statement {
    pub(super) sql: Cow<'static, str>,
    pub(super) values: Vec<Value>,
}

impl Statement {
    pub(super) fn new(sql: impl Into<Cow<'static, str>>, values: Vec<Value>) -> Self {
        Self {
            sql: sql.into(),
            values,
        }
    }
}

/// The parameters of a [`Statement`].
macro_rules! values {
    ($($value:expr),* $(,)?) => { vec![$(crate::store::sql::Value::from($value)),*] };
}
pub(super) use values;

/// Moves deliveries from one state to another.
pub(super) struct Update {
    pub(super) from: DeliveryState,
    pub(super) to: DeliveryState,
    /// Ends with its `WHERE` clause, to which a database may append conditions and `RETURNING`.
    pub(super) statement: Statement,
    /// The update concerns this sink only, and must skip the deliveries that a dispatcher has claimed.
    pub(super) skip_claimed: Option<Arc<str>>,
    /// Run afterwards, in the same transaction.
    pub(super) then: Vec<Statement>,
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
        }
    }

    /// Requeues finished deliveries. `$1` is the current time and `$2` the replay id.
    pub(super) fn requeue(from: DeliveryState, condition: &str, values: Vec<Value>) -> Self {
        let assignments = "due = $1, attempts = 0, first_at = NULL, replay = $2";
        Self::new(from, Pending, assignments, condition, values)
    }
}

/// Formats numbers for `IN (…)`. An empty list matches nothing.
pub(super) fn list(numbers: impl IntoIterator<Item = i64>) -> String {
    let numbers: Vec<_> = numbers.into_iter().map(|n| n.to_string()).collect();
    match numbers.is_empty() {
        true => "NULL".to_owned(),
        false => numbers.join(","),
    }
}

/// Counts the rows of `from`, a table with its `WHERE` clause, and stops at `limit`.
async fn count(db: &impl Database, from: &str, values: Vec<Value>, limit: usize) -> Result<i64> {
    let sql = format!("SELECT count(*) AS count FROM (SELECT 1 FROM {from} LIMIT {limit}) counted");
    let rows = db.read(Statement::new(sql, values)).await?;
    Ok(row::first(&rows, "count")?.unwrap_or(0))
}
