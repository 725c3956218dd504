//! One step of a scan: reads consecutive hooks, and decides which of them match.

use super::summary::Range;
use super::text;
use crate::database::filter::{and, and_sink};
use crate::database::{Database, Row, Statement, Value};
use crate::model::Origin::Directed;
use crate::model::request::SearchFields;
use crate::model::{Excerpt, HookQuery, Order, Result, SinkId};
use crate::tenant::sql::hook_tenant;

/// A window of a text search ends with the body that reaches this size.
const MAX_BODY_BYTES: i64 = 4 << 20;

/// A route change has filtered out a delivery of the hook.
const WAS_FILTERED: &str = "(SELECT 1 FROM reroutes WHERE hook = seq AND successors = '[]' AND sink <> '' AND sink NOT LIKE '(trial) %' LIMIT 1) IS NOT NULL";

pub(super) struct Window {
    pub(super) hooks: Vec<Examined>,
    /// The size of the bodies that were searched.
    pub(super) body_bytes: i64,
    pub(super) ends_range: bool,
}

pub(super) struct Examined {
    pub(super) seq: i64,
    /// The time of acceptance, if the hook was ruled out without reading its request.
    pub(super) received_at: i64,
    /// Also true if the query names no tenant.
    pub(super) is_of_tenant: bool,
    pub(super) is_match: bool,
    pub(super) excerpt: Option<Excerpt>,
}

pub(super) async fn read<D: Database>(
    db: &D,
    query: &HookQuery,
    range: Range,
    order: Order,
    size: usize,
) -> Result<Window> {
    let rows = db.read(select(db, query, range, order, size)).await?;
    let mut window = Window {
        hooks: Vec::new(),
        body_bytes: 0,
        ends_range: rows.len() < size,
    };
    let sink = query
        .filter
        .sink
        .as_deref()
        .map(|name| db.sinks().ids(name))
        .unwrap_or_default();

    for row in &rows {
        if window.body_bytes >= MAX_BODY_BYTES {
            window.ends_range = false;
            break;
        }
        let hook = examine(row, query, &sink)?;
        if hook.is_match && query.text.is_some() {
            window.body_bytes += row.get::<i64>("size")?;
        }
        window.hooks.push(hook);
    }

    if let Some(text) = &query.text {
        let candidates = Vec::from_iter(
            window
                .hooks
                .iter()
                .filter(|hook| hook.is_match)
                .map(|hook| hook.seq),
        );
        let mut matches = text::search(db, candidates, text).await?;
        for hook in &mut window.hooks {
            let found = matches.remove(&hook.seq);
            hook.excerpt = found.filter(|excerpt| excerpt.whole || !query.whole);
            hook.is_match = hook.excerpt.is_some();
        }
    }
    Ok(window)
}

/// Selects every hook of the window, with its request if the database cannot rule it out.
fn select<D: Database>(
    db: &D,
    query: &HookQuery,
    range: Range,
    order: Order,
    size: usize,
) -> Statement {
    let (filter, mut values) = (&query.filter, Vec::new());
    let tenant = and(
        &mut values,
        &format!("{} = ?", hook_tenant("tenant")),
        filter.tenant.as_deref(),
    );
    let mut conditions = and(&mut values, "source = ?", filter.source_id.as_deref());
    // A substring test, because parsing the JSON would fail the query for one corrupt row.
    for member in [&query.key, &filter.event_type] {
        let literal = member.as_deref().and_then(json_literal);
        conditions += &and(&mut values, &D::contains("request"), literal);
    }
    conditions += &of_deliveries(db, query, &mut values);
    conditions += &and(
        &mut values,
        "(SELECT 1 FROM deliveries WHERE hook = seq AND sink = ?) IS NULL",
        query.routed.then(SinkId::unrouted).as_ref(),
    );

    let other_sink = match query.filtered {
        true => &format!(
            "CASE WHEN {WAS_FILTERED} THEN NULL ELSE (SELECT min(sink) FROM deliveries WHERE hook = seq AND origin <> {Directed}) END"
        ),
        false => "NULL",
    };
    let direction = match order {
        Order::NewestFirst => "DESC",
        Order::OldestFirst => "ASC",
    };

    // With parameters as bounds, PostgreSQL would plan for a small range and sort all of it.
    let (Range { after, last }, body_size) = (range, D::BODY_SIZE);
    let sql = format!(
        "SELECT seq, kept_at, {body_size} AS size, {other_sink} AS other_sink,
             CASE WHEN true{tenant} THEN 1 ELSE 0 END AS is_of_tenant,
             CASE WHEN true{tenant}{conditions} THEN CAST(request AS text) END AS request
         FROM hooks WHERE seq > {after} AND seq <= {last}
         ORDER BY seq {direction} LIMIT {size}"
    );
    Statement::new(sql, values)
}

/// The text as a JSON string, if every encoder writes it in the same way.
fn json_literal(text: &str) -> Option<String> {
    let is_plain = |byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    text.bytes().all(is_plain).then(|| format!("\"{text}\""))
}

/// Both `state + 0` and the scalar subqueries keep the planner to one lookup per hook.
fn of_deliveries(db: &impl Database, query: &HookQuery, values: &mut Vec<Value>) -> String {
    if query.filtered {
        let sink = and_sink(db, values, "sink", query.filter.sink.as_deref());
        let lacks = format!(
            "(SELECT 1 FROM deliveries WHERE hook = seq AND origin <> {Directed}{sink} LIMIT 1) IS NULL"
        );
        return match sink.is_empty() {
            true => format!(" AND ({lacks} OR {WAS_FILTERED})"),
            false => format!(" AND {lacks}"),
        };
    }

    let mut delivery = and_sink(db, values, "sink", query.filter.sink.as_deref());
    delivery += &and(values, "code = ?", query.filter.code.as_deref());
    if let Some(state) = query.state {
        delivery += &format!(" AND state + 0 = {state}");
    }
    match delivery.is_empty() {
        true => delivery,
        false => format!(" AND (SELECT 1 FROM deliveries WHERE hook = seq{delivery} LIMIT 1) = 1"),
    }
}

/// `sink` has the ids of the query's sink.
fn examine(row: &Row, query: &HookQuery, sink: &[SinkId]) -> Result<Examined> {
    let mut hook = Examined {
        seq: row.get("seq")?,
        received_at: row.get("kept_at")?,
        is_of_tenant: row.get::<i64>("is_of_tenant")? != 0,
        is_match: false,
        excerpt: None,
    };

    if let Some(request) = row.get::<Option<String>>("request")? {
        let (fields, filter) = (SearchFields::parse(&request), &query.filter);
        hook.received_at = fields.received_at.unwrap_or(hook.received_at);
        // A hook that went elsewhere counts as filtered only at the sinks that rejected it.
        let is_excluded = row.get::<Option<String>>("other_sink")?.is_some()
            && !sink.iter().any(|id| {
                fields
                    .skipped_sinks
                    .iter()
                    .any(|skipped| **skipped == *id.as_str())
            });
        hook.is_match = !is_excluded
            && filter.since.is_none_or(|since| hook.received_at >= since)
            && filter.until.is_none_or(|until| hook.received_at <= until)
            && (query.key.is_none() || query.key == fields.dedupe_key)
            && (filter.event_type.is_none() || filter.event_type == fields.event_type);
    }
    Ok(hook)
}
