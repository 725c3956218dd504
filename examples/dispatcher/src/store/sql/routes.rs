//! The active routes, and the transfers of their backlogs.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use dispatch_api::Envelope;
use dispatch_api::dispatch::Tries;
use dispatch_api::routes::RouteId;

use super::pause_time::{self, Paused};
use super::queues::end_backoffs;
use super::{Storage, encryption};
use crate::database::{Row, Statement, Value, body, count, list, values, with_rows};
use crate::model::DeliveryState::{self, Dead, Pending};
use crate::model::{
    Cursor, Delivery, Ending, Holdings, Key, Lane, OpenTransfer, Origin, RequeueMarker, Result,
    Scope, SinkId, TRIAL_IDS, Transfer, request,
};
use crate::routing::{Author, Commit, Epoch, History, PAGE, Route, RouteChanges, RouteRecords};

const SOURCE: &str = "source";
const TENANT: &str = "tenant";
/// How many epochs a node can be behind and still read only their changes.
const LOG_LENGTH: i64 = 10_000;

/// One statement, so that no row is newer than the epoch.
const CHANGES: &str = "
    WITH since AS (SELECT coalesce((SELECT epoch FROM route_log WHERE epoch = $1 AND nonce = $2), -1) AS epoch)
    SELECT 'since' AS kind, '' AS id, '' AS value, epoch AS number, 0 AS other FROM since
    UNION ALL SELECT 'epoch', '', '', epoch, nonce FROM route_log WHERE epoch = (SELECT max(epoch) FROM route_log)
    UNION ALL SELECT 'author', '', '', author, 0 FROM route_log WHERE epoch = (SELECT max(epoch) FROM route_log)
    UNION ALL SELECT kind, id, route, 0, 0 FROM routes WHERE epoch > (SELECT epoch FROM since)
    UNION ALL SELECT 'name', id, name, 0, 0 FROM sink_names WHERE epoch > (SELECT epoch FROM since)
    UNION ALL SELECT 'ending', tenant, CAST(epoch AS text), last_hook, at FROM ended_tenants WHERE epoch > (SELECT epoch FROM since)";

/// Begins the epoch `$1`, if the store's latest is `$4` and it knows the revision `$6`.
const APPEND: &str = "
    INSERT INTO route_log(epoch, nonce, author)
    SELECT CAST($1 AS bigint), CAST($2 AS bigint), CAST($3 AS bigint)
    WHERE NOT EXISTS(SELECT 1 FROM route_log WHERE epoch >= $1)
        AND (CAST($4 AS bigint) = 0 OR EXISTS(SELECT 1 FROM route_log WHERE epoch = $4 AND nonce = $5))
        AND (CAST($6 AS bigint) = 0 OR EXISTS(SELECT 1 FROM config_log WHERE revision = $6 AND nonce = $7))
    RETURNING epoch";

/// For [`in_epoch`], like the following statements.
const PUT_ROUTES: &str = "
    WITH new(kind, id, route, number, its_nonce) AS (VALUES {rows})
    INSERT INTO routes(kind, id, epoch, route) SELECT kind, id, epoch, route {appended}
    ON CONFLICT(kind, id) DO UPDATE SET epoch = excluded.epoch, route = excluded.route";

const PUT_NAMES: &str = "
    WITH new(id, name, number, its_nonce) AS (VALUES {rows})
    INSERT INTO sink_names(id, name, epoch) SELECT id, name, epoch {appended}
    ON CONFLICT(id) DO UPDATE SET name = excluded.name, epoch = excluded.epoch";

const OPEN_TRANSFERS: &str = "
    WITH new(sink, tenant, successor, is_ordered, at, number, its_nonce) AS (VALUES {rows})
    INSERT INTO transfers(sink, tenant, successor, is_ordered, is_from_file, revision, began_at, epoch)
    SELECT sink, tenant, successor, CAST(is_ordered AS bigint), 0, 0, CAST(at AS bigint), epoch {appended}";

const PAUSE_SINKS: &str = "
    WITH new(sink, at, number, its_nonce) AS (VALUES {rows})
    INSERT INTO pauses(sink, at) SELECT sink, CAST(at AS bigint) {appended} ON CONFLICT DO NOTHING";

const RESUME_SINKS: &str = "
    WITH new(id, number, its_nonce) AS (VALUES {rows})
    DELETE FROM pauses WHERE sink IN (SELECT id {appended})";

const PAUSE_TENANTS: &str = "
    WITH new(tenant, at, number, its_nonce) AS (VALUES {rows})
    INSERT INTO tenant_pauses(tenant, at) SELECT tenant, CAST(at AS bigint) {appended} ON CONFLICT DO NOTHING";

/// The statements of a change with up to this many rows are prepared.
const MAX_PREPARED_ROWS: usize = 4;

#[async_trait]
impl<D: Storage> RouteRecords for D {
    fn time(&self) -> i64 {
        self.now()
    }

    async fn route_changes(&self, since: Epoch) -> Result<RouteChanges> {
        let mut changes = RouteChanges::default();
        for row in self
            .read(Statement::new(CHANGES, values![since.number, since.nonce]).prepared())
            .await?
        {
            let (number, other) = (row.get("number")?, row.get("other")?);
            match &*row.get::<String>("kind")? {
                "since" => changes.is_snapshot = number < 0,
                "epoch" => {
                    changes.epoch = Epoch {
                        number,
                        nonce: other,
                    }
                }
                "author" => changes.author = Author::from_number(number),
                "name" => changes.names.push((row.get("id")?, row.get("value")?)),
                "ending" => {
                    let ending = Ending {
                        last_hook: number,
                        at: other,
                        epoch: row.get::<String>("value")?.parse().unwrap_or(i64::MAX),
                    };
                    changes.endings.push((row.get("id")?, ending));
                }
                _ => {
                    let id = decode_id(&row)?;
                    let route = Route::parse(&id, &row.get::<String>("value")?);
                    changes.routes.push((id, route));
                }
            }
        }
        Ok(changes)
    }

    async fn commit_routes(&self, commit: &Commit) -> Result<bool> {
        let epoch = Epoch {
            number: commit.after.number + 1,
            nonce: fastrand::i64(..),
        };
        let (after, revision) = (commit.after, commit.revision);
        let append = values![
            epoch.number,
            epoch.nonce,
            commit.author as i64,
            after.number,
            after.nonce,
            revision.number,
            revision.nonce
        ];
        let trim = "DELETE FROM route_log WHERE epoch <= $1";
        let mut statements = vec![
            encryption::lock::<D>(),
            Statement::new(APPEND, append).prepared(),
            Statement::new(trim, values![epoch.number - LOG_LENGTH]).prepared(),
        ];

        statements.extend(in_epoch(
            epoch,
            PUT_ROUTES,
            &commit.routes,
            |(id, route)| [encode_id(id), values![self.storable(&route.to_json())]].concat(),
        ));
        statements.extend(in_epoch(epoch, PUT_NAMES, &commit.names, |(id, name)| {
            values![id, &**name]
        }));

        let time = self.now();
        let now = time.to_string();
        statements.extend(in_epoch(
            epoch,
            OPEN_TRANSFERS,
            &commit.transfers,
            |transfer| {
                let Transfer {
                    from,
                    successor,
                    is_ordered,
                } = transfer;
                let is_ordered = u8::from(*is_ordered).to_string();
                values![
                    &from.sink,
                    from.tenant.as_deref(),
                    successor.as_ref(),
                    is_ordered,
                    &*now
                ]
            },
        ));

        let (paused, resumed, tenants) = (
            commit.paused_sinks.clone(),
            commit.resumed_sinks.clone(),
            commit.paused_tenants.clone(),
        );
        let pauses = [
            in_epoch(epoch, PAUSE_SINKS, &paused, |id| values![id, &*now]),
            in_epoch(epoch, RESUME_SINKS, &resumed, |id| values![id]),
            in_epoch(epoch, PAUSE_TENANTS, &tenants, |it| values![&**it, &*now]),
        ];
        let changes_pauses = pauses.iter().any(|statements| !statements.is_empty());
        statements.extend(pauses.into_iter().flatten());

        let is_stored = !self.write_all(statements).await?[1].is_empty();
        if is_stored && changes_pauses {
            self.lanes(move |lanes| {
                paused.iter().for_each(|id| lanes.pause(id, Some(time)));
                resumed.iter().for_each(|id| lanes.pause(id, None));
                tenants
                    .iter()
                    .for_each(|it| lanes.pause_tenant(it, Some(time)));
            })
            .await?;
            self.notify_due();
        }
        Ok(is_stored)
    }

    async fn legacy_history(&self) -> Result<History> {
        let mut history = History::default();
        for row in self
            .read(Statement::new("SELECT * FROM route_history", Vec::new()))
            .await?
        {
            history.routes.push((decode_id(&row)?, row.get("history")?));
            history.revision = history.revision.max(row.get("revision")?);
        }

        for row in self
            .read(Statement::new("SELECT * FROM tenant_sinks", Vec::new()))
            .await?
        {
            history
                .tenant_sinks
                .push((row.get("tenant")?, row.get("sink")?));
        }
        Ok(history)
    }

    async fn transfers(&self) -> Result<Vec<OpenTransfer>> {
        let sql = "SELECT id, epoch, began_at, sink, tenant, successor, is_ordered FROM transfers ORDER BY id";
        let rows = self
            .read(Statement::new(sql, Vec::new()).prepared())
            .await?;
        rows.iter().map(decode_transfer).collect()
    }

    async fn transfers_with_backlog(&self) -> Result<HashSet<i64>> {
        let pending =
            format!("SELECT 1 FROM deliveries d WHERE d.state = {Pending} AND d.sink = t.sink");
        let sql = format!(
            "SELECT id FROM transfers t WHERE 1 = CASE
                 WHEN t.tenant IS NULL THEN ({pending} ORDER BY d.tenant, d.due LIMIT 1)
                 ELSE ({pending} AND d.tenant = t.tenant ORDER BY d.due LIMIT 1) END"
        );
        let rows = self.read(Statement::new(sql, Vec::new())).await?;
        rows.iter().map(|row| row.get("id")).collect()
    }

    async fn trial_lanes(&self) -> Result<Vec<Lane>> {
        // One index lookup for each sink and each lane.
        let pending = format!("FROM deliveries d WHERE d.state = {Pending}");
        let (first, end) = TRIAL_IDS;
        let sql = format!(
            "WITH RECURSIVE sinks(sink) AS (
                 SELECT min(d.sink) {pending} AND d.sink > '{first}' AND d.sink < '{end}'
                 UNION ALL
                 SELECT (SELECT min(d.sink) {pending} AND d.sink > s.sink AND d.sink < '{end}')
                 FROM sinks s WHERE s.sink IS NOT NULL),
             lanes(sink, tenant) AS (
                 SELECT sink, (SELECT min(d.tenant) {pending} AND d.sink = s.sink) FROM sinks s
                 UNION ALL
                 SELECT sink, (SELECT min(d.tenant) {pending} AND d.sink = l.sink AND d.tenant > l.tenant)
                 FROM lanes l WHERE l.tenant IS NOT NULL)
             SELECT sink, tenant FROM lanes WHERE tenant IS NOT NULL"
        );
        let rows = self.read(Statement::new(sql, Vec::new())).await?;
        let decode = |row: &Row| Ok(Lane::new(&row.get("sink")?, &row.get("tenant")?));
        rows.iter().map(decode).collect()
    }

    async fn close_transfers(&self, ids: &[i64]) -> Result<()> {
        let sql = format!(
            "DELETE FROM transfers WHERE id IN ({})",
            list(ids.iter().copied())
        );
        self.write(Statement::new(sql, Vec::new())).await.map(drop)
    }

    async fn markers_after(&self, last: &RequeueMarker) -> Result<Vec<RequeueMarker>> {
        let sql = format!(
            "SELECT * FROM requeued WHERE (hook, sink, at) > ($1, $2, $3) ORDER BY hook, sink, at LIMIT {PAGE}"
        );
        let values = values![last.hook, &last.sink, last.at];
        let rows = self.read(Statement::new(sql, values).prepared()).await?;
        rows.iter().map(decode_marker).collect()
    }

    async fn markers_of(&self, hooks: &[i64]) -> Result<Vec<RequeueMarker>> {
        let rows = read_in(self, "SELECT * FROM requeued WHERE hook", hooks).await?;
        rows.iter().map(decode_marker).collect()
    }

    async fn marked_deliveries(&self, markers: &[RequeueMarker]) -> Result<Vec<Delivery>> {
        // `state + 0` keeps the planner from scanning the index of all pending deliveries.
        let hooks = list(markers.iter().map(|it| it.hook));
        let selection = format!("WHERE state + 0 = {Pending} AND hook IN ({hooks})");
        let order = "hook, sink";
        let mut deliveries = read_deliveries(self, &selection, order, Vec::new()).await?;
        let marked = HashSet::<_>::from_iter(markers.iter().map(|it| (it.hook, &it.sink)));
        deliveries.retain(|it| marked.contains(&(it.key.hook, &it.sink)));
        Ok(deliveries)
    }

    async fn delete_markers(&self, markers: &[RequeueMarker]) -> Result<()> {
        // The list keeps PostgreSQL from comparing every stored marker with every row.
        let sql = format!(
            "WITH done(its_hook, its_sink, its_at) AS (VALUES {{rows}})
             DELETE FROM requeued WHERE hook IN ({}) AND (hook, sink, at) IN (
                 SELECT CAST(its_hook AS bigint), its_sink, CAST(its_at AS bigint) FROM done)",
            list(markers.iter().map(|it| it.hook))
        );
        let statements = with_rows(&sql, markers, |it| {
            values![it.hook.to_string(), &it.sink, it.at.to_string()]
        });
        self.write_all(statements).await.map(drop)
    }

    async fn finish_writes(&self) -> Result<()> {
        self.lanes(|_| ()).await
    }

    async fn set_holds(&self, holds: HashSet<Scope>) -> Result<()> {
        if self.lanes(move |lanes| lanes.set_holds(holds)).await? {
            self.notify_due();
        }
        Ok(())
    }

    async fn paused_sinks(&self) -> Result<HashSet<SinkId>> {
        self.lanes(|lanes| lanes.pauses().sinks.keys().cloned().collect())
            .await
    }

    async fn resume_sink(&self, sink: &SinkId) -> Result<()> {
        pause_time::discount(self, Paused::Sink(sink)).await?;
        let sql = "DELETE FROM pauses WHERE sink = $1";
        self.write(Statement::new(sql, values![sink])).await?;
        let sink = sink.clone();
        self.lanes(move |lanes| lanes.pause(&sink, None)).await?;
        self.notify_due();
        Ok(())
    }

    async fn pending_before(
        &self,
        scope: &Scope,
        before: Option<&Cursor>,
    ) -> Result<Vec<Delivery>> {
        let sink = &scope.sink;
        let at = |last: &Cursor| values![sink, &*last.lane.tenant, last.due, last.hook];
        let (range, values) = match (scope.tenant.as_deref(), before) {
            (None, None) => ("", values![sink]),
            (None, Some(last)) => ("AND (tenant, due, hook) < ($2, $3, $4)", at(last)),
            (Some(tenant), None) => ("AND tenant = $2", values![sink, tenant]),
            (Some(_), Some(last)) => ("AND tenant = $2 AND (due, hook) < ($3, $4)", at(last)),
        };
        page(
            self,
            Pending,
            range,
            "tenant DESC, due DESC, hook DESC",
            values,
        )
        .await
    }

    async fn dead_before(&self, scope: &Scope, before: Option<&Cursor>) -> Result<Vec<Delivery>> {
        let (due, hook) = before.map_or((i64::MAX, 0), |last| (last.due, last.hook));
        let range = "AND tenant = coalesce($2, tenant) AND (due, hook) < ($3, $4)";
        let values = values![&scope.sink, scope.tenant.as_deref(), due, hook];
        page(self, Dead, range, "due DESC, hook DESC", values).await
    }

    async fn holdings(&self, sinks: Vec<SinkId>) -> Result<HashMap<SinkId, Holdings>> {
        self.count_by_sink(sinks).await
    }

    async fn count_pending(&self, scope: &Scope, source: &str) -> Result<i64> {
        let from = format!(
            "deliveries d WHERE state = {Pending} AND sink = $1 AND tenant = $2
                 AND (SELECT source FROM hooks WHERE seq = d.hook) = $3"
        );
        let values = values![&scope.sink, scope.tenant.as_deref(), source];
        count(self, &from, values, i64::MAX as usize).await
    }

    async fn read_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Envelope>> {
        let select = format!(
            "SELECT seq, id, source, tenant, request, {} FROM hooks WHERE seq",
            D::BODY
        );
        let decode = |row: &Row| {
            let envelope = request::decode(
                row.get("id").ok()?,
                row.get("source").ok()?,
                row.get("tenant").ok()?,
                &row.get::<String>("request").ok()?,
                body::read(row).ok()?,
            );
            row.get("seq").ok().zip(envelope.ok())
        };
        Ok(read_in(self, &select, hooks)
            .await?
            .iter()
            .filter_map(decode)
            .collect())
    }

    async fn sinks_of_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Vec<SinkId>>> {
        let mut sinks = HashMap::<i64, Vec<_>>::new();
        let sql = "SELECT hook, sink, origin FROM deliveries WHERE hook";
        for row in read_in(self, sql, hooks).await? {
            let of_hook = sinks.entry(row.get("hook")?).or_default();
            if Origin::from_number(row.get("origin")?) != Origin::Directed {
                of_hook.push(row.get("sink")?);
            }
        }
        Ok(sinks)
    }

    async fn end_backoffs(&self, sink: &SinkId) -> Result<usize> {
        end_backoffs(self, sink, None, PAGE).await
    }
}

/// Statements that write these rows only if [`APPEND`] has begun their epoch.
fn in_epoch<T>(
    epoch: Epoch,
    sql: &str,
    items: &[T],
    encode: impl Fn(&T) -> Vec<Value>,
) -> Vec<Statement> {
    let appended = "FROM new, route_log WHERE epoch = CAST(number AS bigint) AND nonce = CAST(its_nonce AS bigint)";
    // PostgreSQL takes the parameters of a row as text.
    let epoch = values![epoch.number.to_string(), epoch.nonce.to_string()];
    let sql = sql.replace("{appended}", appended);
    let statements = with_rows(&sql, items, |item| [encode(item), epoch.clone()].concat());
    match items.len() <= MAX_PREPARED_ROWS {
        true => statements.into_iter().map(Statement::prepared).collect(),
        false => statements,
    }
}

/// One [`PAGE`] of the deliveries of the sink `$1`.
async fn page<D: Storage>(
    db: &D,
    state: DeliveryState,
    range: &str,
    order: &str,
    values: Vec<Value>,
) -> Result<Vec<Delivery>> {
    let selection =
        format!("WHERE state = {state} AND sink = $1 {range} ORDER BY {order} LIMIT {PAGE}");
    read_deliveries(db, &selection, order, values).await
}

async fn read_deliveries<D: Storage>(
    db: &D,
    selection: &str,
    order: &str,
    values: Vec<Value>,
) -> Result<Vec<Delivery>> {
    let size = D::BODY_SIZE;
    // `hooks` comes first, in the order in which retention locks the tables.
    let sql = format!(
        "SELECT * FROM (
             SELECT d.*, h.id, h.source, {size} AS body_bytes
             FROM hooks h JOIN (
                 SELECT hook, sink, tenant, due, origin, attempts, first_at, maybe_stored, replay FROM deliveries
                 {selection}) d ON h.seq = d.hook) page
         ORDER BY {order}"
    );
    let rows = db.read(Statement::new(sql, values)).await?;
    rows.iter().map(decode_delivery).collect()
}

/// Runs a query that ends with a column, for the rows in which it has one of these values.
async fn read_in(db: &impl Storage, select: &str, numbers: &[i64]) -> Result<Vec<Row>> {
    if numbers.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!("{select} IN ({})", list(numbers.iter().copied()));
    db.read(Statement::new(sql, Vec::new())).await
}

fn encode_id(id: &RouteId) -> Vec<Value> {
    match id {
        RouteId::Source(id) => values![SOURCE, &**id],
        RouteId::Tenant(id) => values![TENANT, &**id],
    }
}

fn decode_id(row: &Row) -> Result<RouteId> {
    Ok(match &*row.get::<String>("kind")? {
        SOURCE => RouteId::Source(row.get("id")?),
        _ => RouteId::Tenant(row.get("id")?),
    })
}

fn decode_transfer(row: &Row) -> Result<OpenTransfer> {
    Ok(OpenTransfer {
        id: row.get("id")?,
        epoch: row.get("epoch")?,
        began_at: row.get("began_at")?,
        transfer: Transfer {
            from: Scope {
                sink: row.get("sink")?,
                tenant: row.get("tenant")?,
            },
            successor: row.get("successor")?,
            is_ordered: row.get::<i64>("is_ordered")? != 0,
        },
    })
}

fn decode_marker(row: &Row) -> Result<RequeueMarker> {
    Ok(RequeueMarker {
        hook: row.get("hook")?,
        sink: row.get("sink")?,
        at: row.get("at")?,
    })
}

/// The columns that [`read_deliveries`] selects.
fn decode_delivery(row: &Row) -> Result<Delivery> {
    let mut tries = Tries::default();
    tries.attempts = row.get::<i64>("attempts")? as u32;
    tries.first_at = row.get::<Option<i64>>("first_at")?.map(i64::cast_unsigned);
    tries.maybe_stored = row.get::<i64>("maybe_stored")? != 0;
    Ok(Delivery {
        key: Key::new(row.get("hook")?, 0),
        id: row.get("id")?,
        sink: row.get("sink")?,
        origin: Origin::from_number(row.get("origin")?),
        source: row.get("source")?,
        tenant: row.get("tenant")?,
        due: row.get("due")?,
        body_bytes: row.get::<i64>("body_bytes")? as usize,
        tries,
        replay: row.get("replay")?,
        envelope: None,
    })
}
