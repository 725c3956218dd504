//! `ReceiveMessage`: its parameters, and the validation of received messages.

use std::num::NonZeroUsize;
use std::time::Duration;

use http::StatusCode;
use serde_json::json;
use sink_testkit::sqs::{Answer, Fault, Operation, wrong_attributes_digest, wrong_body_digest};
use tokio::time::{Instant, timeout};

use crate::clock::count_only_idle_time;
use crate::consuming::{Consuming, SECOND, receive, receive_one};
use crate::wait::until;

const RECEIVE: Operation = Operation::ReceiveMessage;

#[tokio::test]
async fn a_receive_asks_for_no_more_than_the_service_gives() {
    let queue = Consuming::standard().await;
    for number in 0..25 {
        queue.send(&number.to_string()).await;
    }
    let subscription = queue.open().await;
    let mut sizes = Vec::new();
    for max in [64, 3, 10] {
        sizes.push(receive(&subscription, max).await.len());
    }
    assert_eq!(sizes, [10, 3, 10]);
    let requests = queue.server.requests_of(RECEIVE);
    let asked: Vec<u64> = requests
        .iter()
        .map(|request| request.json()["MaxNumberOfMessages"].as_u64().unwrap())
        .collect();
    assert_eq!(asked, [10, 3, 10]);
}

#[tokio::test]
async fn ten_messages_that_are_together_longer_than_one_may_be_are_received() {
    count_only_idle_time();
    let queue = Consuming::standard().await;
    let body = "\u{1F4E6}".repeat(65_000);
    for _ in 0..10 {
        queue.send(&body).await;
    }
    let subscription = queue.open().await;
    let deliveries = receive(&subscription, 10).await;
    assert_eq!(deliveries.len(), 10);
    for delivery in deliveries {
        assert_eq!(delivery.received().body(), body.as_bytes());
    }
}

/// Sends a message with attributes of every type.
async fn send_with_attributes(queue: &Consuming) {
    let request = json!({
        "MessageBody": "hook",
        "MessageAttributes": {
            "bytes": {"DataType": "Binary.png", "BinaryValue": "AP8Q"},
            "count": {"DataType": "Number.int", "StringValue": "42"},
            "text": {"DataType": "String.name", "StringValue": "héllo"},
        },
    });
    queue.send_as(request).await;
}

#[tokio::test]
async fn attributes_of_every_type_are_read() {
    let queue = Consuming::standard().await;
    send_with_attributes(&queue).await;
    let delivery = receive_one(&queue.open().await).await;
    let expected: [(&str, &[u8]); 3] = [
        ("bytes", &[0x00, 0xff, 0x10]),
        ("count", b"42"),
        ("text", "héllo".as_bytes()),
    ];
    let attributes = delivery.received().attributes().iter();
    let attributes = attributes.map(|(name, value)| (&**name, &**value));
    assert_eq!(attributes.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn the_trace_header_is_an_attribute_and_replaces_no_other() {
    let queue = Consuming::standard().await;
    let subscription = queue.open().await;
    let header = |value| json!({"AWSTraceHeader": {"DataType": "String", "StringValue": value}});
    for (own, expected) in [(json!({}), "Root=1"), (header("Root=2"), "Root=2")] {
        let request = json!({
            "MessageBody": "hook",
            "MessageAttributes": own,
            "MessageSystemAttributes": header("Root=1"),
        });
        queue.send_as(request).await;
        let delivery = receive_one(&subscription).await;
        let expected = [("AWSTraceHeader".to_owned(), expected.into())];
        assert_eq!(delivery.received().attributes(), expected);
    }
}

/// Returns a fault that removes `member` from each received message.
fn without(member: &'static str) -> Fault {
    Fault::results(move |message| {
        message.remove(member);
    })
}

#[tokio::test]
async fn a_message_that_is_not_as_it_was_sent_or_that_nobody_could_settle_is_left() {
    for fault in [
        Fault::results(wrong_body_digest),
        Fault::results(wrong_attributes_digest),
        without("ReceiptHandle"),
    ] {
        let queue = Consuming::standard().await;
        send_with_attributes(&queue).await;
        let subscription = queue.open().await;
        queue.server.fault(RECEIVE, fault);
        assert!(receive(&subscription, 10).await.is_empty());
        assert_eq!(queue.only().receive_count, 1);
        assert!(queue.changes().is_empty());
    }
}

#[tokio::test]
async fn a_reply_without_a_list_is_an_empty_one() {
    let queue = Consuming::standard().await;
    let subscription = queue.open().await;
    for reply in [json!({}), json!({ "Messages": null })] {
        let answer = Answer::json(StatusCode::OK, &reply);
        queue.server.fault(RECEIVE, Fault::answer(answer));
        assert!(receive(&subscription, 10).await.is_empty(), "{reply}");
    }
}

#[tokio::test]
async fn digests_and_counts_that_an_emulator_leaves_out_are_not_missed() {
    let queue = Consuming::standard().await;
    let subscription = queue.open().await;
    let unknown = Fault::results(|message| {
        message.insert("NewMember".into(), json!({ "Inner": [1, null, "x"] }));
    });
    for (fault, expected) in [
        (without("MD5OfBody"), Some(1)),
        (without("MD5OfMessageAttributes"), Some(1)),
        (without("Attributes"), None),
        (unknown, Some(1)),
    ] {
        send_with_attributes(&queue).await;
        queue.server.fault(RECEIVE, fault);
        let delivery = receive_one(&subscription).await;
        let count = delivery.received().redelivery_count();
        assert_eq!(count, expected, "absent is unknown, and not zero");
        delivery.ack().await.unwrap();
    }
}

#[tokio::test]
async fn a_long_poll_outlasts_the_request_timeout() {
    count_only_idle_time();
    let queue = Consuming::standard().await;
    let subscription = queue
        .open_as(|options| {
            options.wait_ms = Some(2_000);
            options.timeout_ms = Some(500);
        })
        .await;
    let began = Instant::now();
    assert!(receive(&subscription, 10).await.is_empty());
    assert!(began.elapsed() >= 2 * SECOND);
}

#[tokio::test]
async fn a_fifo_receive_whose_reply_is_lost_is_asked_for_again_and_loses_no_time() {
    let queue = Consuming::fifo().await;
    queue.send_to_group("quay-7", "hook").await;
    let subscription = queue.open().await;
    queue.server.fault(RECEIVE, Fault::truncated());
    let ten = NonZeroUsize::new(10).unwrap();
    subscription.receive(ten).await.unwrap_err();
    // A receive with a lower maximum gets a new attempt id, so it finds the group locked.
    assert!(receive(&subscription, 1).await.is_empty());
    let again = receive(&subscription, 10).await;
    assert_eq!(again.len(), 1);
    assert_eq!(again[0].received().redelivery_count(), Some(1));
    let attempts: Vec<String> = queue
        .server
        .requests_of(RECEIVE)
        .iter()
        .map(|request| {
            let attempt = request.json()["ReceiveRequestAttemptId"].clone();
            attempt.as_str().unwrap().to_owned()
        })
        .collect();
    assert_eq!(attempts.len(), 3);
    assert_eq!(attempts[0], attempts[2]);
    assert_ne!(attempts[0], attempts[1]);
}

#[tokio::test]
async fn closing_releases_the_messages_of_a_cancelled_receive() {
    count_only_idle_time();
    let queue = Consuming::standard().await;
    let subscription = queue
        .open_as(|options| options.wait_ms = Some(20_000))
        .await;
    let abandoned = timeout(
        Duration::from_millis(200),
        subscription.receive(NonZeroUsize::MIN),
    );
    assert!(abandoned.await.is_err());
    queue.send("hook").await;
    until("it is received", async || queue.only().receive_count == 1).await;
    subscription.close().await;
    assert!(queue.is_visible());
    assert_eq!(queue.changes(), [0]);
}
