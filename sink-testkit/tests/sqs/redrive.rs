//! Dead-letter queues.

use std::time::Duration;

use serde_json::json;
use sink_testkit::sqs::SqsServer;

use crate::support::{Client, bodies, fifo, standard, stored};

const SECOND: Duration = Duration::from_secs(1);

fn policy(server: &SqsServer, target: &str) -> String {
    json!({ "deadLetterTargetArn": server.queue_arn(target), "maxReceiveCount": 1 }).to_string()
}

/// Creates a standard queue `q` that dead-letters a message after one receive, and its dead-letter
/// queue `dead`.
async fn standard_with_dead() -> (SqsServer, Client) {
    let (server, client) = standard().await;
    server.create_queue("dead", []).await.unwrap();
    let policy = policy(&server, "dead");
    client.set("q", "RedrivePolicy", &policy).await.ok();
    (server, client)
}

#[tokio::test]
async fn a_receive_that_moves_one_message_returns_the_others_and_the_old_handle_finds_nothing() {
    let (server, client) = standard_with_dead().await;
    client.put("q", "old").await;
    let message = client.take("q").await.remove(0);
    server.clock().advance(30 * SECOND);
    client.put("q", "new").await;
    assert_eq!(bodies(&client.take("q").await), ["new"]);
    client.delete("q", &message).await.ok();
    let hidden = client.hide("q", &message, 10).await;
    hidden.assert_invalid_parameter();
    assert_eq!(bodies(&client.take("dead").await), ["old"]);
}

#[tokio::test]
async fn retention_in_the_target_counts_from_the_first_send_on_a_standard_queue() {
    let (server, client) = standard_with_dead().await;
    client
        .set("dead", "MessageRetentionPeriod", "60")
        .await
        .ok();
    client.put("q", "a").await;
    client.take("q").await;
    server.clock().advance(50 * SECOND);
    client.take("q").await;
    assert_eq!(stored(&server, "dead"), ["a"]);
    server.clock().advance(10 * SECOND);
    assert_eq!(stored(&server, "dead"), [] as [&str; 0]);
}

#[tokio::test]
async fn on_a_fifo_queue_a_move_unlocks_the_group_and_restarts_retention() {
    let (server, client) = fifo().await;
    let attributes = [("FifoQueue", "true"), ("MessageRetentionPeriod", "60")];
    server.create_queue("dead.fifo", attributes).await.unwrap();
    let policy = policy(&server, "dead.fifo");
    client.set("q.fifo", "RedrivePolicy", &policy).await.ok();
    client.put_fifo("q.fifo", "g", "1").await;
    client.put_fifo("q.fifo", "g", "2").await;
    assert_eq!(bodies(&client.take_some("q.fifo", 1).await), ["1"]);
    server.clock().advance(50 * SECOND);
    assert_eq!(bodies(&client.take("q.fifo").await), ["2"]);
    server.clock().advance(50 * SECOND);
    let dead = client.take("dead.fifo").await.remove(0);
    assert_eq!(dead["Body"], "1");
    assert_eq!(dead["Attributes"]["MessageGroupId"], "g");
    assert_eq!(dead["Attributes"]["MessageDeduplicationId"], "1");
    assert_eq!(dead["Attributes"]["ApproximateReceiveCount"], "2");
    server.clock().advance(10 * SECOND);
    assert_eq!(stored(&server, "dead.fifo"), [] as [&str; 0]);
}

#[tokio::test]
async fn a_queue_may_be_its_own_target_and_a_receive_still_ends() {
    let (server, client) = standard().await;
    let policy = policy(&server, "q");
    client.set("q", "RedrivePolicy", &policy).await.ok();
    client.put("q", "a").await;
    client.take("q").await;
    server.clock().advance(30 * SECOND);
    assert_eq!(client.take("q").await.len(), 0);
    assert_eq!(stored(&server, "q"), ["a"]);
}

#[tokio::test]
async fn a_target_is_a_queue_of_the_same_kind_region_and_account_that_allows_the_source() {
    let (server, client) = standard_with_dead().await;
    let attributes = [("FifoQueue", "true")];
    server.create_queue("dead.fifo", attributes).await.unwrap();
    server.create_queue("other", []).await.unwrap();
    let elsewhere = policy(&server, "dead").replace("us-east-1", "eu-west-1");
    for bad in [
        policy(&server, "dead.fifo"),
        policy(&server, "none"),
        elsewhere,
    ] {
        let reply = client.set("q", "RedrivePolicy", &bad).await;
        reply.assert_invalid_parameter();
    }
    let allow = json!({
        "redrivePermission": "byQueue",
        "sourceQueueArns": [server.queue_arn("q")],
    });
    let allow = allow.to_string();
    client.set("dead", "RedriveAllowPolicy", &allow).await.ok();
    let policy = policy(&server, "dead");
    client.set("q", "RedrivePolicy", &policy).await.ok();
    let reply = client.set("other", "RedrivePolicy", &policy).await;
    reply.assert_invalid_parameter();
}
