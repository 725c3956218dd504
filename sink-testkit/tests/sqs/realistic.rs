//! The realistic mode.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use sink_testkit::sqs::{Operation, SqsServer, SqsServerBuilder};

use crate::support::{Client, bodies, server};

/// Starts a server whose standard queue `q` holds the numbers below `count`.
async fn filled(builder: SqsServerBuilder, count: usize) -> (SqsServer, Client) {
    let server = builder.start().await.unwrap();
    server
        .create_queue("q", [("VisibilityTimeout", "3600")])
        .await
        .unwrap();
    for number in 0..count {
        let request = json!({ "QueueUrl": "q", "MessageBody": number.to_string() });
        server.call(Operation::SendMessage, request).await.unwrap();
    }

    let client = Client::of(&server);
    (server, client)
}

/// Shows how the mode finds mistakes: run the same program with and without `realistic(seed)`.
///
/// This program makes three assumptions that hold on the default server, but not on SQS. Duplicates
/// are rare, so a test for them needs thousands of messages or many seeds.
#[tokio::test]
async fn a_program_that_assumes_order_full_responses_or_single_delivery_fails() {
    const MESSAGES: usize = 200;

    async fn broken_assumptions(builder: SqsServerBuilder) -> Vec<&'static str> {
        let (_server, client) = filled(builder, MESSAGES).await;
        let mut seen = BTreeSet::new();
        let mut broken = BTreeSet::new();

        for _ in 0..2 * MESSAGES {
            let messages = client.take("q").await;
            if messages.is_empty() && seen.len() == MESSAGES {
                break;
            }
            if messages.len() < 10 {
                broken.insert("full responses");
            }

            for body in bodies(&messages) {
                let number: usize = body.parse().unwrap();
                if !seen.insert(number) {
                    broken.insert("single delivery");
                } else if seen.last() != Some(&number) {
                    broken.insert("order");
                }
            }
        }

        assert_eq!(seen.len(), MESSAGES, "no mode loses a message");
        Vec::from_iter(broken)
    }

    assert!(broken_assumptions(server()).await.is_empty());

    let mut broken = Vec::new();
    for seed in 1..=50 {
        broken = broken_assumptions(server().realistic(seed)).await;
        if broken.contains(&"single delivery") {
            break;
        }
    }
    assert_eq!(broken, ["full responses", "order", "single delivery"]);
}

#[tokio::test]
async fn a_seed_repeats_its_responses_and_a_backlog_fills_them() {
    let first_response = async |seed, backlog| {
        let (_server, client) = filled(server().realistic(seed), backlog).await;
        let messages = client.take("q").await;
        Vec::from_iter(bodies(&messages).into_iter().map(str::to_owned))
    };

    assert_eq!(first_response(1, 50).await, first_response(1, 50).await);
    assert_ne!(first_response(1, 50).await, first_response(2, 50).await);
    assert!(first_response(1, 9).await.len() <= 4);
    assert!(first_response(1, 1_000).await.len() >= 9);
}

#[tokio::test]
async fn batch_results_are_reordered_and_a_deleted_message_has_an_invalid_handle() {
    let (server, client) = filled(server().realistic(1), 10).await;
    let request = json!({ "QueueUrl": "q", "MaxNumberOfMessages": 10 });
    let received = server
        .call(Operation::ReceiveMessage, request)
        .await
        .unwrap();
    let messages = received["Messages"].as_array().unwrap().iter();
    let entries: Value = messages
        .map(|it| json!({ "Id": it["Body"], "ReceiptHandle": it["ReceiptHandle"], "VisibilityTimeout": 1 }))
        .collect();
    let batch = json!({ "Entries": entries });

    let deleted = client
        .on("q", "DeleteMessageBatch", batch.clone())
        .await
        .ok();
    let results = deleted["Successful"].as_array().unwrap();
    assert_eq!(results.len(), 10);
    assert!(!results.iter().is_sorted_by_key(|it| it["Id"].as_str()));

    let changed = client.on("q", "ChangeMessageVisibilityBatch", batch).await;
    assert_eq!(changed.ok()["Failed"][9]["Code"], "ReceiptHandleIsInvalid");
}

/// Keeps a paused clock from advancing during I/O, until the result is dropped.
fn freeze_clock() -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

#[tokio::test(start_paused = true)]
async fn counts_lag_for_a_second() {
    let _frozen = freeze_clock();
    let (server, client) = filled(server().realistic(1), 0).await;
    client.put("q", "a").await;

    for expected in ["0", "1"] {
        let request = json!({ "AttributeNames": ["All"] });
        let shown = client.on("q", "GetQueueAttributes", request).await.ok();
        assert_eq!(shown["Attributes"]["ApproximateNumberOfMessages"], expected);
        server.clock().advance(Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_fifo_queue_allows_300_requests_per_second_and_action_without_high_throughput() {
    let _frozen = freeze_clock();
    let (server, client) = filled(server().realistic(1), 0).await;
    let attributes = [
        ("FifoQueue", "true"),
        ("DeduplicationScope", "messageGroup"),
    ];
    server.create_queue("q.fifo", attributes).await.unwrap();
    let accepted = async |requests| {
        let mut count = 0;
        for _ in 0..requests {
            let direct = json!({ "QueueUrl": "q.fifo" });
            server
                .call(Operation::ReceiveMessage, direct)
                .await
                .unwrap();
            let reply = client.on("q.fifo", "ReceiveMessage", json!({})).await;
            count += usize::from(reply.status == 200);
        }
        count
    };

    assert_eq!(accepted(305).await, 300);
    client.put_fifo("q.fifo", "group", "another-action").await;

    server.clock().advance(Duration::from_millis(10));
    assert_eq!(accepted(5).await, 3);

    client
        .set("q.fifo", "FifoThroughputLimit", "perMessageGroupId")
        .await
        .ok();
    assert_eq!(accepted(5).await, 5);
}

#[tokio::test]
async fn a_redrive_policy_and_its_fifo_dead_letters_are_returned_as_on_sqs() {
    let server = server().realistic(1).start().await.unwrap();
    let client = Client::of(&server);
    let policy = |count: Value| {
        let target = server.queue_arn("dead.fifo");
        json!({ "deadLetterTargetArn": target, "maxReceiveCount": count }).to_string()
    };
    let (quoted, numeric) = (policy("1".into()), policy(1.into()));
    let fifo = ("FifoQueue", "true");
    server.create_queue("dead.fifo", [fifo]).await.unwrap();
    let attributes = [fifo, ("RedrivePolicy", &*quoted)];
    server.create_queue("q.fifo", attributes).await.unwrap();

    client.put_fifo("q.fifo", "group", "a").await;
    client.take("q.fifo").await;
    server.clock().advance(Duration::from_secs(30));
    client.take("q.fifo").await;

    let letter = client.take("dead.fifo").await.remove(0);
    let request = json!({ "AttributeNames": ["RedrivePolicy"] });
    let shown = client
        .on("q.fifo", "GetQueueAttributes", request)
        .await
        .ok();
    assert_eq!(
        [
            &letter["Attributes"]["MessageDeduplicationId"],
            &shown["Attributes"]["RedrivePolicy"]
        ],
        [&letter["MessageId"], &json!(numeric)]
    );

    // The returned policy still describes the existing queue.
    let attributes = [fifo, ("RedrivePolicy", &*numeric)];
    server.create_queue("q.fifo", attributes).await.unwrap();
}
