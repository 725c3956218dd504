//! Inspects and controls pending deliveries.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use async_trait::async_trait;

use super::pause_time::{self, Paused};
use super::{LAST_REASON, MAX_BULK, Storage, Update};
use crate::database::filter::{and, matches};
use crate::database::row::{first, sink_name};
use crate::database::{BULK_BATCH, Row, Statement, Value, count, list, values, with_rows};
use crate::model::DeliveryState::{Dead, Pending};
use crate::model::{
    BLOCKED, Backlog, BlockedKey, DeadLettered, Filter, HookQuery, Lane, Order, Place, Result,
    SinkId,
};
use crate::routing::{RouteStore, Router};
use crate::search::{BLOCK_HOOKS, Range, ranges};
use crate::store::backend::Queues;
use crate::store::overview::{Overview, PendingLanes, SinkState};
use crate::tenant::DEFAULT_TENANT;
use crate::tenant::sql::lane_tenant;

/// The limit of counts that only inform a decision.
const MAX_COUNTED: usize = 1_000;
/// Comparing a delivery with more ranges would cost as much as looking up its hook.
const MAX_RANGES: usize = 8;

/// The failed deliveries `d` that head their ordering key `k`.
const FAILED_HEADS: &str = "key_queue k CROSS JOIN deliveries d
    WHERE k.is_head = 1 AND d.hook = k.hook AND d.sink = k.sink AND d.attempts > 0";

/// The error code of a delivery that an operator dead-lettered.
pub(in crate::store) const BY_OPERATOR: &str = "DeadLetteredByOperator";

#[async_trait]
impl<D: Storage + RouteStore> Queues for D {
    async fn overview(&self) -> Result<Overview> {
        let now = self.now();
        let sinks = self.lanes(move |lanes| lanes.sink_states(now)).await?;
        let mut overview = Overview::new(sinks, &self.recorder().stats(), now);

        let mut failing = HashMap::new();
        for sink in &mut overview.sinks {
            if sink.counts.scheduled > 0 {
                failing.insert(Arc::clone(&sink.name), sink);
            }
        }
        let names: Vec<_> = failing.keys().cloned().collect();

        let tenant = lane_tenant("d.tenant");
        let oldest = format!(
            "FROM deliveries d WHERE state = {Pending} AND attempts > 0 AND d.sink = s.name AND first_at > 0
                 AND {tenant} NOT IN (SELECT tenant FROM tenant_pauses)
             ORDER BY first_at LIMIT 1"
        );
        let sql = format!(
            "WITH s(name) AS (VALUES {{rows}})
             SELECT name, (SELECT first_at {oldest}) AS first_at, (SELECT tenant {oldest}) AS tenant, (
                 SELECT count(*) FROM (SELECT 1 FROM {FAILED_HEADS} AND k.sink = s.name LIMIT {MAX_COUNTED}) heads) AS blocked
             FROM s"
        );

        for statement in with_rows(&sql, &names, |name| values![&**name]) {
            let rows = match self.read(statement).await {
                // The status must still be able to report that the store is down.
                Err(_) if !self.is_writable() => break,
                rows => rows?,
            };
            for row in rows {
                let Some(sink) = failing.get_mut(&*row.get::<String>("name")?) else {
                    continue;
                };
                sink.blocked_keys = row.get("blocked")?;
                if let Some(first_at) = row.get::<Option<i64>>("first_at")?
                    && sink
                        .oldest_due
                        .as_ref()
                        .is_none_or(|(age, _)| *age < now - first_at)
                {
                    sink.oldest_due = Some((now - first_at, row.get("tenant")?));
                }
            }
        }

        let mut by_name = BTreeMap::<_, SinkState>::new();
        for mut sink in overview.sinks {
            sink.name = self.sinks().label(&SinkId::from_text(sink.name));
            match by_name.get_mut(&sink.name) {
                Some(same) => same.merge(sink),
                None => _ = by_name.insert(Arc::clone(&sink.name), sink),
            }
        }
        overview.sinks = by_name.into_values().collect();
        Ok(overview)
    }

    async fn pending_lanes(&self) -> Result<HashMap<Arc<str>, PendingLanes>> {
        let mut by_name = HashMap::<_, PendingLanes>::new();
        for (sink, lanes) in self.lanes(|lanes| lanes.pending()).await? {
            let name = self.sinks().label(&sink);
            by_name.entry(name).or_default().merge(lanes);
        }
        Ok(by_name)
    }

    async fn record_delivery_pause(&self, is_paused: bool) -> Result<()> {
        let statement = if is_paused {
            let sql = "INSERT INTO delivery_pause VALUES(1, $1) ON CONFLICT DO NOTHING";
            Statement::new(sql, values![self.now()])
        } else if pause_time::discount(self, Paused::Node).await? {
            Statement::new("DELETE FROM delivery_pause", Vec::new())
        } else {
            return Ok(());
        };
        self.write(statement).await.map(drop)
    }

    async fn lags(&self, lanes: Vec<Lane>) -> Result<Vec<Option<i64>>> {
        let now = self.now();
        self.lanes(move |all| {
            Vec::from_iter(
                lanes
                    .iter()
                    .map(|lane| all.lag(&lane.sink, &lane.tenant, now)),
            )
        })
        .await
    }

    async fn pending_attempts(&self, hooks: &[i64]) -> Result<HashMap<(i64, SinkId), i64>> {
        let mut attempts = HashMap::new();
        for batch in hooks.chunks(BULK_BATCH) {
            // `state + 0` keeps the planner from scanning the index of all pending deliveries.
            let sql = format!(
                "SELECT hook, sink, attempts FROM deliveries WHERE hook IN ({}) AND state + 0 = {Pending}",
                list(batch.iter().copied())
            );
            for row in self.read(Statement::new(sql, Vec::new())).await? {
                attempts.insert((row.get("hook")?, row.get("sink")?), row.get("attempts")?);
            }
        }
        Ok(attempts)
    }

    async fn backlog_of(&self, tenant: &str, source: Option<&str>) -> Result<Backlog> {
        let mut values = values![tenant];
        let is_of_source = and(&mut values, "source = ?", source);
        let claimed = self.lanes(|lanes| list(lanes.claimed.keys().map(|(hook, _)| *hook)));
        let in_flight = format!(
            "hooks WHERE tenant = $1 AND seq IN ({}){is_of_source}",
            claimed.await?
        );
        let pending = match source {
            Some(source) => pending_of_source(self, tenant, source).await?,
            None => pending_in_lanes(self, tenant, None, MAX_COUNTED).await?,
        };
        Ok(Backlog {
            in_flight: count(self, &in_flight, values, MAX_COUNTED).await?,
            pending: pending.min(MAX_COUNTED as i64),
        })
    }

    async fn set_tenant_paused(&self, tenant: &str, is_paused: bool) -> Result<()> {
        let now = self.now();
        if is_paused {
            let sql = "INSERT INTO tenant_pauses(tenant, at) VALUES($1, $2) ON CONFLICT DO NOTHING";
            self.write(Statement::new(sql, values![tenant, now]))
                .await?;
        } else {
            pause_time::discount(self, Paused::Tenant(tenant)).await?;
            for sink in pause_time::sinks_with_retries(self, Some(tenant)).await? {
                end_backoffs(self, &sink, Some(tenant), MAX_BULK).await?;
            }
            let sql = "DELETE FROM tenant_pauses WHERE tenant = $1";
            self.write(Statement::new(sql, values![tenant])).await?;
        }
        let (tenant, paused_at) = (Arc::from(tenant), is_paused.then_some(now));
        self.lanes(move |lanes| lanes.pause_tenant(&tenant, paused_at))
            .await?;
        self.notify_due();
        Ok(())
    }

    async fn paused_tenants(&self) -> Result<BTreeMap<Arc<str>, i64>> {
        self.lanes(|lanes| lanes.pauses().tenants.clone()).await
    }

    async fn set_paused(&self, sink: &str, is_paused: bool) -> Result<()> {
        if !is_paused {
            for id in self.sinks().ids(sink) {
                pause_time::discount(self, Paused::Sink(&id)).await?;
            }
        }
        Router::new(self).set_paused(sink, is_paused).await?;
        match is_paused {
            true => Ok(()),
            false => self.retry(sink).await,
        }
    }

    async fn retry(&self, sink: &str) -> Result<()> {
        let (current, ids) = (self.sinks().id(sink), self.sinks().ids(sink));
        let failing = self.recorder().stats().failing();
        for id in ids
            .iter()
            .filter(|id| **id == current || failing.contains(*id))
        {
            end_backoffs(self, id, None, MAX_BULK).await?;
        }
        Ok(())
    }

    async fn probe(&self, sink: &str) -> Result<Option<Arc<str>>> {
        let sink = &self.sinks().id(sink);
        let name = sink.to_owned();
        let lane = self.lanes(move |lanes| lanes.first(&name)).await?;
        let Some((tenant, Place { due, hook })) = lane else {
            return Ok(None);
        };

        let sql = format!(
            "SELECT hook FROM deliveries
             WHERE state = {Pending} AND sink = $1 AND tenant = $2 AND (due, hook) >= ($3, $4)
             ORDER BY due, hook LIMIT 1"
        );
        let values = values![sink, &*tenant, due, hook];
        let rows = self.read(Statement::new(sql, values)).await?;
        let Some(hook) = first::<i64>(&rows, "hook")? else {
            return Ok(None);
        };

        make_due(self, "hook = $2 AND sink = $3", values![hook, sink]).await?;
        let name = sink.to_owned();
        self.lanes(move |lanes| lanes.probe(&name)).await?;
        self.notify_due();
        Ok(Some(tenant))
    }

    async fn blocked_keys(&self, filter: &Filter, limit: usize) -> Result<Vec<BlockedKey>> {
        let mut values = values![limit as i64];
        let matches = matches(self, filter, Pending, &mut values);
        let sql = format!(
            "SELECT d.*, h.id, h.source, h.tenant AS tenant_id, {LAST_REASON} AS reason, (
                 SELECT count(*) FROM (
                     SELECT 1 FROM key_queue q
                     WHERE q.sink = d.sink AND q.tenant = d.tenant AND q.key = d.key AND q.is_head = 0
                     LIMIT {MAX_BULK}) queued) AS waiting
             FROM (
                 SELECT k.key, d.hook, d.sink, d.tenant, d.attempts, d.code, d.first_at, d.due
                 FROM {FAILED_HEADS} AND {matches}
                 ORDER BY d.first_at, d.hook LIMIT $1) d
             JOIN hooks h ON h.seq = d.hook
             ORDER BY d.first_at, d.hook"
        );
        let rows = self.read(Statement::new(sql, values)).await?;
        rows.iter()
            .map(|row| decode_blocked_key(self, row))
            .collect()
    }

    async fn dead_letter(&self, filter: &Filter, as_of: Option<i64>) -> Result<DeadLettered> {
        let mut filter = filter.clone();
        filter.until = filter.until.into_iter().chain(as_of).min();
        let as_of = as_of.unwrap_or(i64::MAX).min(self.now());

        let mut values = Vec::new();
        let mut matches = matches(self, &filter, Pending, &mut values);
        if let (Some(tenant), None) = (&filter.tenant, &filter.sink) {
            // The index of pending deliveries begins with the sink.
            let sinks = sinks_of(self, tenant, &mut values).await?;
            matches += &format!(" AND d.sink IN ({sinks})");
        }
        if let (Some(tenant), Some(source)) = (&filter.tenant, &filter.source_id) {
            // Spares most deliveries of other sources the lookup of their hook.
            let ranges = ranges_of_source(self, tenant, source).await?;
            matches = format!("({}) AND {matches}", is_within(&ranges));
        }

        // Backwards, so that blocked deliveries go before their head, whose removal would release them.
        let sql = format!(
            "SELECT d.sink, d.hook FROM deliveries d WHERE {matches}
             ORDER BY d.sink DESC, d.tenant DESC, d.due DESC, d.hook DESC LIMIT {MAX_BULK}"
        );
        let rows = self.read(Statement::new(sql, values)).await?;

        let mut batches: Vec<Batch> = Vec::new();
        for row in &rows {
            let (sink, hook) = (row.get("sink")?, row.get("hook")?);
            match batches.last_mut() {
                Some(last) if last.sink == sink && last.hooks.len() < BULK_BATCH => {
                    last.hooks.push(hook);
                }
                _ => batches.push(Batch {
                    sink,
                    hooks: vec![hook],
                }),
            }
        }

        let (mut dead_lettered, mut in_flight_at) = (0, BTreeSet::new());
        for batch in batches {
            let changed = self.update(batch.dead_letter(as_of, self.now())).await?;
            dead_lettered += changed;
            if changed < batch.hooks.len() {
                in_flight_at.insert(self.sinks().label(&batch.sink));
            }
        }

        Ok(DeadLettered {
            dead_lettered,
            in_flight_at,
            in_flight: rows.len().saturating_sub(dead_lettered),
            more: rows.len() == MAX_BULK,
            as_of,
        })
    }
}

/// Defines `sinks(name)`, with one index lookup for each sink that has pending deliveries.
pub(super) fn sinks_with_backlog() -> String {
    format!(
        "WITH RECURSIVE sinks(name) AS (
             SELECT min(sink) FROM deliveries WHERE state = {Pending}
             UNION ALL
             SELECT (SELECT min(sink) FROM deliveries WHERE state = {Pending} AND sink > name)
             FROM sinks WHERE name IS NOT NULL)"
    )
}

/// The values of `deliveries.tenant` for the tenant `$1`.
fn lane_names(tenant: &str) -> &'static str {
    match tenant {
        DEFAULT_TENANT => "'', $1",
        _ => "$1",
    }
}

/// Appends the sinks at which the tenant has pending deliveries, and returns their parameters.
async fn sinks_of(db: &impl Storage, tenant: &str, values: &mut Vec<Value>) -> Result<String> {
    let (sinks, names) = (sinks_with_backlog(), lane_names(tenant));
    let sql = format!(
        "{sinks} SELECT name FROM sinks WHERE (
             SELECT 1 FROM deliveries WHERE state = {Pending} AND sink = name AND tenant IN ({names}) LIMIT 1) = 1"
    );
    let mut parameters = Vec::new();
    for row in db.read(Statement::new(sql, values![tenant])).await? {
        values.push(Value::Text(row.get("name")?));
        parameters.push(format!("${}", values.len()));
    }
    Ok(match parameters.is_empty() {
        true => "NULL".to_owned(),
        false => parameters.join(", "),
    })
}

/// Counts up to `limit` pending deliveries in each of the tenant's lanes. With a source, it reads the
/// hook of every delivery that it passes.
async fn pending_in_lanes(
    db: &impl Storage,
    tenant: &str,
    source: Option<&str>,
    limit: usize,
) -> Result<i64> {
    let (sinks, names) = (sinks_with_backlog(), lane_names(tenant));
    let mut values = values![tenant];
    let is_of_source = and(
        &mut values,
        "(SELECT source FROM hooks WHERE seq = d.hook) = ?",
        source,
    );
    let sql = format!(
        "{sinks}
         SELECT CAST(coalesce(sum((
             SELECT count(*) FROM (
                 SELECT 1 FROM deliveries d
                 WHERE d.state = {Pending} AND d.sink = s.name AND d.tenant IN ({names}){is_of_source}
                 LIMIT {limit}) lane)), 0) AS bigint) AS count
         FROM sinks s"
    );
    let rows = db.read(Statement::new(sql, values)).await?;
    Ok(first(&rows, "count")?.unwrap_or(0))
}

/// The blocks in which the search index has the source, newest first.
async fn ranges_of_source(db: &impl Storage, tenant: &str, source: &str) -> Result<Vec<Range>> {
    let query = HookQuery {
        filter: Filter {
            tenant: Some(tenant.to_owned()),
            source_id: Some(source.to_owned()),
            ..Filter::default()
        },
        ..HookQuery::default()
    };
    ranges(db, &query, Order::NewestFirst).await
}

/// A condition that holds for the deliveries `d` of these blocks, which are sorted newest first. To
/// keep it short, it may include the blocks between them.
fn is_within(ranges: &[Range]) -> String {
    let groups = ranges.chunks(ranges.len().div_ceil(MAX_RANGES).max(1));
    // `hook + 0` keeps the planner to the index of pending deliveries.
    let bounds = groups.map(|group| {
        let (after, last) = (group[group.len() - 1].after, group[0].last);
        format!(" OR d.hook + 0 > {after} AND d.hook + 0 <= {last}")
    });
    format!("false{}", String::from_iter(bounds))
}

/// No index of deliveries has the source, because ingest would pay for it. So this reads the blocks
/// in which the search index has the source, or the tenant's backlog if that is cheaper.
async fn pending_of_source(db: &impl Storage, tenant: &str, source: &str) -> Result<i64> {
    let ranges = ranges_of_source(db, tenant, source).await?;
    // Looking up the hook of a delivery costs about as much as scanning ten in a block.
    let cheaper = MAX_COUNTED.max(ranges.len() * BLOCK_HOOKS / 10);
    if pending_in_lanes(db, tenant, None, cheaper).await? < cheaper as i64 {
        return pending_in_lanes(db, tenant, Some(source), MAX_COUNTED).await;
    }

    let (names, mut pending) = (lane_names(tenant), 0);
    for Range { after, last } in ranges {
        // `state + 0` and `IS TRUE` keep the planner to one scan of the range in each table.
        let from = format!(
            "deliveries WHERE hook > {after} AND hook <= {last} AND state + 0 = {Pending} AND tenant IN ({names})
                 AND (hook IN (SELECT seq FROM hooks WHERE seq > {after} AND seq <= {last} AND source = $2)) IS TRUE"
        );
        pending += count(db, &from, values![tenant, source], MAX_COUNTED).await?;
        if pending >= MAX_COUNTED as i64 {
            break;
        }
    }
    Ok(pending)
}

/// Pending deliveries that one transaction changes.
struct Batch {
    sink: SinkId,
    hooks: Vec<i64>,
}

impl Batch {
    fn dead_letter(&self, as_of: i64, now: i64) -> Update {
        let selected = format!(
            "sink = $2 AND hook IN ({})",
            list(self.hooks.iter().copied())
        );
        let changed = format!("state = {Dead} AND due = $1 AND code = $3 AND {selected}");
        let record_reason = format!(
            "INSERT INTO failures(hook, sink, at, attempt, took, class, outcome, code, reason)
             SELECT hook, sink, {now}, 0, 0, class, 'not_stored', code,
                 'dead-lettered by an operator' || CASE WHEN attempts > 0 THEN ' after: ' || {LAST_REASON} ELSE '' END
             FROM deliveries d WHERE {changed}
             ON CONFLICT DO NOTHING"
        );
        let count_in_replays = format!(
            "UPDATE replays SET dead = dead + changed.count
             FROM (SELECT replay, count(*) AS count FROM deliveries WHERE {changed} GROUP BY replay) changed
             WHERE id = changed.replay"
        );

        let values = values![as_of, &self.sink, BY_OPERATOR];
        let assignments = "due = $1, class = 'permanent', code = $3";
        Update {
            skip_claimed: Some(self.sink.clone()),
            then: vec![
                Statement::new(record_reason, values.clone()),
                Statement::new(count_in_replays, values.clone()),
            ],
            ..Update::new(Pending, Dead, assignments, &selected, values)
        }
    }
}

/// Selects `first_at` and `tenant` of the sink's pending delivery that has been failing longest.
pub(in crate::store) fn oldest_failing(sink: &SinkId) -> Statement {
    let sql = format!(
        "SELECT first_at, tenant FROM deliveries
         WHERE state = {Pending} AND attempts > 0 AND sink = $1 AND first_at > 0
         ORDER BY first_at LIMIT 1"
    );
    Statement::new(sql, values![sink])
}

/// Makes up to `limit` of a sink's deliveries in backoff due, of one tenant or of all. Returns how many.
pub(super) async fn end_backoffs(
    db: &impl Storage,
    sink: &SinkId,
    tenant: Option<&str>,
    limit: usize,
) -> Result<usize> {
    let mut values = values![sink, db.now()];
    let is_of_tenant = and(
        &mut values,
        &format!("{} = ?", lane_tenant("tenant")),
        tenant,
    );
    let in_backoff = format!(
        "sink = $1 AND hook IN (
             SELECT hook FROM deliveries
             WHERE state = {Pending} AND attempts > 0 AND sink = $1 AND due > $2 AND due < {BLOCKED}{is_of_tenant}
             LIMIT {limit})"
    );
    let update = Update::new(Pending, Pending, "due = $2", &in_backoff, values);
    db.update(update).await
}

/// Ends the backoff of the pending deliveries that match a condition, whose parameters start at `$2`.
/// Returns how many are pending.
pub(super) async fn make_due(
    db: &impl Storage,
    condition: &str,
    values: Vec<Value>,
) -> Result<usize> {
    let due = format!("due = CASE WHEN due < $1 OR due = {BLOCKED} THEN due ELSE $1 END");
    let values = [values![db.now()], values].concat();
    db.update(Update::new(Pending, Pending, &due, condition, values))
        .await
}

fn decode_blocked_key(db: &impl Storage, row: &Row) -> Result<BlockedKey> {
    Ok(BlockedKey {
        sink: sink_name(db, row)?,
        tenant_id: row.get("tenant_id")?,
        source_id: row.get("source")?,
        key: row.get("key")?,
        hook: row.get("id")?,
        attempts: row.get("attempts")?,
        code: row.get("code")?,
        reason: row.get("reason")?,
        since: row.get("first_at")?,
        next_try_at: row.get("due")?,
        waiting: row.get("waiting")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_for_many_blocks_covers_them_all() {
        let db = rusqlite::Connection::open_in_memory().unwrap();
        for count in [1, 8, 9, 100] {
            let block = |index| Range {
                after: 20 * index,
                last: 20 * index + 10,
            };
            let ranges = Vec::from_iter((0..count).rev().map(block));
            let sql = format!("SELECT {} FROM (SELECT ?1 AS hook) d", is_within(&ranges));
            let has = |hook: i64| {
                db.query_row(&sql, [hook], |row| row.get::<_, bool>(0))
                    .unwrap()
            };
            assert!(ranges.iter().all(|it| has(it.after + 1) && has(it.last)));
            assert!(!has(0) && !has(20 * count));
            assert!(count > 8 || !has(15));
        }
    }
}
