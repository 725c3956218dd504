//! A `Sender` over sink-sqs, as an application uses it: raw payloads with one attribute.

use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Outgoing, Sender};
use serde_json::json;
use sink_sqs::{SinkOptions, SqsSink};

use super::sink::outstanding;
use super::{Job, KEY_ID, REGION, SECRET, workers};
use crate::Failure;

/// Creates a sender with the defaults of `SqsSink::for_queue`.
pub(crate) fn sender(queue_url: &str) -> Result<Sender, Failure> {
    Ok(Sender::new(application_sink(queue_url)?))
}

/// Creates a sender as the README's first program does, without tuning keys.
pub(crate) fn routed_sender(queue_url: &str) -> Result<Sender, Failure> {
    let options = json!({
        "kind": "sqs",
        "queue_url": queue_url,
        "format": "raw",
        "region": REGION,
        "access_key_id": KEY_ID,
        "secret_access_key": SECRET,
    });
    let (registry, services) = (Registry::linked()?, HostServices::new());
    let sinks = [NamedSink::from_table(
        "queue", &options, &registry, &services,
    )?];
    let table = RouteTable::new().with_source("orders", sinks, HeaderForwarding::Default);
    Ok(Sender::for_routes(TenantRoutes::new(table), "orders"))
}

pub(crate) fn application_sink(queue_url: &str) -> Result<SqsSink, Failure> {
    let options = SinkOptions {
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        region: Some(REGION.to_owned()),
        timeout_ms: Some(30_000),
        ..SinkOptions::default()
    };
    let sink = SqsSink::for_queue_with(queue_url, options, &HostServices::new())?;
    Ok(sink)
}

/// Copies the body, as the SDK's client has to.
pub(crate) fn as_outgoing(hook: &Envelope) -> Result<Outgoing, Failure> {
    Ok(Outgoing::text(str::from_utf8(hook.body())?).attribute("kind", "order"))
}

pub(super) async fn run(
    job: Job,
    sender: Sender,
    as_outgoing: fn(&Envelope) -> Result<Outgoing, Failure>,
) -> Result<(), Failure> {
    workers(outstanding(job.size), || {
        let (job, sender) = (job.clone(), sender.clone());
        async move {
            while let Some(hook) = job.workload.take() {
                let message = as_outgoing(hook)?;
                sender.send(message).await?;
                job.meter.answered(1);
            }
            Ok(())
        }
    })
    .await
}
