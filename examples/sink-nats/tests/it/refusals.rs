//! Tests rejections by a real NATS server that the conformance suite does not cover.

use std::time::Duration;

use async_nats::jetstream::stream::DiscardPolicy;
use dispatch_api::{Outcome, Sink as _};
use serde_json::json;
use tokio::time::Instant;

use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, envelope_of, parts, sink};

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_user_who_may_not_subscribe_to_replies_sends_only_one_message() {
    let server = NatsServer::start(
        r#"authorization { users: [
          { user: "deaf", password: "p", permissions: { subscribe: ["nothing"] } }
          { user: "admin", password: "p" }
        ] }
        no_auth_user: "admin""#,
    );
    server.create_stream().await;
    let options = json!({"user": "deaf", "password": "p", "timeout_ms": 60_000});
    let sink = sink(&server.address(), &options);
    for expected in [
        ("transient", Outcome::Unknown, "InboxDenied"),
        ("config", Outcome::NotStored, "InboxDenied"),
    ] {
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        assert_eq!(parts(&error), expected);
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_message_of_exactly_the_servers_maximum_is_stored_and_one_byte_more_is_not() {
    let envelope = envelope_of("x".repeat(3_000)).with_dedupe_key("é".repeat(40));
    let measuring = sink("127.0.0.1", &json!({"max_message_bytes": 1}));
    let error = measuring.deliver(&envelope, &ctx()).await.unwrap_err();
    let size: usize = error.text().split(' ').nth(3).unwrap().parse().unwrap();
    for (max, fits) in [(size, true), (size - 1, false)] {
        let server = NatsServer::start(&format!("max_payload: {max}"));
        server.create_stream().await;
        // A configured maximum above the server's changes nothing.
        let sink = sink(&server.address(), &json!({"max_message_bytes": 9_000}));
        match sink.deliver(&envelope, &ctx()).await {
            Ok(_) => assert!(fits),
            Err(error) => {
                assert!(!fits, "{error}");
                assert_eq!(error.code(), "MessageTooLarge");
                let limit = format!("the server's max_payload ({max})");
                assert!(error.text().contains(&limit), "{error}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_full_stream_that_discards_new_messages_is_a_retry_after_error() {
    let server = NatsServer::start("");
    for (name, max_messages, max_bytes) in [("few", 1, -1), ("small", -1, 1_000)] {
        let mut stream = server
            .create_stream_with(|config| {
                config.name = name.to_owned();
                config.subjects = vec![name.to_owned()];
                config.max_messages = max_messages;
                config.max_bytes = max_bytes;
                config.discard = DiscardPolicy::New;
            })
            .await;
        let sink = sink(&server.address(), &json!({"subject": name}));
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        let expected = ("retry_after", Outcome::NotStored, "StreamFull");
        assert_eq!(parts(&error), expected, "{name}");
        stream.purge().await.unwrap();
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        assert_eq!(stream.info().await.unwrap().state.messages, 1);
    }
}

/// The server at `NATS_URL` must have a stream that matches `hooks.acme`.
#[tokio::test]
#[ignore = "needs NATS_URL"]
async fn the_server_at_nats_url_stores_a_message() {
    let url = std::env::var("NATS_URL")
        .expect("NATS_URL is not set: run this test under scripts/with_nats.sh");
    let sink = sink(&url, &json!({}));
    let receipt = sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert!(receipt.provider_id.is_some());
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_check_finds_the_stream_or_reports_that_none_matches_the_subject() {
    let server = NatsServer::start("");
    server.create_stream().await;
    let deadline = Instant::now() + Duration::from_secs(5);
    for (subject, expected) in [("hooks.{tenant_id}", None), ("nobodys", Some("NoStream"))] {
        let sink = sink(&server.address(), &json!({"subject": subject}));
        let result = sink.check(deadline).await.unwrap();
        let error = result.err();
        assert_eq!(error.as_ref().map(|error| error.code()), expected);
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_missing_stream_is_a_config_error_only_if_the_api_confirms_it() {
    let server = NatsServer::start(
        r#"accounts {
          WITH_JETSTREAM { jetstream: enabled, users: [
            { user: "admin", password: "p" }
            { user: "no-api", password: "p", permissions: { publish: ["hooks.>"] } }
          ] }
          WITHOUT { users: [{ user: "no-jetstream", password: "p" }] }
        }"#,
    );
    for (user, class, code) in [
        ("admin", "config", "NoStream"),
        ("no-api", "transient", "NoResponders"),
        ("no-jetstream", "transient", "NoResponders"),
    ] {
        let sink = sink(&server.address(), &json!({"user": user, "password": "p"}));
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        assert_eq!(parts(&error), (class, Outcome::NotStored, code), "{user}");
    }
    let sink = sink(
        &server.address(),
        &json!({"user": "no-api", "password": "p"}),
    );
    let diagnosis = sink
        .diagnose(Instant::now() + Duration::from_secs(30))
        .await;
    let status = format!("{:?}", diagnosis.status);
    assert!(
        status.starts_with("NotVerified(\"access denied"),
        "{status}"
    );
}
