//! The options of the queue source.

use dispatch_api::consume::SubscriptionPlan;
use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Operation, SqsServer};

use crate::consuming::{Consuming, SECOND, open, options, receive};

const URL: &str = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks";

fn problems(options: Value) -> Vec<String> {
    match SqsQueue::from_options(&options, &HostServices::new().with_environment(|_| None)) {
        Ok(_) => Vec::new(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    }
}

#[test]
fn the_least_options_have_the_documented_defaults() {
    let options = json!({"queue": URL, "region": "us-east-1"});
    let queue = SqsQueue::from_options(&options, &HostServices::new()).unwrap();
    assert_eq!(queue.name(), "hooks");
    assert!(!queue.is_fifo());
    assert_eq!(queue.wait(), 20 * SECOND);
    assert_eq!(queue.visibility(), None);
}

#[test]
fn every_problem_is_reported_at_once_with_its_key() {
    let found = problems(json!({
        "queue": "no queue at all",
        "regio": "us-east-1",
        "wait_ms": 20_001,
        "visibility_ms": 43_200_001_u64,
        "timeout_ms": 0,
        "access_key_id": "only half",
        "batch_settlement": "sometimes",
        "fifo_batches": "sometimes",
    }));
    for expected in [
        "queue:",
        "regio:",
        "region:",
        "wait_ms: expected 0 to 20000",
        "visibility_ms: expected 1000 to 43200000",
        "timeout_ms:",
        "access_key_id:",
        "secret_access_key:",
        "batch_settlement:",
        "fifo_batches: expected true or false",
    ] {
        let mut starts = found.iter().map(|problem| problem.starts_with(expected));
        assert!(starts.any(|starts| starts), "{expected} in {found:?}");
    }
}

#[test]
fn a_queue_is_named_by_its_url_or_its_name() {
    for (queue, endpoint, expected) in [
        ("hooks.fifo", None, ""),
        ("hooks", Some("http://127.0.0.1:9324"), ""),
        ("hooks", None, ""),
        ("", None, "queue: missing"),
        ("hooks/more", None, "queue: expected a URL"),
    ] {
        let mut options = json!({"queue": queue, "region": "eu-west-1"});
        if let Some(endpoint) = endpoint {
            options["endpoint"] = endpoint.into();
        }
        let found = problems(options).join("\n");
        assert!(
            found.starts_with(expected) && found.is_empty() == expected.is_empty(),
            "{found}"
        );
    }
    let unknown = problems(json!({"queue": "hooks", "region": "moon-1"}));
    assert!(unknown[0].starts_with("endpoint: missing"), "{unknown:?}");
}

#[tokio::test]
async fn a_name_is_resolved_when_the_queue_is_opened() {
    let queue = Consuming::fifo().await;
    queue.send_to_group("g", "hook").await;
    let named = QueueOptions {
        endpoint: Some(queue.server.endpoint()),
        ..options("hooks.fifo")
    };
    let subscription = open(named, &SubscriptionPlan::new()).await.unwrap();
    assert_eq!(receive(&subscription, 10).await.len(), 1);
    assert_eq!(queue.count(Operation::GetQueueUrl), 1);
}

#[tokio::test]
async fn without_a_visibility_the_queue_s_own_is_read_once_and_asked_for() {
    let server = SqsServer::start().await.unwrap();
    let own = [("VisibilityTimeout", "77")];
    let url = server.create_queue("hooks", own).await.unwrap();
    let subscription = open(options(&url), &SubscriptionPlan::new()).await.unwrap();
    for _ in 0..2 {
        receive(&subscription, 1).await;
    }
    assert_eq!(server.requests_of(Operation::GetQueueAttributes).len(), 1);
    for request in server.requests_of(Operation::ReceiveMessage) {
        assert_eq!(request.json()["VisibilityTimeout"], 77);
    }
    let request = json!({"QueueUrl": url, "Attributes": {"VisibilityTimeout": "0"}});
    server
        .call(Operation::SetQueueAttributes, request)
        .await
        .unwrap();
    let error = open(options(&url), &SubscriptionPlan::new())
        .await
        .unwrap_err();
    assert_eq!(error.code(), "NoVisibility");
    assert!(error.text().contains("set visibility_ms"));
}

/// Asserts at compile time that `SqsQueue` does not implement `RepublishesRetries`: if it did, the
/// call would be ambiguous. `dispatch-api` tests the compiler error for `out_retry`.
const _: fn() = {
    trait Republishes<T> {
        fn check() {}
    }
    impl<S: ?Sized> Republishes<()> for S {}
    impl<S: ?Sized + dispatch_api::consume::RepublishesRetries> Republishes<bool> for S {}
    <SqsQueue as Republishes<_>>::check
};

#[test]
fn fifo_batches_is_an_option_that_siblings_do_not_inherit() {
    for (option, is_set) in [(Some(true), true), (Some(false), false), (None, false)] {
        let options = QueueOptions {
            fifo_batches: option,
            ..QueueOptions::new("orders.fifo", "us-east-1")
        };
        let services = HostServices::new().with_environment(|_| None);
        let queue = SqsQueue::new(options, &services).unwrap();
        let has_batches = |queue: &SqsQueue| format!("{queue:?}").contains("fifo_batches: true");

        assert_eq!(has_batches(&queue), is_set);
        assert!(!has_batches(&queue.sibling("refunds.fifo").unwrap()));
    }
}
