//! Tests when a `Consumer` with `until_empty` ends. `conformance_live` has the rows that need a real
//! broker.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerSettings, Observer, Received, Settlement, Stop, Subscription,
};
use dispatch_api::message::{DEFAULT_INLINE_MAX_BYTES, Message};
use futures_util::future::join_all;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::consuming::{max, put};
use crate::rejections::source;
use crate::support::{Cluster, ctx, envelope};
use crate::wait::{HANG_TIMEOUT, until};

const BACKLOG: usize = 200;
const FOREIGN: (&str, &str) = ("dispatch_redelivery", "count=2;group=clerks");

/// What happens besides a backlog in one of two partitions.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Input {
    SlowFetches,
    ForeignCopiesAndSlowCommits,
    LateRecord,
    Retry,
    /// The source delays this retry by itself.
    LastRetryWithoutDelay,
    LastCopyAndSlowFetches,
    PausedPartition,
    Rebalance,
    StartAtEnd,
    StopWithoutFetches,
}

#[derive(Default)]
struct HealthLog(Mutex<Vec<ConsumerHealth>>);

impl Observer for HealthLog {
    fn health_changed(&self, health: ConsumerHealth) {
        self.0.lock().unwrap().push(health);
    }
}

/// Fails fetches with an error that the client does not report. Each delays the next by 500 ms.
fn delay_fetches(cluster: &Cluster, count: usize) {
    let errors = vec![RDKafkaRespErr::RD_KAFKA_RESP_ERR_REPLICA_NOT_AVAILABLE; count];
    cluster.mock.request_errors(RDKafkaApiKey::Fetch, &errors);
}

/// Stores the backlog, and returns a subscription that has joined its group.
async fn prepare(input: Input, cluster: &Cluster) -> Arc<dyn Subscription> {
    let mut options = json!({"timeout_ms": 60_000, "properties": {}});
    match input {
        Input::SlowFetches => delay_fetches(cluster, 12),
        Input::StopWithoutFetches => delay_fetches(cluster, 10_000),
        Input::ForeignCopiesAndSlowCommits => {
            put(cluster, &[(&b"k"[..], &b"copy"[..]); 3_000], &[FOREIGN]);
        }
        Input::PausedPartition => options["properties"]["queued.max.messages.kbytes"] = 1.into(),
        Input::Rebalance => {
            options["properties"] = json!({
                "heartbeat.interval.ms": 20,
                "session.timeout.ms": 4_000,
                "partition.assignment.strategy": "range",
            });
        }
        Input::StartAtEnd => options["start"] = "latest".into(),
        Input::LateRecord
        | Input::Retry
        | Input::LastRetryWithoutDelay
        | Input::LastCopyAndSlowFetches => {}
    }
    // A retry sink copies only webhook messages.
    let hook = Message::for_delivery(&envelope(), &ctx(), DEFAULT_INLINE_MAX_BYTES).encode();
    put(cluster, &[(&b"k"[..], hook.as_bytes()); BACKLOG], &[]);

    let mut source = source(cluster, options);
    if input == Input::LastCopyAndSlowFetches {
        source.plan.out_retry = Some(Arc::new(cluster.sink(&json!({"timeout_ms": 60_000}))));
    }
    let subscription = source.open().await.unwrap();
    if input == Input::ForeignCopiesAndSlowCommits {
        let delay = Duration::from_millis(50);
        cluster.mock.broker_round_trip_time(1, delay).unwrap();
    }
    if input == Input::StopWithoutFetches {
        let has_joined = async || subscription.receive(max(1)).await.is_ok();
        until("the assignment", has_joined).await;
    }
    subscription
}

/// Returns the number of acknowledged records, and whether the consumer was healthy throughout.
async fn run(input: Input) -> (usize, bool) {
    let cluster = Cluster::start(2);
    let subscription = prepare(input, &cluster).await;

    let (acked, mut progress) = watch::channel(BTreeSet::new());
    let must_fail = Arc::new(AtomicBool::new(input == Input::Retry));
    let (are_fetches_slow, _) = watch::channel(false);
    let slow_fetches = are_fetches_slow.clone();
    let handler = move |received: Received| {
        let (acked, must_fail) = (acked.clone(), Arc::clone(&must_fail));
        let mut slow_fetches = slow_fetches.subscribe();
        async move {
            if must_fail.swap(false, Ordering::Relaxed) {
                return Settlement::RetryAfter(Duration::from_secs(1));
            }
            let is_last = acked.borrow().len() == BACKLOG - 1;
            let is_first_attempt = received.redelivery_count() == Some(1);
            if input == Input::LastRetryWithoutDelay && is_last && is_first_attempt {
                return Settlement::Retry;
            }
            if input == Input::LastCopyAndSlowFetches && is_last && !*slow_fetches.borrow() {
                drop(slow_fetches.wait_for(|it| *it).await);
                return Settlement::Retry;
            }

            acked.send_modify(|ids| _ = ids.insert(received.id().to_owned()));
            Settlement::Ack
        }
    };
    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let (log, stop) = (Arc::new(HealthLog::default()), Stop::new());
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&log) as _);

    let meanwhile = async {
        match input {
            Input::LateRecord => {
                drop(progress.wait_for(|ids| !ids.is_empty()).await);
                put(&cluster, &[(b"d", b"late")], &[]);
            }
            Input::Rebalance => {
                drop(progress.wait_for(|ids| !ids.is_empty()).await);
                let errors = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS];
                cluster
                    .mock
                    .request_errors(RDKafkaApiKey::Heartbeat, &errors);
            }
            Input::LastCopyAndSlowFetches => {
                // The pauses let the client report the end, and finish its open fetch.
                drop(progress.wait_for(|ids| ids.len() == BACKLOG - 1).await);
                sleep(Duration::from_secs(1)).await;
                delay_fetches(&cluster, 16);
                sleep(Duration::from_secs(1)).await;
                are_fetches_slow.send_replace(true);
            }
            Input::StopWithoutFetches => {
                sleep(Duration::from_secs(1)).await;
                stop.by(Instant::now() + 2 * HANG_TIMEOUT);
            }
            _ => {}
        }
        pending().await
    };
    let running = timeout(
        HANG_TIMEOUT,
        consumer.run(subscription, handler, stop.clone()),
    );
    let report = tokio::select! {
        report = running => report.unwrap_or_else(|_| unreachable!("{input:?} does not end")),
        never = meanwhile => never,
    };

    let health = log.0.lock().unwrap();
    let is_healthy = *health == [ConsumerHealth::Ok, ConsumerHealth::NotConsuming];
    let acked = progress.borrow().len();
    (acked, is_healthy && report.failed_receives == 0)
}

#[tokio::test]
async fn a_run_until_empty_handles_the_whole_backlog_stays_healthy_and_ends() {
    let rows = [
        (Input::SlowFetches, 200),
        (Input::ForeignCopiesAndSlowCommits, 200),
        (Input::LateRecord, 201),
        (Input::Retry, 200),
        (Input::LastRetryWithoutDelay, 200),
        (Input::LastCopyAndSlowFetches, 200),
        (Input::PausedPartition, 200),
        (Input::Rebalance, 200),
        (Input::StartAtEnd, 0),
        (Input::StopWithoutFetches, 0),
    ];

    let found = join_all(rows.map(async |(input, _)| (input, run(input).await))).await;

    assert_eq!(found, rows.map(|(input, acked)| (input, (acked, true))));
}
