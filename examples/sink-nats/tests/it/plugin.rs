//! Tests the sink and the source through the plugin interfaces that a host uses.

use std::num::NonZeroUsize;
use std::time::Duration;

use dispatch_api::Sink as _;
use dispatch_api::consume::SourceRegistry;
use dispatch_api::plugin::{HostServices, Registry};
use serde_json::json;
use tokio::time::Instant;

use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, envelope_of, sink};

#[test]
fn two_clusters_with_one_subject_are_different_destinations() {
    let registry = Registry::linked().unwrap();
    let identity = |server: &str, user: &str| {
        let options = json!({"servers": [server], "subject": "hooks", "user": user});
        registry.schema("nats").unwrap().identity(&options)
    };
    assert_ne!(identity("east", "a"), identity("west", "a"));
    assert_eq!(identity("east", "a"), identity("east", "b"));
}

#[test]
fn a_changed_file_changes_the_sink_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (registry, services) = (Registry::linked().unwrap(), HostServices::new());
    for options in [
        json!({"credentials_file": file.path()}),
        json!({"tls": {"root_certificates": [file.path()]}}),
    ] {
        let key = |content: &str| {
            std::fs::write(&file, content).unwrap();
            registry.key("nats", &options, &services).unwrap()
        };
        assert_eq!(key("old"), key("old"));
        assert_ne!(key("old"), key("new"));
    }
}

#[test]
fn a_misspelled_format_is_reported() {
    for (key, value, expected) in [
        ("fromat", "raw", "did you mean `format`"),
        ("format", "json", "`message` or `raw`"),
    ] {
        let options = json!({"servers": ["east"], "subject": "hooks", key: value});
        let built = Registry::linked()
            .unwrap()
            .build("nats", &options, &HostServices::new());
        let error = built.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_raw_body_reaches_a_source_built_by_kind() {
    let server = NatsServer::start("");
    server.create_stream().await;
    let sink = sink(&server.address(), &json!({"format": "raw"}));
    assert_eq!(sink.guarantees().inline_max_bytes, None);
    let options = json!({"servers": [server.address()], "stream": "HOOKS", "durable": "worker"});
    let source = SourceRegistry::linked()
        .unwrap()
        .build("nats", &options, &HostServices::new());
    let subscription = source.unwrap().open().await.unwrap();
    let content_type = "image/png; name=München";
    for body in [vec![], vec![0xff; 100_000]] {
        let hook = envelope_of(body).with_content_type(content_type);
        sink.deliver(&hook, &ctx()).await.unwrap();
        let deliveries = subscription.receive(NonZeroUsize::MIN).await.unwrap();
        let received = deliveries[0].received();
        assert_eq!(received.body(), hook.body());
        let attribute = ("content_type".to_owned(), content_type.into());
        assert!(received.attributes().contains(&attribute));
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_check_is_skipped_for_a_user_who_may_only_publish_hooks() {
    let server = NatsServer::start(
        r#"authorization { users: [
          { user: "sender", password: "p", permissions: { publish: ["hooks.>"] } }
          { user: "admin", password: "p" }
        ] }
        no_auth_user: "admin""#,
    );
    server.create_stream().await;
    let sink = sink(
        &server.address(),
        &json!({"user": "sender", "password": "p"}),
    );
    let checked = sink.check(Instant::now() + Duration::from_secs(30)).await;
    assert!(checked.is_none(), "{checked:?}");
    sink.deliver(&envelope(), &ctx()).await.unwrap();
}
