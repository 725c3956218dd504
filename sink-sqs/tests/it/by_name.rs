//! A sink that is built by name, and the limits that its deliveries select.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Sender};
use futures_util::future::join_all;
use serde_json::{Value, json};
use sink_testkit::sqs::{Fault, SqsServer};
use tokio::time::{Instant, timeout};

use crate::bench::{envelope, numbered};
use crate::clock::runtime_that_skips_idle_time;

/// The queue of the tenant of `envelope` and `numbered`, and a template for its name.
const QUEUE_NAMES: [&str; 2] = ["quay-7", "{tenant_id}"];

pub(crate) fn sink(url: &str, mut table: Value, services: &HostServices) -> NamedSink {
    table["kind"] = "sqs".into();
    table["queue_url"] = url.into();
    table["region"] = "us-east-1".into();
    table["access_key_id"] = "test".into();
    table["secret_access_key"] = "test".into();
    let registry = Registry::with([&sink_sqs::PLUGIN]).unwrap();
    NamedSink::from_table("queue", &table, &registry, services).unwrap()
}

pub(crate) fn table(sink: NamedSink) -> RouteTable {
    RouteTable::new().with_source("harbor", [sink], Default::default())
}

pub(crate) fn sender(sink: NamedSink) -> Sender {
    Sender::for_routes(TenantRoutes::new(table(sink)), "harbor")
}

async fn server() -> SqsServer {
    let builder = SqsServer::builder().verify_signatures(false);
    let server = builder.start().await.unwrap();
    server.create_queue(QUEUE_NAMES[0], []).await.unwrap();
    server
}

/// Counts the requests that 200 concurrent sends have in flight before the first response.
async fn requests_in_flight(server: &SqsServer, sender: &Sender) -> usize {
    server.fault(None, Fault::silence().always());
    let sends = join_all((0..200).map(|number| sender.send(numbered(number))));
    timeout(Duration::from_millis(500), sends)
        .await
        .unwrap_err();
    server.requests().len()
}

#[test]
fn a_sender_has_the_limits_for_callers_that_wait_unless_they_are_explicit() {
    let default = HostServices::new;
    let limited = || default().with_sink_concurrency(8.try_into().unwrap());
    // The services and the options, and whether a lone send waits, and the requests in flight.
    let rows = [
        (default(), json!({}), (false, 20)),
        (HostServices::for_application(), json!({}), (false, 20)),
        (default(), json!({"batch_max_entries": 1}), (false, 128)),
        (default(), json!({"batch_linger_ms": 20}), (true, 20)),
        (default(), json!({"concurrency": 8}), (false, 8)),
        (default(), json!({"batch_max_inflight": 3}), (false, 3)),
        (default(), json!({"batch_queue_max": 50}), (false, 5)),
        (default(), json!({"batch_queue_tenant_max": 40}), (false, 4)),
        (
            default().with_adaptive_concurrency(false),
            json!({}),
            (false, 8),
        ),
        (limited(), json!({}), (false, 8)),
        (limited(), json!({"concurrency": "auto"}), (false, 20)),
    ];

    for (row, (services, options, expected)) in rows.into_iter().enumerate() {
        for name in QUEUE_NAMES {
            let observed = runtime_that_skips_idle_time().block_on(async {
                let server = server().await;
                let sender = sender(sink(&server.queue_url(name), options.clone(), &services));

                let began = Instant::now();
                sender.send(envelope()).await.unwrap();
                let has_waited = began.elapsed() >= Duration::from_millis(20);
                server.clear_requests();
                (has_waited, requests_in_flight(&server, &sender).await)
            });
            assert_eq!(observed, expected, "row {row}, {name}");
        }
    }
}

#[test]
fn a_background_delivery_lingers_at_an_idle_sink_and_starts_with_8_requests() {
    runtime_that_skips_idle_time().block_on(async {
        let server = server().await;
        let sink = sink(
            &server.queue_url(QUEUE_NAMES[0]),
            json!({}),
            &HostServices::new(),
        );
        let ctx = DeliveryContext::attempt(NonZeroU32::MIN);

        let began = Instant::now();
        sink.deliver(&envelope(), &ctx).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(20));

        server.clear_requests();
        server.fault(None, Fault::silence().always());
        let hooks = Vec::from_iter((0..200).map(numbered));
        let deliveries = join_all(hooks.iter().map(|hook| sink.deliver(hook, &ctx)));
        timeout(Duration::from_millis(500), deliveries)
            .await
            .unwrap_err();
        assert_eq!(server.requests().len(), 8);
    });
}

#[test]
fn a_reload_applies_an_explicit_limit_that_equals_the_hosts_default() {
    for name in QUEUE_NAMES {
        runtime_that_skips_idle_time().block_on(async {
            let (server, services) = (server().await, HostServices::new());
            let load = |options| table(sink(&server.queue_url(name), options, &services));
            let routes = Arc::new(TenantRoutes::new(load(json!({}))));

            routes
                .swap(load(json!({"concurrency": 8})), Instant::now())
                .await;

            let sender = Sender::for_routes(routes, "harbor");
            assert_eq!(requests_in_flight(&server, &sender).await, 8, "{name}");
        });
    }
}
