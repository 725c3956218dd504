//! `/v1/sinks`, `/v1/lanes` and `/v1/blocked-keys`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, Method, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::time::{MissedTickBehavior, interval};

use super::selection::restrict;
use super::{ApiResult, Caller, Context};
use crate::admin::Operator;
use crate::admin::extract::{LenientQuery, Path, Query};
use crate::admin::types::{
    BlockedKeys, DeliveryFilter, ErrorBody, Filtered, LaneQuery, Lanes, Limit, SinkStatus, Status,
    StatusQuery, page_size,
};
use crate::http::error::ApiError;
use crate::status::SinkHealth;
use crate::store::report::Resume;

const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// Get the state of the service and its sinks
///
/// With `Accept: text/event-stream`, the same object is sent as an event every second.
#[utoipa::path(get, path = "/v1/sinks", tag = "sinks", params(StatusQuery), responses(
    (status = 200, description = "The state as this node sees it.", body = Status),
))]
pub(super) async fn list_sinks(
    operator: Context,
    caller: Caller,
    headers: HeaderMap,
    LenientQuery(mut query): LenientQuery<StatusQuery>,
) -> ApiResult<Response> {
    query.tenant = caller.select_tenant(query.tenant)?;
    let accept = headers.get(header::ACCEPT);
    if accept.is_some_and(|accept| accept == "text/event-stream") {
        return Ok(status_events(operator.0, caller, headers, query));
    }
    Ok(Json(select(&operator, &query).await?).into_response())
}

async fn select(operator: &Operator, query: &StatusQuery) -> ApiResult<Status> {
    let mut status = operator.inspector.status(query.tenant.as_deref()).await?;
    status.select(query.search.as_deref(), query.limit);
    Ok(status)
}

fn status_events(
    operator: Arc<Operator>,
    caller: Caller,
    headers: HeaderMap,
    query: StatusQuery,
) -> Response {
    let mut ticks = interval(EVENT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let events = stream::unfold(ticks, move |mut ticks| {
        let (operator, query) = (Arc::clone(&operator), query.clone());
        // A reload can revoke the token or change its scopes.
        let current = operator
            .live
            .admin_access()
            .load()
            .check(&Method::GET, &headers);
        let is_authorized = current.is_ok_and(|grant| grant == caller.0);
        async move {
            if !is_authorized {
                return None;
            }
            ticks.tick().await;
            // An error ends the stream. Keep-alives would let a client trust an outdated status.
            let status = select(&operator, &query).await.ok()?;
            Some((Event::default().json_data(status), ticks))
        }
    });

    Sse::new(events)
        .keep_alive(KeepAlive::default())
        .into_response()
}

/// Get the state of a sink
#[utoipa::path(get, path = "/v1/sinks/{name}", tag = "sinks", responses(
    (status = 200, description = "The sink.", body = SinkStatus),
    (status = 404, description = "`sink_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_sink(
    operator: Context,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Json<SinkStatus>> {
    let Some(tenants) = caller.tenants() else {
        return find(&operator, &name).await.map(Json);
    };
    let owns_it = |tenant: &&String| operator.live.own_sinks(tenant).contains(&name);
    let owner = tenants.iter().find(owns_it);
    let owner = operator
        .inspector
        .current(owner.ok_or_else(|| ApiError::forbidden("tenant:*"))?);
    let mut sink = find(&operator, &name).await?;
    operator.inspector.limit_to_owner(&mut sink, &owner).await?;
    Ok(Json(sink))
}

/// List the state of each tenant at each sink
///
/// A tenant is listed at the sinks where it has pending deliveries.
#[utoipa::path(get, path = "/v1/lanes", tag = "sinks", params(LaneQuery), responses(
    (status = 200, description = "The lanes, as all nodes see them.", body = Lanes),
))]
pub(super) async fn list_lanes(
    operator: Context,
    caller: Caller,
    Query(mut query): Query<LaneQuery>,
) -> ApiResult<Json<Lanes>> {
    query.tenant = caller.select_tenant(query.tenant)?;
    let mut entries = operator.inspector.lanes(query.sink.as_deref()).await?;
    entries.retain(|lane| {
        query.tenant.as_ref().is_none_or(|it| *it == lane.tenant_id)
            && query.state.is_none_or(|state| state == lane.state)
    });
    let total = entries.len();
    entries.truncate(query.limit.unwrap_or(usize::MAX));
    Ok(Json(Lanes { total, entries }))
}

/// Pause a sink
///
/// Its deliveries stay pending until it is resumed, also across restarts.
#[utoipa::path(post, path = "/v1/sinks/{name}/pause", tag = "sinks", responses(
    (status = 200, description = "The paused sink.", body = SinkStatus),
    (status = 404, description = "`sink_not_found`.", body = ErrorBody),
))]
pub(super) async fn pause_sink(
    operator: Context,
    Path(name): Path<String>,
) -> ApiResult<Json<SinkStatus>> {
    let sink = find(&operator, &name).await?;
    // A removed sink without a backlog sends nothing, and its pause would pass to a later sink.
    if sink.kind.is_none() && sink.waiting == 0 {
        return Ok(Json(sink));
    }
    operator.live.set_sink_paused(&name, true).await?;
    tracing::info!(sink = name, "paused a sink");
    find(&operator, &name).await.map(Json)
}

/// Resume a sink
///
/// Also ends the backoff of up to 10,000 deliveries, and probes open circuit breakers.
#[utoipa::path(post, path = "/v1/sinks/{name}/resume", tag = "sinks", responses(
    (status = 200, description = "The sink, before the new attempts finish.", body = SinkStatus),
    (status = 404, description = "`sink_not_found`.", body = ErrorBody),
))]
pub(super) async fn resume_sink(
    operator: Context,
    Path(name): Path<String>,
) -> ApiResult<Json<SinkStatus>> {
    let before = find(&operator, &name).await?;
    operator.live.set_sink_paused(&name, false).await?;
    operator.probe_everywhere(Resume::of_sink(&name)).await?;
    tracing::info!(sink = name, "resumed a sink");
    // A sink that is no longer configured disappears with its backlog.
    Ok(Json(
        operator
            .inspector
            .sink_status(&name)
            .await?
            .unwrap_or(before),
    ))
}

/// Retry the pending deliveries of a sink now
///
/// Ends the backoff of up to 10,000 deliveries, and probes open circuit breakers. It never ends a pause.
#[utoipa::path(post, path = "/v1/sinks/{name}/retry", tag = "sinks", responses(
    (status = 200, description = "The sink, before the new attempts finish.", body = SinkStatus),
    (status = 404, description = "`sink_not_found`.", body = ErrorBody),
    (status = 409, description = "`sink_paused`.", body = ErrorBody),
))]
pub(super) async fn retry_sink(
    operator: Context,
    Path(name): Path<String>,
) -> ApiResult<Json<SinkStatus>> {
    let sink = find(&operator, &name).await?;
    if sink.state == SinkHealth::Paused {
        let message = "the sink is paused, so nothing was retried; resume it instead";
        return Err(ApiError::conflict("sink_paused").with_message(message));
    }

    operator.store.backend().retry(&name).await?;
    operator.probe_everywhere(Resume::of_sink(&name)).await?;
    tracing::info!(sink = name, "retrying a sink");
    Ok(Json(sink))
}

/// Attempt one pending delivery now
///
/// This also works while the sink is paused or down.
#[utoipa::path(post, path = "/v1/sinks/{name}/probe", tag = "sinks", responses(
    (status = 200, description = "The sink, before the attempt finishes.", body = SinkStatus),
    (status = 404, description = "`sink_not_found`.", body = ErrorBody),
))]
pub(super) async fn probe_sink(
    operator: Context,
    Path(name): Path<String>,
) -> ApiResult<Json<SinkStatus>> {
    let sink = find(&operator, &name).await?;
    if let Some(tenant) = operator.store.backend().probe(&name).await? {
        operator.dispatcher.probe(&*name, &*tenant);
    }
    tracing::info!(sink = name, "probing a sink");
    Ok(Json(sink))
}

/// List the ordering keys that a failing hook blocks
///
/// Returns 100 keys by default and at most 1,000.
#[utoipa::path(get, path = "/v1/blocked-keys", tag = "sinks", params(DeliveryFilter, Limit), responses(
    (status = 200, description = "The keys, longest blocked first.", body = BlockedKeys),
))]
pub(super) async fn list_blocked_keys(
    operator: Context,
    caller: Caller,
    Query(request): Query<Filtered<DeliveryFilter, Limit>>,
) -> ApiResult<Json<BlockedKeys>> {
    let filter = restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?;
    let limit = page_size(request.options.limit);
    let store = operator.store.backend();
    let entries = store.blocked_keys(&filter, limit).await?;
    Ok(Json(BlockedKeys { entries }))
}

async fn find(operator: &Operator, name: &str) -> ApiResult<SinkStatus> {
    let sink = operator.inspector.sink_status(name).await?;
    sink.ok_or_else(|| operator.live.missing_sink(name).into())
}
