//! Queue tags.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Client, Reply, standard};

async fn create(client: &Client, name: &str, tags: Value) -> Reply {
    let request = json!({ "QueueName": name, "tags": tags });
    client.call("CreateQueue", request).await
}

async fn tag(client: &Client, tags: Value) -> Reply {
    client.on("q", "TagQueue", json!({ "Tags": tags })).await
}

async fn untag(client: &Client, keys: Value) -> Reply {
    let request = json!({ "TagKeys": keys });
    client.on("q", "UntagQueue", request).await
}

async fn list(client: &Client, queue: &str) -> Value {
    client.on(queue, "ListQueueTags", json!({})).await.ok()
}

fn numbered_tags(count: usize) -> Value {
    (0..count).map(|n| (format!("k{n}"), "v")).collect()
}

#[tokio::test]
async fn tags_are_added_replaced_and_removed_by_case_sensitive_key() {
    let (_server, client) = standard().await;
    assert_eq!(list(&client, "q").await, json!({}));
    let added = tag(&client, json!({ "a": "1", "A": "2", "empty": null })).await;
    assert_eq!(added.ok(), Value::Null);
    tag(&client, json!({ "a": "3" })).await.ok();
    assert_eq!(
        list(&client, "q").await,
        json!({ "Tags": { "a": "3", "A": "2", "empty": "" } })
    );
    let removed = untag(&client, json!(["a", "empty", "absent"])).await;
    assert_eq!(removed.ok(), Value::Null);
    assert_eq!(list(&client, "q").await, json!({ "Tags": { "A": "2" } }));
}

#[tokio::test]
async fn a_queue_is_created_again_only_with_the_same_tags_or_none() {
    let (_server, client) = standard().await;
    create(&client, "new", json!({ "team": "a" })).await.ok();
    create(&client, "new", json!({ "team": "a" })).await.ok();
    create(&client, "new", json!({})).await.ok();
    let reply = create(&client, "new", json!({ "team": "b" })).await;
    reply.assert_error(400, "QueueNameExists");
    let expected = json!({ "Tags": { "team": "a" } });
    assert_eq!(list(&client, "new").await, expected);
}

#[tokio::test]
async fn tags_are_deleted_with_their_queue() {
    let (server, client) = standard().await;
    tag(&client, json!({ "a": "1" })).await.ok();
    client.on("q", "DeleteQueue", json!({})).await.ok();
    for reply in [
        tag(&client, json!({ "a": "1" })).await,
        untag(&client, json!(["a"])).await,
        client.on("q", "ListQueueTags", json!({})).await,
    ] {
        reply.assert_error(400, "QueueDoesNotExist");
    }
    server.clock().advance(Duration::from_secs(60));
    server.create_queue("q", []).await.unwrap();
    assert_eq!(list(&client, "q").await, json!({}));
}

#[tokio::test]
async fn one_invalid_tag_fails_the_whole_request() {
    let (server, client) = standard().await;
    for (key, value) in [
        ("", "v"),
        (&"k".repeat(129), "v"),
        ("k", &"v".repeat(257)),
        ("aws:k", "v"),
        ("AWS:k", "v"),
        ("k", "aws:v"),
        ("k?", "v"),
        ("k", "a,b"),
    ] {
        let tags = json!({ "valid": "v", key: value });
        tag(&client, tags.clone()).await.assert_invalid_parameter();
        let reply = create(&client, "new", tags).await;
        reply.assert_invalid_parameter();
    }
    assert_eq!(list(&client, "q").await, json!({}));
    assert!(server.messages("new").is_err());
    let valid = json!({ "é".repeat(128): "é".repeat(256), "a _.:/=+-@": "arn:aws:sqs" });
    tag(&client, valid.clone()).await.ok();
    assert_eq!(list(&client, "q").await["Tags"], valid);
}

#[tokio::test]
async fn a_queue_has_at_most_50_tags() {
    let (_server, client) = standard().await;
    let reply = create(&client, "new", numbered_tags(51)).await;
    reply.assert_invalid_parameter();
    tag(&client, numbered_tags(50)).await.ok();
    let reply = tag(&client, json!({ "k0": "changed", "k50": "v" })).await;
    reply.assert_invalid_parameter();
    assert_eq!(list(&client, "q").await["Tags"], numbered_tags(50));
    tag(&client, json!({ "k0": "changed" })).await.ok();
}

#[tokio::test]
async fn tagging_needs_a_tag_and_untagging_needs_valid_keys() {
    let (_server, client) = standard().await;
    let reply = tag(&client, json!({})).await;
    reply.assert_error(400, "MissingRequiredParameterException");
    for keys in [json!([]), json!([""]), json!(["aws:k"])] {
        untag(&client, keys).await.assert_invalid_parameter();
    }
}
