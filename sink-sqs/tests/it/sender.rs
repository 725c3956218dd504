//! An application's own messages, through a `Sender`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::message::Format;
use dispatch_api::plugin::{BuiltSink, HostServices};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, ErrorClass, Outcome, Outgoing, Sender, SinkError};
use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use sink_sqs::{SinkOptions, SqsSink};
use sink_testkit::doubles::MemoryClaimCheck;
use sink_testkit::sqs::{Answer, EntryFault, Fault, Operation, PeekedMessage, SqsServer};
use tokio::time::Instant;

use crate::bench::{FIFO_QUEUE, QUEUE, config, ctx, hooks, names};
use crate::test_size::sized;
use crate::wait::HANG_TIMEOUT;

pub(crate) async fn server() -> SqsServer {
    let server = SqsServer::start().await.unwrap();
    server.create_queue(QUEUE, []).await.unwrap();
    let fifo = [("FifoQueue", "true")];
    server.create_queue(FIFO_QUEUE, fifo).await.unwrap();
    server
}

pub(crate) fn sink(
    server: &SqsServer,
    queue: &str,
    change: impl FnOnce(&mut SinkOptions),
) -> SqsSink {
    let mut options = config("");
    change(&mut options);
    SqsSink::for_queue_with(server.queue_url(queue), options, &HostServices::new()).unwrap()
}

fn attributes(message: &PeekedMessage) -> BTreeMap<&str, &str> {
    let all = message.attributes.iter();
    all.map(|(name, value)| (&**name, value.as_str().unwrap()))
        .collect()
}

fn with_attributes(count: usize) -> Outgoing {
    (0..count).fold(Outgoing::text("x"), |it, n| {
        it.attribute(format!("a{n}"), "v")
    })
}

/// Sends a burst to four groups, checks their order, and returns the number of requests.
async fn send_burst(count: usize, queue_max: Option<u64>) -> usize {
    let server = server().await;
    let sender = Sender::new(sink(&server, FIFO_QUEUE, |it| {
        (it.max_message_bytes, it.batch_queue_max_bytes) = (queue_max, queue_max);
    }));
    let sends = (0..count).map(|number| {
        let message = Outgoing::text(number.to_string()).group((number % 4).to_string());
        // Starts in order, and continues on any thread.
        let mut send = Box::pin(sender.send(message));
        match (&mut send).now_or_never() {
            // Other threads can finish the send while this one is preempted.
            Some(result) => std::future::ready(result).left_future(),
            None => tokio::spawn(send).map(Result::unwrap).right_future(),
        }
    });
    try_join_all(sends).await.unwrap();

    let mut next = HashMap::new();
    for message in server.messages(FIFO_QUEUE).unwrap() {
        let group: usize = message.group_id.unwrap().parse().unwrap();
        let expected = next.entry(group).or_insert(group);
        assert_eq!(message.body, expected.to_string());
        *expected += 4;
    }
    assert!(next.len() == 4 && next.values().all(|next| *next >= count));
    server.requests_of(Operation::SendMessageBatch).len()
}

/// On one thread, every send starts before the first request. With more threads, the sink can
/// overtake a preempted caller, and then sends the few messages that it has.
#[tokio::test]
async fn a_burst_arrives_in_full_batches() {
    assert_eq!(send_burst(2_000, None).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_arrives_in_the_order_of_each_group() {
    let count = std::env::var("SINK_SQS_BURST_MESSAGES")
        .map_or(sized(2_000, 5_000), |it| it.parse().unwrap());
    send_burst(count, None).await;

    // With the limit on bytes, the sink rejects most sends at first.
    send_burst(sized(400, 2_000), Some(20_000)).await;
}

/// `SINK_SQS_BURST_MESSAGES` sets the number of sends. The number of requests depends on the
/// speed of the machine, so only the comparison, on its paused clock, bounds it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_keep_their_order_through_failed_requests_and_a_swap() {
    const GROUPS: usize = 100;
    let count: usize = std::env::var("SINK_SQS_BURST_MESSAGES")
        .map_or(sized(4_000, 10_000), |it| it.parse().unwrap());
    let server = server().await;
    for fault in [Fault::reset(), Fault::reset().after_storing()] {
        let seen = AtomicUsize::new(0);
        let fault = fault.when(move |_| seen.fetch_add(1, Relaxed) % 100 == 50);
        server.fault(Operation::SendMessageBatch, fault.always());
    }
    let sinks = || {
        let sink = Arc::new(sink(&server, FIFO_QUEUE, |_| ()));
        vec![NamedSink::new("orders", BuiltSink::new(sink))]
    };
    let table = RouteTable::new().with_source("shop", sinks(), Default::default());
    let routes = Arc::new(TenantRoutes::new(table));
    let sender = Sender::for_routes(Arc::clone(&routes), "shop");

    let send = async |number: usize| {
        let message = Outgoing::text(number.to_string()).group((number % GROUPS).to_string());
        sender.send(message.tenant("acme")).await.unwrap();
        if number == count / 3 {
            routes
                .swap_tenant("acme", Some(sinks()), Instant::now())
                .await;
        }
    };
    join_all((0..count).map(send)).await;

    let stored = server.messages(FIFO_QUEUE).unwrap();
    let mut next = Vec::from_iter(0..GROUPS);
    for number in stored.iter().map(|it| it.body.parse::<usize>().unwrap()) {
        assert_eq!(number, next[number % GROUPS]);
        next[number % GROUPS] += GROUPS;
    }
    assert_eq!(stored.len(), count);
    let requests = server.requests_of(Operation::SendMessageBatch).len();
    println!("{count} messages in {requests} requests");
}

#[tokio::test]
async fn the_second_half_of_a_split_batch_does_not_overtake_the_first() {
    let server = server().await;
    let too_large = Answer::new(http::StatusCode::PAYLOAD_TOO_LARGE);
    server.fault(None, Fault::answer(too_large));
    server.fault(None, Fault::reset());
    let sender = Sender::new(sink(&server, FIFO_QUEUE, |_| ()));
    let sends = names(0..10)
        .into_iter()
        .map(|it| sender.send(Outgoing::text(it)));
    try_join_all(sends).await.unwrap();

    let stored = server.messages(FIFO_QUEUE).unwrap().into_iter();
    assert_eq!(Vec::from_iter(stored.map(|it| it.body)), names(0..10));
}

#[tokio::test(start_paused = true)]
async fn an_idle_sink_sends_what_starts_together_without_a_timer() {
    let server = server().await;
    let sender = Sender::new(sink(&server, QUEUE, |_| ()));
    let began = Instant::now();
    for count in [1, 7, 1] {
        let sends = (0..count).map(|_| tokio::spawn(sender.send(Outgoing::text("x"))));
        // While a blocking task runs, the paused clock does not advance.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv_timeout(HANG_TIMEOUT));
        assert!(try_join_all(sends).await.unwrap().iter().all(Result::is_ok));
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(server.requests_of(Operation::SendMessageBatch).len(), 3);
}

#[tokio::test]
async fn sends_that_wait_behind_a_failing_upload_keep_their_order_in_a_small_queue() {
    #[derive(Debug, Default)]
    struct Slow(MemoryClaimCheck, AtomicUsize);
    #[async_trait::async_trait]
    impl ClaimCheck for Slow {
        async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if self.1.fetch_add(1, Relaxed) == 0 {
                return Err(SinkError::transient(Outcome::NotStored, "Busy", ""));
            }
            self.0.check_in(hook).await
        }
        async fn fetch(&self, claim: &ClaimRef) -> Result<bytes::Bytes, ClaimError> {
            self.0.fetch(claim).await
        }
    }
    let server = server().await;
    let mut options = config(&server.queue_url(FIFO_QUEUE));
    (options.batch_queue_max, options.inline_max_bytes) = (Some(20), Some(10));
    let services = HostServices::new().with_claim_check(Arc::new(Slow::default()));
    let sender = Sender::new(SqsSink::new(options, &services).unwrap());
    let bodies = ["a body for the claim check".to_owned()]
        .into_iter()
        .chain(names(0..200));
    try_join_all(bodies.map(|body| sender.send(Outgoing::text(body))))
        .await
        .unwrap();
    assert_eq!(
        hooks(&server.messages(FIFO_QUEUE).unwrap())[1..],
        names(0..200)
    );
}

#[tokio::test]
async fn the_trace_attributes_of_a_raw_message_yield_to_its_size() {
    let server = server().await;
    let hook = HostServices::new().new_envelope("shop", "{}");
    let untraced = sink(&server, QUEUE, |_| ())
        .preflight(&hook, &ctx())
        .unwrap();
    let tight = sink(&server, QUEUE, |it| {
        it.max_message_bytes = Some(untraced as u64);
    });
    let traced = hook.with_trace("00-parent", None);
    assert_eq!(tight.preflight(&traced, &ctx()).unwrap(), untraced);
}

#[tokio::test]
async fn a_raw_message_keeps_its_tenant_and_key_or_fails() {
    const LIMIT: usize = 1_024;
    let server = server().await;
    let limited = sink(&server, QUEUE, |it| {
        it.max_message_bytes = Some(LIMIT as u64);
    });
    let sender = Sender::new(limited);
    let sized = |bytes| Outgoing::text("x".repeat(bytes));

    for (message, error) in [
        (with_attributes(6), None),
        (with_attributes(8), None),
        (with_attributes(9), Some("TooManyAttributes")),
        (with_attributes(10), Some("TooManyAttributes")),
        (sized(LIMIT - 100), None),
        (sized(LIMIT), Some("MessageTooLarge")),
    ] {
        sender.send(message.clone()).await.unwrap();

        let sent = sender.send(message.tenant("acme")).await;
        assert_eq!(sent.as_ref().err().map(|it| it.code()), error);
        let stored = server.messages(QUEUE).unwrap().pop().unwrap();
        if sent.is_ok() {
            assert_eq!(attributes(&stored)["ankusa_tenant_id"], "acme");
            assert!(attributes(&stored).contains_key("ankusa_idempotency_key"));
        }
    }
}

#[tokio::test]
async fn with_faults_every_ok_is_stored_and_a_fifo_queue_stores_it_once() {
    for queue in [QUEUE, FIFO_QUEUE] {
        let server = server().await;
        let failed =
            |index, _: &str| (index == 3).then(|| EntryFault::failed("InternalError", false));
        for fault in [
            Fault::reset().after_storing(),
            Fault::reset(),
            Fault::truncated(),
            Fault::entries(failed),
        ] {
            server.fault(Operation::SendMessageBatch, fault.times(3));
        }
        let sender = Sender::new(sink(&server, queue, |_| ()));
        let sends = (0..500).map(|number| sender.send(Outgoing::json(&number).unwrap()));
        assert!(join_all(sends).await.iter().all(Result::is_ok));
        assert_eq!(server.pending_faults(), 0);

        let stored = server.messages(queue).unwrap();
        let mut numbers = Vec::from_iter(stored.iter().map(|it| it.body.parse::<u32>().unwrap()));
        numbers.sort_unstable();
        if queue == QUEUE {
            numbers.dedup();
        }
        assert_eq!(numbers, Vec::from_iter(0..500));
    }
}

#[tokio::test]
async fn what_sqs_would_reject_fails_with_its_cause_before_any_request() {
    let server = server().await;
    let [standard, fifo] = [QUEUE, FIFO_QUEUE].map(|queue| sink(&server, queue, |_| ()));
    let wrapping = standard.clone().with_format(Format::Message);
    let text = || Outgoing::text("x");
    for (sink, message, expected) in [
        (
            &standard,
            text().attribute("a b", "v"),
            "InvalidAttribute: invalid attribute \"a b\": expected a name",
        ),
        (&standard, text().attribute("", "v"), "expected a name"),
        (&standard, text().attribute("Ankusa_id", "v"), "reserved"),
        (&standard, text().attribute("content_type", "v"), "reserved"),
        (
            &standard,
            text().attribute("AWS.trace", "v"),
            "SQS reserves",
        ),
        (&standard, text().attribute("a..b", "v"), "a period"),
        (&standard, text().attribute("a", ""), "an empty value"),
        (
            &standard,
            text().attribute("a", "canary\0"),
            "contains U+0000",
        ),
        (
            &standard,
            with_attributes(11),
            "TooManyAttributes: the message has 11",
        ),
        (&wrapping, with_attributes(6), "the message format uses 5"),
        (
            &standard,
            text().delay(Duration::from_secs(901)),
            "15 minutes",
        ),
        (
            &fifo,
            text().delay(Duration::from_secs(1)),
            "a FIFO queue does not",
        ),
        (
            &standard,
            text().deduplication_id("d"),
            "a standard SQS queue does not",
        ),
        (
            &fifo,
            text().deduplication_id("canary d"),
            "InvalidDeduplicationId",
        ),
        (&fifo, text().group("canary g"), "InvalidGroupId"),
        (&standard, Outgoing::bytes(vec![0xff]), "not UTF-8"),
    ] {
        let error = Sender::new(sink.clone()).send(message).await.unwrap_err();
        assert_eq!(error.class(), ErrorClass::Permanent);
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!format!("{error:?}").contains("canary"), "{error:?}");
    }
    assert_eq!(server.requests().len(), 0);
}

#[tokio::test]
async fn our_attributes_yield_to_the_callers_as_far_as_the_format_allows() {
    let server = server().await;
    let raw = sink(&server, QUEUE, |_| ());
    let wrapping = raw.clone().with_format(Format::Message);
    let hook = HostServices::new()
        .new_envelope("shop", "{}")
        .with_event_type("paid");
    let hook = hook.with_trace("00-parent", None);
    let standard = "ankusa_id ankusa_idempotency_key ankusa_message_version ankusa_source_id";
    for (sink, count, ours) in [
        (
            &raw,
            0,
            format!("ankusa_event_type {standard} content_type traceparent"),
        ),
        (&raw, 9, "ankusa_id".to_owned()),
        (&raw, 10, String::new()),
        (
            &wrapping,
            4,
            format!("ankusa_event_type {standard} content_type"),
        ),
        (&wrapping, 5, format!("{standard} content_type")),
    ] {
        let add = |it: Outgoing, number| it.attribute(format!("A{number}"), "v");
        let message = (0..count).fold(hook.clone().into(), add);
        Sender::new(sink.clone()).send(message).await.unwrap();
        let stored = server.messages(QUEUE).unwrap().pop().unwrap();
        let names = Vec::from_iter(attributes(&stored).into_keys());
        assert_eq!(names[count..].join(" "), ours);
    }
}

#[tokio::test]
async fn a_raw_message_keeps_its_event_type_longer_than_any_optional_attribute_but_its_id() {
    const LIMIT: usize = 1_024;
    let server = server().await;
    let limited = |options: &mut SinkOptions| options.max_message_bytes = Some(LIMIT as _);
    let sender = Sender::new(sink(&server, QUEUE, limited));
    let long = "t".repeat(256);
    for (event_type, own, room, expected) in [
        (
            Some("paid"),
            3,
            1_000,
            "content_type event_type id message_version source_id",
        ),
        (
            None,
            3,
            1_000,
            "content_type id message_version ordering_key source_id",
        ),
        (Some("paid"), 6, 1_000, "event_type id"),
        (None, 6, 1_000, "id source_id"),
        // Without its id, a payload that looks like a message would be unwrapped.
        (Some("paid"), 7, 1_000, "id"),
        (Some("paid"), 8, 1_000, ""),
        (Some("paid"), 0, 190, "event_type id"),
        (None, 0, 190, "id source_id"),
        // An event type that cannot fit displaces nothing.
        (Some(&*long), 0, 190, "id source_id"),
    ] {
        let hook = HostServices::new().new_envelope("shop", "x".repeat(LIMIT - room));
        let mut hook = hook.with_tenant("acme");
        if let Some(event_type) = event_type {
            hook = hook.with_event_type(event_type);
        }
        let add = |it: Outgoing, number| it.attribute(format!("A{number}"), "v");
        let message = (0..own).fold(Outgoing::from(hook).group("g"), add);

        sender.send(message).await.unwrap();

        let stored = server.messages(QUEUE).unwrap().pop().unwrap();
        let names = attributes(&stored).into_keys().skip(own);
        let mut names = Vec::from_iter(names.map(|it| it.trim_start_matches("ankusa_")));
        names.retain(|it| !["tenant_id", "idempotency_key"].contains(it));
        names.sort_unstable();
        assert_eq!(names.join(" "), expected, "{event_type:?} {own} {room}");
    }
}

#[tokio::test]
async fn fixed_attributes_are_on_every_message_and_are_validated_with_the_options() {
    let server = server().await;
    let build = |format, attributes| {
        let mut options = json!(config(&server.queue_url(QUEUE)));
        (options["format"], options["attributes"]) = (json!(format), attributes);
        SqsSink::from_options(&options, &HostServices::new())
    };
    let sender = Sender::new(build("message", json!({"env": "prod", "team": "a"})).unwrap());
    sender
        .send(Outgoing::text("x").attribute("team", "b"))
        .await
        .unwrap();
    let stored = server.messages(QUEUE).unwrap().remove(0);
    assert_eq!(
        ["env", "team"].map(|name| attributes(&stored)[name]),
        ["prod", "b"]
    );

    let three = json!({"a": "1", "b": "2", "c": "3"});
    build("raw", three.clone()).unwrap();
    let many = |count| serde_json::Value::from_iter((0..count).map(|it| (format!("a{it}"), "1")));
    build("raw", many(8)).unwrap();
    let problems = build("raw", many(9)).unwrap_err().to_string();
    assert!(problems.contains("expected at most 8"), "{problems}");
    for (attributes, expected) in [
        (three, "attributes: expected at most 2"),
        (
            json!({"ankusa_id": "1"}),
            "attributes.ankusa_id: the name is reserved",
        ),
        (json!({"a": ""}), "attributes.a: SQS rejects an empty value"),
        (json!(["a"]), "attributes: expected a table"),
    ] {
        let problems = build("message", attributes).unwrap_err().to_string();
        assert!(problems.starts_with(expected), "{problems}");
    }
}
