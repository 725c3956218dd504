//! Retries in place: a key's order, blocked partitions, and the copies of release 0.1.9.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerSettings, Received, Source as _, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Message as _};
use serde_json::json;
use sink_kafka::{KafkaSource, SourceOptions};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::consuming::{STEP_TIMEOUT, max, next, put, take};
use crate::rejections::{source, until_committed};
use crate::support::{Cluster, TOPIC};

const DELAY: Duration = Duration::from_millis(20);

fn consumer() -> Consumer {
    Consumer::new(ConsumerSettings::default()).retry_pause(DELAY)
}

/// The deliveries that a handler has seen.
#[derive(Clone, Default)]
struct Seen(watch::Sender<Vec<Received>>);

impl Seen {
    fn add(&self, received: Received) {
        self.0.send_modify(|all| all.push(received));
    }

    async fn has(&self, count: usize) {
        let mut all = self.0.subscribe();
        let filled = timeout(STEP_TIMEOUT, all.wait_for(|it| it.len() >= count));
        filled.await.unwrap().unwrap();
    }

    /// Returns the numbers in the bodies, by key.
    fn by_key(&self) -> BTreeMap<Vec<u8>, Vec<u32>> {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for received in &*self.0.borrow() {
            let key = received.key().unwrap().to_vec();
            keys.entry(key).or_default().push(received.json().unwrap());
        }
        keys
    }
}

/// Stores a record for each number, which is its body.
fn put_numbers(cluster: &Cluster, numbers: std::ops::Range<u32>, key: impl Fn(u32) -> Vec<u8>) {
    let all = Vec::from_iter(numbers.map(|it| (key(it), it.to_string())));
    let records = Vec::from_iter(all.iter().map(|(key, body)| (&key[..], body.as_bytes())));
    put(cluster, &records, &[]);
}

#[tokio::test]
async fn a_key_waits_for_its_failing_record_and_the_topic_gets_no_copy() {
    // The failures of the first record; then the handled records, and the dead letters.
    for (failures, expected, dead) in [
        (1, &[0, 0, 1, 2][..], &[][..]),
        (u32::MAX, &[0, 0, 0, 1, 2], &[b"0"]),
    ] {
        let (cluster, seen) = (Cluster::start(1), Seen::default());
        cluster.mock.create_topic("dead", 1, 1).unwrap();
        put_numbers(&cluster, 0..3, |_| b"k".into());
        let calls = seen.clone();
        let handler = async move |received: Received| {
            let fails = received.body() == "0" && received.redelivery_count() <= Some(failures);
            calls.add(received);
            if fails {
                Err("a bad record".into())
            } else {
                Ok(())
            }
        };

        let queue = source(&cluster, json!({"max_attempts": 3, "dead_letter": "dead"}));
        let running = consumer().run_until(queue, handler, seen.has(expected.len()));
        running.await.unwrap();

        assert_eq!(seen.by_key()[&b"k"[..]], expected);
        until_committed(&cluster, 3).await;
        cluster.stored(3);
        let letters = cluster.records("dead");
        assert_eq!(
            Vec::from_iter(letters.iter().map(|it| it.payload().unwrap())),
            dead
        );
    }
}

#[tokio::test]
async fn a_record_without_a_limit_stops_at_most_its_partition_until_it_succeeds() {
    // The keys `a` and `b` share a partition, and `d` has the other. A backlog of 2,000 records
    // exceeds the buffer many times, so the source must stop reading before it reaches `b`.
    for (backlog, continuing) in [(3, &[b"b", b"d"][..]), (2_000, &[b"d"])] {
        let (cluster, seen) = (Cluster::start(2), Seen::default());
        put_numbers(&cluster, 0..backlog, |_| b"a".into());
        let is_broken = Arc::new(AtomicBool::new(true));
        let (handled, fails) = (seen.clone(), Arc::clone(&is_broken));
        let handler = async move |received: Received| {
            if received.body() == "0" && fails.load(Ordering::Relaxed) {
                return Err("a bad record".into());
            }
            handled.add(received);
            Ok(())
        };
        let consumer = consumer();
        let mut health = consumer.health();
        let mut reaches = async |state| {
            let reached = timeout(STEP_TIMEOUT, health.wait_for(|it| *it == state));
            reached.await.unwrap().unwrap();
        };

        let stop = async {
            reaches(ConsumerHealth::PartitionBlocked).await;
            put(&cluster, &[(b"b", b"1"), (b"d", b"1")], &[]);
            seen.has(continuing.len()).await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(Vec::from_iter(seen.by_key().into_keys()), continuing);
            reaches(ConsumerHealth::PartitionBlocked).await;

            is_broken.store(false, Ordering::Relaxed);
            seen.has(backlog as usize + 2).await;
            reaches(ConsumerHealth::Ok).await;
        };
        let options = json!({"properties": {"queued.max.messages.kbytes": 16}});
        let running = consumer.run_until(source(&cluster, options), handler, stop);
        running.await.unwrap();

        assert_eq!(seen.by_key()[&b"a"[..]], Vec::from_iter(0..backlog));
    }
}

#[tokio::test]
async fn the_old_records_of_a_key_that_always_fails_get_one_attempt_while_others_succeed() {
    // The failing key's records exceed the buffer many times, so their partition pauses.
    let (cluster, seen) = (Cluster::start(1), Seen::default());
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let key = |number: u32| vec![b'a' + (number % 2) as u8];
    put_numbers(&cluster, 0..400, key);
    let calls = seen.clone();
    let handler = async move |received: Received| {
        let fails = received.group() == Some("a");
        calls.add(received);
        match fails {
            true => Err("a bad record".into()),
            false => Ok(()),
        }
    };
    let consumer = consumer().with_breaker();
    let mut health = consumer.health();

    let stop = async {
        let blocked = health.wait_for(|it| *it == ConsumerHealth::PartitionBlocked);
        timeout(STEP_TIMEOUT, blocked).await.unwrap().unwrap();
        seen.has(402).await;
    };
    let mut options = json!({"max_attempts": 3, "dead_letter": "dead"});
    options["properties"] = json!({"queued.max.messages.kbytes": 1});
    let running = consumer.run_until(source(&cluster, options), handler, stop);
    let report = running.await.unwrap();

    let failed = [0, 0].into_iter().chain((0..400).step_by(2));
    assert_eq!(seen.by_key()[&key(0)], Vec::from_iter(failed));
    assert_eq!((report.acked, report.dead_lettered), (200, 200));
    cluster.stored_in("dead", 200);
}

#[tokio::test]
async fn thousands_of_small_records_can_wait_for_their_retries() {
    let (cluster, seen) = (Cluster::start(1), Seen::default());
    put_numbers(&cluster, 0..6_000, |number| number.to_be_bytes().into());
    let handled = seen.clone();
    let handler = async move |received: Received| {
        if received.json::<u32>()?.is_multiple_of(4) {
            return Err("a bad record".into());
        }
        handled.add(received);
        Ok(())
    };

    let consumer = consumer().retry_pause(Duration::from_secs(800));
    let running = consumer.run_until(source(&cluster, json!({})), handler, seen.has(4_500));
    assert_eq!(running.await.unwrap().acked, 4_500);
}

#[tokio::test]
async fn binary_keys_arrive_exactly_and_keep_their_order_through_failures() {
    // None of these is UTF-8, and a lossy conversion makes them all equal.
    let key = |number: u32| vec![0x80 + (number % 100) as u8, 0];
    let (cluster, seen) = (Cluster::start(3), Seen::default());
    put_numbers(&cluster, 0..500, key);
    let handled = seen.clone();
    let handler = async move |received: Received| {
        let number: u32 = received.json().unwrap();
        if received.redelivery_count() <= Some(number % 3) {
            return Err("a bad record".into());
        }
        handled.add(received);
        Ok(())
    };

    let running = consumer().run_until(source(&cluster, json!({})), handler, seen.has(500));
    running.await.unwrap();

    let expected = (0..100).map(|it| (key(it), Vec::from_iter((it..500).step_by(100))));
    assert_eq!(seen.by_key(), expected.collect());
}

#[tokio::test]
async fn a_missing_key_or_value_differs_from_an_empty_one_in_every_attempt() {
    let rows = [
        (Some("deleted"), None),
        (Some("empty"), Some("")),
        (Some(""), Some("empty key")),
        (None, Some("no key")),
    ];
    let cluster = Cluster::start(1);
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", cluster.mock.bootstrap_servers())
        .create()
        .unwrap();
    for (key, payload) in rows {
        let mut record = BaseRecord::to(TOPIC);
        (record.key, record.payload) = (key, payload);
        producer.send(record).unwrap();
    }
    producer.flush(STEP_TIMEOUT).unwrap();

    let subscription = source(&cluster, json!({})).open().await.unwrap();
    for _attempt in 0..2 {
        for (delivery, row) in take(&*subscription, rows.len()).await.into_iter().zip(rows) {
            let received = delivery.received();
            let body = str::from_utf8(received.body()).unwrap();
            assert_eq!(
                (received.group(), (!received.is_tombstone()).then_some(body)),
                row
            );
            delivery.retry().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_copy_that_release_0_1_9_stored_keeps_its_count_delay_and_group() {
    let (cluster, clock) = (Cluster::start(1), HostServices::new());
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let options = json!({"max_attempts": 4, "dead_letter": "dead"});
    let subscription = source(&cluster, options).open().await.unwrap();
    put(&cluster, &[(b"k", b"joined")], &[]);
    next(&*subscription).await.ack().await.unwrap();

    let not_before = clock.unix_ms() + 2_000;
    let delayed = format!("count=3;not_before={not_before};group=workers");
    for (body, mark) in [("foreign", "count=2;group=clerks"), ("own", &delayed)] {
        put(
            &cluster,
            &[(b"k", body.as_bytes())],
            &[("dispatch_redelivery", mark)],
        );
    }

    for count in [3, 4] {
        let copy = next(&*subscription).await;
        assert!(clock.unix_ms() >= not_before);
        assert_eq!(copy.received().body(), "own");
        assert_eq!(copy.received().redelivery_count(), Some(count));
        copy.retry().await.unwrap();
    }
    until_committed(&cluster, 3).await;
    cluster.stored(3);
    cluster.stored_in("dead", 1);
}

#[tokio::test]
async fn a_waiting_receive_gets_the_records_of_a_key_that_continues() {
    let cluster = Cluster::start(1);
    // Two records stay in flight, so neither a commit nor a refill wakes the receive.
    put(
        &cluster,
        &[(b"slow", b"0"), (b"k", b"1"), (b"slower", b"2")],
        &[],
    );
    let mut options = SourceOptions::new([cluster.mock.bootstrap_servers()], TOPIC, "workers");
    options.wait_ms = Some(60_000);
    let source = KafkaSource::new(&options, &HostServices::new()).unwrap();
    let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
    subscription.limit_unsettled(max(20));
    let mut held = take(&*subscription, 3).await;
    held.remove(1).retry_after(DELAY).await.unwrap();
    let retried = next(&*subscription).await;
    put(&cluster, &[(b"k", b"3")], &[]);

    let acking = async {
        sleep(Duration::from_secs(1)).await;
        retried.ack().await.unwrap();
    };
    let (parked, ()) = tokio::join!(next(&*subscription), acking);
    assert_eq!(parked.received().body(), "3");
}
