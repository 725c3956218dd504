//! `/v1/tenants`.

use axum::Json;

use super::{ApiResult, Caller, Context};
use crate::admin::extract::{JsonBody, Path, Query, QueryAndBody, QueryAndDryRun};
use crate::admin::types::{
    DeleteTenant, DryRun, ErrorBody, Filtered, Page, Paging, PendingDeliveries, Removed, SetTenant,
    TenantChange, TenantDefinition, TenantPause, TenantSummary, TenantView,
};
use crate::http::error::ApiError;
use crate::http::grant::{Rule, Scope};
use crate::reload::{ChangeError, IfDeleted, Removal};

const UNPAGED: usize = i32::MAX as usize;
use crate::store::report::Resume;

/// List tenants
#[utoipa::path(get, path = "/v1/tenants", tag = "tenants", params(Paging), responses(
    (status = 200, description = "The tenants of the file and the API, by name.", body = Page<TenantSummary>),
))]
pub(super) async fn list_tenants(
    operator: Context,
    caller: Caller,
    Query(paging): Query<Paging>,
) -> ApiResult<Json<Page<TenantSummary>>> {
    let after = paging.cursor.as_deref();
    if let Some(tenants) = caller.tenants() {
        // Filters before paging, because a cursor is the name of a tenant.
        let mut entries = operator.live.tenants(after, UNPAGED).await?.entries;
        entries.retain(|entry| tenants.contains(&entry.tenant));
        let has_more = entries.len() > paging.limit();
        entries.truncate(paging.limit());
        let last = entries.last().filter(|_| has_more);
        return Ok(Json(Page {
            next_cursor: last.map(|last| last.tenant.clone()),
            entries,
        }));
    }

    let page = operator.live.tenants(after, paging.limit()).await?;
    Ok(Json(Page {
        entries: page.entries,
        next_cursor: page.next,
    }))
}

/// Get a tenant's sinks
#[utoipa::path(get, path = "/v1/tenants/{tenant}/sinks", tag = "tenants", responses(
    (status = 200, description = "The tenant, with secrets redacted.", body = TenantView),
    (status = 404, description = "`tenant_not_found` or `tenant_deleted`.", body = ErrorBody),
))]
pub(super) async fn get_tenant_sinks(
    operator: Context,
    caller: Caller,
    Path(tenant): Path<String>,
) -> ApiResult<Json<TenantView>> {
    caller.check_tenant(&tenant)?;
    let mut view = operator.live.tenant(&tenant).await;
    if let Err(ChangeError::NotFound(missing)) = &mut view
        && caller.tenants().is_some()
    {
        // A customer must not learn the names of others.
        missing.hint = None;
    }
    Ok(Json(view?))
}

/// Replace a tenant's sinks
///
/// Creates the tenant if necessary. Its backlog moves to the new sinks. The name of a deleted tenant
/// requires `reuse`. A tenant that has stored hooks, but is no longer defined, must be deleted first.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/sinks", tag = "tenants", params(SetTenant, DryRun),
    request_body(content = TenantDefinition, example = json!({"sinks": [{"name": "out", "kind": "log"}]})),
    responses(
        (status = 200, description = "The change, or its preview.", body = TenantChange),
        (status = 409, description = "`tenant_deleted`, `tenant_removed`, `tenant_read_only` or `store_conflict`.", body = ErrorBody),
    ),
)]
pub(super) async fn put_tenant_sinks(
    operator: Context,
    Path(tenant): Path<String>,
    Query(query): Query<Filtered<SetTenant, DryRun>>,
    body: ApiResult<JsonBody<TenantDefinition>>,
) -> ApiResult<Json<TenantChange>> {
    let JsonBody(TenantDefinition(spec)) = body.map_err(sinks_error)?;
    let if_deleted = match query.filter.reuse {
        true => IfDeleted::Reuse,
        false => IfDeleted::Reject,
    };
    let change = match query.options.dry_run {
        true => {
            operator
                .live
                .preview_tenant(&tenant, spec, if_deleted)
                .await
        }
        false => operator.live.put_tenant(&tenant, spec, if_deleted).await,
    };
    change.map(Json).map_err(sinks_error)
}

/// Pause a tenant
///
/// Its hooks are still accepted, and stay pending at every sink.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/pause", tag = "tenants", params(DryRun), responses(
    (status = 200, description = "The paused tenant.", body = TenantPause),
    (status = 404, description = "`tenant_not_found` or `tenant_deleted`.", body = ErrorBody),
    (status = 409, description = "`store_conflict`.", body = ErrorBody),
))]
pub(super) async fn pause_tenant(
    operator: Context,
    Path(tenant): Path<String>,
    QueryAndDryRun(query): QueryAndDryRun<DryRun>,
) -> ApiResult<Json<TenantPause>> {
    set_paused(operator, tenant, true, query).await
}

/// Resume a tenant
#[utoipa::path(post, path = "/v1/tenants/{tenant}/resume", tag = "tenants", params(DryRun), responses(
    (status = 200, description = "The resumed tenant.", body = TenantPause),
    (status = 404, description = "`tenant_not_found` or `tenant_deleted`.", body = ErrorBody),
))]
pub(super) async fn resume_tenant(
    operator: Context,
    Path(tenant): Path<String>,
    QueryAndDryRun(query): QueryAndDryRun<DryRun>,
) -> ApiResult<Json<TenantPause>> {
    set_paused(operator, tenant, false, query).await
}

async fn set_paused(
    operator: Context,
    tenant: String,
    paused: bool,
    DryRun { dry_run }: DryRun,
) -> ApiResult<Json<TenantPause>> {
    match dry_run {
        true => operator.live.preview_pause(&tenant).await?,
        false => operator.live.pause_tenant(&tenant, paused).await?,
    }
    if !dry_run && !paused {
        operator
            .probe_everywhere(Resume::of_tenant(&tenant))
            .await?;
    }
    Ok(Json(TenantPause {
        tenant,
        paused,
        dry_run,
    }))
}

/// Delete a tenant and its API-managed sources
///
/// The name is then rejected until a request reuses it.
///
/// Erasing can take minutes on a large store. It continues if the client disconnects, and can be
/// repeated. It also requires `dlq:write` and `quarantine:write`.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}", tag = "tenants", params(DeleteTenant, DryRun), responses(
    (status = 200, description = "The deletion, or its preview.", body = Removed),
    (status = 404, description = "`tenant_not_found`.", body = ErrorBody),
    (status = 409, description = "`tenant_has_deliveries`, `tenant_read_only` or `store_conflict`.", body = ErrorBody),
))]
pub(super) async fn delete_tenant(
    operator: Context,
    caller: Caller,
    Path(tenant): Path<String>,
    QueryAndBody(request): QueryAndBody<Filtered<DeleteTenant, DryRun>>,
) -> ApiResult<Json<Removed>> {
    let (dry_run, request) = (request.options.dry_run, request.filter);
    if request.erase {
        caller.check(Rule::Global(&[Scope::DlqWrite, Scope::QuarantineWrite]))?;
    }

    let removal = match (request.erase, request.deliveries) {
        (true, _) => Removal::Erase,
        (false, Some(PendingDeliveries::DeadLetter)) => Removal::DeadLetter,
        (false, None) => Removal::IfDrained,
    };
    let removed = match dry_run {
        true => {
            operator
                .live
                .preview_tenant_deletion(&tenant, removal)
                .await
        }
        false => operator.live.delete_tenant(&tenant, removal).await,
    };

    if !dry_run && removed.is_ok() {
        // A new tenant of this name must not wait out its throttle.
        operator
            .probe_everywhere(Resume::of_tenant(&tenant))
            .await?;
    }

    match removed {
        Err(ChangeError::HasDeliveries(backlog)) => {
            Err(ApiError::conflict("tenant_has_deliveries")
                .with_backlog(backlog.pending, backlog.in_flight))
        }
        result => Ok(Json(result?)),
    }
}

fn sinks_error(error: impl Into<ApiError>) -> ApiError {
    error.into().with_field_code("invalid_sinks")
}
