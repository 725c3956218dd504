//! Runs the health checks of sinks, for `check --live` and for dry runs.

use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use dispatch_api::Sink;
use dispatch_api::routes::NamedSink;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::{CheckStatus, SinkCheck};
use crate::store::reason;

const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 128;

/// Returns one result per sink, in order.
pub(crate) async fn check_sinks(sinks: Vec<NamedSink>) -> Vec<SinkCheck> {
    let labelled = sinks.into_iter().map(|sink| (sink.name().to_owned(), sink));
    check_labelled(labelled.collect()).await
}

/// The same for sinks with the names that their results get.
pub(crate) async fn check_labelled<S: Deref<Target = dyn Sink>>(
    sinks: Vec<(String, S)>,
) -> Vec<SinkCheck> {
    let checks = sinks.into_iter().map(|(label, sink)| check(label, sink));
    let checks = stream::iter(Vec::from_iter(checks));
    checks.buffered(CONCURRENCY).collect().await
}

async fn check<S: Deref<Target = dyn Sink>>(label: String, sink: S) -> SinkCheck {
    let result = |status, detail| SinkCheck {
        sink: label,
        status,
        detail,
    };
    let deadline = Instant::now() + TIMEOUT;
    let checking = AssertUnwindSafe(sink.check(deadline)).catch_unwind();
    let cause = match timeout_at(deadline, checking).await {
        Ok(Ok(Some(Ok(())))) => return result(CheckStatus::Ok, None),
        Ok(Ok(None)) => {
            // A plugin that can detect only some faults says what it has verified.
            let verified = sink
                .describe()
                .and_then(|mut it| it.properties.remove("check"));
            return match verified {
                Some(verified) => result(CheckStatus::Ok, Some(verified)),
                None => result(CheckStatus::Skipped, Some("no health check".to_owned())),
            };
        }
        Ok(Ok(Some(Err(error)))) => format!("{}: {}", error.code(), reason(&error)),
        Ok(Err(_)) => "the plugin panicked".to_owned(),
        Err(_) => format!("no response within {} seconds", TIMEOUT.as_secs()),
    };
    result(CheckStatus::Failed, Some(cause))
}
