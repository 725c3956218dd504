//! The queue source exposes no credentials or payloads in its diagnostics.

use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::consume::{Settlement, Subscription, SubscriptionPlan};
use dispatch_api::plugin::{ErrorChain, HostServices};
use http::StatusCode;
use serde_json::json;
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::conformance::Observer;
use sink_testkit::sqs::{
    Answer, Credentials, ErrorCode, Fault, Operation, SqsServer, wrong_body_digest,
};

use crate::clock::count_only_idle_time;
use crate::consuming::{SECOND, open};

const SECRET: &str = "canarySecretKey";
const TOKEN: &str = "canarySessionToken";
const PAYLOAD: &str = "canaryPayload";

fn assert_clean(shown: &str) {
    for forbidden in [SECRET, TOKEN, PAYLOAD] {
        let found = shown.lines().find(|line| line.contains(forbidden));
        assert_eq!(found, None, "{forbidden}");
    }
}

fn echo() -> Fault {
    let text = format!("{SECRET} and {TOKEN} and {PAYLOAD}");
    let body = json!({"__type": "com.amazonaws.sqs#AccessDenied", "message": text});
    Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body))
}

/// Receives once, and formats the deliveries or the error.
async fn failed_receive(subscription: &Arc<dyn Subscription>) -> String {
    match subscription.receive(NonZeroUsize::MIN).await {
        Ok(deliveries) => format!("{deliveries:?}"),
        Err(error) => format!("{} {error:?}", ErrorChain(&error)),
    }
}

#[tokio::test]
async fn nothing_that_is_told_while_consuming_shows_a_credential_or_a_payload() {
    // On this clock, the polls stay on the thread that is observed.
    count_only_idle_time();
    let observer = Observer::new().without_wire_logs(&["hyper", "h2", "reqwest", "rustls"]);
    let _recording = metrics::set_default_local_recorder(observer.metrics());
    let _listening = observer.listen();
    let server = SqsServer::builder()
        .credentials([Credentials::new("AKID", SECRET).with_session_token(TOKEN)])
        .start()
        .await
        .unwrap();
    let url = server.create_queue("hooks", []).await.unwrap();
    for _ in 0..7 {
        let message = json!({"QueueUrl": url, "MessageBody": PAYLOAD});
        server.call(Operation::SendMessage, message).await.unwrap();
    }
    let options = QueueOptions {
        access_key_id: Some("AKID".to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        session_token: Some(TOKEN.to_owned()),
        timeout_ms: Some(300),
        wait_ms: Some(0),
        visibility_ms: Some(1_000),
        ..QueueOptions::new(&url, "us-east-1")
    };
    let mut shown = format!("{options:?}");
    let queue = SqsQueue::new(options.clone(), &HostServices::new()).unwrap();
    shown.push_str(&format!("{queue:?} {queue:#?}"));
    let subscription = open(options, &SubscriptionPlan::new()).await.unwrap();
    shown.push_str(&format!("{subscription:?}"));

    for fault in [
        Fault::reset(),
        Fault::truncated(),
        Fault::results(wrong_body_digest),
        Fault::answer(Answer::html(StatusCode::BAD_GATEWAY)),
        Fault::answer(Answer::error(ErrorCode::InvalidSignature)),
        echo(),
    ] {
        server.fault(Operation::ReceiveMessage, fault);
        shown.push_str(&failed_receive(&subscription).await);
    }
    for (settlement, operation) in [
        (Settlement::Ack, Operation::DeleteMessage),
        (Settlement::Retry, Operation::ChangeMessageVisibility),
        (
            Settlement::RetryAfter(SECOND),
            Operation::ChangeMessageVisibility,
        ),
        (Settlement::Drop, Operation::DeleteMessage),
    ] {
        let delivery = crate::consuming::receive_one(&subscription).await;
        shown.push_str(&format!("{delivery:?} {:?}", delivery.received()));
        server.fault(operation, echo());
        let error = delivery.settle(settlement).await.unwrap_err();
        shown.push_str(&format!("{} {error:?}", ErrorChain(&error)));
    }
    subscription.close().await;

    assert!(shown.contains("AccessDenied"), "the faults were played");
    assert!(observer.text().contains("hooks"), "something was told");
    assert_clean(&shown);
    assert_clean(&observer.everything());
}
