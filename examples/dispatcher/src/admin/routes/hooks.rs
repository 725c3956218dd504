//! `/v1/hooks`.

use std::sync::Arc;

use axum::Json;
use axum::response::Response;
use dispatch_api::__private::{SignatureHeaders, is_private_header};
use dispatch_api::message::EnvelopeId;

use super::selection::restrict;
use super::{ApiResult, Caller, Context, download};
use crate::admin::Operator;
use crate::admin::extract::{Path, Query, QueryAndBody};
use crate::admin::types::{
    ErrorBody, Filtered, FoundHooks, HookFilter, HookRecord, HookState, Paging, Resend,
};
use crate::http::error::ApiError;
use crate::model::{Addition, HookQuery, Life, Target};
use crate::reload::{Missing, Subject};
use crate::routing::Unroutable;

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
        whole: request.filter.whole,
        filter: restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?,
        state: state.and_then(HookState::of_delivery),
        filtered: state == Some(HookState::Filtered),
        routed: false,
        cursor: request.options.sequence_cursor()?,
        limit: request.options.limit(),
    };
    if query.whole && query.text.is_none() {
        return Err(ApiError::field("whole", "requires `text`"));
    }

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
    hook.map(Json).ok_or_else(|| not_found(&id))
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
    find(&operator, &caller, &id)
        .await?
        .ok_or_else(|| not_found(&id))?;
    let body = operator.store.backend().body(parse_id(&id)?).await?;
    body.map(download).ok_or_else(|| not_found(&id))
}

/// Deliver a hook again
///
/// Repeats the hook's deliveries to `sink`, or else to the sinks that it was routed to. If it has
/// none, it is routed with the current filters.
#[utoipa::path(post, path = "/v1/hooks/{id}/resend", tag = "hooks", request_body = Option<Resend>, responses(
    (status = 200, description = "The hook.", body = HookRecord),
    (status = 404, description = "The hook, or its sink, source or tenant, does not exist.", body = ErrorBody),
    (status = 409, description = "`hook_filtered`: the filters still reject it. `tenant_deleted`: only a replay with `to` sends it.", body = ErrorBody),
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
    let number = store
        .sequence_number(hook)
        .await?
        .ok_or_else(|| not_found(&id))?;
    let tenant = store
        .hook(hook)
        .await?
        .ok_or_else(|| not_found(&id))?
        .summary
        .tenant_id;
    let tenant = tenant.unwrap_or_default();

    store.router().refresh().await?;
    if store.router().state.has_ended(&tenant, number) {
        return Err(unroutable(Unroutable::TenantDeleted));
    }

    if !store.resend(hook, sink, replay).await? {
        let targets = route_again(&operator, hook, number, sink).await?;
        store
            .add_deliveries(vec![Addition { hook, targets }], replay)
            .await?;
    }
    store.router().follow_requeued(&[number]).await;

    tracing::info!(%hook, %replay, "resending a hook");
    store
        .hook(hook)
        .await?
        .map(Json)
        .ok_or_else(|| not_found(&id))
}

/// The sinks that select a stored hook now.
async fn route_again(
    operator: &Operator,
    id: EnvelopeId,
    number: i64,
    only: Option<&str>,
) -> ApiResult<Vec<Target>> {
    let store = operator.store.backend();
    let hook = store
        .envelope(id)
        .await?
        .ok_or_else(|| not_found(&id.to_string()))?;
    let targets = store.router().route_again(number, &hook, only);
    targets.map_err(|cause| match cause {
        Unroutable::NoRoute if only.is_some() => unroutable(Unroutable::NoSink),
        cause => unroutable(cause),
    })
}

fn unroutable(cause: Unroutable) -> ApiError {
    match cause {
        Unroutable::TenantDeleted => ApiError::conflict("tenant_deleted").with_message(
            "the hook's tenant was deleted, and another customer may have its name now; if the hook is \
             still needed, add a sink that only the deleted tenant's customer can read, and start a \
             replay with that sink as `to` and the hook's `id`",
        ),
        Unroutable::TenantRemoved => ApiError::not_found("tenant_not_found")
            .with_message("the hook's tenant is not declared; configure it first"),
        Unroutable::NoRoute => ApiError::not_found("source_not_found").with_message(
            "the hook's source was removed; configure it again, or start a replay with `to` and the hook's `id`",
        ),
        Unroutable::NoSink => ApiError::not_found("sink_not_found").with_message(
            "the hook's route has no such sink; to reach another sink, start a replay with `to` and the hook's `id`",
        ),
        Unroutable::Filtered => ApiError::conflict("hook_filtered")
            .with_message("the current filters do not select this hook"),
    }
}

/// Another tenant's hook is indistinguishable from a missing one.
async fn find(operator: &Operator, caller: &Caller, id: &str) -> ApiResult<Option<HookRecord>> {
    let Ok(id) = id.parse() else {
        return Ok(None);
    };
    let store = operator.store.backend();
    let Some(mut hook) = store.hook(id).await? else {
        return Ok(None);
    };

    if caller.tenants().is_some() {
        hide_credentials(&mut hook, operator);
    }

    let is_visible = match caller.view(hook.summary.tenant_id.as_deref(), operator) {
        None => false,
        Some(Life::ALL) => true,
        Some(life) => store
            .sequence_number(id)
            .await?
            .is_some_and(|it| life.has_hook(it)),
    };
    Ok(is_visible.then_some(hook))
}

/// Removes the headers that a customer must not read, even if its sinks receive them.
fn hide_credentials(hook: &mut HookRecord, operator: &Operator) {
    let Some(headers) = hook.request.as_mut().and_then(|it| it.headers.as_mut()) else {
        return;
    };
    let (source, tenant) = (&hook.summary.source_id, hook.summary.tenant_id.as_deref());
    let signatures = match operator.live.sources().load().get(None, source) {
        Ok(endpoint) => endpoint.source.headers.signatures.clone(),
        Err(_) => Some(Arc::new(SignatureHeaders::Unknown)),
    };

    headers.retain(|[name, _]| {
        !is_private_header(name, &operator.private_headers)
            && !signatures
                .as_ref()
                .is_some_and(|it| it.withholds(tenant, name))
    });
}

fn parse_id(id: &str) -> ApiResult<EnvelopeId> {
    id.parse().map_err(|_| not_found(id))
}

fn not_found(id: &str) -> ApiError {
    Missing::new(Subject::Hook, id).into()
}
