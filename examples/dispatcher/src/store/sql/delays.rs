//! Finds out why deliveries are still pending, from a bounded number of them.

use std::collections::{BTreeSet, HashSet};

use async_trait::async_trait;
use dispatch_api::dispatch::UNROUTED;
use dispatch_api::message::EnvelopeId;

use super::Storage;
use super::queues::BY_OPERATOR;
use crate::activity::DELIVERY_PREFIX;
use crate::database::{Row, Statement, values, with_rows};
use crate::model::DeliveryState::{Dead, Pending};
use crate::model::{BLOCKED, Lane, Result, SinkId};
use crate::store::LastError;
use crate::store::backend::Delays;
use crate::store::report::{DOWN_AFTER_MS, History, Retries, Retry, Unrouted, tenant_name};
use crate::tenant::sql::lane_tenant;

/// An older dead letter is not the beginning of a current outage.
const MAX_DEAD_LETTER_AGE_MS: i64 = 3_600_000;
/// The codes of the dead letters that are no evidence of an outage, as an SQL list.
const UNRELATED_CODES: &str =
    "'MessageTooLarge', 'HeadersTooLarge', 'TenantRemoved', 'RouteRemoved'";

#[async_trait]
impl<D: Storage> Delays for D {
    async fn retries(&self, limit: usize) -> Result<Retries> {
        let mut retries = Retries::none(self.now());
        add_dead_letters(self, &mut retries, limit / 2).await?;

        let sinks = self.recorder().stats().failing();
        let sql = oldest_retries(limit.div_ceil(sinks.len().max(1)));
        let (mut found, mut partial) = (BTreeSet::new(), HashSet::new());
        for statement in with_rows(&sql, &sinks, |sink| values![sink]) {
            for row in self.read(statement).await? {
                let lane = add_retry(self, &mut retries, &row)?;
                if row.get::<Option<i64>>("cutoff")?.is_some() {
                    partial.insert(lane.sink.clone());
                }
                found.insert(lane);
            }
        }
        if partial.is_empty() {
            return Ok(retries);
        }

        // One tenant's many retries must not hide those of the others.
        let mut others = Vec::new();
        for (sink, pending) in self.lanes(|lanes| lanes.pending()).await? {
            if partial.contains(&sink) {
                let lanes = pending.due.keys().map(|tenant| Lane::new(&sink, tenant));
                others.extend(lanes.filter(|lane| !found.contains(lane)));
            }
        }
        let encode = |lane: &Lane| values![&lane.sink, &*lane.tenant];
        for statement in with_rows(&last_due_retries(), &others, encode) {
            for row in self.read(statement).await? {
                add_retry(self, &mut retries, &row)?;
            }
        }
        retries.partial = partial.iter().map(|id| self.sinks().label(id)).collect();
        Ok(retries)
    }

    fn count_unrouted(&self) -> u64 {
        let counts = self.recorder().stats().counts(&SinkId::unrouted());
        counts.map_or(0, |counts| counts.pending.max(0).cast_unsigned())
    }

    async fn unrouted(&self, limit: usize) -> Result<Vec<Unrouted>> {
        let sql = format!(
            "SELECT source, tenant, count(*) AS count FROM (
                 SELECT tenant, (SELECT source FROM hooks WHERE seq = d.hook) AS source FROM (
                     SELECT tenant, hook, row_number() OVER (PARTITION BY tenant ORDER BY due, hook) AS place
                     FROM deliveries WHERE state = {Pending} AND sink = $1) d
                 WHERE place <= {limit}) unrouted
             WHERE source IS NOT NULL GROUP BY source, tenant"
        );
        let values = values![UNROUTED];
        let decode = |row: &Row| {
            Ok(Unrouted {
                source: row.get("source")?,
                tenant: row.get("tenant")?,
                count: row.get("count")?,
            })
        };
        let rows = self.read(Statement::new(sql, values)).await?;
        rows.iter().map(decode).collect()
    }
}

/// Selects each tenant's oldest among about `limit` retries of each sink. `cutoff` is null if the
/// sink has no more.
fn oldest_retries(limit: usize) -> String {
    let is_retry =
        format!("d.state = {Pending} AND d.attempts > 0 AND d.sink = s.name AND d.first_at > 0");
    with_details(&format!(
        "names(name) AS (VALUES {{rows}}),
         bounds AS MATERIALIZED (
             SELECT name, (
                 SELECT first_at FROM deliveries d WHERE {is_retry}
                 ORDER BY first_at LIMIT 1 OFFSET {limit}) AS cutoff
             FROM names s),
         ranked AS (
             SELECT d.sink, d.tenant, d.hook, d.first_at, s.cutoff,
                 row_number() OVER (PARTITION BY d.sink, d.tenant ORDER BY d.first_at) AS place
             FROM bounds s CROSS JOIN deliveries d
             WHERE {is_retry} AND d.first_at <= coalesce(s.cutoff, {BLOCKED})),
         r AS MATERIALIZED (SELECT * FROM ranked WHERE place = 1)"
    ))
}

/// Selects the last delivery of each lane, if that is a retry. It is one if any is in backoff.
fn last_due_retries() -> String {
    with_details(&format!(
        "names(sink, tenant) AS (VALUES {{rows}}),
         tails AS MATERIALIZED (
             SELECT sink, tenant, (
                 SELECT hook FROM deliveries d
                 WHERE d.state = {Pending} AND d.sink = l.sink AND d.tenant = l.tenant AND d.due < {BLOCKED}
                 ORDER BY due DESC, hook DESC LIMIT 1) AS hook
             FROM names l),
         r AS MATERIALIZED (
             SELECT t.*, (
                 SELECT first_at FROM deliveries d
                 WHERE d.hook = t.hook AND d.sink = t.sink AND d.attempts > 0) AS first_at
             FROM tails t)"
    ))
}

/// Selects each lane's last dead letter and their number, among the last `limit` from `$1` to `$2`.
fn last_dead_letters(limit: usize) -> String {
    with_details(&format!(
        "latest AS MATERIALIZED (
             SELECT sink, tenant, hook, due, attempts, code, nullif(first_at, 0) AS tried_at FROM deliveries
             WHERE state = {Dead} AND due > $1 AND due <= $2 ORDER BY due DESC LIMIT {limit}),
         ranked AS (
             SELECT sink, tenant, hook, due AS first_at, count(*) OVER (PARTITION BY sink, tenant) AS dead,
                 min(due) OVER (PARTITION BY sink, tenant) AS first_dead_at,
                 min(tried_at) OVER (PARTITION BY sink, tenant) AS first_tried_at,
                 row_number() OVER (PARTITION BY sink, tenant ORDER BY due DESC) AS place
             FROM latest WHERE attempts > 0 AND code NOT IN ('{BY_OPERATOR}', {UNRELATED_CODES})),
         r AS MATERIALIZED (SELECT * FROM ranked WHERE place = 1)"
    ))
}

/// Adds the last failure and the state of the lane to the deliveries `r`, which these table
/// expressions define.
fn with_details(tables: &str) -> String {
    let tenant = lane_tenant("r.tenant");
    format!(
        "WITH {tables}
         SELECT r.*, f.at, f.class, f.outcome, f.code, f.reason,
             (SELECT id FROM hooks WHERE seq = r.hook) AS id,
             (SELECT s.at FROM last_hooks s
              WHERE s.source = '{DELIVERY_PREFIX}' || r.sink AND s.tenant = {tenant}) AS delivered_at,
             (SELECT count(*) FROM (
                 SELECT 1 FROM deliveries d WHERE d.state = {Pending} AND d.sink = r.sink AND d.tenant = r.tenant
                 ORDER BY d.due DESC LIMIT 2) p) AS pending,
             (SELECT count(*) FROM key_queue k WHERE k.hook = r.hook AND k.sink = r.sink) AS key_queues
         FROM r LEFT JOIN failures f ON f.hook = r.hook AND f.sink = r.sink
             AND f.at = (SELECT max(at) FROM failures l WHERE l.hook = r.hook AND l.sink = r.sink)
         WHERE r.first_at > 0"
    )
}

/// Returns the lane of the row.
fn add_retry(db: &impl Storage, retries: &mut Retries, row: &Row) -> Result<Lane> {
    let lane = Lane::new(&row.get("sink")?, &row.get("tenant")?);
    let retry = Retry {
        since: row.get("first_at")?,
        // A follower with attempts has failed together with its head.
        is_blocking: row.get::<i64>("key_queues")? > 0,
        error: decode_error(row)?,
    };

    let since = &mut add_history(db, retries, row)?.retrying_since;
    *since = Some(since.map_or(retry.since, |since| since.min(retry.since)));
    let name = db.sinks().label(&lane.sink);
    retries.add(name, tenant_name(&lane.tenant), retry);
    Ok(lane)
}

/// Reads the two periods separately, so that many recent dead letters do not hide the earlier ones.
async fn add_dead_letters(db: &impl Storage, retries: &mut Retries, limit: usize) -> Result<()> {
    let (now, sql) = (retries.read_at, last_dead_letters(limit));
    let recent = Statement::new(sql.clone(), values![now - DOWN_AFTER_MS, i64::MAX]);
    let earlier = Statement::new(
        sql,
        values![now - MAX_DEAD_LETTER_AGE_MS, now - DOWN_AFTER_MS],
    );
    // The dead letters of a former destination say nothing about the current one.
    let is_current = |row: &&Row| {
        row.get::<SinkId>("sink")
            .is_ok_and(|id| db.sinks().id(&db.sinks().label(&id)) == id)
    };

    for row in db.read(recent).await?.iter().filter(is_current) {
        let history = add_history(db, retries, row)?;
        let tried_at = row.get::<Option<i64>>("first_tried_at")?;
        history.retrying_since = history.retrying_since.into_iter().chain(tried_at).min();
        history.recent_dead_letters += row.get::<i64>("dead")?;
    }

    let mut sinks = BTreeSet::<SinkId>::new();
    for row in db.read(earlier).await?.iter().filter(is_current) {
        sinks.insert(row.get("sink")?);
        let history = add_history(db, retries, row)?;
        // The retries of a single hook may have failed for a reason of its own.
        let is_backlog = history.recent_dead_letters + row.get::<i64>("dead")? > 1;
        let tried_at = row.get::<Option<i64>>("first_tried_at")?;
        history.dead_letter_tried_at = tried_at;
        let dead_at: Option<i64> = row.get("first_dead_at")?;
        // With concurrent requests, the first failure can precede the last success.
        let tried_at = tried_at.filter(|_| is_backlog && dead_at > Some(history.delivered_at));
        let failing_since = tried_at.map(|at| at.max(history.delivered_at + 1));
        history.first_dead_letter_at = failing_since.or(dead_at);

        let at = &mut history.earlier_dead_letter_at;
        *at = (*at).max(row.get("first_at")?);
    }
    add_successes(db, retries, &Vec::from_iter(sinks)).await
}

/// A node that has just started knows of no success of the tenants that have not failed.
async fn add_successes(db: &impl Storage, retries: &mut Retries, sinks: &[SinkId]) -> Result<()> {
    let sql = format!(
        "WITH names(name) AS (VALUES {{rows}})
         SELECT name, (SELECT max(at) FROM last_hooks WHERE source = '{DELIVERY_PREFIX}' || name) AS at FROM names"
    );
    for statement in with_rows(&sql, sinks, |sink| values![sink]) {
        for row in db.read(statement).await? {
            let name = db.sinks().label(&row.get("name")?);
            let at = row.get::<Option<i64>>("at")?;
            retries.delivered_at.extend(at.map(|at| (name, at)));
        }
    }
    Ok(())
}

/// Adds the details of the row to the history of its lane, and returns that history.
fn add_history<'a>(
    db: &impl Storage,
    retries: &'a mut Retries,
    row: &Row,
) -> Result<&'a mut History> {
    let lanes = retries.histories.entry(db.sinks().label(&row.get("sink")?));
    let history = lanes
        .or_default()
        .entry(tenant_name(&row.get("tenant")?))
        .or_default();

    let delivered_at = row.get::<Option<i64>>("delivered_at")?.unwrap_or(0);
    history.delivered_at = history.delivered_at.max(delivered_at);
    history.pending = history.pending.max(row.get("pending")?);
    let errors = history.error.take().into_iter().chain(decode_error(row)?);
    history.error = errors.max_by_key(|error| error.at);
    Ok(history)
}

fn decode_error(row: &Row) -> Result<Option<LastError>> {
    // A corrupt hook must not make the status fail.
    let (Some(at), Ok(hook)) = (row.get("at")?, row.get::<EnvelopeId>("id")) else {
        return Ok(None);
    };
    Ok(Some(LastError {
        class: row.get("class")?,
        outcome: row.get("outcome")?,
        code: row.get("code")?,
        reason: row.get("reason")?,
        at,
        since: row.get("first_at")?,
        hook: hook.to_string(),
    }))
}
