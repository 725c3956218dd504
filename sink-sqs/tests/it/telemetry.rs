//! The sink's metrics, as listed in `src/metrics.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatch_api::{Outgoing, Sender, Sink as _};
use futures_util::future::join_all;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use sink_testkit::sqs::{EntryFault, Fault, Operation, SqsServer};

use crate::bench::{Bench, FIFO_QUEUE, QUEUE, attempt, config, envelope, numbered, sink_of, ten};

/// Returns the recorded metrics, keyed by `name{label=value,…}`.
pub(crate) fn seen(snapshotter: &Snapshotter) -> BTreeMap<String, DebugValue> {
    let snapshot = snapshotter.snapshot().into_vec().into_iter();
    snapshot
        .map(|(key, _, _, value)| {
            let (_, key) = key.into_parts();
            let mut labels: Vec<String> = key
                .labels()
                .filter(|label| label.key() != "messaging_system")
                .map(|label| format!("{}={}", label.key(), label.value()))
                .collect();
            labels.sort_unstable();
            (format!("{}{{{}}}", key.name(), labels.join(",")), value)
        })
        .collect()
}

pub(crate) fn samples(value: &DebugValue) -> Vec<f64> {
    match value {
        DebugValue::Histogram(samples) => samples.iter().map(|sample| sample.0).collect(),
        other => panic!("not a histogram: {other:?}"),
    }
}

#[tokio::test]
async fn a_batch_tells_its_size_wait_reason_and_what_became_of_each_message() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let bench = Bench::with(QUEUE, |options| options.batch_max_entries = Some(2)).await;
    bench.fault(Fault::entries(|index, _| {
        (index == 1).then(|| EntryFault::failed("InternalError", false))
    }));
    let (envelope, attempt) = (envelope(), attempt(1));
    let first = bench.sink.deliver(&envelope, &attempt);
    let second = bench.sink.deliver(&envelope, &attempt);
    let (first, second) = tokio::join!(first, second);
    assert!(first.is_ok() && second.is_err());

    let seen = seen(&snapshotter);
    let batch = "queue=hooks,reason=entries";
    assert_eq!(
        samples(&seen[&format!("ankusa_sqs_batch_entries{{{batch}}}")]),
        [2.0]
    );
    let size = bench.sink.preflight(&envelope, &attempt).unwrap();
    let bytes = samples(&seen[&format!("ankusa_sqs_batch_bytes{{{batch}}}")]);
    assert_eq!(bytes, [2.0 * f64::from(u32::try_from(size).unwrap())]);
    assert!(samples(&seen[&format!("ankusa_sqs_batch_wait_seconds{{{batch}}}")])[0] < 1.0);
    let operation = "messaging_destination_name=hooks,messaging_operation_name=send_batch";
    let duration =
        format!("messaging_client_operation_duration_seconds{{error_type=,{operation}}}");
    assert_eq!(samples(&seen[&duration]).len(), 1);
    for error in ["", "InternalFailure"] {
        let sent =
            format!("messaging_client_sent_messages_total{{error_type={error},{operation}}}");
        assert_eq!(seen[&sent], DebugValue::Counter(1), "{error}");
    }
    for gauge in [
        "ankusa_sqs_unanswered_messages",
        "ankusa_sqs_requests_in_flight",
    ] {
        let gauge = &seen[&format!("{gauge}{{queue=hooks}}")];
        assert_eq!(*gauge, DebugValue::Gauge(0.0.into()), "all is answered");
    }
}

#[tokio::test]
async fn an_entry_that_a_later_one_of_its_group_overtakes_is_counted_and_retried() {
    // The queue, the group of each entry, the failing entries, whether they may be retried, and the count.
    for (queue, groups, failing, is_retryable, expected) in [
        (FIFO_QUEUE, "aaa", &[0][..], true, 1),
        (FIFO_QUEUE, "aaa", &[0, 1], true, 2),
        (FIFO_QUEUE, "aaa", &[1, 2], true, 0),
        (FIFO_QUEUE, "aaa", &[0, 1, 2], true, 0),
        (FIFO_QUEUE, "abb", &[0], true, 0),
        (FIFO_QUEUE, "aaa", &[0], false, 0),
        (QUEUE, "aaa", &[0], true, 0),
    ] {
        let recorder = DebuggingRecorder::new();
        let snapshotter = recorder.snapshotter();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let server = crate::sender::server().await;
        let code = if is_retryable {
            "InternalError"
        } else {
            "InvalidMessageContents"
        };
        let fault = move |index, _: &str| {
            failing
                .contains(&index)
                .then(|| EntryFault::failed(code, !is_retryable))
        };
        server.fault(Operation::SendMessageBatch, Fault::entries(fault));

        let sender = Sender::new(crate::sender::sink(&server, queue, |_| ()));
        let sends = groups
            .chars()
            .map(|it| sender.send(Outgoing::text("x").group(it)));
        let results = join_all(sends).await;

        let row = format!("{queue} {groups} {failing:?} {is_retryable}");
        assert_eq!(results.iter().all(Result::is_ok), is_retryable, "{row}");
        let counted = seen(&snapshotter).remove("ankusa_batch_overtaken_total{}");
        let counted = counted.unwrap_or(DebugValue::Counter(0));
        assert_eq!(counted, DebugValue::Counter(expected), "{row}");
    }
}

#[tokio::test]
async fn the_gauges_show_what_waits_and_what_is_in_flight_while_a_server_answers_nobody() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let bench = Bench::with(QUEUE, |options| options.batch_max_inflight = Some(1)).await;
    let hold = bench.server.hold(Operation::SendMessageBatch);
    let mut started: Vec<_> = ten().into_iter().map(|hook| bench.start(hook)).collect();
    hold.arrived().await;
    assert_eq!(load(&snapshotter), (10.0, 1.0));

    for number in 10..42 {
        started.push(bench.start(numbered(number)));
    }
    // The gauge counts queued messages even while no new request is sent.
    all_wait().await;
    assert_eq!(load(&snapshotter), (42.0, 1.0));
    for waiting in started.drain(40..) {
        waiting.abort();
    }
    all_wait().await;
    assert_eq!(load(&snapshotter), (40.0, 1.0));

    hold.release();
    for delivery in started {
        delivery.await.unwrap().unwrap();
    }
    all_wait().await;
    assert_eq!(load(&snapshotter), (0.0, 0.0));
}

/// Returns the gauges of pending messages and requests in flight, as set since the last snapshot.
fn load(snapshotter: &Snapshotter) -> (f64, f64) {
    let seen = seen(snapshotter);
    let gauge = |name: &str| match seen[&format!("{name}{{queue=hooks}}")] {
        DebugValue::Gauge(value) => value.0,
        ref other => panic!("not a gauge: {other:?}"),
    };
    (
        gauge("ankusa_sqs_unanswered_messages"),
        gauge("ankusa_sqs_requests_in_flight"),
    )
}

/// Yields until every task is waiting for the server.
async fn all_wait() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_message_whose_request_was_signed_again_is_counted_once() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let bench = Bench::standard().await;
    bench.server.clock().advance(Duration::from_secs(1_200));
    bench.deliver().await.unwrap();
    assert_eq!(bench.sends().len(), 2, "signed again by the server's clock");
    let labels = "messaging_destination_name=hooks,messaging_operation_name=send";
    let sent: Vec<_> = seen(&snapshotter)
        .into_iter()
        .filter(|(key, _)| key.starts_with("messaging_client_sent_messages_total"))
        .collect();
    let once = format!("messaging_client_sent_messages_total{{error_type=,{labels}}}");
    assert_eq!(sent, [(once, DebugValue::Counter(1))]);
}

#[tokio::test]
async fn queues_beyond_the_first_64_share_one_label() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (server, services) = (SqsServer::start().await.unwrap(), HostServices::new());
    for number in 0..70 {
        let mut options = config(
            &server
                .create_queue(&format!("q{number}"), [])
                .await
                .unwrap(),
        );
        options.batch_max_entries = Some(1);
        let sink = sink_of(options, &services);
        sink.deliver(&envelope(), &attempt(1)).await.unwrap();
    }
    let seen = seen(&recorder.snapshotter());
    assert!(!seen.keys().any(|key| key.contains("q64")));
    let other = "ankusa_sqs_batch_entries{queue=other,reason=entries}";
    assert_eq!(samples(&seen[other]).len(), 6);
}
