//! `/v1/sources` and `/v1/tenants/{tenant}/sources`.

use axum::Json;
use axum::http::StatusCode;
use serde_json::Value;

use super::{ApiResult, Caller, Context};
use crate::admin::extract::{JsonBody, Path, Query};
use crate::admin::types::{
    DeleteSource, ErrorBody, Filtered, Page, Paging, SourceDefinition, SourceFilter, SourceSummary,
    SourceView, Sources,
};
use crate::http::error::ApiError;
use crate::reload::Removal;

/// List the sources of the file and the API
#[utoipa::path(get, path = "/v1/sources", tag = "sources", params(SourceFilter, Paging), responses(
    (status = 200, description = "The sources by id.", body = Page<SourceSummary>),
))]
pub(super) async fn list_all_sources(
    operator: Context,
    caller: Caller,
    Query(request): Query<Filtered<SourceFilter, Paging>>,
) -> ApiResult<Json<Page<SourceSummary>>> {
    let tenant = caller.select_tenant(request.filter.tenant)?;
    let search = request.filter.search.unwrap_or_default().to_lowercase();
    let after = request.options.cursor.as_deref().unwrap_or_default();
    let matches = |id: &str| id > after && id.to_lowercase().contains(&search);
    let page = operator
        .live
        .all_sources(tenant.as_deref(), matches, request.options.limit())
        .await?;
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
    post, path = "/v1/tenants/{tenant}/sources", tag = "sources",
    request_body(content = SourceDefinition, example = json!({"name": "billing", "sinks": [{"kind": "log"}]})),
    responses(
        (status = 201, description = "The source accepts hooks.", body = SourceView),
        (status = 409, description = "`source_exists` or `store_conflict`.", body = ErrorBody),
    ),
)]
pub(super) async fn create_source(
    operator: Context,
    Path(tenant): Path<String>,
    body: ApiResult<JsonBody<SourceDefinition>>,
) -> ApiResult<(StatusCode, Json<SourceView>)> {
    let JsonBody(SourceDefinition(spec)) = body.map_err(source_error)?;
    let name = spec.get("name").and_then(Value::as_str);
    let name = name.unwrap_or_default().to_owned();
    let source = operator.live.create_source(&tenant, &name, spec).await;
    Ok((StatusCode::CREATED, Json(source.map_err(source_error)?)))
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
/// Omitted keys return to their defaults.
#[utoipa::path(
    put, path = "/v1/tenants/{tenant}/sources/{name}", tag = "sources",
    request_body(content = SourceDefinition, example = json!({"sinks": [{"kind": "log"}]})),
    responses(
        (status = 200, description = "The new definition is in effect.", body = SourceView),
        (status = 404, description = "`source_not_found`.", body = ErrorBody),
        (status = 409, description = "`source_exists` (in the file) or `store_conflict`.", body = ErrorBody),
    ),
)]
pub(super) async fn replace_source(
    operator: Context,
    Path((tenant, name)): Path<(String, String)>,
    body: ApiResult<JsonBody<SourceDefinition>>,
) -> ApiResult<Json<SourceView>> {
    let JsonBody(SourceDefinition(spec)) = body.map_err(source_error)?;
    let source = operator.live.replace_source(&tenant, &name, spec).await;
    source.map(Json).map_err(source_error)
}

/// Delete a source
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/sources/{name}", tag = "sources", params(DeleteSource), responses(
    (status = 204, description = "The source is deleted."),
    (status = 404, description = "`source_not_found`.", body = ErrorBody),
    (status = 409, description = "`source_has_deliveries`.", body = ErrorBody),
))]
pub(super) async fn delete_source(
    operator: Context,
    Path((tenant, name)): Path<(String, String)>,
    Query(query): Query<DeleteSource>,
) -> ApiResult<StatusCode> {
    let removal = match query.deliveries.as_deref() {
        Some("dead_letter") => Removal::DeadLetter,
        _ => Removal::IfDrained,
    };
    operator.live.delete_source(&tenant, &name, removal).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn source_error(error: impl Into<ApiError>) -> ApiError {
    error.into().with_field_code("invalid_source")
}
