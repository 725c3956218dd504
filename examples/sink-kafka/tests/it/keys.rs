//! A `Consumer` on a topic with few keys.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Sink as _;
use dispatch_api::consume::{Consumer, ConsumerSettings, Received};
use dispatch_api::message::Content;
use dispatch_api::routes::RateLimit;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::consuming::{STEP_TIMEOUT, put};
use crate::rejections::{source, until_committed};
use crate::support::{Cluster, ctx, envelope_of};

/// Starts a cluster whose records have the key `a`, and their numbers as bodies.
fn backlog(partitions: i32, records: u32) -> Cluster {
    let cluster = Cluster::start(partitions);
    let bodies = Vec::from_iter((0..records).map(|it| it.to_string()));
    let records = Vec::from_iter(bodies.iter().map(|it| (&b"a"[..], it.as_bytes())));
    put(&cluster, &records, &[]);
    cluster
}

/// The numbers of the records that were handled.
#[derive(Clone, Default)]
struct Table(watch::Sender<Vec<u32>>);

impl Table {
    fn insert(&self, received: &Received) -> Result<(), Box<dyn Error + Send + Sync>> {
        let number = received.json()?;
        self.0.send_modify(|rows| rows.push(number));
        Ok(())
    }

    async fn has(&self, count: usize) {
        let mut rows = self.0.subscribe();
        let filled = timeout(STEP_TIMEOUT, rows.wait_for(|it| it.len() >= count));
        filled.await.unwrap().unwrap();
    }

    fn rows(&self) -> Vec<u32> {
        self.0.borrow().clone()
    }
}

#[tokio::test]
async fn a_key_continues_while_its_commit_is_pending() {
    let (cluster, table) = (backlog(1, 10), Table::default());
    let rebalancing = RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::OffsetCommit, &[rebalancing; 10_000]);
    let queue = source(&cluster, json!({"timeout_ms": 60_000}));
    let rows = table.clone();
    let handler = async move |received| rows.insert(&received);

    let stop = async {
        table.has(10).await;
        cluster
            .mock
            .clear_request_errors(RDKafkaApiKey::OffsetCommit);
    };
    let report = Consumer::default()
        .run_until(queue, handler, stop)
        .await
        .unwrap();

    assert_eq!((table.rows(), report.acked), (Vec::from_iter(0..10), 10));
    until_committed(&cluster, 10).await;
}

#[tokio::test]
async fn a_stored_copy_releases_no_other_record() {
    let (cluster, table) = (Cluster::start(1), Table::default());
    let sink = Arc::new(cluster.sink(&json!({"timeout_ms": 60_000})));
    for number in 0..100 {
        sink.deliver(&envelope_of(number.to_string()), &ctx())
            .await
            .unwrap();
    }
    let rows = table.clone();
    let handler = async move |received: Received| {
        let Content::Inline(body) = &received.message().unwrap().content else {
            unreachable!("the bodies are small");
        };
        let number: u32 = serde_json::from_slice(body).unwrap();
        if number.is_multiple_of(20) && received.redelivery_count() == Some(1) {
            return Err("the first attempt fails".into());
        }
        rows.0.send_modify(|rows| rows.push(number));
        Ok(())
    };

    let mut queue = source(&cluster, json!({}));
    queue.plan.out_retry = Some(sink);
    let report = Consumer::default()
        .run_until(queue, handler, table.has(100))
        .await
        .unwrap();

    assert_eq!((report.received, report.given_back), (105, 0));
}

#[tokio::test]
async fn a_call_has_many_records_of_a_key_and_only_the_bad_ones_fail() {
    let (cluster, table) = (backlog(1, 500), Table::default());
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let (rows, largest) = (table.clone(), watch::Sender::new(0));
    let size = largest.clone();
    let handler = async move |all: Vec<Received>| {
        size.send_modify(|it| *it = all.len().max(*it));
        if all
            .iter()
            .any(|it| (100..120).contains(&it.json::<u32>().unwrap()))
        {
            return Err("a bad row".into());
        }
        all.iter().try_for_each(|it| rows.insert(it))
    };

    let consumer = Consumer::default()
        .many_per_key()
        .retry_pause(Duration::from_millis(10));
    let queue = source(&cluster, json!({"max_attempts": 2, "dead_letter": "dead"}));
    let report = consumer
        .run_batches_until(queue, 64, STEP_TIMEOUT, handler, table.has(480))
        .await
        .unwrap();

    assert_eq!(table.rows(), Vec::from_iter((0..100).chain(120..500)));
    assert_eq!(
        (
            report.acked,
            report.retried,
            report.dead_lettered,
            *largest.borrow()
        ),
        (480, 20, 20, 64)
    );
}

#[tokio::test]
async fn the_rate_limit_counts_every_record_of_a_call() {
    let (cluster, table) = (backlog(1, 100), Table::default());
    let (rows, largest) = (table.clone(), watch::Sender::new(0));
    let size = largest.clone();
    let handler = async move |all: Vec<Received>| {
        size.send_modify(|it| *it = all.len().max(*it));
        // Records arrive meanwhile, and wait behind their key.
        sleep(Duration::from_millis(200)).await;
        all.iter().try_for_each(|it| rows.insert(it))
    };

    let mut settings = ConsumerSettings::default();
    settings.rate_limit = RateLimit::new(200.0, 10.try_into().unwrap());
    let queue = source(&cluster, json!({}));
    Consumer::new(settings)
        .many_per_key()
        .run_batches_until(queue, 64, STEP_TIMEOUT, handler, table.has(100))
        .await
        .unwrap();

    assert_eq!(table.rows(), Vec::from_iter(0..100));
    assert!((2..=10).contains(&*largest.borrow()), "{largest:?}");
}

#[tokio::test]
async fn a_partitions_backlog_does_not_stop_another_partition() {
    const OTHER: u32 = 9_999;
    let (cluster, table) = (backlog(2, 2_000), Table::default());
    let rows = table.clone();
    let handler = async move |received: Received| {
        // The backlog stands still until the other key has been handled.
        if received.body() == "1" {
            rows.has(2).await;
        }
        rows.insert(&received)
    };
    // The backlog exceeds this buffer many times.
    let queue = source(
        &cluster,
        json!({"properties": {"queued.max.messages.kbytes": 16}}),
    );

    let stop = async {
        table.has(1).await;
        put(&cluster, &[(b"d", OTHER.to_string().as_bytes())], &[]);
        table.has(2_001).await;
    };
    Consumer::default()
        .run_until(queue, handler, stop)
        .await
        .unwrap();

    assert_eq!(
        table.rows(),
        Vec::from_iter([0, OTHER].into_iter().chain(1..2_000))
    );
}

#[tokio::test]
async fn a_consumer_whose_commits_fail_stops_and_is_unhealthy_until_one_succeeds() {
    let (cluster, table) = (backlog(1, 200), Table::default());
    crate::positions::reject_commits(&cluster, 10_000);
    let (rows, consumer) = (table.clone(), Consumer::default().concurrency(2));
    let handler = async move |received| rows.insert(&received);
    let mut health = consumer.health();

    let stop = async {
        table.has(20).await;
        let stalled = health.wait_for(|it| it.as_str() == "not_consuming");
        timeout(STEP_TIMEOUT, stalled).await.unwrap().unwrap();
        assert!(table.rows().len() <= 40);

        cluster
            .mock
            .clear_request_errors(RDKafkaApiKey::OffsetCommit);
        table.has(200).await;
        timeout(STEP_TIMEOUT, health.wait_for(|it| it.as_str() == "ok"))
            .await
            .unwrap()
            .unwrap();
    };
    consumer
        .run_until(source(&cluster, json!({})), handler, stop)
        .await
        .unwrap();

    assert_eq!(table.rows(), Vec::from_iter(0..200));
}

#[tokio::test]
async fn a_failing_commit_shows_in_the_health_and_in_the_report() {
    // Whether commits succeed again before the stop; then the acked and unsettled records.
    for (recovers, expected) in [(false, (0, 5)), (true, (5, 0))] {
        let (cluster, table) = (backlog(1, 5), Table::default());
        crate::positions::reject_commits(&cluster, 10_000);
        let (rows, consumer) = (table.clone(), Consumer::default());
        let handler = async move |received| rows.insert(&received);
        let mut health = consumer.health();
        let mut reaches = async |state| {
            let reached = health.wait_for(|it| it.as_str() == state);
            timeout(STEP_TIMEOUT, reached).await.unwrap().unwrap();
        };

        let stop = async {
            table.has(5).await;
            reaches("settlements_failing").await;
            if recovers {
                cluster
                    .mock
                    .clear_request_errors(RDKafkaApiKey::OffsetCommit);
                reaches("ok").await;
            }
        };
        let queue = source(&cluster, json!({}));
        let report = consumer.run_until(queue, handler, stop).await.unwrap();

        assert_eq!((report.acked, report.unsettled), expected, "{report:?}");
    }
}

#[tokio::test]
async fn a_lone_handler_takes_the_partitions_in_turn() {
    let (cluster, table) = (backlog(2, 2_000), Table::default());
    let rows = table.clone();
    // The backlog outlasts the test's timeout.
    let handler = async move |received: Received| {
        sleep(Duration::from_millis(50)).await;
        rows.insert(&received)
    };

    let stop = async {
        table.has(1).await;
        put(&cluster, &[(b"d", b"9999")], &[]);
        let mut rows = table.0.subscribe();
        timeout(STEP_TIMEOUT, rows.wait_for(|it| it.contains(&9_999)))
            .await
            .unwrap()
            .unwrap();
    };
    let queue = source(&cluster, json!({}));
    Consumer::default()
        .concurrency(1)
        .run_until(queue, handler, stop)
        .await
        .unwrap();

    assert!(table.rows().len() < 1_000);
}

#[tokio::test]
async fn acks_that_a_rebalance_interrupts_raise_no_alarm() {
    let (cluster, table) = (backlog(1, 10), Table::default());
    let rebalancing = RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::OffsetCommit, &[rebalancing; 10_000]);
    let properties = json!({"heartbeat.interval.ms": 20, "session.timeout.ms": 4_000, "partition.assignment.strategy": "range"});
    let queue = source(
        &cluster,
        json!({"timeout_ms": 60_000, "properties": properties}),
    );
    let (rows, consumer) = (table.clone(), Consumer::default());
    let (handler, health) = (
        async move |received| rows.insert(&received),
        consumer.health(),
    );

    let stop = async {
        table.has(10).await;
        cluster
            .mock
            .request_errors(RDKafkaApiKey::Heartbeat, &[rebalancing]);
        table.has(20).await;
        assert_eq!(health.borrow().as_str(), "ok");
        cluster
            .mock
            .clear_request_errors(RDKafkaApiKey::OffsetCommit);
    };
    let report = consumer.run_until(queue, handler, stop).await.unwrap();

    // Each record was handled under both assignments.
    assert_eq!((report.acked, report.unsettled), (20, 0), "{report:?}");
}

#[tokio::test]
async fn a_member_that_is_evicted_before_every_commit_is_unhealthy_until_one_succeeds() {
    let cluster = backlog(1, 10);
    let unknown = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::OffsetCommit, &[unknown; 10_000]);
    let properties = json!({"heartbeat.interval.ms": 20, "session.timeout.ms": 4_000});
    let queue = source(&cluster, json!({"properties": properties}));
    let (table, consumer) = (Table::default(), Consumer::default());
    let (rows, mut health) = (table.clone(), consumer.health());
    let handler = async move |received| rows.insert(&received);

    let stop = async {
        table.has(1).await;
        for state in ["ok", "not_consuming"] {
            let reached = health.wait_for(|it| it.as_str() == state);
            timeout(STEP_TIMEOUT, reached).await.unwrap().unwrap();
        }

        cluster
            .mock
            .clear_request_errors(RDKafkaApiKey::OffsetCommit);
        let recovered = health.wait_for(|it| it.as_str() == "ok");
        timeout(STEP_TIMEOUT, recovered).await.unwrap().unwrap();
    };
    consumer.run_until(queue, handler, stop).await.unwrap();
}
