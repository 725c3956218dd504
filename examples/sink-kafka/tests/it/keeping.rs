//! Tests that a group member retains its partitions, buffered records and errors between receives.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerHealth, Delivery, Received, Settlement, Source as _, Stop, Subscription,
    SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use sink_kafka::{KafkaSource, SourceOptions};
use tokio::time::{Instant, timeout};

use crate::consuming::{STEP_TIMEOUT, assert_nothing_arrives, max, next, open, put, take};
use crate::support::{Cluster, TOPIC};

/// A record whose content does not matter.
const RECORD: (&[u8], &[u8]) = (b"quay-7", b"{}");

/// Short timeouts, after which the group removes a member that has stopped polling.
const SHORT_TIMEOUTS: [(&str, i64); 2] = [
    ("session.timeout.ms", 6_000),
    ("max.poll.interval.ms", 6_000),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_slower_than_the_max_poll_interval_keeps_its_partitions() {
    let cluster = Cluster::start(1);
    put(&cluster, &[RECORD], &[]);
    let subscription = open(&cluster, &SHORT_TIMEOUTS).await;
    let delivery = next(&*subscription).await;
    // Sleep in real time, because a test cannot control librdkafka's clock.
    tokio::time::sleep(Duration::from_millis(7_500)).await;
    assert!(!delivery.received().lease().is_lost());
    delivery.ack().await.unwrap();
    put(&cluster, &[RECORD], &[]);
    next(&*subscription).await.ack().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_buffer_is_full_of_delayed_copies_stays_in_the_group() {
    const COPIES: usize = 1_010;
    let cluster = Cluster::start(1);
    let subscription = open(&cluster, &SHORT_TIMEOUTS).await;
    assert_nothing_arrives(&*subscription).await;
    let not_before = HostServices::new().unix_ms() + 8_000;
    let mark = format!("count=2;not_before={not_before};group=workers");
    put(
        &cluster,
        &[RECORD; COPIES],
        &[("dispatch_redelivery", &mark)],
    );
    put(&cluster, &[RECORD], &[]);
    let taken = take(&*subscription, COPIES + 1).await;
    let ids = taken
        .iter()
        .map(|delivery| delivery.received().id().to_owned());
    let came: BTreeSet<String> = ids.collect();
    let all = (0..=COPIES).map(|number| format!("{TOPIC}/0/{number}"));
    assert_eq!(came, all.collect());
    for delivery in taken {
        delivery.ack().await.unwrap();
    }
    assert_nothing_arrives(&*subscription).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_not_healthy_while_its_buffer_is_full_of_delayed_copies() {
    let cluster = Cluster::start(1);
    let mark = format!(
        "count=2;not_before={}",
        HostServices::new().unix_ms() + 3_600_000
    );
    put(
        &cluster,
        &[RECORD; 1_000],
        &[("dispatch_redelivery", &mark)],
    );

    let consumer = Consumer::default();
    let mut health = consumer.health();
    let handler = |_: Received| ready(Settlement::Ack);
    let consuming = consumer.run(open(&cluster, &[]).await, handler, Stop::new());
    let changes = async {
        for expected in [ConsumerHealth::Ok, ConsumerHealth::NotConsuming] {
            health.wait_for(|it| *it == expected).await.unwrap();
        }
    };
    tokio::select! {
        report = consuming => panic!("{report:?}"),
        changed = timeout(STEP_TIMEOUT, changes) => changed.unwrap(),
    }
}

/// A buffer that a few dozen records fill.
const SMALL_BUFFER: [(&str, i64); 1] = [("queued.max.messages.kbytes", 1)];

/// Makes the subscription withhold records until their partitions are paused.
async fn fill_buffer(subscription: &dyn Subscription) {
    subscription.limit_unsettled(max(1));
    let mut held = vec![next(subscription).await];
    for _ in 0..3 {
        held.extend(subscription.receive(max(100)).await.unwrap());
    }
    for delivery in held {
        delivery.give_back().await.unwrap();
    }
    subscription.limit_unsettled(max(usize::MAX));
}

/// Stores 300 records with distinct keys, spread over all partitions, and returns their bodies.
fn put_three_hundred(cluster: &Cluster) -> BTreeSet<String> {
    let all: BTreeSet<String> = (0..300).map(|number| format!("quay-{number}")).collect();
    let records = all.iter().map(|key| (key.as_bytes(), key.as_bytes()));
    put(cluster, &records.collect::<Vec<_>>(), &[]);
    all
}

fn body(delivery: &dyn Delivery) -> String {
    String::from_utf8(delivery.received().body().to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_that_is_repeatedly_paused_and_resumed_is_delivered_once() {
    let cluster = Cluster::start(3);
    let all = put_three_hundred(&cluster);
    let subscription = open(&cluster, &SMALL_BUFFER).await;
    let mut came = Vec::new();
    while came.len() < all.len() {
        fill_buffer(&*subscription).await;
        for delivery in take(&*subscription, 100).await {
            came.push(body(&*delivery));
            delivery.ack().await.unwrap();
        }
    }
    assert_nothing_arrives(&*subscription).await;
    came.sort();
    assert_eq!(came, all.into_iter().collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_during_an_idle_poll_is_returned_by_the_next_receive() {
    let cluster = Cluster::start(1);
    let subscription = open(&cluster, &[]).await;
    assert_nothing_arrives(&*subscription).await;
    // librdkafka reports this error only once, however many fetches are rejected.
    let rejection = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::Fetch, &[rejection]);
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let error = subscription.receive(max(1)).await.unwrap_err();
    assert_eq!(error.code(), "TopicAuthorizationFailed");
    put(&cluster, &[RECORD], &[]);
    next(&*subscription).await.ack().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_without_a_wait_is_not_empty_while_a_record_is_available() {
    let cluster = Cluster::start(1);
    put(&cluster, &[RECORD], &[]);
    let mut options = SourceOptions::new([cluster.mock.bootstrap_servers()], TOPIC, "workers");
    options.wait_ms = Some(0);
    let source = KafkaSource::new(&options, &HostServices::new()).unwrap();
    let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
    next(&*subscription).await.give_back().await.unwrap();
    // Long enough for several idle polls to compete with the receives.
    let until = Instant::now() + Duration::from_millis(2_500);
    while Instant::now() < until {
        let mut received = subscription.receive(max(1)).await.unwrap();
        let delivery = received.pop().expect("what was given back is there");
        delivery.give_back().await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_revoked_while_paused_is_consumed_when_it_is_assigned_again() {
    let cluster = Cluster::start(2);
    let all = put_three_hundred(&cluster);
    let first = open(&cluster, &SMALL_BUFFER).await;
    fill_buffer(&*first).await;
    let second = open(&cluster, &[]).await;
    drop(next(&*second).await);
    second.close().await;
    let mut came = BTreeSet::new();
    let receiving = async {
        while came.len() < all.len() {
            for delivery in first.receive(max(100)).await.unwrap() {
                came.insert(body(&*delivery));
                // The ack fails with `Lost` if the partition was being reassigned.
                let _ = delivery.ack().await;
            }
        }
    };
    let received = timeout(STEP_TIMEOUT, receiving).await;
    assert!(received.is_ok(), "{} of {} came", came.len(), all.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_is_not_empty_but_fails_while_the_brokers_stay_down() {
    let cluster = Cluster::start(1);
    let mut options = SourceOptions::new([cluster.mock.bootstrap_servers()], TOPIC, "workers");
    options.wait_ms = Some(200);
    let source = KafkaSource::new(&options, &HostServices::new()).unwrap();
    let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
    put(&cluster, &[RECORD], &[]);
    next(&*subscription).await.ack().await.unwrap();
    cluster.mock.broker_down(-1).unwrap();
    let outage = async {
        while subscription.receive(max(1)).await.is_ok() {}
        // Receives must still fail after librdkafka has reported all its queued errors.
        while subscription.receive(max(1)).await.unwrap_err().code() != "ConnectFailed" {}
    };
    timeout(STEP_TIMEOUT, outage).await.unwrap();
}
