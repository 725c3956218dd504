//! Tests a dispatcher route with two sinks that publish to the same stream.

use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::NamedSink;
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
