//! Tests that a topic's trouble does not fail the sends of the topics that share its producer.

use std::cell::Cell;
use std::time::Duration;

use dispatch_api::{Outcome, Sink as _};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Error};
use serde_json::json;
use sink_kafka::KafkaSink;
use tokio::time::{sleep, timeout};

use crate::host::{Host, PRODUCERS, after, check, send, store};
use crate::wait::HANG_TIMEOUT;

/// Runs `trouble` while each neighbor sends. All their records must be stored once, and in order.
async fn beside(neighbors: &[KafkaSink], trouble: impl Future<Output = ()>) {
    let is_over = Cell::new(false);
    let sending = join_all(neighbors.iter().map(async |sink| {
        let mut last = store(sink).await;
        while !is_over.get() {
            sleep(Duration::from_millis(50)).await;
            last += 1;
            assert_eq!(store(sink).await, last);
        }
    }));
    tokio::join!(sending, trouble.map(|()| is_over.set(true)));
}

#[tokio::test]
async fn no_send_fails_beside_missing_deleted_denied_and_leaderless_topics() {
    let host = Host::start(json!({"timeout_ms": 10_000})).await;
    let neighbors = host.neighbors().await;

    let mut faulty = vec![(host.sink("missing"), "UnknownTopic")];
    for (topic, error) in [
        ("deleted", Error::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART),
        (
            "denied",
            Error::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
        ),
    ] {
        let sink = host.tenant(topic).await;
        host.mock.topic_error(topic, error).unwrap();
        check(&sink).await.unwrap_err();
        faulty.push((sink, "UnknownTopic"));
    }
    // Each producer gets more stalled records than it admits at once.
    for topic in (0..40 * PRODUCERS).map(|number| format!("leaderless{number}")) {
        host.mock.create_topic(&topic, 1, 1).unwrap();
        host.mock.partition_leader(&topic, 0, None).unwrap();
        faulty.push((host.sink(&topic), "Timeout"));
    }

    let fail = join_all(faulty.iter().map(async |(sink, code)| {
        let error = send(sink).await.unwrap_err();
        assert!([*code, "QueueFull"].contains(&error.code()), "{error}");
    }));
    beside(&neighbors, fail.map(drop)).await;

    // A lookup must not have created the topic.
    assert_eq!(
        check(&faulty[0].0).await.unwrap_err().code(),
        "UnknownTopic"
    );
    host.mock.create_topic("missing", 1, 1).unwrap();
    assert_eq!(store(&faulty[0].0).await, 0);
}

#[tokio::test]
async fn a_stalled_topic_fills_only_its_own_queue_and_delays_only_its_own_drain() {
    let properties = json!({"queue.buffering.max.messages": 2});
    let host = Host::start(json!({"timeout_ms": 300_000, "properties": properties})).await;
    let neighbors = host.neighbors().await;
    let stalled = host.tenant("stalled").await;
    host.mock.partition_leader("stalled", 0, None).unwrap();
    check(&stalled).await.unwrap();

    // An abandoned record still occupies the queue.
    for _ in 0..2 {
        assert!(send(&stalled).now_or_never().is_none());
    }
    let error = send(&stalled).await.unwrap_err();
    assert_eq!(error.code(), "QueueFull");
    assert_eq!(error.outcome(), Outcome::NotStored);

    for sink in &neighbors {
        assert_eq!(tokio::join!(store(sink), store(sink)), (0, 1));
        let drained = timeout(HANG_TIMEOUT, sink.drain(after(300_000))).await;
        assert!(drained.unwrap().is_complete());
    }
}

#[tokio::test]
async fn no_send_fails_while_tenants_come_and_go() {
    let host = Host::start(json!({"timeout_ms": 20_000})).await;
    let neighbors = host.neighbors().await;

    // That many forgotten topics make each producer be replaced.
    let churn = async {
        for round in 0..8 {
            let tenants = host.tenants(&format!("{round}-"), 0..10 * PRODUCERS).await;
            join_all(tenants.iter().map(store)).await;
        }
    };
    beside(&neighbors, churn).await;
}

#[tokio::test]
async fn all_topics_of_a_producer_recover_from_its_fatal_error() {
    let host = Host::start(json!({"timeout_ms": 20_000})).await;
    let sinks = host.tenants("tenant", 0..2 * PRODUCERS).await;
    join_all(sinks.iter().map(store)).await;

    let lost = Error::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
    host.mock.request_errors(Api::Produce, &[lost]);
    let error = send(&sinks[0]).await.unwrap_err();
    assert_eq!(error.code(), "ProducerReplaced");
    assert_eq!(error.outcome(), Outcome::Unknown);

    assert_eq!(join_all(sinks.iter().map(store)).await, [1; 2 * PRODUCERS]);
}
