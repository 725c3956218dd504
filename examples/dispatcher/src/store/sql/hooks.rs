//! Lists, shows and resends hooks.

use std::collections::HashMap;

use async_trait::async_trait;
use dispatch_api::Envelope;
use dispatch_api::message::EnvelopeId;

use super::filter::and;
use super::queues::make_due;
use super::row::first;
use super::{Database, Row, Statement, Update, list, values};
use crate::store::backend::Hooks;
use crate::store::model::DeliveryState::{Dead, Delivered, Discarded, Pending};
use crate::store::model::{
    BLOCKED, DeliveryRecord, FailureRecord, HookQuery, HookRecord, HookSummary, Page,
    RequestRecord, Result,
};
use crate::store::request::{self, Fields};

/// The most hooks that one page examines.
const MAX_EXAMINED: i64 = 20_000;

/// The columns of the hook `h` that [`decode_hook`] reads.
pub(super) const HOOK_COLUMNS: &str =
    "h.seq, h.id, h.source, h.tenant, h.kept_at, length(h.body) AS size, h.request";

#[async_trait]
impl<D: Database> Hooks for D {
    async fn list_hooks(&self, query: &HookQuery) -> Result<Page<HookRecord, i64>> {
        let found = search(self, query).await?;
        let next = match found.last().filter(|_| found.len() == query.limit) {
            Some(last) => Some(*last),
            None => last_examined(self, query).await?,
        };
        let mut entries = load(self, found).await?;
        entries.iter_mut().for_each(|hook| hook.request = None);
        Ok(Page { entries, next })
    }

    async fn hook(&self, id: EnvelopeId) -> Result<Option<HookRecord>> {
        let Some(seq) = sequence_number(self, id).await? else {
            return Ok(None);
        };
        let Some(mut hook) = load(self, vec![seq]).await?.pop() else {
            return Ok(None);
        };
        let sql = "SELECT * FROM failures WHERE hook = $1 ORDER BY at, attempt";
        let rows = self.read(Statement::new(sql, values![seq])).await?;
        let mut failures: Vec<_> = rows.iter().map(decode_failure).collect::<Result<_>>()?;
        for delivery in &mut hook.deliveries {
            let own = failures.extract_if(.., |failure| failure.sink == delivery.sink);
            delivery.failures = Some(own.collect());
        }
        Ok(Some(hook))
    }

    async fn body(&self, id: EnvelopeId) -> Result<Option<Vec<u8>>> {
        let sql = "SELECT body FROM hooks WHERE id = $1";
        first(&self.read(Statement::new(sql, values![id])).await?, "body")
    }

    async fn envelope(&self, id: EnvelopeId) -> Result<Option<Envelope>> {
        let sql = "SELECT source, tenant, request, body FROM hooks WHERE id = $1";
        let Some(row) = self.read(Statement::new(sql, values![id])).await?.pop() else {
            return Ok(None);
        };
        let (source, tenant) = (row.get("source")?, row.get("tenant")?);
        let request: String = row.get("request")?;
        Ok(request::decode(id, source, tenant, &request, row.get("body")?).ok())
    }

    async fn resend(&self, id: EnvelopeId, sink: Option<&str>, replay: EnvelopeId) -> Result<bool> {
        let Some(hook) = sequence_number(self, id).await? else {
            return Ok(false);
        };
        let mut count = 0;
        for state in [Delivered, Dead, Discarded] {
            // A delivery that an earlier round requeued may have finished already.
            let condition =
                "hook = $3 AND sink = coalesce($4, sink) AND coalesce(replay, '') <> $2";
            let values = values![self.now(), replay.to_string(), hook, sink];
            let update = Update::requeue(state, condition, values);
            count += self.update(update).await?;
        }
        // Last, so that a pending delivery that succeeds at once is not requeued as well.
        count += make_due(self, hook, sink).await?;
        Ok(count > 0)
    }
}

pub(super) async fn sequence_number(db: &impl Database, id: EnvelopeId) -> Result<Option<i64>> {
    let sql = "SELECT seq FROM hooks WHERE id = $1";
    first(&db.read(Statement::new(sql, values![id])).await?, "seq")
}

/// The sequence numbers of the hooks of a page.
async fn search(db: &impl Database, query: &HookQuery) -> Result<Vec<i64>> {
    let filter = &query.filter;
    let mut values = values![
        query.cursor.unwrap_or(i64::MAX),
        filter.since.unwrap_or(0),
        filter.until.unwrap_or(i64::MAX),
        query.limit as i64,
    ];
    let source = and(&mut values, "source = ?", filter.source_id.as_deref());
    let tenant = "coalesce(tenant, 'default') = ?";
    let tenant = and(&mut values, tenant, filter.tenant.as_deref());
    let mut delivery = and(&mut values, "sink = ?", filter.sink.as_deref());
    delivery += &and(&mut values, "code = ?", filter.code.as_deref());
    if let Some(state) = query.state {
        delivery += &format!(" AND state = {state}");
    }
    if !delivery.is_empty() {
        delivery = format!(" AND EXISTS(SELECT 1 FROM deliveries WHERE hook = seq{delivery})");
    }
    if query.filtered {
        delivery += " AND NOT EXISTS(SELECT 1 FROM deliveries WHERE hook = seq)";
    }
    // A text search, because parsing the JSON would fail the query for one corrupt row.
    let contains = "(SELECT replace(request, ?, '') <> request FROM hooks WHERE seq = h.seq)";
    let member = query.event_type.as_deref().map(request::event_type_member);
    let event_type = and(&mut values, contains, member);
    let sql = format!(
        "SELECT seq FROM (
             SELECT seq, kept_at, source, tenant FROM hooks
             WHERE seq < $1 ORDER BY seq DESC LIMIT {MAX_EXAMINED}) h
         WHERE kept_at BETWEEN $2 AND $3{source}{tenant}{delivery}{event_type}
         ORDER BY seq DESC LIMIT $4"
    );
    let rows = db.read(Statement::new(sql, values)).await?;
    rows.iter().map(|row| row.get("seq")).collect()
}

/// Where a short page stopped examining hooks, unless no older hook can match.
async fn last_examined(db: &impl Database, query: &HookQuery) -> Result<Option<i64>> {
    let sql = "SELECT seq FROM (
                   SELECT seq, kept_at FROM hooks WHERE seq < $1 ORDER BY seq DESC LIMIT 1 OFFSET $2) h
               WHERE kept_at >= $3";
    let before = query.cursor.unwrap_or(i64::MAX);
    let values = values![before, MAX_EXAMINED - 1, query.filter.since.unwrap_or(0)];
    first(&db.read(Statement::new(sql, values)).await?, "seq")
}

/// These hooks with their deliveries, newest first.
async fn load(db: &impl Database, hooks: Vec<i64>) -> Result<Vec<HookRecord>> {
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
        of_hook.push(decode_delivery(&row)?);
    }
    let sql =
        format!("SELECT {HOOK_COLUMNS} FROM hooks h WHERE seq IN ({hooks}) ORDER BY seq DESC");
    let rows = db.read(Statement::new(sql, Vec::new())).await?;
    let hooks = rows.iter().map(|row| {
        let deliveries = deliveries.remove(&row.get("seq")?).unwrap_or_default();
        Ok(HookRecord {
            filtered: deliveries.is_empty(),
            deliveries,
            ..decode_hook(row)?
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
        },
        verification: request.verification.map(|(status, _)| status),
        dedupe_key: request.dedupe_key,
        deliveries: Vec::new(),
        filtered: false,
        request: Some(RequestRecord {
            method: request.method,
            path: request.path,
            headers: request.headers,
            traceparent: request.traceparent,
        }),
    })
}

fn decode_delivery(row: &Row) -> Result<DeliveryRecord> {
    let state = row.get("state")?;
    let due = row.get("due")?;
    Ok(DeliveryRecord {
        sink: row.get("sink")?,
        state,
        attempts: row.get("attempts")?,
        due_at: (state == Pending && due != BLOCKED).then_some(due),
        ended_at: (state != Pending).then_some(due),
        took_ms: row.get("took")?,
        provider_id: row.get("receipt")?,
        code: row.get("code")?,
        replay_id: row.get("replay")?,
        blocked_by: row.get("blocked_by")?,
        failures: None,
    })
}

fn decode_failure(row: &Row) -> Result<FailureRecord> {
    Ok(FailureRecord {
        sink: row.get("sink")?,
        at: row.get("at")?,
        attempt: row.get("attempt")?,
        took_ms: row.get("took")?,
        class: row.get("class")?,
        outcome: row.get("outcome")?,
        code: row.get("code")?,
        reason: row.get("reason")?,
    })
}
