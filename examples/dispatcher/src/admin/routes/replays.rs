//! `/v1/replays`: dead letters begin anew, so many a second.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::admin::Operator;
use crate::admin::fields::Fields;
use crate::http::error::ApiError;
use crate::store::model::{NewReplay, Replay, ReplayChange, ReplayStart, ReplayState};

type Asked = State<Arc<Operator>>;

/// Dead letters a second, and how long live hooks may wait in milliseconds.
const RATE: i64 = 1_000;
const MAX_LAG_MS: i64 = 2_000;

fn pace(fields: &mut Fields) -> Result<(Option<i64>, Option<i64>), ApiError> {
    let rate = fields.number("rate", 1..=100_000)?;
    Ok((rate, fields.number("max_lag_ms", 100..=600_000)?))
}

pub(crate) async fn create(
    State(operator): Asked,
    query: Fields,
    body: Bytes,
) -> Result<(StatusCode, Json<Replay>), ApiError> {
    let mut fields = query.and_body(&body)?;
    match fields.text("kind")?.as_deref() {
        Some("dlq") => {}
        Some("archive") => {
            return Err(ApiError::role_not_enabled("storage"));
        }
        _ => return Err(ApiError::field("kind", "expected dlq")),
    }
    let (rate, max_lag_ms) = pace(&mut fields)?;
    let filter = fields.filter()?;
    fields.end()?;
    let id = operator.services.new_envelope_id();
    let rate = rate.unwrap_or(RATE);
    let max_lag_ms = max_lag_ms.unwrap_or(MAX_LAG_MS);
    let new = NewReplay {
        kind: crate::store::model::ReplayKind::Dlq,
        id,
        filter,
        rate,
        max_lag_ms,
    };
    match operator.store.backend().start_replay(&new).await? {
        ReplayStart::Created(replay) => {
            tracing::info!(%id, rate, "an operator replays dead letters");
            Ok((StatusCode::ACCEPTED, Json(replay)))
        }
        ReplayStart::Exists(replay) => Ok((StatusCode::OK, Json(replay))),
        ReplayStart::TooMany => Err(ApiError::new(StatusCode::CONFLICT, "too_many_replays")),
    }
}

pub(crate) async fn list(State(operator): Asked) -> Result<Json<Value>, ApiError> {
    let replays = operator.store.backend().list_replays(None).await?;
    Ok(Json(json!({ "replays": replays })))
}

pub(crate) async fn one(
    State(operator): Asked,
    Path(id): Path<String>,
) -> Result<Json<Replay>, ApiError> {
    let replay = operator.store.backend().replay(&id).await?;
    replay
        .map(Json)
        .ok_or_else(|| ApiError::not_found("replay_not_found"))
}

pub(crate) async fn update(
    State(operator): Asked,
    Path(id): Path<String>,
    body: Bytes,
) -> Result<Json<Replay>, ApiError> {
    let mut fields = Fields::of_body(&body)?;
    let state = fields.parsed(
        "state",
        "running, paused or cancelled",
        |state| match state {
            "running" => Some(ReplayState::Running),
            "paused" => Some(ReplayState::Paused),
            "cancelled" => Some(ReplayState::Cancelled),
            _ => None,
        },
    )?;
    let (rate, max_lag_ms) = pace(&mut fields)?;
    fields.end()?;
    if one(State(Arc::clone(&operator)), Path(id.clone()))
        .await?
        .state
        .is_finished()
    {
        return Err(ApiError::new(StatusCode::CONFLICT, "replay_finished"));
    }
    let change = ReplayChange {
        state,
        rate,
        max_lag_ms,
    };
    let updated = operator.store.backend().update_replay(&id, change).await?;
    updated
        .map(Json)
        .ok_or_else(|| ApiError::not_found("replay_not_found"))
}
