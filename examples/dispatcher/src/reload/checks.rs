//! Runs the health checks of sinks, for `check --live` and for dry runs.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dispatch_api::routes::NamedSink;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::{CheckStatus, SinkCheck};
use crate::store::reason;

const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 128;

/// Returns one result per sink, in order.
pub(crate) async fn check_sinks(sinks: Vec<NamedSink>) -> Vec<SinkCheck> {
    let checks = stream::iter(sinks).map(check);
    checks.buffered(CONCURRENCY).collect().await
}

async fn check(sink: NamedSink) -> SinkCheck {
    let result = |status, detail| SinkCheck {
        sink: sink.name().to_owned(),
        status,
        detail,
    };
    let deadline = Instant::now() + TIMEOUT;
    let checking = AssertUnwindSafe(sink.check(deadline)).catch_unwind();
    let cause = match timeout_at(deadline, checking).await {
        Ok(Ok(Some(Ok(())))) => return result(CheckStatus::Ok, None),
        Ok(Ok(None)) => return result(CheckStatus::Skipped, Some("no health check".to_owned())),
        Ok(Ok(Some(Err(error)))) => format!("{}: {}", error.code(), reason(&error)),
        Ok(Err(_)) => "the plugin panicked".to_owned(),
        Err(_) => format!("no response within {} seconds", TIMEOUT.as_secs()),
    };
    result(CheckStatus::Failed, Some(cause))
}
