//! The routes of the admin API.

mod hooks;
mod replays;
mod sinks;
mod sources;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::routing::{get, post};

use super::Operator;
use crate::http::error::ApiError;
use crate::store::StoreError;

/// Of the bodies that the API takes.
const LARGEST_REQUEST: usize = 64 << 10;

pub(super) fn api(operator: Arc<Operator>) -> Router {
    Router::new()
        .route("/v1/sinks", get(sinks::list))
        .route("/v1/sinks/{name}/{action}", post(sinks::act))
        .route("/v1/hooks", get(hooks::list))
        .route("/v1/hooks/{id}", get(hooks::one))
        .route("/v1/hooks/{id}/body", get(hooks::body))
        .route("/v1/hooks/{id}/resend", post(hooks::resend))
        .route(
            "/v1/dlq",
            get(hooks::dead_letters)
                .post(hooks::dead_letter)
                .delete(hooks::discard),
        )
        .route("/v1/blocked-keys", get(hooks::blocked_keys))
        .route("/v1/dlq/groups", get(hooks::dead_letter_groups))
        .route("/v1/replays", get(replays::list).post(replays::create))
        .route("/v1/replays/{id}", get(replays::one).patch(replays::update))
        .route("/v1/config", get(sources::config))
        .route(
            "/v1/tenants/{tenant}/sources",
            get(sources::list).post(sources::create),
        )
        .route(
            "/v1/tenants/{tenant}/sources/{name}",
            get(sources::one)
                .put(sources::replace)
                .delete(sources::delete),
        )
        .layer(DefaultBodyLimit::max(LARGEST_REQUEST))
        .with_state(operator)
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        tracing::warn!(%error, "a request of an operator failed");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "store_unavailable")
    }
}
