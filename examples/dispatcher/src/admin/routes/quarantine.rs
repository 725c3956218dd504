//! `/v1/quarantine`. A replay of kind `quarantine` releases its requests.

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;

use super::selection::restrict;
use super::{ApiResult, Caller, Context, download};
use crate::admin::Operator;
use crate::admin::extract::{Path, Query, QueryAndBody};
use crate::admin::types::{
    ErrorBody, Filtered, Limit, Page, Paging, QuarantineDeleted, QuarantineEntry, QuarantineFilter,
};
use crate::http::error::ApiError;
use crate::ingest::body_holds_token;
use crate::model::{Order, QuarantinedRequest};
use crate::reload::{Missing, Subject};

const DEFAULT_DISCARD_LIMIT: usize = 1_000;
const MAX_DISCARD_LIMIT: usize = 10_000;

/// List quarantined requests
#[utoipa::path(get, path = "/v1/quarantine", tag = "quarantine", params(QuarantineFilter, Paging), responses(
    (status = 200, description = "The requests, newest first.", body = Page<QuarantineEntry>),
))]
pub(super) async fn list_quarantined(
    operator: Context,
    caller: Caller,
    Query(request): Query<Filtered<QuarantineFilter, Paging>>,
) -> ApiResult<Json<Page<QuarantineEntry>>> {
    let filter = restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?;
    let cursor = request.options.sequence_cursor()?;
    let store = operator.store.backend();
    let page = store
        .list_quarantined(&filter, Order::NewestFirst, cursor, request.options.limit())
        .await?;
    Ok(Json(page.into()))
}

/// Get a quarantined request
#[utoipa::path(get, path = "/v1/quarantine/{id}", tag = "quarantine", responses(
    (status = 200, description = "The request.", body = QuarantineEntry),
    (status = 404, description = "`request_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_quarantined(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<QuarantineEntry>> {
    Ok(Json(find(&operator, &caller, &id).await?.entry))
}

/// Download the body of a quarantined request
#[utoipa::path(get, path = "/v1/quarantine/{id}/body", tag = "quarantine", responses(
    (status = 200, description = "The unverified body.", content_type = "application/octet-stream"),
    (status = 403, description = "`forbidden`, `body_holds_credentials` or `unknown_host`.", body = ErrorBody),
    (status = 404, description = "`request_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_quarantined_body(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Response> {
    let request = find(&operator, &caller, &id).await?;
    if body_holds_token(&request) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "body_holds_credentials",
        ));
    }
    Ok(download(request.body))
}

/// Delete quarantined requests, oldest first
///
/// Deletes 1,000 by default and at most 10,000. Without a filter, every request matches.
#[utoipa::path(delete, path = "/v1/quarantine", tag = "quarantine", params(QuarantineFilter, Limit), responses(
    (status = 200, description = "Repeat the request until `deleted` is 0.", body = QuarantineDeleted),
))]
pub(super) async fn discard_quarantined(
    operator: Context,
    caller: Caller,
    QueryAndBody(request): QueryAndBody<Filtered<QuarantineFilter, Limit>>,
) -> ApiResult<Json<QuarantineDeleted>> {
    let filter = restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?;
    let limit = request.options.limit.unwrap_or(DEFAULT_DISCARD_LIMIT);
    let store = operator.store.backend();
    let result = store
        .delete_quarantined(&filter, limit.min(MAX_DISCARD_LIMIT))
        .await?;
    tracing::info!(deleted = result.deleted, "discarded quarantined requests");
    Ok(Json(result))
}

async fn find(operator: &Operator, caller: &Caller, id: &str) -> ApiResult<QuarantinedRequest> {
    let not_found = || ApiError::from(Missing::new(Subject::Request, id));
    let id = id.parse().map_err(|_| not_found())?;
    let request = operator.store.backend().quarantined(id).await?;
    let is_visible = |QuarantinedRequest { entry, .. }: &QuarantinedRequest| {
        let life = caller.view(entry.tenant_id.as_deref(), operator);
        life.is_some_and(|life| life.has_time(entry.received_at))
    };
    request.filter(is_visible).ok_or_else(not_found)
}
