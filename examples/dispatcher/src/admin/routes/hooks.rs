//! `/v1/hooks` and `/v1/dlq`: what became of hooks, and to send them again.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::IntoResponse;
use dispatch_api::message::EnvelopeId;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::admin::Operator;
use crate::admin::fields::Fields;
use crate::http::error::ApiError;
use crate::store::model::{DeadLetterCursor, DeadLettered, DeliveryState, HookQuery, HookRecord};

/// The limit of `total` in a filtered list of dead letters.
const MAX_COUNTED: usize = 10_000;
/// The waits for recalled deliveries to return to the store. Their sink sends nothing meanwhile.
const RECALL_DELAYS_MS: [u64; 4] = [20, 80, 200, 700];

type Asked = State<Arc<Operator>>;

fn hook_id(id: &str) -> Result<EnvelopeId, ApiError> {
    id.parse()
        .map_err(|_| ApiError::not_found("hook_not_found"))
}

pub(crate) async fn list(
    State(operator): Asked,
    mut fields: Fields,
) -> Result<Json<Value>, ApiError> {
    let states = "waiting, delivered, dead or discarded";
    let filter = fields.filter()?;
    if filter.id.is_some() || filter.error_class.is_some() {
        let name = filter.id.map_or("error_class", |_| "id");
        let known = "expected source_id, tenant, sink, code, state, since or until";
        return Err(ApiError::field(name, known));
    }
    let query = HookQuery {
        filter,
        state: fields.parsed("state", states, DeliveryState::from_name)?,
        cursor: fields.number("cursor", 0..=i64::MAX)?,
        limit: fields.limit()?,
        ..HookQuery::default()
    };
    fields.end()?;
    let page = operator.store.backend().list_hooks(&query).await?;
    let next = page.next.map(|cursor| cursor.to_string());
    Ok(Json(
        json!({ "entries": page.entries, "next_cursor": next }),
    ))
}

pub(crate) async fn one(
    State(operator): Asked,
    Path(id): Path<String>,
) -> Result<Json<HookRecord>, ApiError> {
    let hook = operator.store.backend().hook(hook_id(&id)?).await?;
    hook.map(Json)
        .ok_or_else(|| ApiError::not_found("hook_not_found"))
}

pub(crate) async fn body(
    State(operator): Asked,
    Path(id): Path<String>,
) -> Result<impl IntoResponse, ApiError> {
    let body = operator.store.backend().body(hook_id(&id)?).await?;
    let body = body.ok_or_else(|| ApiError::not_found("hook_not_found"))?;
    // Whatever a sender sent, no browser runs it.
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, body))
}

pub(crate) async fn resend(
    State(operator): Asked,
    Path(id): Path<String>,
    query: Fields,
    body: Bytes,
) -> Result<Json<HookRecord>, ApiError> {
    let mut fields = query.and_body(&body)?;
    let sink = fields.text("sink")?;
    fields.end()?;
    let (hook, replay) = (hook_id(&id)?, operator.services.new_envelope_id());
    if !operator
        .store
        .backend()
        .resend(hook, sink.as_deref(), replay)
        .await?
    {
        // `one` says so where it is the hook that is missing.
        drop(one(State(operator), Path(id)).await?);
        return Err(ApiError::not_found("sink_not_found"));
    }
    tracing::info!(%hook, %replay, "an operator sends a hook again");
    one(State(operator), Path(id)).await
}

pub(crate) async fn dead_letters(
    State(operator): Asked,
    mut fields: Fields,
) -> Result<Json<Value>, ApiError> {
    let filter = fields.filter()?;
    let expected = "next_cursor of the page before";
    let cursor = fields.parsed("cursor", expected, DeadLetterCursor::parse)?;
    let limit = fields.limit()?;
    fields.end()?;
    let store = operator.store.backend();
    let total = match filter.is_all() {
        true => store.counts().dead,
        false => store.count_dead_letters(&filter, MAX_COUNTED).await?,
    };
    let page = store.list_dead_letters(&filter, cursor, limit).await?;
    let next = page.next.map(|cursor| cursor.to_string());
    Ok(Json(
        json!({ "total": total, "entries": page.entries, "next_cursor": next }),
    ))
}

pub(crate) async fn dead_letter_groups(
    State(operator): Asked,
    mut fields: Fields,
) -> Result<Json<Value>, ApiError> {
    let filter = fields.filter()?;
    fields.end()?;
    let groups = operator.store.backend().dead_letter_groups(&filter).await?;
    let total: i64 = groups.iter().map(|group| group.count).sum();
    Ok(Json(json!({ "total": total, "groups": groups })))
}

pub(crate) async fn discard(
    State(operator): Asked,
    query: Fields,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let mut fields = query.and_body(&body)?;
    let filter = fields.filter()?;
    fields.end()?;
    let deleted = operator.store.backend().discard(&filter).await?;
    tracing::info!(deleted, "an operator discards dead letters");
    Ok(Json(json!({ "deleted": deleted })))
}

/// Dead-letters pending deliveries.
pub(crate) async fn dead_letter(
    State(operator): Asked,
    query: Fields,
    body: Bytes,
) -> Result<Json<DeadLettered>, ApiError> {
    let mut fields = query.and_body(&body)?;
    let (filter, all) = (fields.filter()?, fields.flag("all")?);
    let as_of = fields.time("as_of")?;
    fields.end()?;
    if filter.is_all() && !all {
        let message = "expected a filter such as id, sink or tenant, or `all` set to true";
        return Err(ApiError::field("all", message));
    }
    let store = operator.store.backend();
    let mut result = store.dead_letter(&filter, as_of).await?;
    // Most claimed deliveries only wait for a slot or a rate limit, and can be recalled. A client
    // that polls for those that were really sent must not hold their sinks again and again.
    if as_of.is_none() || result.dead_lettered > 0 {
        let sinks = result.in_flight_at.iter().cloned();
        let _holds: Vec<_> = sinks.map(|sink| operator.dispatcher.hold(sink)).collect();
        for delay in RECALL_DELAYS_MS {
            if result.in_flight == 0 || result.more {
                break;
            }
            sleep(Duration::from_millis(delay)).await;
            let earlier = result.dead_lettered;
            result = store.dead_letter(&filter, Some(result.as_of)).await?;
            result.dead_lettered += earlier;
        }
    }
    if result.dead_lettered > 0 {
        let count = result.dead_lettered;
        tracing::info!(count, "an operator dead-lettered pending deliveries");
    }
    Ok(Json(result))
}

pub(crate) async fn blocked_keys(
    State(operator): Asked,
    mut fields: Fields,
) -> Result<Json<Value>, ApiError> {
    let (filter, limit) = (fields.filter()?, fields.limit()?);
    fields.end()?;
    let keys = operator.store.backend().blocked_keys(&filter, limit);
    Ok(Json(json!({ "entries": keys.await? })))
}
