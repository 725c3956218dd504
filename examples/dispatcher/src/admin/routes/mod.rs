//! The routes of the admin API. A handler's doc comment is its description in the OpenAPI document.

mod config;
mod dead_letters;
mod hooks;
mod quarantine;
mod replays;
mod sinks;
mod sources;
mod tenants;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::DefaultBodyLimit;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouterExt as _};
use utoipa_axum::routes;

use super::{Operator, openapi};
use crate::http::error::ApiError;
use crate::store::StoreError;

const MAX_BODY_BYTES: usize = 64 << 10;
/// A sample contains the body of a hook.
const MAX_SAMPLE_BYTES: usize = 8 << 20;

type Context = axum::extract::State<Arc<Operator>>;
type ApiResult<T> = Result<T, ApiError>;

pub(super) fn api(operator: Arc<Operator>) -> Router {
    // One entry per operation, so that each can have its own layers.
    let (router, described) = OpenApiRouter::default()
        .routes(routes!(config::get_config))
        .routes(routes!(config::explain).layer(DefaultBodyLimit::max(MAX_SAMPLE_BYTES)))
        .routes(routes!(sinks::list_sinks))
        .routes(routes!(sinks::get_sink))
        .routes(routes!(sinks::pause_sink))
        .routes(routes!(sinks::resume_sink))
        .routes(routes!(sinks::probe_sink))
        .routes(routes!(sinks::list_blocked_keys))
        .routes(routes!(hooks::list_hooks))
        .routes(routes!(hooks::get_hook))
        .routes(routes!(hooks::get_hook_body))
        .routes(routes!(hooks::resend_hook))
        .routes(routes!(dead_letters::list_dead_letters))
        .routes(routes!(dead_letters::group_dead_letters))
        .routes(routes!(dead_letters::discard_dead_letters))
        .routes(routes!(dead_letters::abandon_deliveries))
        .routes(routes!(quarantine::list_quarantined))
        .routes(routes!(quarantine::get_quarantined))
        .routes(routes!(quarantine::get_quarantined_body))
        .routes(routes!(quarantine::discard_quarantined))
        .routes(routes!(replays::list_replays))
        .routes(routes!(replays::create_replay))
        .routes(routes!(replays::get_replay))
        .routes(routes!(replays::update_replay))
        .routes(routes!(tenants::list_tenants))
        .routes(routes!(tenants::get_tenant_sinks))
        .routes(routes!(tenants::put_tenant_sinks))
        .routes(routes!(tenants::pause_tenant))
        .routes(routes!(tenants::resume_tenant))
        .routes(routes!(tenants::delete_tenant))
        .routes(routes!(sources::list_sources))
        .routes(routes!(sources::create_source))
        .routes(routes!(sources::get_source))
        .routes(routes!(sources::replace_source))
        .routes(routes!(sources::delete_source))
        .split_for_parts();
    let document = Json(Arc::new(openapi::document(described)));
    router
        .route("/openapi.json", get(document))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(operator)
}

/// Returns a sender's bytes in a way that no browser executes.
fn download(body: impl Into<Bytes>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, body.into()).into_response()
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        if let StoreError::Conflict(message) = error {
            return Self::conflict("store_conflict").with_message(&*message);
        }
        tracing::warn!(%error, "an API request failed");
        Self::unavailable("store_unavailable")
    }
}
