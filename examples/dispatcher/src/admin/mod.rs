//! The admin listener: API, dashboard, metrics and health checks.

mod dashboard;
mod extract;
mod openapi;
mod routes;
pub(crate) mod types;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::http::{Method, Uri, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::get;
use dispatch_api::dispatch::Dispatcher;
use dispatch_api::plugin::HostServices;
use host_common::listen;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::time::timeout;

pub(crate) use self::routes::openapi_document;
use crate::health::Health;
use crate::http::auth::{self, Access};
use crate::http::error::{ApiError, json_text_response};
use crate::http::grant::{Rule, Scope};
use crate::model::{Life, Lives};
use crate::reload::Live;
use crate::status::Inspector;
use crate::store::report::Resume;
use crate::store::{Store, StoreError};

/// While the store is slow, a scrape gets the problems that the previous one found.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the API acts on.
#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) store: Store,
    pub(crate) dispatcher: Arc<Dispatcher<Store>>,
    pub(crate) services: HostServices,
    pub(crate) live: Live,
    pub(crate) inspector: Inspector,
    pub(crate) private_headers: Vec<String>,
}

impl Operator {
    /// The time that ages such as `2h` refer to, in unix milliseconds.
    fn now(&self) -> i64 {
        self.services.unix_ms() as i64
    }

    /// Makes every node probe these lanes now, even if they are throttled.
    async fn probe_everywhere(&self, resume: Resume) -> Result<(), StoreError> {
        match self.store.backend().cluster() {
            Some(cluster) => cluster.announce(&resume).await?,
            None => resume.apply(&self.dispatcher),
        }
        Ok(())
    }
}

impl Lives for Operator {
    fn life(&self, tenant: &str) -> Life {
        self.store.router().state.life(tenant)
    }
}

/// Serves [`router`] at this address until the process ends. Returns the bound address.
///
/// # Errors
///
/// Fails if the address cannot be bound.
pub(crate) async fn serve(
    address: SocketAddr,
    access: Arc<ArcSwap<Access>>,
    metrics: PrometheusHandle,
    health: Health,
    operator: Option<Arc<Operator>>,
) -> Result<SocketAddr, String> {
    listen(address, router(access, metrics, health, operator)).await
}

/// The metrics, the probes and the dashboard, and the API if there is an operator.
pub(crate) fn router(
    access: Arc<ArcSwap<Access>>,
    metrics: PrometheusHandle,
    health: Health,
    operator: Option<Arc<Operator>>,
) -> Router {
    let measured = operator.clone();
    let scraped = async move || {
        if let Some(operator) = measured {
            let measuring = tokio::spawn(async move { operator.inspector.measure().await });
            _ = timeout(MEASURE_TIMEOUT, measuring).await;
        }
        let text = [(header::CONTENT_TYPE, "text/plain; version=0.0.4")];
        (text, metrics.render())
    };

    let ingest_port = operator.as_ref().and_then(|it| it.live.ingest_port());
    let asked = async move |method: Method, path: Uri| match health.answer(path.path()) {
        Some((status, text)) => json_text_response(status, text).into_response(),
        None => no_route(&method, path.path(), ingest_port).into_response(),
    };

    let may_scrape = from_fn_with_state(Rule::Global(&[Scope::MetricsRead]), auth::authorize);
    let mut router = Router::new()
        .route("/metrics", get(scraped).route_layer(may_scrape))
        .layer(from_fn_with_state(Arc::clone(&access), auth::guard_metrics));
    if let Some(operator) = operator {
        router = router.merge(routes::api(operator).layer(from_fn_with_state(access, auth::guard)));
    }

    // The dashboard's files hold no data, and its scripts ask for the token.
    router
        .merge(dashboard::routes())
        .fallback(asked.clone())
        .method_not_allowed_fallback(asked)
}

/// A POST outside the API is probably a hook.
fn no_route(method: &Method, path: &str, ingest_port: Option<u16>) -> ApiError {
    let error = ApiError::not_found("not_found");
    match ingest_port {
        Some(port) if method == Method::POST && !path.contains("/v1/") => error.with_message(
            format!("this is the admin listener; post hooks to port {port} (http.port)"),
        ),
        _ => error,
    }
}
