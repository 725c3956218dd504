//! FIFO queues: deduplication, groups, receipt handles and receive attempts.

use std::time::Duration;

use serde_json::json;

use crate::support::{Client, Reply, bodies, fifo, server, stored};

const SECOND: Duration = Duration::from_secs(1);

async fn send(client: &Client, group: &str, id: &str, body: &str) {
    let request = json!({
        "MessageBody": body,
        "MessageGroupId": group,
        "MessageDeduplicationId": id,
    });
    client.on("q.fifo", "SendMessage", request).await.ok();
}

#[tokio::test]
async fn the_deduplication_scope_defaults_to_the_queue_and_is_fixed_at_creation() {
    let (server, client) = fifo().await;
    let by_group = ("DeduplicationScope", "messageGroup");
    // A later change has no effect.
    client.set("q.fifo", by_group.0, by_group.1).await.ok();
    send(&client, "g1", "d", "a").await;
    send(&client, "g2", "d", "b").await;
    assert_eq!(stored(&server, "q.fifo"), ["a"]);
    // Purging a queue clears its deduplication ids.
    client.on("q.fifo", "PurgeQueue", json!({})).await.ok();
    send(&client, "g2", "d", "b").await;
    assert_eq!(stored(&server, "q.fifo"), ["b"]);

    let server = crate::support::server().start().await.unwrap();
    let attributes = [("FifoQueue", "true"), by_group];
    server.create_queue("q.fifo", attributes).await.unwrap();
    let client = Client::of(&server);
    for (group, body) in [("g1", "a"), ("g2", "b"), ("g2", "c")] {
        send(&client, group, "d", body).await;
    }
    assert_eq!(stored(&server, "q.fifo"), ["a", "b"]);
}

#[tokio::test]
async fn the_later_of_two_duplicates_in_one_batch_is_listed_as_successful() {
    let (server, client) = fifo().await;
    let entry = |id: &str| {
        json!({
            "Id": id,
            "MessageBody": id,
            "MessageGroupId": "g",
            "MessageDeduplicationId": "d",
        })
    };
    let request = json!({ "Entries": [entry("0"), entry("1")] });
    let answer = client.on("q.fifo", "SendMessageBatch", request).await.ok();
    assert_eq!(answer["Successful"].as_array().unwrap().len(), 2);
    assert_eq!(stored(&server, "q.fifo"), ["0"]);
}

#[tokio::test]
async fn a_receive_exhausts_one_group_before_it_takes_from_others() {
    let (_server, client) = fifo().await;
    for body in ["x1", "y1", "x2", "y2", "x3"] {
        client.put_fifo("q.fifo", &body[..1], body).await;
    }
    let taken = client.take_some("q.fifo", 4).await;
    assert_eq!(bodies(&taken), ["x1", "x2", "x3", "y1"]);
}

#[tokio::test]
async fn deleting_all_in_flight_messages_unlocks_a_group_and_deleting_some_does_not() {
    let (_server, client) = fifo().await;
    for body in ["1", "2", "3"] {
        client.put_fifo("q.fifo", "g", body).await;
    }
    let taken = client.take_some("q.fifo", 2).await;
    client.delete("q.fifo", &taken[0]).await.ok();
    assert_eq!(client.take("q.fifo").await.len(), 0);
    client.delete("q.fifo", &taken[1]).await.ok();
    assert_eq!(bodies(&client.take("q.fifo").await), ["3"]);
}

#[tokio::test]
async fn a_group_is_delivered_as_the_prefix_of_its_visible_messages() {
    let (server, client) = fifo().await;
    for body in ["1", "2", "3", "4"] {
        client.put_fifo("q.fifo", "g", body).await;
    }
    let taken = client.take_some("q.fifo", 3).await;
    client.hide("q.fifo", &taken[1], 0).await.ok();
    assert_eq!(client.take("q.fifo").await.len(), 0);
    client.hide("q.fifo", &taken[0], 0).await.ok();
    let again = client.take("q.fifo").await;
    assert_eq!(bodies(&again), ["1", "2"]);
    // Extending a message's timeout also blocks the later messages of its group.
    client.hide("q.fifo", &again[1], 600).await.ok();
    server.clock().advance(30 * SECOND);
    assert_eq!(bodies(&client.take("q.fifo").await), ["1"]);
}

#[tokio::test]
async fn a_handle_expires_with_its_visibility_timeout_unless_the_timeout_is_extended() {
    let (server, client) = fifo().await;
    client.put_fifo("q.fifo", "g", "a").await;
    let message = client.take("q.fifo").await.remove(0);
    client.hide("q.fifo", &message, 600).await.ok();
    server.clock().advance(500 * SECOND);
    client.hide("q.fifo", &message, 0).await.ok();
    let assert_expired = async || {
        let hidden = client.hide("q.fifo", &message, 10).await;
        hidden.assert_invalid_parameter();
        let deleted = client.delete("q.fifo", &message).await;
        deleted.assert_invalid_parameter();
    };
    assert_expired().await;
    let newer = client.take("q.fifo").await.remove(0);
    assert_expired().await;
    client.delete("q.fifo", &newer).await.ok();
}

#[tokio::test]
async fn at_the_in_flight_limit_a_fifo_queue_returns_no_messages_and_no_error() {
    let server = server().in_flight_limit(1).start().await.unwrap();
    let fifo = [("FifoQueue", "true")];
    server.create_queue("q.fifo", fifo).await.unwrap();
    let client = Client::of(&server);
    client.put_fifo("q.fifo", "x", "a").await;
    client.put_fifo("q.fifo", "y", "b").await;
    assert_eq!(bodies(&client.take("q.fifo").await), ["a"]);
    let answer = client.on("q.fifo", "ReceiveMessage", json!({})).await;
    assert_eq!(answer.ok(), json!({}));
}

async fn attempt(client: &Client, id: &str) -> Reply {
    let request = json!({ "ReceiveRequestAttemptId": id });
    client.on("q.fifo", "ReceiveMessage", request).await
}

#[tokio::test]
async fn a_repeated_attempt_hides_its_messages_again_until_one_is_changed_or_deleted() {
    let (server, client) = fifo().await;
    client.put_fifo("q.fifo", "x", "a").await;
    client.put_fifo("q.fifo", "y", "b").await;
    let first = attempt(&client, "one").await.ok();
    server.clock().advance(20 * SECOND);
    assert_eq!(attempt(&client, "one").await.ok(), first);
    let second = attempt(&client, "two").await.ok();
    server.clock().advance(20 * SECOND);
    assert_eq!(attempt(&client, "three").await.ok(), json!({}));
    let hidden = client.hide("q.fifo", &first["Messages"][0], 60).await;
    hidden.ok();
    let deleted = client.delete("q.fifo", &second["Messages"][0]).await;
    deleted.ok();
    for id in ["one", "two", "", "a b"] {
        attempt(&client, id).await.assert_invalid_parameter();
    }
    // An attempt is forgotten after five minutes.
    server.clock().advance(300 * SECOND);
    let later = attempt(&client, "one").await.ok();
    assert_eq!(later["Messages"][0]["Body"], "a");
}

#[tokio::test]
async fn a_returned_group_follows_the_backlog_and_precedes_later_groups() {
    let (server, client) = fifo().await;
    for body in ["x1", "x2", "y1"] {
        client.put_fifo("q.fifo", &body[..1], body).await;
    }
    client.take_some("q.fifo", 1).await;
    client.put_fifo("q.fifo", "z", "z1").await;
    server.clock().advance(30 * SECOND);
    assert_eq!(
        bodies(&client.take("q.fifo").await),
        ["y1", "x1", "x2", "z1"]
    );
}
