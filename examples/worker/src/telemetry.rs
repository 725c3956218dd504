//! Metrics as Prometheus text, and the answer to health checks.

use std::net::SocketAddr;

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use host_common::{listen, metrics};

/// Records metrics, and serves `/metrics` and `/health`, from now until the process ends.
///
/// # Errors
///
/// When nothing can listen there, or something records metrics already.
pub(crate) async fn serve(address: SocketAddr) -> anyhow::Result<()> {
    let health = async || ([(CONTENT_TYPE, "application/json")], r#"{"status":"ok"}"#);
    let router = metrics::router(metrics::record(None)?).route("/health", get(health));
    listen(address, router).await.map_err(anyhow::Error::msg)?;
    Ok(())
}
