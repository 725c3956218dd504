//! Lists, shows and resends hooks.

use std::collections::HashMap;

use async_trait::async_trait;
use dispatch_api::Envelope;
use dispatch_api::message::EnvelopeId;

use super::queues::make_due;
use super::{Storage, Update};
use crate::database::filter::and_repeated;
use crate::database::row::sink_name;
use crate::database::{Row, Statement, body, list, sequence_number, values};
use crate::model::DeliveryState::{Dead, Delivered, Discarded, Pending};
use crate::model::request::{self, Fields};
use crate::model::{
    BLOCKED, DeliveryRecord, Excerpt, FailureRecord, Filter, HookPage, HookQuery, HookRecord,
    HookSummary, Order, Origin, RequestRecord, RerouteRecord, RerouteState, ResponseText, Result,
    SinkId, TRIAL_IDS,
};
use crate::search::{Pacing, index, scan};
use crate::store::backend::Hooks;

/// The columns of the hook `h` that [`decode_hook`] reads.
pub(super) fn hook_columns<D: Storage>(_db: &D) -> String {
    format!(
        "h.seq, h.id, h.source, h.tenant, h.kept_at, h.request, {} AS size, length(body) AS stored_size",
        D::BODY_SIZE
    )
}

#[async_trait]
impl<D: Storage> Hooks for D {
    async fn list_hooks(&self, query: &HookQuery) -> Result<HookPage> {
        let pacing = match query.key {
            Some(_) => Pacing::FullSpeed,
            None => Pacing::YieldToIngest,
        };
        let found = scan(self, query, Order::NewestFirst, pacing).await?;
        let mut entries = load(self, found.hooks, found.excerpts).await?;
        entries.iter_mut().for_each(|hook| hook.request = None);
        Ok(HookPage {
            entries,
            next: found.next,
            scan: found.progress,
        })
    }

    async fn last_source(&self, filter: &Filter, is_routed_only: bool) -> Result<Option<String>> {
        let mut query = HookQuery {
            filter: filter.clone(),
            routed: is_routed_only,
            limit: 1,
            ..HookQuery::default()
        };
        loop {
            let found = scan(self, &query, Order::NewestFirst, Pacing::FullSpeed).await?;
            let newest = load(self, found.hooks, found.excerpts).await?.pop();
            if newest.is_some() || found.next.is_none() {
                return Ok(newest.map(|hook| hook.summary.source_id));
            }
            query.cursor = found.next;
        }
    }

    async fn extend_index(&self) -> Result<bool> {
        index::extend(self).await
    }

    async fn expire_index(&self) -> Result<()> {
        index::expire(self).await
    }

    async fn hook(&self, id: EnvelopeId) -> Result<Option<HookRecord>> {
        let Some(seq) = sequence_number(self, id).await? else {
            return Ok(None);
        };
        let Some(mut hook) = load(self, vec![seq], HashMap::new()).await?.pop() else {
            return Ok(None);
        };

        let sql = "SELECT * FROM failures WHERE hook = $1 ORDER BY at, attempt";
        let rows = self.read(Statement::new(sql, values![seq])).await?;
        hook.deliveries
            .iter_mut()
            .for_each(|delivery| delivery.failures = Some(Vec::new()));
        for row in &rows {
            let sink: SinkId = row.get("sink")?;
            let delivery = hook
                .deliveries
                .iter_mut()
                .find(|delivery| delivery.sink_id == sink);
            let failures = delivery.and_then(|delivery| delivery.failures.as_mut());
            failures
                .unwrap_or(&mut hook.earlier_failures)
                .push(decode_failure(self, row)?);
        }
        Ok(Some(hook))
    }

    async fn body(&self, id: EnvelopeId) -> Result<Option<Vec<u8>>> {
        let sql = format!("SELECT {} FROM hooks WHERE id = $1", D::BODY);
        let row = self.read(Statement::new(sql, values![id])).await?.pop();
        // A corrupt body is shown as it is stored.
        row.map(|row| body::read(&row).or_else(|_| row.get("body")))
            .transpose()
    }

    async fn envelope(&self, id: EnvelopeId) -> Result<Option<Envelope>> {
        let sql = format!(
            "SELECT source, tenant, request, {} FROM hooks WHERE id = $1",
            D::BODY
        );
        let Some(row) = self.read(Statement::new(sql, values![id])).await?.pop() else {
            return Ok(None);
        };
        let (source, tenant) = (row.get("source")?, row.get("tenant")?);
        let request: String = row.get("request")?;
        let body = body::read(&row).ok();
        Ok(body.and_then(|body| request::decode(id, source, tenant, &request, body).ok()))
    }

    async fn sequence_number(&self, id: EnvelopeId) -> Result<Option<i64>> {
        sequence_number(self, id).await
    }

    async fn resend(&self, id: EnvelopeId, sink: Option<&str>, replay: EnvelopeId) -> Result<bool> {
        let Some(hook) = sequence_number(self, id).await? else {
            return Ok(false);
        };

        let mut values = values![hook];
        let selected = format!("hook = $1{}", and_repeated(self, &mut values, sink));
        self.await_settlement(&selected, values).await?;
        let mut count = requeue_finished(self, hook, sink, replay).await?;

        // Last, so that a pending delivery that succeeds at once is not requeued as well.
        let mut values = values![self.now(), hook];
        let condition = format!("hook = $2{}", and_repeated(self, &mut values, sink));
        count += make_due(self, &condition, values[1..].to_vec()).await?;
        // One that was pending already may be held at a paused former sink.
        let mark = format!(
            "INSERT INTO requeued SELECT hook, sink, $1 FROM deliveries
             WHERE state + 0 = {Pending} AND {condition} ON CONFLICT DO NOTHING"
        );
        self.write(Statement::new(mark, values)).await?;

        // A delivery may have finished between the two steps.
        Ok(count > 0 || requeue_finished(self, hook, sink, replay).await? > 0)
    }
}

/// Returns how many of the hook's deliveries it requeued.
async fn requeue_finished(
    db: &impl Storage,
    hook: i64,
    sink: Option<&str>,
    replay: EnvelopeId,
) -> Result<usize> {
    let mut count = 0;
    for state in [Delivered, Dead, Discarded] {
        let mut values = values![db.now(), replay.to_string(), hook];
        let selected = format!("hook = $3{}", and_repeated(db, &mut values, sink));
        // A delivery that an earlier round requeued may have finished already.
        let condition = format!("{selected} AND coalesce(replay, '') <> $2");
        let mut update = Update::requeue(state, &condition, values.clone());
        if sink.is_some() {
            let (unreadable, routed) = (Origin::Unreadable, Origin::Routed);
            let (own, (first, last)) = (Origin::RoutedToOwn, TRIAL_IDS);
            let approve = format!(
                "UPDATE deliveries SET origin = CASE WHEN sink >= '{first}' AND sink < '{last}' THEN {own} ELSE {routed} END \
                 WHERE origin = {unreadable} AND due = $1 AND replay = $2 AND {selected}"
            );
            update.then.push(Statement::new(approve, values));
        }
        count += db.update(update).await?;
    }
    Ok(count)
}

/// These hooks with their deliveries, newest first.
async fn load(
    db: &impl Storage,
    hooks: Vec<i64>,
    mut excerpts: HashMap<i64, Excerpt>,
) -> Result<Vec<HookRecord>> {
    if hooks.is_empty() {
        return Ok(Vec::new());
    }

    let hooks = list(hooks);
    let sql = format!(
        "SELECT d.*, (
             SELECT h.id FROM key_queue own
             JOIN key_queue head ON head.is_head = 1
                 AND head.sink = own.sink AND head.tenant = own.tenant AND head.key = own.key
             JOIN hooks h ON h.seq = head.hook
             WHERE own.hook = d.hook AND own.sink = d.sink AND own.is_head = 0) AS blocked_by
         FROM deliveries d WHERE d.hook IN ({hooks}) ORDER BY d.sink"
    );
    let mut deliveries: HashMap<i64, Vec<_>> = HashMap::new();
    for row in db.read(Statement::new(sql, Vec::new())).await? {
        let of_hook = deliveries.entry(row.get("hook")?).or_default();
        of_hook.push(decode_delivery(db, &row)?);
    }

    let sql =
        format!("SELECT * FROM reroutes WHERE hook IN ({hooks}) AND sink <> '' ORDER BY at, sink");
    let mut reroutes: HashMap<i64, Vec<_>> = HashMap::new();
    for row in db.read(Statement::new(sql, Vec::new())).await? {
        reroutes
            .entry(row.get("hook")?)
            .or_default()
            .push(decode_reroute(db, &row)?);
    }

    let columns = hook_columns(db);
    let sql = format!("SELECT {columns} FROM hooks h WHERE seq IN ({hooks}) ORDER BY seq DESC");
    let rows = db.read(Statement::new(sql, Vec::new())).await?;
    let hooks = rows.iter().map(|row| {
        let number = row.get("seq")?;
        let mut deliveries = deliveries.remove(&number).unwrap_or_default();
        deliveries.sort_by(|one, other| one.sink.cmp(&other.sink));
        let reroutes = reroutes.remove(&number).unwrap_or_default();
        for delivery in deliveries.iter_mut().filter(|it| it.state != Delivered) {
            // A success that it has inherited is shown at the sink that had it.
            let is_inherited = reroutes.iter().any(|it| {
                it.delivered_at == delivery.delivered_at && it.successors.contains(&delivery.sink)
            });
            delivery.delivered_at.take_if(|_| is_inherited);
        }

        let mut hook = decode_hook(row)?;
        for sink in &mut hook.skipped_sinks {
            *sink = db.sinks().label(&SinkId::from_text(&**sink)).to_string();
        }
        hook.skipped_sinks
            .retain(|sink| deliveries.iter().all(|delivery| delivery.sink != *sink));

        Ok(HookRecord {
            filtered: deliveries.iter().all(|it| it.origin == Origin::Directed),
            deliveries,
            reroutes,
            excerpt: excerpts.remove(&number),
            ..hook
        })
    });
    hooks.collect()
}

/// A hook without its deliveries. A corrupt one is shown as far as it can be read.
pub(super) fn decode_hook(row: &Row) -> Result<HookRecord> {
    let request = Fields::parse(&row.get::<String>("request").unwrap_or_default());
    Ok(HookRecord {
        summary: HookSummary {
            id: row.get("id").ok(),
            source_id: row.get("source")?,
            tenant_id: row.get("tenant")?,
            received_at: request.received_at.unwrap_or(row.get("kept_at")?),
            size: row.get("size")?,
            content_type: request.content_type,
            event_type: request.event_type,
            dedupe_key: request.dedupe_key,
        },
        stored_size: row.get("stored_size")?,
        verification: request.verification.map(|(status, _)| status),
        skipped_sinks: request.skipped_sinks,
        earlier_failures: Vec::new(),
        reroutes: Vec::new(),
        deliveries: Vec::new(),
        filtered: false,
        excerpt: None,
        request: Some(RequestRecord {
            method: request.method,
            path: request.path.as_deref().map(request::without_credentials),
            headers: request.headers,
            traceparent: request.traceparent,
        }),
    })
}

fn decode_reroute(db: &impl Storage, row: &Row) -> Result<RerouteRecord> {
    let successors: Vec<SinkId> =
        serde_json::from_str(&row.get::<String>("successors")?).unwrap_or_default();
    Ok(RerouteRecord {
        sink: sink_name(db, row)?,
        state: if successors.is_empty() {
            RerouteState::Filtered
        } else {
            RerouteState::Moved
        },
        at: row.get("at")?,
        delivered_at: row.get("delivered_at")?,
        successors: successors
            .iter()
            .map(|id| db.sinks().label(id).to_string())
            .collect(),
    })
}

fn decode_delivery(db: &impl Storage, row: &Row) -> Result<DeliveryRecord> {
    let state = row.get("state")?;
    let due = row.get("due")?;
    Ok(DeliveryRecord {
        sink: sink_name(db, row)?,
        sink_id: row.get("sink")?,
        origin: Origin::from_number(row.get("origin")?),
        state,
        attempts: row.get("attempts")?,
        due_at: (state == Pending && due != BLOCKED).then_some(due),
        ended_at: (state != Pending).then_some(due),
        delivered_at: match state {
            Delivered => Some(due),
            _ => row.get("delivered_at")?,
        },
        took_ms: row.get("took")?,
        provider_id: row.get("receipt")?,
        code: row.get("code")?,
        replay_id: row.get("replay")?,
        blocked_by: row.get("blocked_by")?,
        failures: None,
    })
}

fn decode_failure(db: &impl Storage, row: &Row) -> Result<FailureRecord> {
    Ok(FailureRecord {
        sink: sink_name(db, row)?,
        at: row.get("at")?,
        attempt: row.get("attempt")?,
        took_ms: row.get("took")?,
        class: row.get("class")?,
        outcome: row.get("outcome")?,
        code: row.get("code")?,
        reason: row.get("reason")?,
        status: row.get("status")?,
        response: row.get::<Option<_>>("response")?.map(ResponseText),
    })
}
