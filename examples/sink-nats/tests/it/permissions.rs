//! The permissions that 0.1.5 documents still suffice. Never extend these lists.

use std::num::NonZeroUsize;

use dispatch_api::Sink as _;
use dispatch_api::consume::{Settlement, SourceExt as _};
use dispatch_api::plugin::{CheckStatus, HostServices};
use serde_json::json;
use sink_nats::NatsSource;
use tokio::time::Instant;

use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, sink, soon};
use crate::wait::{HANG_TIMEOUT, until};

const USERS: &str = r#"no_auth_user: admin
authorization { users: [
  { user: admin, password: p }
  { user: sink, password: p, permissions: { subscribe: "_INBOX.>", publish: [
    "hooks.acme", "$JS.API.STREAM.NAMES"
  ] } }
  { user: source, password: p, permissions: { subscribe: "_INBOX.>", publish: [
    "$JS.API.STREAM.INFO.HOOKS", "$JS.API.CONSUMER.INFO.HOOKS.worker",
    "$JS.API.CONSUMER.CREATE.HOOKS.worker", "$JS.API.CONSUMER.CREATE.HOOKS.worker.>",
    "$JS.API.CONSUMER.MSG.NEXT.HOOKS.worker",
    "$JS.ACK.HOOKS.worker.>", "$JS.ACK.*.*.HOOKS.worker.>",
    "$JS.API.STREAM.NAMES", "dead.hooks"
  ] } }
] }"#;

fn denials(server: &NatsServer) -> usize {
    server.log().matches("Publish Violation").count()
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn only_the_sinks_diagnosis_reads_settings_and_it_ignores_a_denial() {
    let server = NatsServer::start(USERS);
    server.create_stream().await;
    let sink = sink(&server.address(), &json!({"user": "sink", "password": "p"}));
    // Waiting for the response to a denied request would count as a hang.
    let deadline = Instant::now() + 10 * HANG_TIMEOUT;

    soon(sink.check(deadline)).await.unwrap().unwrap();
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(denials(&server), 0);

    let diagnosis = soon(sink.diagnose(deadline)).await;
    assert!(matches!(diagnosis.status, CheckStatus::Ok), "{diagnosis:?}");
    assert!(diagnosis.warnings.is_empty(), "{diagnosis:?}");
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(denials(&server), 1);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_source_retries_and_dead_letters_without_access_to_the_dead_letter_settings() {
    let server = NatsServer::start(USERS);
    server.create_stream().await;
    let dead = server.create_stream_with(|config| {
        config.name = "DEAD".to_owned();
        config.subjects = vec!["dead.>".to_owned()];
    });
    let mut dead = dead.await;
    let sink = sink(&server.address(), &json!({"user": "sink", "password": "p"}));

    let options = json!({
        "servers": [server.address()], "stream": "HOOKS", "durable": "worker",
        "user": "source", "password": "p",
    });
    let source = NatsSource::from_options(&options, &HostServices::new()).unwrap();
    let source = source.max_attempts(2).dead_letter("dead.hooks");
    let subscription = source.open().await.unwrap();

    for last in [Settlement::Ack, Settlement::Drop] {
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        for settlement in [Settlement::Retry, last] {
            until("a message is settled", async || {
                let mut deliveries = subscription.receive(NonZeroUsize::MIN).await.unwrap();
                let Some(delivery) = deliveries.pop() else {
                    return false;
                };
                delivery.settle(settlement).await.unwrap();
                true
            })
            .await;
        }
    }
    assert_eq!(dead.info().await.unwrap().state.messages, 1);
    assert_eq!(denials(&server), 1);
}
