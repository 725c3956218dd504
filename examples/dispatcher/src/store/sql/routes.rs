//! The histories of routes, and the transfers of their backlogs.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::Envelope;
use dispatch_api::dispatch::Tries;
use dispatch_api::routes::RouteId;

use super::queues::end_backoffs;
use super::{BULK_BATCH, Database, Row, Statement, Value, list, values};
use crate::store::lanes::Scope;
use crate::store::model::DeliveryState::Pending;
use crate::store::model::Result;
use crate::store::request;
use crate::store::router::operations::{
    OpenTransfer, PAGE, PendingDelivery, RouteRecords, StoredHistory, Transfer,
};

const SOURCE: &str = "source";
const TENANT: &str = "tenant";

#[async_trait]
impl<D: Database> RouteRecords for D {
    async fn route_histories(&self, ids: Option<&[RouteId]>) -> Result<Vec<StoredHistory>> {
        let statements = match ids {
            None => vec![Statement::new("SELECT * FROM route_history", Vec::new())],
            Some(ids) => with_rows(
                "WITH wanted(kind, id) AS (VALUES {rows})
                 SELECT h.* FROM wanted w CROSS JOIN route_history h WHERE h.kind = w.kind AND h.id = w.id",
                ids,
                encode_id,
            ),
        };
        let mut histories = Vec::new();
        for statement in statements {
            for row in self.read(statement).await? {
                histories.push(decode_history(&row)?);
            }
        }
        Ok(histories)
    }

    async fn record_routes(
        &self,
        histories: &[StoredHistory],
        transfers: &[Transfer],
    ) -> Result<()> {
        let mut statements = with_rows(
            "INSERT INTO route_history(kind, id, revision, history) VALUES {rows}
             ON CONFLICT(kind, id) DO UPDATE SET revision = excluded.revision, history = excluded.history
             WHERE route_history.revision <= excluded.revision",
            histories,
            |stored| {
                let history = serde_json::json!(stored.history).to_string();
                [encode_id(&stored.id), values![stored.revision, history]].concat()
            },
        );
        statements.extend(with_rows(
            "INSERT INTO transfers(sink, tenant, successor, is_ordered, is_from_file, revision, began_at) VALUES {rows}",
            transfers,
            |transfer| values![
                &*transfer.from.sink,
                transfer.from.tenant.as_deref(),
                transfer.successor.as_deref(),
                i64::from(transfer.is_ordered),
                i64::from(transfer.is_from_file),
                transfer.revision,
                self.now(),
            ],
        ));
        if !statements.is_empty() {
            self.write_all(statements).await?;
        }
        Ok(())
    }

    async fn transfers(&self) -> Result<Vec<OpenTransfer>> {
        let rows = self
            .read(Statement::new(
                "SELECT * FROM transfers ORDER BY id",
                Vec::new(),
            ))
            .await?;
        rows.iter()
            .map(|row| decode_transfer(row, self.now()))
            .collect()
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

    async fn close_transfers(&self, ids: &[i64]) -> Result<()> {
        let sql = format!(
            "DELETE FROM transfers WHERE id IN ({})",
            list(ids.iter().copied())
        );
        self.write(Statement::new(sql, Vec::new())).await.map(drop)
    }

    async fn set_holds(&self, holds: HashSet<Scope>) -> Result<()> {
        if self.lanes(move |lanes| lanes.set_holds(holds)).await? {
            self.notify_due();
        }
        Ok(())
    }

    async fn paused_sinks(&self) -> Result<HashSet<Arc<str>>> {
        self.lanes(|lanes| lanes.pauses().sinks.keys().cloned().collect())
            .await
    }

    async fn pending_before(
        &self,
        scope: &Scope,
        before: Option<&PendingDelivery>,
    ) -> Result<Vec<PendingDelivery>> {
        let sink = &*scope.sink;
        let at = |last: &PendingDelivery| values![sink, &*last.tenant, last.due, last.hook];
        let (range, values) = match (scope.tenant.as_deref(), before) {
            (None, None) => ("", values![sink]),
            (None, Some(last)) => ("AND (tenant, due, hook) < ($2, $3, $4)", at(last)),
            (Some(tenant), None) => ("AND tenant = $2", values![sink, tenant]),
            (Some(_), Some(last)) => ("AND tenant = $2 AND (due, hook) < ($3, $4)", at(last)),
        };
        // `hooks` comes first, in the order in which retention locks the tables.
        let sql = format!(
            "SELECT d.*, h.id, h.source, length(h.body) AS body_bytes
             FROM hooks h JOIN (
                 SELECT hook, tenant, due, attempts, first_at, maybe_stored, replay FROM deliveries
                 WHERE state = {Pending} AND sink = $1 {range}
                 ORDER BY tenant DESC, due DESC, hook DESC LIMIT {PAGE}) d ON h.seq = d.hook
             ORDER BY d.tenant DESC, d.due DESC, d.hook DESC"
        );
        let rows = self.read(Statement::new(sql, values)).await?;
        rows.iter().map(decode_pending).collect()
    }

    async fn read_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Envelope>> {
        let select = "SELECT seq, id, source, tenant, request, body FROM hooks WHERE seq";
        let decode = |row: &Row| {
            let envelope = request::decode(
                row.get("id").ok()?,
                row.get("source").ok()?,
                row.get("tenant").ok()?,
                &row.get::<String>("request").ok()?,
                row.get("body").ok()?,
            );
            row.get("seq").ok().zip(envelope.ok())
        };
        Ok(read_in(self, select, hooks)
            .await?
            .iter()
            .filter_map(decode)
            .collect())
    }

    async fn sinks_of_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Vec<Arc<str>>>> {
        let mut sinks = HashMap::<i64, Vec<_>>::new();
        for row in read_in(self, "SELECT hook, sink FROM deliveries WHERE hook", hooks).await? {
            sinks
                .entry(row.get("hook")?)
                .or_default()
                .push(row.get("sink")?);
        }
        Ok(sinks)
    }

    async fn tenants_changed_since(&self, revision: i64) -> Result<HashSet<Arc<str>>> {
        let sql = "SELECT tenant FROM config_log WHERE revision > $1 AND tenant <> ''";
        let rows = self.read(Statement::new(sql, values![revision])).await?;
        rows.iter().map(|row| row.get("tenant")).collect()
    }

    async fn end_backoffs(&self, sink: &str) -> Result<usize> {
        end_backoffs(self, sink, PAGE).await
    }
}

/// One statement for each batch of items, in which `{rows}` is a list of parameters for each item.
pub(super) fn with_rows<T>(
    sql: &str,
    items: &[T],
    encode: impl Fn(&T) -> Vec<Value>,
) -> Vec<Statement> {
    let statements = items.chunks(BULK_BATCH).map(|batch| {
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for item in batch {
            let first = values.len() + 1;
            values.extend(encode(item));
            let parameters: Vec<_> = (first..=values.len())
                .map(|number| format!("${number}"))
                .collect();
            rows.push(format!("({})", parameters.join(", ")));
        }
        Statement::new(sql.replace("{rows}", &rows.join(", ")), values)
    });
    statements.collect()
}

/// Runs a query that ends with a column, for the rows in which it has one of these values.
async fn read_in(db: &impl Database, select: &str, numbers: &[i64]) -> Result<Vec<Row>> {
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

fn decode_history(row: &Row) -> Result<StoredHistory> {
    let id = match &*row.get::<String>("kind")? {
        SOURCE => RouteId::Source(row.get("id")?),
        _ => RouteId::Tenant(row.get("id")?),
    };
    let history = serde_json::from_str(&row.get::<String>("history")?)
        .inspect_err(
            |error| tracing::warn!(route = ?id, %error, "ignoring a corrupt route history"),
        )
        .unwrap_or_default();
    Ok(StoredHistory {
        id,
        revision: row.get("revision")?,
        history,
    })
}

fn decode_transfer(row: &Row, now: i64) -> Result<OpenTransfer> {
    Ok(OpenTransfer {
        id: row.get("id")?,
        age_ms: now - row.get::<i64>("began_at")?,
        transfer: Transfer {
            from: Scope {
                sink: row.get("sink")?,
                tenant: row.get("tenant")?,
            },
            successor: row.get("successor")?,
            is_ordered: row.get::<i64>("is_ordered")? != 0,
            is_from_file: row.get::<i64>("is_from_file")? != 0,
            revision: row.get("revision")?,
        },
    })
}

fn decode_pending(row: &Row) -> Result<PendingDelivery> {
    let mut tries = Tries::default();
    tries.attempts = row.get::<i64>("attempts")? as u32;
    tries.first_at = row.get::<Option<i64>>("first_at")?.map(i64::cast_unsigned);
    tries.maybe_stored = row.get::<i64>("maybe_stored")? != 0;
    Ok(PendingDelivery {
        hook: row.get("hook")?,
        id: row.get("id")?,
        source: row.get("source")?,
        tenant: row.get("tenant")?,
        due: row.get("due")?,
        body_bytes: row.get("body_bytes")?,
        tries,
        replay: row.get("replay")?,
    })
}
