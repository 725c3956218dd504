//! Checks the log of the connection's thread, which only a process-wide subscriber captures.

#![expect(
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests are tests"
)]

#[expect(dead_code, reason = "shared with the other tests")]
#[path = "it/support.rs"]
mod support;
#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::num::NonZeroUsize;
use std::sync::Mutex;

use dispatch_api::Sink as _;
use dispatch_api::consume::{Source as _, SourceExt as _, SubscriptionPlan};
use dispatch_api::plugin::HostServices;
use serde_json::json;
use sink_nats::NatsSource;

use crate::support::server::NatsServer;
use crate::support::{ctx, envelope_of, publish_unreadable, sink};

const SECRET: &str = "canarySecret";
const PAYLOAD: &str = "canaryPayload";
/// The start of the payload in base64.
const ENCODED: &str = "Y2FuYXJ5UGF5bG9hZ";

/// Lets the only attempt of the stream's message expire, and waits for its dead letter.
async fn dead_letter_on_arrival(server: &NatsServer) {
    let options = json!({
        "servers": [server.address()], "stream": "HOOKS", "durable": "worker",
        "filter_subject": "hooks.acme", "ack_wait_ms": 200, "wait_ms": 300,
    });
    let source = NatsSource::from_options(&options, &HostServices::new()).unwrap();
    let source = source.max_attempts(1).dead_letter("hooks.dead");
    let subscription = source.open().await.unwrap();
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();

    wait::eventually(async || {
        drop(subscription.receive(NonZeroUsize::MIN).await);
        stream.get_raw_message(2).await
    })
    .await;
}

/// Receives an unreadable message twice, so that the second pull follows a lost one.
async fn receive_unreadable(server: &NatsServer) {
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    stream.purge().await.unwrap();
    publish_unreadable(server).await;

    let options = json!({
        "servers": [server.address()], "stream": "HOOKS", "durable": "unreadable",
        "ack_wait_ms": 200,
    });
    let source = NatsSource::from_options(&options, &HostServices::new()).unwrap();
    let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
    for _ in 0..2 {
        let error = subscription.receive(NonZeroUsize::MIN).await.unwrap_err();
        assert_eq!(error.code(), "ConnectionLost");
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_log_names_an_unhandled_dead_letter_and_single_pulls_but_no_credential_and_no_payload()
{
    let server = NatsServer::start(&format!(
        r#"authorization {{ users: [{{ user: "u", password: "{SECRET}" }}] }}
        no_auth_user: "u""#
    ));
    server.create_stream().await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_thread_names(true)
        .with_ansi(false)
        .with_writer(Mutex::new(log.reopen().unwrap()))
        .finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();

    for (user, subject, is_stored) in [
        ("u", "hooks.acme", true),
        ("u", "missing", false),
        ("unknown", "hooks.acme", false),
    ] {
        let options = json!({"user": user, "password": SECRET, "subject": subject});
        let sink = sink(&server.address(), &options);
        let result = sink.deliver(&envelope_of(PAYLOAD), &ctx()).await;
        assert_eq!(result.is_ok(), is_stored, "{result:?}");
    }

    dead_letter_on_arrival(&server).await;
    receive_unreadable(&server).await;

    let log = std::fs::read_to_string(log.path()).unwrap();
    // The log includes the threads on which the client connects and runs.
    for thread in [" nats-handshakes ", " dispatch-shared "] {
        assert!(log.contains(thread), "{log}");
    }
    let is_warning = |line: &str| line.contains("WARN") && line.contains("HOOKS/1");
    assert!(log.lines().any(is_warning), "no warning names the message");
    let is_warning = |line: &str| line.contains("WARN") && line.contains("one message at a time");
    assert!(log.lines().any(is_warning), "no warning names single pulls");

    // The client traces the messages that it receives, as the crate's documentation warns.
    let is_traced_delivery = |line: &&str| {
        line.contains("TRACE") && line.contains("async_nats") && line.contains("$JS.ACK.")
    };
    for forbidden in [SECRET, PAYLOAD, ENCODED] {
        let mut lines = log.lines().filter(|line| !is_traced_delivery(line));
        assert_eq!(lines.find(|line| line.contains(forbidden)), None);
    }
}
