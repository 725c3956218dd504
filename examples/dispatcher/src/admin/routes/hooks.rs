//! `/v1/hooks`.

use std::sync::Arc;

use axum::Json;
use axum::response::Response;
use dispatch_api::message::EnvelopeId;

use super::{ApiResult, Caller, Context, download, restrict};
use crate::admin::Operator;
use crate::admin::extract::{Path, Query, QueryAndBody};
use crate::admin::types::{
    ErrorBody, Filtered, FoundHooks, HookFilter, HookRecord, HookState, Paging, Resend,
};
use crate::http::error::ApiError;
use crate::store::model::HookQuery;

/// List or search hooks
#[utoipa::path(get, path = "/v1/hooks", tag = "hooks", params(HookFilter, Paging), responses(
    (status = 200, description = "The hooks, newest first.", body = FoundHooks),
))]
pub(super) async fn list_hooks(
    operator: Context,
    caller: Caller,
    Query(mut request): Query<Filtered<HookFilter, Paging>>,
) -> ApiResult<Json<FoundHooks>> {
    let state = request.filter.state;
    let search = request.filter.search.take();
    let mut query = HookQuery {
        key: request.filter.key.take(),
        text: request.filter.text.take(),
        filter: restrict(&caller, request.filter.resolve(operator.now())?)?,
        state: state.and_then(HookState::of_delivery),
        filtered: state == Some(HookState::Filtered),
        cursor: request.options.sequence_cursor()?,
        limit: request.options.limit(),
    };
    if let Some(search) = search.as_deref().map(str::trim) {
        if query.key.is_some() {
            return Err(ApiError::field("search", "cannot be combined with `key`"));
        }
        // Some senders' event ids are UUIDs too.
        match find(&operator, &caller, search).await? {
            Some(_) => query.filter.id = Some(parse_id(search)?),
            None => query.key = Some(search.to_owned()),
        }
    }
    let page = operator.store.backend().list_hooks(&query).await?;
    Ok(Json(FoundHooks {
        scan: page.scan,
        entries: page.entries,
        next_cursor: page.next.map(|cursor| cursor.to_string()),
    }))
}

/// Get a hook
#[utoipa::path(get, path = "/v1/hooks/{id}", tag = "hooks", responses(
    (status = 200, description = "The hook, with its headers and failed attempts.", body = HookRecord),
    (status = 404, description = "`hook_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_hook(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<HookRecord>> {
    let hook = find(&operator, &caller, &id).await?;
    hook.map(Json).ok_or_else(not_found)
}

/// Download the body of a hook
#[utoipa::path(get, path = "/v1/hooks/{id}/body", tag = "hooks", responses(
    (status = 200, description = "The body as received.", content_type = "application/octet-stream"),
    (status = 404, description = "`hook_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_hook_body(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Response> {
    find(&operator, &caller, &id).await?.ok_or_else(not_found)?;
    let body = operator.store.backend().body(parse_id(&id)?).await?;
    body.map(download).ok_or_else(not_found)
}

/// Deliver a hook again
///
/// Repeats the hook's deliveries. If it has none, or none for `sink`, it is routed with the current
/// filters.
#[utoipa::path(post, path = "/v1/hooks/{id}/resend", tag = "hooks", request_body = Option<Resend>, responses(
    (status = 200, description = "The hook.", body = HookRecord),
    (status = 404, description = "The hook, or its sink, source or tenant, does not exist.", body = ErrorBody),
    (status = 409, description = "`hook_filtered`: the filters still reject it.", body = ErrorBody),
))]
pub(super) async fn resend_hook(
    operator: Context,
    Path(id): Path<String>,
    QueryAndBody(request): QueryAndBody<Resend>,
) -> ApiResult<Json<HookRecord>> {
    let store = operator.store.backend();
    let hook = parse_id(&id)?;
    let sink = request.sink.as_deref();
    let replay = operator.services.new_envelope_id();
    if !store.resend(hook, sink, replay).await? {
        let sinks = route_again(&operator, hook, sink).await?;
        store.add_deliveries(hook, &sinks, replay).await?;
    }
    tracing::info!(%hook, %replay, "resending a hook");
    store.hook(hook).await?.map(Json).ok_or_else(not_found)
}

/// The sinks that select a stored hook now.
async fn route_again(
    operator: &Operator,
    id: EnvelopeId,
    only: Option<&str>,
) -> ApiResult<Vec<Arc<str>>> {
    let store = operator.store.backend();
    let envelope = store.envelope(id).await?.ok_or_else(not_found)?;
    let Some(routed) = operator.live.routes().explain(&envelope) else {
        let code = only.map_or("source_not_found", |_| "sink_not_found");
        return Err(ApiError::not_found(code));
    };
    let is_wanted = |sink: &Arc<str>| only.is_none_or(|only| only == &**sink);
    let sinks: Vec<_> = routed.sinks.into_iter().filter(is_wanted).collect();
    if sinks.is_empty() {
        return Err(match routed.skipped.iter().any(is_wanted) {
            true => ApiError::conflict("hook_filtered")
                .with_message("the current filters do not select this hook"),
            false => ApiError::not_found("sink_not_found"),
        });
    }
    // If a tenant with its own sinks was removed, its hooks must not reach a shared sink.
    if let Some(tenant) = envelope.tenant_id()
        && !store.tenant_sinks(Some(tenant)).await?.is_empty()
    {
        operator.live.tenant(tenant).await?;
    }
    Ok(sinks)
}

/// Another tenant's hook is indistinguishable from a missing one.
async fn find(operator: &Operator, caller: &Caller, id: &str) -> ApiResult<Option<HookRecord>> {
    let Ok(id) = id.parse() else {
        return Ok(None);
    };
    let hook = operator.store.backend().hook(id).await?;
    Ok(hook.filter(|hook| caller.sees(hook.summary.tenant_id.as_deref())))
}

fn parse_id(id: &str) -> ApiResult<EnvelopeId> {
    id.parse().map_err(|_| not_found())
}

fn not_found() -> ApiError {
    ApiError::not_found("hook_not_found")
}
