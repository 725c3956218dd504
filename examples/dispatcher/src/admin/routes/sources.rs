//! `/v1/sources` and `/v1/tenants/{tenant}/sources`.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;

use super::selection::select_tenant;
use super::{ApiResult, Caller, Context};
use crate::admin::extract::{JsonBody, Path, Query, QueryAndDryRun};
use crate::admin::types::{
    DeleteSource, DryRun, ErrorBody, Filtered, List, Page, Paging, Removed, SourceChange,
    SourceDefinition, SourceFilter, SourceSummary, SourceView, Sources,
};
use crate::http::error::ApiError;
use crate::http::grant::Scope;
use crate::ingest::{ProviderSummary, provider_summaries};
use crate::model::Expect;
use crate::reload::Removal;

/// List the providers that a source can name
#[utoipa::path(get, path = "/v1/providers", tag = "sources", responses(
    (status = 200, description = "The providers by name.", body = List<ProviderSummary>),
))]
pub(super) async fn list_providers() -> Json<List<ProviderSummary>> {
    Json(List {
        entries: provider_summaries(),
    })
}

/// List the sources of the file and the API
#[utoipa::path(get, path = "/v1/sources", tag = "sources", params(SourceFilter, Paging), responses(
    (status = 200, description = "The sources by id.", body = Page<SourceSummary>),
))]
pub(super) async fn list_all_sources(
    operator: Context,
    caller: Caller,
    Query(request): Query<Filtered<SourceFilter, Paging>>,
) -> ApiResult<Json<Page<SourceSummary>>> {
    let tenant = select_tenant(&operator, &caller, request.filter.tenant).await?;
    let search = request.filter.search.unwrap_or_default().to_lowercase();
    let after = request.options.cursor.as_deref().unwrap_or_default();
    let matches = |id: &str| id > after && id.to_lowercase().contains(&search);
    let mut page = operator
        .live
        .all_sources(tenant.as_ref(), matches, request.options.limit())
        .await?;

    for source in &mut page.entries {
        // The sinks and filters of a shared source may name other tenants.
        let is_shared = source.tenant.is_none();
        source.route = source.route.take().filter(|route| {
            caller.scopes().contains(&Scope::RoutesRead)
                && (caller.tenants().is_none() || !is_shared || route.of_tenant.is_some())
        });
    }
    Ok(Json(page.into()))
}

/// List a tenant's API-managed sources
#[utoipa::path(get, path = "/v1/tenants/{tenant}/sources", tag = "sources", responses(
    (status = 200, description = "The sources by name, with secrets redacted.", body = Sources),
))]
pub(super) async fn list_sources(
    operator: Context,
    caller: Caller,
    Path(tenant): Path<String>,
) -> ApiResult<Json<Sources>> {
    caller.check_tenant(&tenant)?;
    let entries = operator.live.sources_of(&tenant).await?;
    Ok(Json(Sources { tenant, entries }))
}

/// Create a source
#[utoipa::path(
    post, path = "/v1/tenants/{tenant}/sources", tag = "sources", params(DryRun),
    request_body(content = SourceDefinition, example = json!({"name": "billing", "provider": "stripe", "secret": "whsec_example", "sinks": [{"kind": "log"}]})),
    responses(
        (status = 200, description = "The preview of a dry run.", body = SourceChange),
        (status = 201, description = "The source accepts hooks.", body = SourceView),
        (status = 409, description = "`source_exists`, `tenant_deleted`, `tenant_removed` or `store_conflict`.", body = ErrorBody),
    ),
)]
pub(super) async fn create_source(
    operator: Context,
    Path(tenant): Path<String>,
    Query(query): Query<DryRun>,
    body: ApiResult<JsonBody<SourceDefinition>>,
) -> ApiResult<(StatusCode, Json<SourceChange>)> {
    let JsonBody(SourceDefinition(spec)) = body.map_err(source_error)?;
    let name = spec.get("name").and_then(Value::as_str);
    let name = name.unwrap_or_default().to_owned();
    if query.dry_run {
        let preview = operator
            .live
            .preview_source(&tenant, &name, spec, Expect::Absent);
        return Ok((StatusCode::OK, Json(preview.await.map_err(source_error)?)));
    }
    let source = operator.live.create_source(&tenant, &name, spec).await;
    Ok((
        StatusCode::CREATED,
        Json(source.map_err(source_error)?.into()),
    ))
}

/// Get a source
#[utoipa::path(get, path = "/v1/tenants/{tenant}/sources/{name}", tag = "sources", responses(
    (status = 200, description = "The source, with secrets redacted.", body = SourceView),
    (status = 404, description = "`source_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_source(
    operator: Context,
    caller: Caller,
    Path((tenant, name)): Path<(String, String)>,
) -> ApiResult<Json<SourceView>> {
    caller.check_tenant(&tenant)?;
    Ok(Json(operator.live.source(&tenant, &name).await?))
}

/// Replace a source
///
/// Omitted keys return to their defaults. `provider` or `verify` is required, also with
/// `keep_unchanged`.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/sources/{name}", tag = "sources", params(DryRun),
    request_body(content = SourceDefinition, example = json!({"provider": "stripe", "secret": "whsec_example", "sinks": [{"kind": "log"}]})),
    responses(
        (status = 200, description = "The new definition, which is in effect, or its preview.", body = SourceChange),
        (status = 404, description = "`source_not_found`.", body = ErrorBody),
        (status = 409, description = "`source_exists` (in the file), `tenant_deleted`, `tenant_removed` or `store_conflict`.", body = ErrorBody),
    ),
)]
pub(super) async fn replace_source(
    operator: Context,
    Path((tenant, name)): Path<(String, String)>,
    Query(query): Query<DryRun>,
    body: ApiResult<JsonBody<SourceDefinition>>,
) -> ApiResult<Json<SourceChange>> {
    let JsonBody(SourceDefinition(spec)) = body.map_err(source_error)?;
    let live = &operator.live;
    let change = match query.dry_run {
        true => {
            live.preview_source(&tenant, &name, spec, Expect::Present)
                .await
        }
        false => live
            .replace_source(&tenant, &name, spec)
            .await
            .map(Into::into),
    };
    change.map(Json).map_err(source_error)
}

/// Delete a source
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/sources/{name}", tag = "sources", params(DeleteSource, DryRun), responses(
    (status = 200, description = "The preview of a dry run.", body = Removed),
    (status = 204, description = "The source is deleted."),
    (status = 404, description = "`source_not_found`.", body = ErrorBody),
    (status = 409, description = "`source_has_deliveries`.", body = ErrorBody),
))]
pub(super) async fn delete_source(
    operator: Context,
    Path((tenant, name)): Path<(String, String)>,
    QueryAndDryRun(query): QueryAndDryRun<Filtered<DeleteSource, DryRun>>,
) -> ApiResult<Response> {
    let removal = match query.filter.deliveries.as_deref() {
        Some("dead_letter") => Removal::DeadLetter,
        _ => Removal::IfDrained,
    };
    if query.options.dry_run {
        let preview = operator
            .live
            .preview_source_deletion(&tenant, &name, removal);
        return Ok(Json(preview.await?).into_response());
    }
    operator.live.delete_source(&tenant, &name, removal).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn source_error(error: impl Into<ApiError>) -> ApiError {
    error.into().with_field_code("invalid_source")
}
