//! Plain messages, which carry only what their caller gave.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::message::{Format, HeaderForwarding};
use dispatch_api::plugin::BuiltSink;
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Outgoing, Sender};
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use sink_sqs::SqsSink;
use sink_testkit::sqs::{Fault, PeekedMessage, SqsServer};

use crate::bench::{Bench, FIFO_QUEUE, QUEUE, codes, config, ctx, envelope, envelope_of, sink};

fn plain(server: &SqsServer, queue: &str) -> SqsSink {
    sink(config(&server.queue_url(queue))).plain()
}

async fn deduplicating_server() -> SqsServer {
    let server = SqsServer::start().await.unwrap();
    let settings = [("FifoQueue", "true"), ("ContentBasedDeduplication", "true")];
    server.create_queue(FIFO_QUEUE, settings).await.unwrap();
    server
}

fn bodies(server: &SqsServer) -> Vec<String> {
    let stored = server.messages(FIFO_QUEUE).unwrap();
    stored.into_iter().map(|it| it.body).collect()
}

fn attributes(message: &PeekedMessage) -> Vec<String> {
    let all = message.attributes.iter();
    all.map(|(name, value)| format!("{name}={}", value.as_str().unwrap()))
        .collect()
}

#[tokio::test]
async fn nothing_is_added_except_a_trace_context() {
    let bench = Bench::standard().await;
    let sender = Sender::new(plain(&bench.server, QUEUE));
    sender.send(Outgoing::text("x")).await.unwrap();
    assert_eq!(bench.batches(), [[json!({"Id": "0", "MessageBody": "x"})]]);

    let traced = |parent| Outgoing::from(envelope().with_trace(parent, Some("s".to_owned())));
    for (message, expected) in [
        (traced("p"), &["traceparent=p", "tracestate=s"][..]),
        (
            traced("p").attribute("traceparent", "q"),
            &["traceparent=q"],
        ),
        (traced("\0"), &[]),
    ] {
        sender.send(message).await.unwrap();
        assert_eq!(attributes(&bench.stored().pop().unwrap()), expected);
    }
}

#[tokio::test]
async fn a_message_can_be_sent_on_with_the_attributes_of_the_library() {
    let bench = Bench::standard().await;
    bench.deliver().await.unwrap();
    let original = bench.stored().remove(0);
    let mut copy = Outgoing::text(&*original.body);
    for (name, value) in &original.attributes {
        copy = copy.attribute(name, value.as_str().unwrap());
    }

    let sink = plain(&bench.server, QUEUE);
    let wrapping = Sender::new(sink.clone().with_format(Format::Message));
    let sender = Sender::new(sink);
    let results = [
        sender.send(copy.clone()).await,
        sender.send(copy.clone().attribute("a\"b", "v")).await,
        wrapping.send(copy).await,
    ];

    assert_eq!(
        codes(&results),
        ["ok", "InvalidAttribute", "InvalidAttribute"]
    );
    assert_eq!(bench.stored()[1].body, original.body);
    assert_eq!(attributes(&bench.stored()[1]), attributes(&original));
}

#[tokio::test]
async fn equal_bodies_without_an_id_are_stored_once_and_in_order_after_a_failure() {
    let server = deduplicating_server().await;
    server.fault(None, Fault::reset());
    let sender = Sender::new(plain(&server, FIFO_QUEUE));
    let messages = [
        Outgoing::text("a"),
        Outgoing::text("b").deduplication_id("1"),
        Outgoing::text("b").deduplication_id("2"),
        Outgoing::text("a"),
        Outgoing::text("c"),
    ];

    try_join_all(messages.map(|it| sender.send(it)))
        .await
        .unwrap();
    assert_eq!(bodies(&server), ["a", "b", "b", "c"]);
}

#[tokio::test]
async fn a_message_that_lacks_a_required_id_fails_alone_and_names_the_method() {
    let bench = Bench::fifo().await;
    let sender = Sender::new(plain(&bench.server, FIFO_QUEUE));
    let messages = [
        Outgoing::text("a").deduplication_id("1"),
        Outgoing::text("b"),
        Outgoing::text("c").deduplication_id("2"),
    ];

    let results = join_all(messages.map(|it| sender.send(it))).await;
    assert_eq!(codes(&results), ["ok", "MissingDeduplicationId", "ok"]);
    let error = results[1].as_ref().unwrap_err();
    assert!(error.text().contains("Outgoing::deduplication_id"));
    assert_eq!(bench.sizes(), [1, 1, 1]);
    assert_eq!(bench.stored()[0].deduplication_id.as_deref(), Some("1"));
}

#[tokio::test]
async fn in_routes_a_tenants_fifo_message_needs_an_id_that_is_scoped_to_the_tenant() {
    let server = deduplicating_server().await;
    let built = BuiltSink::new(Arc::new(plain(&server, FIFO_QUEUE)));
    let sinks = vec![NamedSink::new("orders", built)];
    let table = RouteTable::new().with_source("shop", sinks, HeaderForwarding::Default);
    let sender = Sender::for_routes(TenantRoutes::new(table), "shop");
    let message = Outgoing::text("x").attribute("content_type", "text/csv");

    let rejected = sender.send(message.clone().tenant("acme")).await;
    assert_eq!(codes(&[rejected]), ["MissingDeduplicationId"]);
    assert_eq!(server.requests().len(), 0);

    for tenant in ["acme", "acme", "globex"] {
        let message = message.clone().tenant(tenant).deduplication_id("1");
        sender.send(message).await.unwrap();
    }
    let stored = server.messages(FIFO_QUEUE).unwrap();
    let groups = Vec::from_iter(stored.iter().filter_map(|it| it.group_id.as_deref()));
    assert_eq!(groups, ["acme/shop", "globex/shop"]);
    assert_eq!(attributes(&stored[0]), ["content_type=text/csv"]);
}

#[test]
fn only_the_attributes_of_the_library_yield_to_a_raw_body() {
    let mut options = config("http://127.0.0.1:1/0/hooks");
    options.max_message_bytes = Some(1_000);
    let raw = sink(options).with_format(Format::Raw);
    let plain = raw.clone().plain();
    let ctx = ctx().with_attribute("kind", "order");

    // `kind` takes 15 bytes, `ankusa_id` 51 and `traceparent` 18.
    for (sink, length, expected) in [
        (&raw, 934, Ok(1_000)),
        (&raw, 935, Ok(950)),
        (&raw, 985, Ok(1_000)),
        (&raw, 986, Err("MessageTooLarge")),
        (&plain, 967, Ok(1_000)),
        (&plain, 968, Ok(983)),
    ] {
        // A tenant would add attributes that do not yield.
        let hook = Envelope::new(envelope_of("").id(), "harbor", 0, "x".repeat(length))
            .with_trace("p", None);
        let size = sink.preflight(&hook, &ctx);
        assert_eq!(size.as_ref().copied().map_err(|it| it.code()), expected);
    }
}

#[tokio::test]
async fn a_valid_trace_header_is_a_system_attribute_and_its_copy_yields_to_the_limits() {
    const VALID: &str =
        "Root=1-67891233-abcdef012345678912345678;Parent=53995c3f42cd8ad8;Sampled=1";
    let bench = Bench::standard().await;
    let sender = Sender::new(plain(&bench.server, QUEUE));

    for (header, others, length, system, copy) in [
        (VALID, 9, 1, Some(VALID), Some(VALID)),
        (VALID, 10, 1, Some(VALID), None),
        (VALID, 0, 1 << 20, Some(VALID), None),
        ("Root=1-2-3", 0, 1, None, Some("Root=1-2-3")),
        ("Sampled=1", 0, 1, None, Some("Sampled=1")),
    ] {
        let mut message = Outgoing::text("x".repeat(length)).attribute("AWSTraceHeader", header);
        for index in 0..others {
            message = message.attribute(format!("a{index}"), "v");
        }
        sender.send(message).await.unwrap();

        let entry = bench.batches().pop().unwrap().remove(0);
        let header_in = |member| entry[member]["AWSTraceHeader"]["StringValue"].as_str();
        assert_eq!(header_in("MessageSystemAttributes"), system);
        assert_eq!(header_in("MessageAttributes"), copy);
    }
}

#[tokio::test]
async fn a_delay_of_zero_reaches_a_standard_queue_and_is_omitted_for_a_fifo_queue() {
    let message = Outgoing::from("x").delay(Duration::ZERO);
    for (bench, queue, message, expected) in [
        (Bench::standard().await, QUEUE, message.clone(), json!(0)),
        (
            Bench::fifo().await,
            FIFO_QUEUE,
            message.deduplication_id("1"),
            json!(null),
        ),
    ] {
        let sender = Sender::new(plain(&bench.server, queue));
        sender.send(message).await.unwrap();
        assert_eq!(bench.batches()[0][0]["DelaySeconds"], expected);
    }
}

#[tokio::test]
async fn an_error_recommends_no_option_that_a_queue_handle_lacks() {
    let bench = Bench::fifo().await;
    let sender = Sender::new(plain(&bench.server, "missing.fifo"));

    for (message, advice) in [
        (Outgoing::from("x"), "correct its name or URL"),
        (
            Outgoing::from("x".repeat(1_100_000)),
            "1048576: split the payload",
        ),
        (
            Outgoing::from("x").tenant("a b"),
            "; give the message a group",
        ),
    ] {
        let error = sender.send(message).await.unwrap_err();
        assert!(error.text().contains(advice), "{error}");
    }
}
