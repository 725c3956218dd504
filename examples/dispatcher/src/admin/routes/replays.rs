//! `/v1/replays`.

use axum::Json;
use axum::http::StatusCode;

use super::{ApiResult, Context};
use crate::admin::extract::{Fields, JsonBody, Path};
use crate::admin::types::{
    DeliveryFilter, ErrorBody, Filtered, QuarantineFilter, Replay, ReplayOptions, ReplayPatch,
    Replays,
};
use crate::http::error::ApiError;
use crate::store::model::{NewReplay, ReplayChange, ReplayStart};

const DEFAULT_RATE: i64 = 1_000;
const DEFAULT_MAX_LAG_MS: i64 = 2_000;

/// Start a replay
///
/// The kind `dlq` requeues dead letters. The kind `quarantine` verifies quarantined requests with
/// the current secrets and delivers those that pass; it takes no `sink`, `code` or `error_class`.
#[utoipa::path(
    post, path = "/v1/replays", tag = "replays",
    request_body = Filtered<DeliveryFilter, ReplayOptions>,
    responses(
        (status = 200, description = "An unfinished replay has the same kind and filter.", body = Replay),
        (status = 202, description = "The new replay.", body = Replay),
        (status = 409, description = "`too_many_replays` or `role_not_enabled`.", body = ErrorBody),
    ),
)]
pub(super) async fn create_replay(
    operator: Context,
    fields: Fields,
) -> ApiResult<(StatusCode, Json<Replay>)> {
    let (filter, options) = match fields.text("kind") {
        Some("dlq") => {
            let request: Filtered<DeliveryFilter, ReplayOptions> = fields.parse()?;
            (request.filter.resolve(operator.now())?, request.options)
        }
        Some("quarantine") => {
            let request: Filtered<QuarantineFilter, ReplayOptions> = fields.parse()?;
            (request.filter.resolve(operator.now())?, request.options)
        }
        Some("archive") => return Err(ApiError::role_not_enabled("storage")),
        _ => return Err(ApiError::field("kind", "expected dlq or quarantine")),
    };
    let new = NewReplay {
        id: operator.services.new_envelope_id(),
        kind: options.kind,
        filter,
        rate: options.rate.unwrap_or(DEFAULT_RATE),
        max_lag_ms: options.max_lag_ms.unwrap_or(DEFAULT_MAX_LAG_MS),
    };
    match operator.store.backend().start_replay(&new).await? {
        ReplayStart::Created(replay) => {
            tracing::info!(id = %new.id, kind = ?new.kind, rate = new.rate, "started a replay");
            Ok((StatusCode::ACCEPTED, Json(replay)))
        }
        ReplayStart::Exists(replay) => Ok((StatusCode::OK, Json(replay))),
        ReplayStart::TooMany => Err(ApiError::conflict("too_many_replays")),
    }
}

/// List replays
#[utoipa::path(get, path = "/v1/replays", tag = "replays", responses(
    (status = 200, description = "Unfinished replays and the last 100 finished ones.", body = Replays),
))]
pub(super) async fn list_replays(operator: Context) -> ApiResult<Json<Replays>> {
    let replays = operator.store.backend().list_replays(None).await?;
    Ok(Json(Replays { replays }))
}

/// Get a replay
#[utoipa::path(get, path = "/v1/replays/{id}", tag = "replays", responses(
    (status = 200, description = "The replay.", body = Replay),
    (status = 404, description = "`replay_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_replay(
    operator: Context,
    Path(id): Path<String>,
) -> ApiResult<Json<Replay>> {
    let replay = operator.store.backend().replay(&id).await?;
    replay.map(Json).ok_or_else(not_found)
}

/// Pause, resume or cancel a replay, or change its rate
#[utoipa::path(patch, path = "/v1/replays/{id}", tag = "replays", request_body = ReplayPatch, responses(
    (status = 200, description = "The changed replay.", body = Replay),
    (status = 404, description = "`replay_not_found`.", body = ErrorBody),
    (status = 409, description = "`replay_finished`.", body = ErrorBody),
))]
pub(super) async fn update_replay(
    operator: Context,
    Path(id): Path<String>,
    JsonBody(patch): JsonBody<ReplayPatch>,
) -> ApiResult<Json<Replay>> {
    let store = operator.store.backend();
    let replay = store.replay(&id).await?.ok_or_else(not_found)?;
    if replay.state.is_finished() {
        return Err(ApiError::conflict("replay_finished"));
    }
    let change = ReplayChange {
        state: patch.state.map(Into::into),
        rate: patch.rate,
        max_lag_ms: patch.max_lag_ms,
    };
    let updated = store.update_replay(&id, change).await?;
    updated.map(Json).ok_or_else(not_found)
}

fn not_found() -> ApiError {
    ApiError::not_found("replay_not_found")
}
