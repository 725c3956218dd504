//! The environment variables that other AWS clients follow.

use std::sync::{Arc, Mutex};

use dispatch_api::Sink as _;
use dispatch_api::plugin::HostServices;
use serde_json::json;
use sink_sqs::{SqsQueue, SqsSink};
use sink_testkit::conformance::Observer;

use crate::bench::{Bench, QUEUE, config, ctx, envelope, sink_of};

#[test]
fn an_ignored_endpoint_variable_that_names_another_host_is_reported_once() {
    const SQS: &str = "AWS_ENDPOINT_URL_SQS";
    const GENERAL: &str = "AWS_ENDPOINT_URL";
    let origin = "http://127.0.0.1:1";
    let url = "http://127.0.0.1:1/000000000000/hooks";
    let arn = "arn:aws:sqs:us-east-1:123456789012:hooks";

    // The values differ, because a process reports each one once. No request is made.
    for (mut options, variable, value, expected) in [
        (json!({"queue_url": url}), SQS, "http://127.0.0.1:2", 1),
        (json!({"queue_url": url}), GENERAL, "http://127.0.0.1:3", 1),
        (json!({"queue_url": arn}), GENERAL, "http://127.0.0.1:4", 1),
        (json!({"queue": url}), SQS, "http://a:canary@127.0.0.1", 1),
        (json!({"queue": "hooks"}), GENERAL, "http://127.0.0.1:5", 1),
        (json!({"queue": "hooks"}), SQS, "http://127.0.0.1:6", 0),
        (json!({"queue": url}), SQS, origin, 0),
        (json!({"queue": url, "endpoint": origin}), SQS, "other", 0),
    ] {
        let observer = Observer::new();
        let _listening = observer.listen();
        let environment = move |name: &str| (name == variable).then(|| value.to_owned());
        let services = HostServices::new().with_environment(environment);
        options["region"] = "us-east-1".into();

        for _ in 0..2 {
            match options.get("queue") {
                Some(_) => drop(SqsQueue::from_options(&options, &services).unwrap()),
                None => drop(SqsSink::from_options(&options, &services).unwrap()),
            }
        }

        let log = observer.text();
        let warnings = log.matches(&format!("{variable} is ignored")).count();
        assert_eq!(warnings, expected, "{options}: {log}");
        assert!(!log.contains("canary"), "{log}");
    }
}

#[tokio::test]
async fn a_request_from_lambda_carries_the_trace_id_of_its_invocation() {
    let bench = Bench::standard().await;
    let current = Arc::new(Mutex::new(""));
    let [inside, outside] = [Some("orders"), None].map(|function| {
        let current = Arc::clone(&current);
        let services = HostServices::new().with_environment(move |name| match name {
            "AWS_LAMBDA_FUNCTION_NAME" => function.map(str::to_owned),
            "_X_AMZN_TRACE_ID" => Some(String::from(*current.lock().unwrap())),
            _ => None,
        });
        sink_of(config(&bench.server.queue_url(QUEUE)), &services)
    });

    for (sink, id, expected) in [
        (&inside, "Root=1-a", Some("Root=1-a")),
        (&inside, "Root=1-b", Some("Root=1-b")),
        (&inside, "two\nlines", None),
        (&outside, "Root=1-a", None),
    ] {
        *current.lock().unwrap() = id;
        sink.deliver(&envelope(), &ctx()).await.unwrap();

        let request = bench.sends().pop().unwrap();
        let sent = request.headers.get("x-amzn-trace-id");
        assert_eq!(sent.map(|it| it.to_str().unwrap()), expected);
    }
}
