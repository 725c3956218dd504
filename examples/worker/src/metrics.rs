//! Metrics as Prometheus text, and the answer to health checks.

use std::net::SocketAddr;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use host_common::listen;
use host_common::metrics::record as record_metrics;

/// Records metrics, and serves `/metrics` and `/health`, from now until the process ends.
///
/// # Errors
///
/// When nothing can listen there, or something records metrics already.
pub(crate) async fn serve(address: SocketAddr) -> Result<(), String> {
    let metrics = record_metrics(None).map_err(|error| error.to_string())?;
    let scraped = async move || {
        let text = [(CONTENT_TYPE, "text/plain; version=0.0.4")];
        (text, metrics.render())
    };
    let health = async || ([(CONTENT_TYPE, "application/json")], r#"{"status":"ok"}"#);
    let router = Router::new()
        .route("/metrics", get(scraped))
        .route("/health", get(health));
    listen(address, router).await.map(drop)
}
