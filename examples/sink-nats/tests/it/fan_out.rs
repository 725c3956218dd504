//! Tests the copies of one envelope, for several sinks or tenants, in the same stream.

use dispatch_api::message::Message;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use serde_json::json;
use sink_testkit::backlog::Backlog;

use crate::support::envelope;
use crate::support::server::NatsServer;

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_stream_stores_the_copy_of_each_subject() {
    let server = NatsServer::start("");
    let mut stream = server.create_stream().await;
    let registry = Registry::linked().unwrap();
    let sinks = ["billing", "audit"].map(|name| {
        let options = json!({
            "servers": [server.address()],
            "subject": format!("hooks.{name}"),
            "timeout_ms": 60_000,
            "connect_timeout_ms": 60_000,
        });
        let built = registry.build("nats", &options, &HostServices::new());
        NamedSink::new(name, built.unwrap())
    });
    let backlog = Backlog::fan_out("github", sinks.into());
    backlog.push(&[(); 20].map(|()| envelope()));
    backlog.delivered().await;
    assert_eq!(stream.info().await.unwrap().state.messages, 40);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_stream_stores_a_senders_envelope_once_for_each_tenant_and_sink() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let registry = Registry::linked().unwrap();
    let build = |name: &str| {
        let options = json!({
            "servers": [server.address()],
            "subject": format!("hooks.{name}.{{tenant_id}}"),
            "timeout_ms": 60_000,
            "connect_timeout_ms": 60_000,
        });
        let built = registry.build("nats", &options, &HostServices::new());
        built.unwrap()
    };
    let routed = |names: &[&str]| {
        let sinks = names.iter().map(|name| NamedSink::new(*name, build(name)));
        let table = RouteTable::new().with_source("github", sinks, Default::default());
        Sender::for_routes(TenantRoutes::new(table), "github")
    };
    let senders = [
        Sender::from(build("orders").sink),
        routed(&["orders"]),
        routed(&["billing", "audit"]),
    ];

    let mut stored = Vec::new();
    for tenants in [&["acme", "globex", "initech"][..], &["acme", "acme"]] {
        for sender in &senders {
            let event = envelope();
            for tenant in tenants {
                let message = Outgoing::from(event.clone()).tenant(*tenant);
                sender.send(message).await.unwrap();
            }
            stored.push(stream.purge().await.unwrap().purged);
        }
    }

    assert_eq!(stored, [3, 3, 6, 1, 1, 2]);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_forwarded_message_is_stored_once_on_each_subject() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let registry = Registry::linked().unwrap();
    let subjects = ["hooks.new", "hooks.checked", "hooks.shipped"];

    for mut hook in [envelope(), envelope().with_tenant("acme")] {
        for subject in subjects {
            let options = json!({
                "servers": [server.address()],
                "subject": subject,
                "timeout_ms": 60_000,
                "connect_timeout_ms": 60_000,
            });
            let sender = Sender::from(
                registry
                    .build("nats", &options, &HostServices::new())
                    .unwrap()
                    .sink,
            );
            for _ in 0..2 {
                sender.send(hook.clone()).await.unwrap();
            }

            let stored = stream.get_last_raw_message_by_subject(subject).await;
            let payload = stored.unwrap().payload;
            let received = Message::decode(&payload).unwrap();
            hook = received.to_delivery(hook.body().clone()).unwrap().0;
        }
        assert_eq!(stream.purge().await.unwrap().purged, 3);
    }
}
