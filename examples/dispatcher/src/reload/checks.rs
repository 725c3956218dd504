//! Runs the health checks of sinks, for `check --live` and for dry runs.

use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Sink;
use dispatch_api::plugin::{self, Diagnosis};
use dispatch_api::routes::NamedSink;
use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::{CheckStatus, Live, SinkCheck, blocking, warnings};
use crate::config::managed::Compiled;
use crate::store::reason;

const TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 128;

impl Live {
    /// Checks the destinations that the hooks of `tenant` would reach after a change.
    pub(super) async fn check_change(&self, tenant: &str, compiled: Compiled) -> Vec<SinkCheck> {
        let (file, compiled) = (self.definitions(), Arc::new(compiled));
        let checks = compiled.sinks.iter().map(|sink| async {
            let name = sink.name().to_owned();
            let is_own = compiled.own_sinks.iter().any(|own| own.name == name);
            let (compiled, sink, tenant) = (Arc::clone(&compiled), sink.clone(), tenant.to_owned());
            let sink = match blocking(move || compiled.instance(&sink, &tenant)).await {
                Ok(sink) => sink,
                Err(error) => return failed(name, format!("InvalidOptions: {error}")),
            };
            let threshold = file.claim_threshold(&sink).filter(|_| is_own);
            let mut result = check(name, sink).await;
            result.warnings.extend(threshold.map(warnings::of_claims));
            result
        });
        join_all(checks).await
    }
}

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
    let deadline = Instant::now() + TIMEOUT;
    let checking = AssertUnwindSafe(sink.diagnose(deadline)).catch_unwind();
    let cause = match timeout_at(deadline, checking).await {
        Ok(Ok(diagnosis)) => return report(label, &*sink, diagnosis),
        Ok(Err(_)) => "the plugin panicked".to_owned(),
        Err(_) => format!("no response within {} seconds", TIMEOUT.as_secs()),
    };
    failed(label, cause)
}

fn report(label: String, sink: &dyn Sink, diagnosis: Diagnosis) -> SinkCheck {
    let (status, detail) = match diagnosis.status {
        plugin::CheckStatus::Ok => (CheckStatus::Ok, None),
        plugin::CheckStatus::Failed(error) => {
            let cause = format!("{}: {}", error.code(), reason(&error));
            (CheckStatus::Failed, Some(cause))
        }
        plugin::CheckStatus::NotVerified(cause) => {
            // A plugin that can detect only some faults describes what it has verified.
            let description = sink.describe();
            match description.and_then(|mut it| it.properties.remove("check")) {
                Some(verified) => (CheckStatus::Ok, Some(verified)),
                None => (CheckStatus::Skipped, Some(cause)),
            }
        }
        _ => (CheckStatus::Skipped, Some("unknown result".to_owned())),
    };

    SinkCheck {
        sink: label,
        status,
        detail,
        warnings: diagnosis.warnings,
    }
}

fn failed(label: String, cause: String) -> SinkCheck {
    SinkCheck {
        sink: label,
        status: CheckStatus::Failed,
        detail: Some(cause),
        warnings: Vec::new(),
    }
}
