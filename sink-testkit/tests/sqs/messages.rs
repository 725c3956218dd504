//! Sending, receiving, visibility timeouts and deletion on standard queues.

use std::time::Duration;

use serde_json::{Value, json};
use sink_testkit::sqs::{Operation, SqsServer, Visibility};
use tokio::task::JoinHandle;

use crate::support::{Client, Reply, bodies, server, standard, stored};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn size_is_counted_in_decoded_bytes_of_the_body_and_the_message_attributes() {
    let (server, client) = standard().await;
    let small = [("MaximumMessageSize", "1024")];
    server.create_queue("small", small).await.unwrap();
    let send = async |body: String| {
        let request = json!({
            "MessageBody": body,
            // 1 + 6 + 4 bytes.
            "MessageAttributes": { "b": { "DataType": "Binary", "BinaryValue": "AQIDBA==" } },
            "MessageSystemAttributes": {
                "AWSTraceHeader": { "DataType": "String", "StringValue": "Root=1" },
            },
        });
        client.on("small", "SendMessage", request).await
    };
    send("\n".repeat(1_013)).await.ok();
    let euros = "€".repeat(337);
    send(format!("{euros}aa")).await.ok();
    send(format!("{euros}aaa")).await.assert_invalid_parameter();
}

#[tokio::test]
async fn the_trace_header_is_the_only_system_attribute_and_is_a_string() {
    let (_server, client) = standard().await;
    for (name, data_type, value) in [
        ("Other", "String", "v"),
        ("AWSTraceHeader", "Number", "1"),
        ("AWSTraceHeader", "String", ""),
    ] {
        let value = json!({ "DataType": data_type, "StringValue": value });
        let request = json!({ "MessageBody": "a", "MessageSystemAttributes": { name: value } });
        let reply = client.on("q", "SendMessage", request).await;
        reply.assert_invalid_parameter();
    }
}

#[tokio::test]
async fn system_attributes_are_strings_and_may_be_requested_in_either_list() {
    let (server, client) = standard().await;
    let request = json!({ "MessageBody": "a", "MessageGroupId": "tenant" });
    client.on("q", "SendMessage", request).await.ok();
    let attributes = async |request: Value| {
        let answer = client.on("q", "ReceiveMessage", request).await.ok();
        server.clock().advance(31 * SECOND);
        answer["Messages"][0]["Attributes"].clone()
    };
    let all = attributes(json!({ "MessageSystemAttributeNames": ["All"] })).await;
    let names: Vec<&String> = all.as_object().unwrap().keys().collect();
    assert_eq!(
        names,
        [
            "ApproximateFirstReceiveTimestamp",
            "ApproximateReceiveCount",
            "MessageGroupId",
            "SenderId",
            "SentTimestamp",
        ]
    );
    assert_eq!(all["SentTimestamp"].as_str().unwrap().len(), 13);
    let both = json!({
        "MessageSystemAttributeNames": ["ApproximateReceiveCount"],
        "AttributeNames": ["MessageGroupId", "VisibilityTimeout"],
    });
    assert_eq!(
        attributes(both).await,
        json!({ "ApproximateReceiveCount": "2", "MessageGroupId": "tenant" })
    );
}

#[tokio::test]
async fn a_receive_returns_one_message_by_default_and_at_most_ten() {
    let (_server, client) = standard().await;
    for n in 0..12 {
        client.put("q", &n.to_string()).await;
    }
    let answer = client.on("q", "ReceiveMessage", json!({})).await.ok();
    assert_eq!(answer["Messages"].as_array().unwrap().len(), 1);
    for count in [10, 1, 0] {
        assert_eq!(client.take("q").await.len(), count);
    }
}

#[tokio::test]
async fn a_receive_out_of_range_or_for_unknown_attributes_is_invalid() {
    let (_server, client) = standard().await;
    for request in [
        json!({ "MaxNumberOfMessages": 0 }),
        json!({ "WaitTimeSeconds": -1 }),
        json!({ "VisibilityTimeout": -1 }),
        json!({ "MessageSystemAttributeNames": ["VisibilityTimeout"] }),
        json!({ "AttributeNames": ["Nonsense"] }),
        json!({ "ReceiveRequestAttemptId": "a" }),
    ] {
        let reply = client.on("q", "ReceiveMessage", request).await;
        reply.assert_invalid_parameter();
    }
}

#[tokio::test]
async fn a_message_delay_overrides_the_queue_delay_and_only_a_fifo_delay_change_is_retroactive() {
    let (server, client) = standard().await;
    let slow = ("DelaySeconds", "60");
    server.create_queue("slow", [slow]).await.unwrap();
    client.put("slow", "queue").await;
    let own = json!({ "MessageBody": "own", "DelaySeconds": 0 });
    client.on("slow", "SendMessage", own).await.ok();
    let delayed = &server.messages("slow").unwrap()[0];
    assert_eq!(delayed.visibility, Visibility::Delayed);
    assert_eq!(bodies(&client.take("slow").await), ["own"]);
    client.set("slow", "DelaySeconds", "0").await.ok();
    assert_eq!(client.take("slow").await.len(), 0);

    let fifo = [slow, ("FifoQueue", "true")];
    server.create_queue("slow.fifo", fifo).await.unwrap();
    client.put_fifo("slow.fifo", "g", "queue").await;
    client.set("slow.fifo", "DelaySeconds", "0").await.ok();
    assert_eq!(client.take("slow.fifo").await.len(), 1);
}

#[tokio::test]
async fn a_message_is_gone_at_the_end_of_the_retention_period_even_in_flight() {
    let (server, client) = standard().await;
    client.put("q", "a").await;
    let message = client.take("q").await.remove(0);
    server.clock().advance(59 * SECOND);
    client.put("q", "b").await;
    client.set("q", "MessageRetentionPeriod", "60").await.ok();
    assert_eq!(stored(&server, "q"), ["a", "b"]);
    server.clock().advance(SECOND);
    assert_eq!(stored(&server, "q"), ["b"]);
    client.delete("q", &message).await.ok();
}

#[tokio::test]
async fn a_late_delete_removes_the_message_unless_its_handle_is_an_older_one() {
    let (server, client) = standard().await;
    client.put("q", "a").await;
    let older = client.take("q").await.remove(0);
    server.clock().advance(31 * SECOND);
    let newer = client.take("q").await.remove(0);
    server.clock().advance(31 * SECOND);
    client.delete("q", &older).await.ok();
    assert_eq!(stored(&server, "q"), ["a"]);
    client.delete("q", &newer).await.ok();
    assert_eq!(stored(&server, "q"), [] as [&str; 0]);
}

#[tokio::test]
async fn visibility_can_be_changed_late_and_after_it_was_set_to_0() {
    let (server, client) = standard().await;
    client.put("q", "a").await;
    // The twelve hours count from the receive, and not from the send.
    server.clock().advance(40_000 * SECOND);
    let message = client.take("q").await.remove(0);
    server.clock().advance(31 * SECOND);
    for seconds in [43_000, 0, 10] {
        client.hide("q", &message, seconds).await.ok();
        let is_hidden = server.messages("q").unwrap()[0].visibility == Visibility::InFlight;
        assert_eq!(is_hidden, seconds > 0);
    }
    server.clock().advance(10 * SECOND);
    assert_eq!(client.take("q").await.len(), 1);
}

#[tokio::test]
async fn a_truncated_or_foreign_handle_is_invalid_and_an_absent_one_is_a_missing_parameter() {
    let (server, client) = standard().await;
    server.create_queue("other", []).await.unwrap();
    client.put("q", "a").await;
    let message = client.take("q").await.remove(0);
    let handle = message["ReceiptHandle"].as_str().unwrap();
    let cut = json!({ "ReceiptHandle": handle[..handle.len() - 4] });
    let (invalid, missing) = (
        (404, "ReceiptHandleIsInvalid"),
        (400, "MissingRequiredParameterException"),
    );
    for (queue, message, (status, name)) in [
        ("q", &cut, invalid),
        ("other", &message, invalid),
        ("q", &json!({}), missing),
    ] {
        client
            .delete(queue, message)
            .await
            .assert_error(status, name);
        let reply = client.hide(queue, message, 0).await;
        reply.assert_error(status, name);
    }
    let no_timeout = json!({ "ReceiptHandle": handle });
    let reply = client.on("q", "ChangeMessageVisibility", no_timeout).await;
    reply.assert_error(400, "MissingRequiredParameterException");
}

/// Starts a receive from `q`, and returns once the server has the request. The server starts the
/// poll without yielding.
async fn polling(server: &SqsServer, client: &Client, request: Value) -> JoinHandle<Reply> {
    let count = || server.requests_of(Operation::ReceiveMessage).len();
    let before = count();
    let client = client.clone();
    let polling = tokio::spawn(async move { client.on("q", "ReceiveMessage", request).await });
    while count() == before {
        tokio::task::yield_now().await;
    }
    polling
}

#[tokio::test]
async fn a_long_poll_wakes_when_a_message_becomes_visible_and_ends_with_its_queue() {
    let (server, client) = standard().await;
    let wait = || json!({ "WaitTimeSeconds": 20 });
    client.put("q", "a").await;
    let message = client.take("q").await.remove(0);
    let first = polling(&server, &client, wait()).await;
    client.hide("q", &message, 0).await.ok();
    assert_eq!(first.await.unwrap().ok()["Messages"][0]["Body"], "a");
    let second = polling(&server, &client, wait()).await;
    server.clock().advance(20 * SECOND);
    assert_eq!(second.await.unwrap().ok(), json!({}));
    let third = polling(&server, &client, wait()).await;
    server.clock().advance(10 * SECOND);
    assert_eq!(third.await.unwrap().ok()["Messages"][0]["Body"], "a");
    let last = polling(&server, &client, wait()).await;
    client.on("q", "DeleteQueue", json!({})).await.ok();
    let reply = last.await.unwrap();
    reply.assert_error(400, "QueueDoesNotExist");
}

#[tokio::test]
async fn a_long_poll_whose_client_disconnected_takes_no_message() {
    let (server, client) = standard().await;
    // The queue's wait time applies if the request has none.
    let wait = client.set("q", "ReceiveMessageWaitTimeSeconds", "20").await;
    wait.ok();
    let polling = polling(&server, &client, json!({})).await;
    polling.abort();
    server.all_connections_closed().await;
    client.put("q", "a").await;
    assert_eq!(bodies(&client.take("q").await), ["a"]);
}

#[tokio::test]
async fn at_the_in_flight_limit_a_short_poll_is_over_limit_and_a_long_poll_finds_nothing() {
    let server = server().in_flight_limit(2).start().await.unwrap();
    server.create_queue("q", []).await.unwrap();
    let client = Client::of(&server);
    for body in ["a", "b", "c"] {
        client.put("q", body).await;
    }
    let messages = client.take("q").await;
    assert_eq!(bodies(&messages), ["a", "b"]);
    let short = client.on("q", "ReceiveMessage", json!({})).await;
    short.assert_error(403, "OverLimit");
    let long = polling(&server, &client, json!({ "WaitTimeSeconds": 20 })).await;
    server.clock().advance(20 * SECOND);
    assert_eq!(long.await.unwrap().ok(), json!({}));
    client.delete("q", &messages[0]).await.ok();
    assert_eq!(bodies(&client.take("q").await), ["c"]);
}

#[tokio::test]
async fn an_older_handle_changes_the_visibility_of_a_message_that_was_received_again() {
    let (server, client) = standard().await;
    client.put("q", "a").await;
    let older = client.take("q").await.remove(0);
    server.end_holds("q").unwrap();
    assert_eq!(bodies(&client.take("q").await), ["a"]);
    client.hide("q", &older, 0).await.ok();
    assert_eq!(bodies(&client.take("q").await), ["a"]);
}

#[tokio::test]
async fn a_returned_message_follows_the_backlog_and_precedes_later_sends() {
    let (server, client) = standard().await;
    client.put("q", "returned").await;
    client.put("q", "backlog").await;
    client.take_some("q", 1).await;
    client.put("q", "later").await;
    server.clock().advance(30 * SECOND);
    assert_eq!(
        bodies(&client.take("q").await),
        ["backlog", "returned", "later"]
    );
}

#[tokio::test]
async fn the_trace_id_of_a_request_is_the_default_trace_header_of_its_messages() {
    let (server, _) = standard().await;
    let mut headers = reqwest::header::HeaderMap::new();
    headers.insert("x-amzn-trace-id", "Root=request".parse().unwrap());
    let client = Client::with_headers(&server, headers);
    client.put("q", "a").await;
    let own = json!({ "AWSTraceHeader": { "DataType": "String", "StringValue": "Root=own" } });
    let request = json!({ "Entries": [
        { "Id": "b", "MessageBody": "b" },
        { "Id": "c", "MessageBody": "c", "MessageSystemAttributes": own },
    ] });
    client.on("q", "SendMessageBatch", request).await.ok();
    let messages = client.take("q").await;
    let traces = messages
        .iter()
        .map(|message| &message["Attributes"]["AWSTraceHeader"]);
    assert_eq!(
        traces.collect::<Vec<_>>(),
        ["Root=request", "Root=request", "Root=own"]
    );
}
