//! What an operator and their tools ask the dispatcher: the admin API, the page, metrics, health.

mod access;
pub(crate) mod commands;
mod fields;
pub(crate) mod gateway;
mod hooks;
mod metrics;
mod page;
mod replays;
mod sinks;
mod sources;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use dispatch_api::dispatch::Dispatcher;
use dispatch_api::plugin::HostServices;
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::{Value, json};
use tokio::net::TcpListener;

pub use self::metrics::record as record_metrics;
use crate::config::Access;
use crate::health::Health;
use crate::live::Live;
use crate::store::{Store, StoreError};

/// What the API acts on.
#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) store: Store,
    pub(crate) dispatcher: Arc<Dispatcher<Store>>,
    pub(crate) services: HostServices,
    pub(crate) health: Health,
    pub(crate) live: Live,
}

/// Serves this from now until the process ends. Returns the address.
///
/// # Errors
///
/// When nothing can listen there.
pub async fn listen(address: SocketAddr, router: Router) -> Result<SocketAddr, String> {
    let failed = |error| format!("cannot listen at {address}: {error}");
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!(%error, "nothing is served at {bound} any more");
        }
    });
    Ok(bound)
}

/// Serves `/metrics`, `/health` and `/ready` at this address, and the API where there is somebody
/// to ask, from now until the process ends. Returns the address.
///
/// # Errors
///
/// When nothing can listen there.
pub(crate) async fn serve(
    address: SocketAddr,
    access: Access,
    metrics: PrometheusHandle,
    health: Health,
    operator: Option<Arc<Operator>>,
) -> Result<SocketAddr, String> {
    let scraped = async move || {
        let text = [(header::CONTENT_TYPE, "text/plain; version=0.0.4")];
        (text, metrics.render())
    };
    let asked = async move |path: Uri| match health.answer(path.path()) {
        Some((status, text)) => text_of_json(status, text),
        None => Refusal::not_found("not_found").into_response(),
    };
    let mut router = Router::new().route("/metrics", get(scraped));
    if let Some(operator) = operator {
        router = router.merge(api(operator));
    }
    // The page has nothing to hide: it asks for the token.
    let router = router
        .layer(from_fn_with_state(Arc::new(access), access::guard))
        .merge(page::routes());
    let router = router
        .fallback(asked.clone())
        .method_not_allowed_fallback(asked);
    listen(address, router).await
}

/// Of the bodies that the API takes.
const LARGEST_REQUEST: usize = 64 << 10;

fn api(operator: Arc<Operator>) -> Router {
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

/// Why a request was not done: `{"error":"<code>", …}`.
#[derive(Debug)]
struct Refusal(StatusCode, Value);

impl Refusal {
    fn new(status: StatusCode, code: &str) -> Self {
        Self(status, json!({ "error": code }))
    }

    fn not_found(code: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, code)
    }

    /// A field that cannot be read, or that nobody knows.
    fn field(name: &str, message: &str) -> Self {
        let told = json!({ "error": "invalid_filter", "field": name, "message": message });
        Self(StatusCode::BAD_REQUEST, told)
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        tracing::warn!(%error, "a request of an operator failed");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "store_unavailable")
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        text_of_json(self.0, self.1.to_string())
    }
}

fn text_of_json(status: StatusCode, text: String) -> Response {
    let mut response = (status, text).into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}
