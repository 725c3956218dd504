//! Tests that the records of one source are in flight together and are stored in order.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::{Envelope, Sink as _};
use futures_util::FutureExt as _;
use rdkafka::Message as _;
use serde_json::{Value, json};
use sink_testkit::backlog::{Backlog, Rates};
use tokio::task::JoinSet;

use crate::support::{Cluster, ctx, envelope_of};

fn hooks(count: usize) -> Vec<Envelope> {
    (0..count).map(|_| envelope_of("x".repeat(1024))).collect()
}

fn assert_stored_in_order(cluster: &Cluster, hooks: &[Envelope]) {
    for (record, hook) in cluster.stored(hooks.len()).iter().zip(hooks) {
        let message: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
        let offset = record.offset();
        assert_eq!(message["id"], hook.id().to_string(), "offset {offset}");
    }
}

#[tokio::test]
async fn the_dispatcher_enqueues_many_records_before_the_first_ack() {
    let hooks = hooks(32);
    let cluster = Cluster::start(1);
    // Sent one at a time, the records would linger for longer than the test waits.
    let properties = json!({"batch.num.messages": hooks.len(), "linger.ms": 10_000});
    let sink = cluster.built(&json!({"timeout_ms": 60_000, "properties": properties}));
    let backlog = Backlog::start("github", sink);
    backlog.push(&hooks);
    backlog.delivered().await;
    assert_stored_in_order(&cluster, &hooks);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_first_poll_fixes_the_order_across_tasks() {
    let hooks = hooks(500);
    let cluster = Cluster::start(1);
    let sink = Arc::new(cluster.sink(&json!({"timeout_ms": 60_000})));
    let mut deliveries = Vec::new();
    for hook in hooks.clone() {
        let sink = Arc::clone(&sink);
        let delivery = async move { sink.deliver(&hook, &ctx()).await }.shared();
        delivery.clone().now_or_never();
        // Exhausts the cooperative budget, as a busy caller does.
        tokio::task::consume_budget().now_or_never();
        deliveries.push(delivery);
    }
    let tasks: JoinSet<_> = deliveries.into_iter().rev().collect();
    for result in tasks.join_all().await {
        result.unwrap();
    }
    assert_stored_in_order(&cluster, &hooks);
}

/// The stalled future stands in for a task on an idle runtime, which is not polled either.
#[tokio::test]
async fn a_delivery_that_is_no_longer_polled_keeps_its_position_and_blocks_no_other() {
    let (hooks, ctx) = (hooks(2), ctx());
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({"timeout_ms": 20_000}));
    let mut stalled = sink.deliver(&hooks[0], &ctx);
    (&mut stalled).now_or_never();
    sink.deliver(&hooks[1], &ctx).await.unwrap();
    assert_stored_in_order(&cluster, &hooks);
}

/// With `--nocapture`, prints the measured rates.
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_stored_in_order_at_20_ms_of_latency() {
    // The mock cluster retains 5 MiB per partition.
    let hooks = hooks(2_000);
    let cluster = Cluster::start(1);
    let set_latency = |rtt| cluster.mock.broker_round_trip_time(1, rtt).unwrap();
    set_latency(Duration::from_millis(20));
    let sink = cluster.built(&json!({"timeout_ms": 60_000}));
    println!("{}", Rates::measure(sink, &hooks).await);
    set_latency(Duration::ZERO);
    assert_stored_in_order(&cluster, &hooks);
}
