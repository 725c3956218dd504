//! The messages and the dead-letter files that `send` wrote for `hooks.ndjson`.
//!
//! The worker's tests consume the messages of 0e7d60a with their claim folder.

use dispatch_api::message::{Content, Message};
use serde_json::{Value, json};
use sink_testkit::sqs::{Operation, SqsServer};

use super::{RELEASE, read};
use crate::support::{Workplace, server_with};

async fn send(input: &str) -> SqsServer {
    let sqs = server_with(&["hooks.fifo", "a", "b"]).await;
    let workplace = Workplace::new("");
    let claims_url = format!("file://{}", workplace.path("claims").display());
    let config = read(&format!("{RELEASE}/send/dispatcher.toml"))
        .replace("${CLAIMS_URL}", &claims_url)
        .replace("${SQS_URL}/000000000000/", &sqs.queue_url(""));
    workplace.write("dispatcher.toml", &config);
    let ran = workplace.send(&read(input), &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    sqs
}

fn recorded_messages() -> Vec<Value> {
    serde_json::from_str(&read(&format!("{RELEASE}/send/messages.json"))).unwrap()
}

/// The body of an SQS message without its claim-check reference, which may differ between runs.
fn body(message: &Value) -> String {
    let body = message["Body"].as_str().unwrap();
    match Message::decode(body.as_bytes()).unwrap().content {
        Content::Claim(claim) => body.replace(&claim.to_string(), ""),
        Content::Inline(_) => body.to_owned(),
    }
}

async fn receive(sqs: &SqsServer, queue: &str) -> Vec<Value> {
    let request = json!({
        "QueueUrl": sqs.queue_url(queue),
        "MaxNumberOfMessages": 10,
        "MessageAttributeNames": ["All"],
        "MessageSystemAttributeNames": ["MessageGroupId", "MessageDeduplicationId"],
    });
    let response = sqs.call(Operation::ReceiveMessage, request).await.unwrap();
    let mut messages = response["Messages"].as_array().cloned().unwrap_or_default();
    messages.sort_by_key(body);
    messages
}

#[tokio::test]
async fn messages_stay_byte_identical() {
    let sqs = send(&format!("{RELEASE}/send/hooks.ndjson")).await;
    let messages = receive(&sqs, "hooks.fifo").await;
    assert_eq!(messages.len(), 3);
    for (message, recorded) in messages.iter().zip(recorded_messages()) {
        assert_eq!(body(message), body(&recorded));
        assert_eq!(message["Attributes"], recorded["Attributes"]);
        assert_eq!(message["MessageAttributes"], recorded["MessageAttributes"]);
    }
}

#[tokio::test]
async fn a_dead_letter_file_reaches_each_sink_that_failed_and_no_other() {
    let recorded: Vec<_> = recorded_messages().iter().map(body).collect();
    for folder in ["0e7d60a", &format!("{RELEASE}/send")] {
        let sqs = send(&format!("{folder}/dead-letters.ndjson")).await;
        for queue in ["a", "b"] {
            let bodies: Vec<_> = receive(&sqs, queue).await.iter().map(body).collect();
            assert_eq!(bodies, recorded, "{folder}: {queue}");
        }
        assert!(sqs.messages("hooks.fifo").unwrap().is_empty(), "{folder}");
    }
}
