//! The event id of an enqueued hook.

use dispatch_api::message::Message;
use sha2::{Digest as _, Sha256};

use crate::support::postgres::{Database, server};
use crate::support::service::Service;
use crate::support::{Workplace, client, server_with, sqs_sink};
use crate::wait::until;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_enqueued_hook_gets_the_idempotency_key_of_its_request() {
    let (database, queues) = (
        Database::create(&server()).await,
        server_with(&["hooks"]).await,
    );
    let source = |name: &str, more: &str| {
        format!("[sources.{name}]\nverify.type = 'none'\nsinks = ['main']\n{more}\n")
    };
    let config = [
        format!(
            "http = {{ ip = '127.0.0.1', port = 0 }}\nadmin.port = 0\nstore.url = '{}'\n",
            database.url
        ),
        format!("[sinks.main]\n{}", sqs_sink(&queues.queue_url("hooks"))),
        source("github", "dedupe.json = 'id'"),
        source("by-header", "dedupe.header = 'X-Event'"),
        source("plain", ""),
    ];
    let workplace = Workplace::new(&config.concat());
    let service = Service::start(&workplace, &[]).await;
    let mut count = 0;
    let mut next_message = async || {
        let messages = || queues.messages("hooks").unwrap();
        until("the next message", async || messages().len() > count).await;
        count += 1;
        Message::decode(messages()[count - 1].body.as_bytes())
            .unwrap()
            .into_owned()
    };

    let request = client().post(&service.url).body(r#"{"id":"a"}"#);
    assert_eq!(request.send().await.unwrap().status(), 201);
    let received = next_message().await;
    assert_eq!(received.idempotency_key(), "default:github:a");

    let long = "x".repeat(201);
    let long_body = format!(r#"{{"id":"{long}"}}"#);
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(long)));
    // Hooks with equal ids are all delivered, because the caller has not asked to drop any.
    for (source, body, more, expected) in [
        ("github", r#"{"id":"a"}"#, "", Some("a")),
        ("github", r#"{"id":"a"}"#, "", Some("a")),
        (
            "github",
            r#"{"id":"a"}"#,
            ", dedupe_key => 'own'",
            Some("own"),
        ),
        ("github", "{}", "", None),
        ("github", &long_body, "", Some(&*digest)),
        (
            "github",
            "{}",
            ", dedupe_key => repeat('x', 201)",
            Some(&*digest),
        ),
        (
            "by-header",
            "{}",
            r#", headers => '{"X-Event":" b "}'"#,
            Some("b"),
        ),
        ("plain", r#"{"id":"a"}"#, "", None),
    ] {
        let sql = format!("SELECT dispatch.enqueue('{source}', NULL::text, '{body}'::text{more})");
        database.client.batch_execute(&sql).await.unwrap();

        let message = next_message().await;
        let key = expected.map_or(message.id.to_string(), |id| {
            format!("default:{source}:{id}")
        });
        assert_eq!(message.dedupe_key.as_deref(), expected, "{sql}");
        assert_eq!(message.idempotency_key(), key, "{sql}");
    }
}
