//! The wire format of the sink's requests.

use std::sync::Arc;

use std::time::Duration;

use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::message::{HeaderField, Message};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::{Envelope, Sink as _, SinkError};
use serde_json::json;
use sink_sqs::{SinkOptions, SqsSink};
use sink_testkit::sqs::{Operation, SqsServer};
use tokio::time::Instant;

use crate::bench::{Bench, FIFO_QUEUE, QUEUE, attempt, config, ctx, envelope, envelope_of, sink};

#[tokio::test]
async fn a_closure_can_make_the_group() {
    let bench = Bench::fifo().await;
    let sink = sink(config(&bench.server.queue_url(FIFO_QUEUE)))
        .with_message_group(|envelope| envelope.source_id().to_uppercase());
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(bench.stored()[0].group_id.as_deref(), Some("HARBOR"));
}

#[tokio::test]
async fn the_request_is_a_post_to_the_root_with_the_queue_in_its_body() {
    let bench = Bench::standard().await;
    bench.deliver().await.unwrap();
    let sends = bench.sends();
    let request = &sends[0];
    assert_eq!(request.line, "POST /");
    for (name, value) in [
        ("content-type", "application/x-amz-json-1.0"),
        ("x-amz-target", "AmazonSQS.SendMessage"),
        ("x-amzn-query-mode", "true"),
        ("content-length", &request.body.len().to_string()),
    ] {
        assert_eq!(request.header(name), Some(value), "{name}");
        assert_eq!(request.headers.get_all(name).iter().count(), 1, "{name}");
    }
    assert!(
        request
            .header("user-agent")
            .unwrap()
            .starts_with("sink-sqs/")
    );
    for absent in ["transfer-encoding", "x-amz-security-token", "expect"] {
        assert_eq!(request.header(absent), None);
    }
    let body = request.json();
    assert_eq!(body["QueueUrl"], bench.server.queue_url(QUEUE));
    assert_eq!(body.get("DelaySeconds"), None);
    assert_eq!(body.get("MessageSystemAttributes"), None);
}

#[tokio::test]
async fn an_endpoint_of_its_own_leaves_the_queue_url_as_it_is() {
    let server = SqsServer::start().await.unwrap();
    server.create_queue(QUEUE, []).await.unwrap();
    let elsewhere = format!(
        "http://localhost:{}/000000000000/{QUEUE}",
        server.address().port()
    );
    let sink = sink(SinkOptions {
        endpoint: Some(server.endpoint()),
        ..config(&elsewhere)
    });
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    let requests = server.requests_of(Operation::SendMessage);
    assert_eq!(requests[0].json()["QueueUrl"], elsewhere);
    assert_eq!(
        requests[0].header("host"),
        Some(server.address().to_string().as_str())
    );
}

#[tokio::test]
async fn a_check_finds_the_queue_or_says_what_to_correct() {
    let bench = Bench::standard().await;
    let deadline = Instant::now() + Duration::from_secs(5);
    for (queue, expected) in [(QUEUE, None), ("nobodys", Some("QueueDoesNotExist"))] {
        let sink = sink(config(&bench.server.queue_url(queue)));
        let answer = sink.check(deadline).await.unwrap();
        let error = answer.err();
        assert_eq!(error.as_ref().map(|error| error.code()), expected);
    }
    assert!(bench.stored().is_empty());
}

#[tokio::test]
async fn a_check_compares_the_size_limits() {
    let server = SqsServer::start().await.unwrap();
    let limit = [("MaximumMessageSize", "262144")];
    let url = server.create_queue(QUEUE, limit).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    for (max_message_bytes, expected) in [(None, Some("QueueLimitTooLow")), (Some(262_144), None)] {
        let sink = sink(SinkOptions {
            max_message_bytes,
            ..config(&url)
        });
        let error = sink.check(deadline).await.unwrap().err();
        assert_eq!(error.as_ref().map(|error| error.code()), expected);
    }
}

#[tokio::test]
async fn a_raw_body_arrives_unchanged_or_fails_permanently_with_the_cause() {
    let bench = Bench::standard().await;
    let mut options = json!(config(&bench.server.queue_url(QUEUE)));
    options["format"] = json!("raw");
    let sink = SqsSink::from_options(&options, &HostServices::new()).unwrap();
    assert_eq!(sink.guarantees().inline_max_bytes, None);
    for (body, cause) in [
        (vec![], "empty"),
        (vec![0xff], "not UTF-8"),
        (vec![0], "U+0000"),
        (vec![b'x'; (1 << 20) + 1], "maximum of 1048576"),
    ] {
        let error = sink.deliver(&envelope_of(body), &ctx()).await.unwrap_err();
        assert_eq!(error.class().as_str(), "permanent");
        assert!(error.text().contains(cause), "{error}");
    }

    let body = "\"São\\Paulo\"\r\n".repeat(6_000);
    let hook = envelope_of(&*body).with_content_type("text/csv");
    sink.deliver(&hook, &attempt(1)).await.unwrap();
    assert_eq!(bench.stored()[0].body, body);
    let attributes = &bench.batches()[0][0]["MessageAttributes"];
    assert_eq!(attributes["content_type"]["StringValue"], "text/csv");
    assert_eq!(attributes["ankusa_tenant_id"]["StringValue"], "quay-7");
}

#[tokio::test]
async fn a_non_ascii_header_reaches_the_consumer() {
    let bench = Bench::standard().await;
    let value = "München \u{85}\u{ffff}";
    let hook = envelope().with_headers([HeaderField::new("x-city", value)]);
    bench.sink.deliver(&hook, &ctx()).await.unwrap();
    let stored = bench.stored();
    let message = Message::decode(stored[0].body.as_bytes()).unwrap();
    assert_eq!(message.headers, [("x-city".into(), value.into())]);
}

/// A claim check that never responds.
#[derive(Debug)]
struct Hanging;

#[async_trait::async_trait]
impl ClaimCheck for Hanging {
    async fn check_in(&self, _: &Envelope) -> Result<ClaimRef, SinkError> {
        std::future::pending().await
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<bytes::Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

#[tokio::test]
async fn an_upload_delays_no_other_message_group() {
    let bench = Bench::fifo().await;
    let services = HostServices::new().with_claim_check(Arc::new(Hanging));
    let options = json!(config(&bench.server.queue_url(FIFO_QUEUE)));
    let registry = Registry::with([&sink_sqs::PLUGIN]).unwrap();
    let sink = registry.build("sqs", &options, &services).unwrap().sink;
    let (large, other, ctx) = (
        envelope_of(vec![b'x'; 70_000]),
        envelope().with_tenant("other"),
        ctx(),
    );
    tokio::select! {
        biased;
        result = sink.deliver(&large, &ctx) => panic!("the upload ended first: {result:?}"),
        result = sink.deliver(&other, &ctx) => drop(result.unwrap()),
    }
}

#[test]
fn a_connection_that_closed_while_the_runtime_was_idle_is_not_used() {
    let of_server = tokio::runtime::Runtime::new().unwrap();
    let bench = of_server.block_on(Bench::standard());
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    for _ in 0..20 {
        runtime.block_on(bench.deliver()).unwrap();
        bench.server.cut_connections();
        of_server.block_on(bench.server.all_connections_closed());
    }
}

#[tokio::test]
async fn an_event_type_is_sent_unless_the_message_fits_only_without_it() {
    let bench = Bench::standard().await;
    let hook = envelope().with_event_type("invoice.paid");
    bench.sink.deliver(&hook, &ctx()).await.unwrap();
    let mut options = json!(config(&bench.server.queue_url(QUEUE)));
    options["max_message_bytes"] = bench.sink.preflight(&envelope(), &ctx()).unwrap().into();
    let tight = SqsSink::from_options(&options, &HostServices::new()).unwrap();
    tight.deliver(&hook, &ctx()).await.unwrap();
    let stored = bench.stored();
    let sent = [0, 1].map(|at| {
        Message::decode(stored[at].body.as_bytes())
            .unwrap()
            .event_type
    });
    assert_eq!(sent, [Some("invoice.paid".into()), None]);
}

#[tokio::test]
async fn a_sink_with_an_arn_and_a_session_token_delivers_to_the_test_server() {
    let server = SqsServer::start().await.unwrap();
    let (arn, endpoint) = (server.queue_arn("hooks"), server.endpoint());
    let bench = Bench::at(server, "hooks", |options| {
        *options = config(&arn);
        options.endpoint = Some(endpoint);
        options.session_token = Some("any".to_owned());
    })
    .await;
    bench.deliver().await.unwrap();
    assert_eq!(bench.stored().len(), 1);
}
