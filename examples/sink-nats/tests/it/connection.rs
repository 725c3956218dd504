//! Tests how connections are opened, shared, replaced and closed.

use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::consume::Registration;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::{Outcome, Sink as _};
use futures_util::FutureExt as _;
use serde_json::json;
use sink_nats::NatsSource;
use tokio::net::{TcpListener, TcpStream};

use crate::fake::{FakeServer, NONCE};
use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, envelope_of, parts, sink, sink_in, soon};
use crate::wait::eventually;

#[tokio::test]
async fn the_next_server_of_the_list_is_tried_when_one_is_down() {
    let server = FakeServer::start(None).await;
    // Nothing listens on port 1.
    let servers = json!({"servers": ["127.0.0.1:1", server.address()]});
    let sink = sink("", &servers);
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(server.published().len(), 1);
}

#[tokio::test]
async fn a_silent_server_that_uses_up_the_timeout_does_not_prevent_a_failover() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = FakeServer::start(None).await;
    let servers = [silent.local_addr().unwrap().to_string(), server.address()];
    let sink = sink("", &json!({"servers": servers, "timeout_ms": 500}));

    eventually(async || sink.deliver(&envelope(), &ctx()).await).await;
}

#[tokio::test]
async fn a_timed_out_message_is_not_sent_by_a_later_connection() {
    let server = FakeServer::start(None).await;
    let sink = Arc::new(sink(
        &server.address(),
        &json!({"inline_max_bytes": 500_000}),
    ));
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    server.stall(true);
    // Send far more data than the socket buffers hold.
    let mut running = tokio::task::JoinSet::new();
    for _ in 0..32 {
        let sink = Arc::clone(&sink);
        running.spawn(async move {
            let envelope = envelope_of(vec![b'x'; 400_000]);
            sink.deliver(&envelope, &ctx()).await.unwrap_err()
        });
    }
    // The first timeout closes the silent connection, which fails the remaining deliveries.
    let errors = soon(running.join_all()).await;
    assert!(errors.iter().any(|error| error.code() == "Timeout"));
    for error in errors {
        let is_unknown = matches!(
            parts(&error),
            ("transient", Outcome::Unknown, "Timeout" | "ConnectionLost")
        );
        assert!(is_unknown, "{error}");
    }
    server.close_all();
    server.stall(false);
    let last = envelope();
    // The sink may notice the lost connection only now, so retry.
    eventually(async || sink.deliver(&last, &ctx()).await).await;
    let published = server.published().into_iter();
    let of_later_connections = published.filter(|(connection, _)| *connection > 0);
    let mut ids: Vec<_> = of_later_connections.map(|(_, id)| id).collect();
    ids.dedup();
    assert_eq!(ids, [last.id().to_string()]);
}

#[tokio::test]
async fn a_credentials_file_is_read_for_every_connection_and_signs_the_challenge() {
    let key = nkeys::KeyPair::new_user();
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |jwt: &str| {
        let text = format!(
            "-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\
             -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
            key.seed().unwrap()
        );
        std::fs::write(file.path(), text).unwrap();
    };
    write("first.jwt");
    let server = FakeServer::start(None).await;
    let options = json!({"credentials_file": file.path()});
    let sink = sink(&server.address(), &options);
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    let sink_key = || {
        let options = json!({"servers": ["a"], "subject": "b", "credentials_file": file.path()});
        let built = Registry::linked().unwrap();
        let built = built.build("nats", &options, &HostServices::new());
        built.unwrap().key
    };
    let before = sink_key();
    write("second.jwt");
    assert_ne!(sink_key(), before, "a host that reloads makes a new sink");
    server.close_all();
    eventually(async || sink.deliver(&envelope(), &ctx()).await).await;
    let connects = server.connects();
    assert_eq!(connects[0]["jwt"], "first.jwt");
    assert_eq!(connects.last().unwrap()["jwt"], "second.jwt");
    use base64::Engine as _;
    let signature = base64::engine::general_purpose::URL_SAFE_NO_PAD
        .decode(connects[0]["sig"].as_str().unwrap())
        .unwrap();
    key.verify(NONCE.as_bytes(), &signature).unwrap();
}

#[tokio::test]
async fn sinks_of_one_host_with_the_same_servers_share_a_connection() {
    let server = FakeServer::start(None).await;
    let services = HostServices::new();
    let sinks = ["hooks.one", "hooks.two"]
        .map(|subject| sink_in(&services, &server.address(), &json!({"subject": subject})));
    for sink in &sinks {
        sink.deliver(&envelope(), &ctx()).await.unwrap();
    }
    assert_eq!(server.connects().len(), 1);
}

#[tokio::test]
async fn an_error_of_the_server_about_another_subject_changes_nothing() {
    let denial = "Permissions Violation for Publish to \"hooks.globex\"";
    let server = FakeServer::start(Some(denial)).await;
    let sink = sink(&server.address(), &json!({}));
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), ("transient", Outcome::Unknown, "Timeout"));
    sink.deliver(&envelope(), &ctx()).await.unwrap();
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_connection_closes_with_its_last_handle_despite_an_open_pull() {
    let server = NatsServer::start("");
    server.create_stream().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = proxy.local_addr().unwrap().to_string();
    let relay_until_closed = async {
        let (mut client, _) = proxy.accept().await.unwrap();
        let mut server = TcpStream::connect(server.address()).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    };
    let services = HostServices::new();
    let use_and_drop = async {
        let sink = sink_in(&services, &address, &json!({}));
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        let options = json!({"servers": [address], "stream": "HOOKS", "durable": "worker"});
        let source = NatsSource::from_options(&options, &services).unwrap();
        let subscription = Registration::new(source).open().await.unwrap();
        let _unsettled = subscription.receive(NonZeroUsize::MIN).await.unwrap();
        subscription.receive(NonZeroUsize::MIN).now_or_never();
    };
    soon(async { tokio::join!(relay_until_closed, use_and_drop) }).await;
}
