//! The metrics of sources.

use dispatch_api::consume::SourceMeter;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

#[test]
fn receives_and_settlements_are_counted_under_their_source_and_code() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    metrics::with_local_recorder(&recorder, || {
        let meter = SourceMeter::new("nats", "HOOKS", "worker");
        meter.received(2, "");
        meter.receive_failed("Timeout");
        meter.settled("ack", "");
        meter.dead_lettered("");
        meter.count("lost_holds", &[]);
    });
    let mut counted = Vec::new();
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let labels = key.key().labels().map(|label| label.value());
        let labels = labels.collect::<Vec<_>>().join(" ");
        counted.push((format!("{} {labels}", key.key().name()), value));
    }
    counted.sort_by(|(one, _), (other, _)| one.cmp(other));
    let expected = [
        ("ankusa_nats_dead_letters_total  HOOKS worker", 1),
        ("ankusa_nats_lost_holds_total HOOKS worker", 1),
        ("ankusa_nats_receive_errors_total Timeout HOOKS worker", 1),
        ("ankusa_nats_settlements_total ack  HOOKS worker", 1),
        (
            "messaging_client_consumed_messages_total nats receive  HOOKS worker",
            2,
        ),
    ];
    let expected = expected.map(|(key, count)| (key.to_owned(), DebugValue::Counter(count)));
    assert_eq!(counted, expected);
}
