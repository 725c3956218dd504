//! Exposes metrics in the Prometheus text format.

mod catalog;

use std::time::Duration;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

/// The default histogram buckets in seconds, which OpenTelemetry recommends for client requests.
const DURATION_BUCKETS: [f64; 14] = [
    0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0,
];
/// The buckets in seconds for ingest requests and commits, which are faster.
const SHORT_DURATION_BUCKETS: [f64; 10] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5];

/// The buckets for the number of messages in a batch.
const ENTRY_BUCKETS: [f64; 10] = [1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 9.0, 10.0];
/// The buckets for the size of a batch: 1 KiB to 1 MiB.
const BYTE_BUCKETS: [f64; 6] = [1024.0, 4096.0, 16384.0, 65536.0, 262_144.0, 1_048_576.0];

/// The interval at which recorded samples are aggregated, which bounds their memory use.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Installs the global metrics recorder. If `instance` is set, every metric has it as a label.
///
/// Call this function first: metrics that a store or a sink created earlier are not recorded.
///
/// # Errors
///
/// Fails if a recorder is already installed.
pub fn record(instance: Option<&str>) -> Result<PrometheusHandle, BuildError> {
    let mut metrics = PrometheusBuilder::new();
    if let Some(instance) = instance {
        metrics = metrics.add_global_label("instance", instance);
    }

    // Without buckets a histogram would be served as a summary, which cannot be aggregated.
    let metrics = metrics
        .set_buckets(&DURATION_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_entries".to_owned()), &ENTRY_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &BYTE_BUCKETS)?
        .set_buckets_for_metric(
            Matcher::Prefix("ankusa_ingest".to_owned()),
            &SHORT_DURATION_BUCKETS,
        )?
        .set_buckets_for_metric(
            Matcher::Prefix("ankusa_wal".to_owned()),
            &SHORT_DURATION_BUCKETS,
        )?
        .install_recorder()?;
    catalog::describe();

    let recorded = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            recorded.run_upkeep();
        }
    });
    Ok(metrics)
}

/// Renders the response to a scrape.
#[must_use]
pub fn render(metrics: &PrometheusHandle) -> Response {
    (
        [(CONTENT_TYPE, "text/plain; version=0.0.4")],
        metrics.render(),
    )
        .into_response()
}

/// Returns a router that serves `/metrics`.
pub fn router(metrics: PrometheusHandle) -> Router {
    Router::new().route("/metrics", get(async move || render(&metrics)))
}
