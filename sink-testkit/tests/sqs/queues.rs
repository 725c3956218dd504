//! Queues: finding, describing, changing and deleting them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Client, standard};

async fn attributes(client: &Client, names: Value) -> Value {
    let request = json!({ "AttributeNames": names });
    client.on("q", "GetQueueAttributes", request).await.ok()
}

#[tokio::test]
async fn a_queue_is_found_by_its_name_and_owner() {
    let (_server, client) = standard().await;
    let find = async |request: Value| client.call("GetQueueUrl", request).await;
    find(json!({})).await.assert_invalid_parameter();
    let of = |owner: &str| json!({ "QueueName": "q", "QueueOwnerAWSAccountId": owner });
    find(of("000000000000")).await.ok();
    let reply = find(of("111111111111")).await;
    reply.assert_error(400, "QueueDoesNotExist");
}

#[tokio::test]
async fn a_name_is_free_again_60_seconds_after_a_deletion() {
    let (server, client) = standard().await;
    let create = async || {
        let request = json!({ "QueueName": "q" });
        client.call("CreateQueue", request).await
    };
    client.on("q", "DeleteQueue", json!({})).await.ok();
    server.clock().advance(Duration::from_secs(59));
    create().await.assert_error(400, "QueueDeletedRecently");
    server.clock().advance(Duration::from_secs(1));
    create().await.ok();
}

#[tokio::test]
async fn attributes_are_shown_by_name_or_all() {
    let (_server, client) = standard().await;
    assert_eq!(
        attributes(&client, json!(["VisibilityTimeout"])).await,
        json!({ "Attributes": { "VisibilityTimeout": "30" } })
    );
    let mut all = attributes(&client, json!(["All"])).await["Attributes"].take();
    let created = all["CreatedTimestamp"].take();
    assert_eq!(all["LastModifiedTimestamp"].take(), created);
    assert_eq!(created.as_str().unwrap().len(), 10);
    assert_eq!(
        all,
        json!({
            "ApproximateNumberOfMessages": "0",
            "ApproximateNumberOfMessagesDelayed": "0",
            "ApproximateNumberOfMessagesNotVisible": "0",
            "CreatedTimestamp": null,
            "DelaySeconds": "0",
            "LastModifiedTimestamp": null,
            "MaximumMessageSize": "1048576",
            "MessageRetentionPeriod": "345600",
            "QueueArn": "arn:aws:sqs:us-east-1:000000000000:q",
            "ReceiveMessageWaitTimeSeconds": "0",
            "SqsManagedSseEnabled": "true",
            "VisibilityTimeout": "30",
        })
    );
}

#[tokio::test]
async fn messages_are_counted_as_visible_in_flight_or_delayed() {
    let (_server, client) = standard().await;
    for body in ["a", "b", "c"] {
        client.put("q", body).await;
    }
    let delayed = json!({ "MessageBody": "d", "DelaySeconds": 60 });
    client.on("q", "SendMessage", delayed).await.ok();
    client.take_some("q", 1).await;
    let all = attributes(&client, json!(["All"])).await["Attributes"].take();
    for (name, count) in [("", "2"), ("NotVisible", "1"), ("Delayed", "1")] {
        let name = format!("ApproximateNumberOfMessages{name}");
        assert_eq!(all[&name], count, "{name}");
    }
}

#[tokio::test]
async fn attributes_are_set_atomically() {
    let (server, client) = standard().await;
    server.clock().advance(Duration::from_secs(100));
    client.set("q", "VisibilityTimeout", "60").await.ok();
    let both = json!({ "Attributes": { "VisibilityTimeout": "90", "DelaySeconds": "901" } });
    let reply = client.on("q", "SetQueueAttributes", both).await;
    reply.assert_error(400, "InvalidAttributeValue");
    let shown = attributes(&client, json!(["All"])).await["Attributes"].take();
    assert_eq!(shown["VisibilityTimeout"], "60");
    assert_eq!(shown["DelaySeconds"], "0");
    assert_ne!(shown["CreatedTimestamp"], shown["LastModifiedTimestamp"]);
}

#[tokio::test]
async fn booleans_are_read_in_any_case_and_shown_in_lower_case() {
    let (server, client) = standard().await;
    let given = [
        ("FifoQueue", "True"),
        ("ContentBasedDeduplication", "FALSE"),
    ];
    server.create_queue("q.fifo", given).await.unwrap();
    let request = json!({ "AttributeNames": ["All"] });
    let shown = client
        .on("q.fifo", "GetQueueAttributes", request)
        .await
        .ok();
    for (name, value) in given {
        assert_eq!(shown["Attributes"][name], value.to_lowercase());
    }
}

#[tokio::test]
async fn a_standard_queue_rejects_the_fifo_attribute_even_if_it_is_false() {
    let (_server, client) = standard().await;
    for (value, error) in [
        ("false", "InvalidAttributeName"),
        ("true", "InvalidParameterValueException"),
    ] {
        let request = json!({ "QueueName": "new", "Attributes": { "FifoQueue": value } });
        client
            .call("CreateQueue", request)
            .await
            .assert_error(400, error);
    }
}

#[tokio::test]
async fn a_queue_has_at_most_one_kind_of_encryption() {
    const KEY: &str = "KmsMasterKeyId";
    const MANAGED: &str = "SqsManagedSseEnabled";
    let (_server, client) = standard().await;
    for (name, value, expected) in [
        (KEY, "k", json!({ KEY: "k", MANAGED: "false" })),
        (KEY, "", json!({ MANAGED: "false" })),
        (KEY, "k", json!({ KEY: "k", MANAGED: "false" })),
        (MANAGED, "true", json!({ MANAGED: "true" })),
    ] {
        client.set("q", name, value).await.ok();
        let shown = attributes(&client, json!([KEY, MANAGED])).await;
        assert_eq!(shown["Attributes"], expected, "{name}={value}");
    }
    let both = json!({ "Attributes": { KEY: "k", MANAGED: "true" } });
    let reply = client.on("q", "SetQueueAttributes", both).await;
    reply.assert_error(400, "InvalidAttributeName");
}
