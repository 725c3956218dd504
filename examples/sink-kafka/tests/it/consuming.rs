//! Tests `KafkaSource` on the mock cluster: retry copies and partition reassignment.

use std::future::ready;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerSettings, Delivery, Observer, Received, SettleError,
    Settlement, Source as _, SourceExt as _, Stop, Subscription, SubscriptionPlan,
};
use dispatch_api::message::{
    Content, DEFAULT_INLINE_MAX_BYTES, HeaderField, HeaderForwarding, Message,
};
use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, DrainReport, Envelope, Guarantees, Receipt, Sink, SinkError};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::{Header, Message as _, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;
use sink_kafka::{KafkaSink, KafkaSource, Property, SourceOptions};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Cluster, TOPIC, ctx, envelope_of};

/// The timeout of a test step. It allows for joining a group, which takes seconds on the mock
/// cluster.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a source that consumes [`TOPIC`] in `group`, with the additional properties `more`.
pub(crate) fn source(cluster: &Cluster, group: &str, more: &[(&str, i64)]) -> KafkaSource {
    let services = HostServices::new().with_claim_check(Arc::new(LargeBody));
    let brokers = cluster.mock.bootstrap_servers();
    let mut options = SourceOptions::new(brokers.split(','), TOPIC, group);
    options.wait_ms = Some(300);
    let usual = [
        ("session.timeout.ms", 4_000),
        ("heartbeat.interval.ms", 100),
        ("fetch.wait.max.ms", 50),
        ("reconnect.backoff.ms", 10),
        ("reconnect.backoff.max.ms", 100),
    ];
    for (name, value) in usual.iter().chain(more) {
        let value = Property::Number(*value);
        options.properties.insert((*name).to_owned(), value);
    }
    KafkaSource::new(&options, &services).unwrap()
}

/// Opens a [`source`] with an empty plan.
pub(crate) async fn open(cluster: &Cluster, more: &[(&str, i64)]) -> Arc<dyn Subscription> {
    let source = source(cluster, "workers", more);
    source.open(&SubscriptionPlan::new()).await.unwrap()
}

/// Opens a [`source`] with a sink for its retries.
async fn open_with_retries(cluster: &Cluster, group: &str) -> Arc<dyn Subscription> {
    let sink = cluster.sink(&json!({"properties": {"linger.ms": 0}}));
    let source = source(cluster, group, &[]).out_retry(Arc::new(sink));
    source.open().await.unwrap()
}

/// Stores `(key, payload)` records through a plain producer, bypassing the sink.
pub(crate) fn put(cluster: &Cluster, records: &[(&[u8], &[u8])], headers: &[(&str, &str)]) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", cluster.mock.bootstrap_servers())
        .create()
        .unwrap();
    let headers = headers
        .iter()
        .fold(OwnedHeaders::new(), |all, (key, value)| {
            let value = Some(*value);
            all.insert(Header { key, value })
        });
    for (key, payload) in records {
        let record = BaseRecord::to(TOPIC).key(*key).payload(*payload);
        let sent = producer.send(record.headers(headers.clone()));
        sent.map_err(|(error, _)| error).unwrap();
    }
    producer.flush(STEP_TIMEOUT).unwrap();
}

pub(crate) fn max(count: usize) -> NonZeroUsize {
    NonZeroUsize::new(count).unwrap()
}

/// Receives once. `NotJoined` counts as an empty result, because joining the group can be slow on a
/// busy machine.
async fn receive(subscription: &dyn Subscription, count: usize) -> Vec<Box<dyn Delivery>> {
    match subscription.receive(max(count)).await {
        Err(error) if error.code() == "NotJoined" => Vec::new(),
        received => received.unwrap(),
    }
}

/// Receives until `count` deliveries have arrived.
pub(crate) async fn take(subscription: &dyn Subscription, count: usize) -> Vec<Box<dyn Delivery>> {
    let mut taken = Vec::new();
    let taking = async {
        while taken.len() < count {
            taken.extend(receive(subscription, count - taken.len()).await);
        }
    };
    timeout(STEP_TIMEOUT, taking).await.unwrap();
    taken
}

pub(crate) async fn next(subscription: &dyn Subscription) -> Box<dyn Delivery> {
    take(subscription, 1).await.remove(0)
}

pub(crate) async fn assert_nothing_arrives(subscription: &dyn Subscription) {
    for _ in 0..3 {
        let received = subscription.receive(max(10)).await.unwrap();
        assert!(received.is_empty(), "{received:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_reaches_only_the_retrying_group_and_has_the_original_key() {
    const KEY: &[u8] = &[0xff, 0x00, 0x9c];
    let cluster = Cluster::start(1);
    let envelope = envelope_of("{}");
    let hook = Message::for_delivery(&envelope, &ctx(), DEFAULT_INLINE_MAX_BYTES).encode();
    put(&cluster, &[(KEY, hook.as_ref())], &[]);
    let workers = open_with_retries(&cluster, "workers").await;
    next(&*workers).await.retry().await.unwrap();
    let clerks = open_with_retries(&cluster, "clerks").await;
    let original = next(&*clerks).await;
    assert_eq!(original.received().redelivery_count(), Some(1));
    original.ack().await.unwrap();
    assert_nothing_arrives(&*clerks).await;
    let copy = next(&*workers).await;
    assert_eq!(copy.received().redelivery_count(), Some(2));
    copy.ack().await.unwrap();
    for record in cluster.stored(2) {
        assert_eq!(record.key(), Some(KEY));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_cannot_be_copied_is_redelivered_to_the_same_subscription() {
    let cluster = Cluster::start(1);
    put(&cluster, &[(b"quay-7", b"no message at all")], &[]);
    let subscription = open_with_retries(&cluster, "workers").await;
    let error = next(&*subscription).await.retry().await.unwrap_err();
    assert!(matches!(&error, SettleError::Refused(_)), "{error:?}");
    assert_eq!(error.code(), "NotRepeatable");
    let again = next(&*subscription).await;
    assert_eq!(&**again.received().body(), b"no message at all");
    assert_eq!(again.received().redelivery_count(), Some(1));
    again.drop_message().await.unwrap();
    assert_nothing_arrives(&*subscription).await;
    cluster.stored(1);
}

/// A claim store with one body.
#[derive(Debug)]
struct LargeBody;

impl LargeBody {
    const SIZE: usize = 70_000;
}

#[async_trait]
impl ClaimCheck for LargeBody {
    async fn check_in(&self, _: &Envelope) -> Result<ClaimRef, SinkError> {
        unreachable!("a copy has the claim of its original")
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Ok("x".repeat(Self::SIZE).into())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_has_the_claim_and_the_headers_of_its_original() {
    let cluster = Cluster::start(1);
    let claim = ClaimRef::new("acme", ClaimId::new(1_767_225_600_123, 7, 0)).unwrap();
    let private = "x-origin-verify";
    let envelope =
        envelope_of("x".repeat(LargeBody::SIZE)).with_headers([HeaderField::new(private, "v")]);
    let ctx = ctx().with_forward_headers(HeaderForwarding::Only(vec![private.to_owned()]));
    let sent = cluster.sink(&json!({}));
    let sent = sent.deliver(&envelope, &ctx.with_claim(claim)).await;
    sent.unwrap();
    let subscription = open_with_retries(&cluster, "workers").await;
    next(&*subscription).await.retry().await.unwrap();
    next(&*subscription).await.ack().await.unwrap();
    let stored = cluster.stored(2);
    assert_eq!(stored[0].payload(), stored[1].payload());
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_of_a_reassigned_partition_are_reported_as_lost() {
    let cluster = Cluster::start(2);
    let keys: Vec<String> = (0..20).map(|number| format!("quay-{number}")).collect();
    let records = keys.iter().map(|key| (key.as_bytes(), b"{}".as_slice()));
    put(&cluster, &records.collect::<Vec<_>>(), &[]);
    let first = open(&cluster, &[]).await;
    let held = take(&*first, 20).await;
    let second = open(&cluster, &[]).await;
    // Both members must poll, because a rebalance waits for every member.
    let moved = async {
        loop {
            let (mine, theirs) = tokio::join!(receive(&*first, 1), receive(&*second, 20));
            assert!(mine.is_empty());
            if !theirs.is_empty() {
                return theirs;
            }
        }
    };
    let moved = timeout(STEP_TIMEOUT, moved).await.unwrap();
    let partition = |delivery: &dyn Delivery| {
        let id = delivery.received().id().to_owned();
        id.split('/').nth(1).unwrap().to_owned()
    };
    let gone = partition(&*moved[0]);
    let (mut lost, mut kept) = (0, 0);
    for delivery in held {
        let is_gone = partition(&*delivery) == gone;
        assert_eq!(delivery.received().lease().is_lost(), is_gone);
        match delivery.ack().await {
            Err(SettleError::Lost(_)) if is_gone => lost += 1,
            Ok(()) if !is_gone => kept += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(lost > 0 && kept > 0, "{lost} lost, {kept} kept");
    for delivery in moved {
        delivery.ack().await.unwrap();
    }
}

#[tokio::test]
async fn a_committed_offset_is_used_only_for_its_own_topic() {
    let cluster = Cluster::start(1);
    put(&cluster, &[(b"a", b"0"), (b"b", b"1"), (b"c", b"2")], &[]);
    let timeout = Duration::from_secs(10);
    let mut own = String::new();
    for (group, metadata, expected) in [
        ("replaced", Some("topic_id=of-a-deleted-topic"), "0"),
        ("other-program", Some("a note"), "2"),
        ("older-release", Some(""), "2"),
        ("same-topic", None, "2"),
    ] {
        let admin: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", cluster.mock.bootstrap_servers())
            .set("group.id", group)
            .create()
            .unwrap();
        let mut offsets = TopicPartitionList::new();
        let mut offset = offsets.add_partition(TOPIC, 0);
        offset.set_offset(Offset::Offset(2)).unwrap();
        offset.set_metadata(metadata.unwrap_or(&own));
        admin.commit(&offsets, CommitMode::Sync).unwrap();

        let source = source(&cluster, group, &[]);
        let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
        let delivery = next(&*subscription).await;
        assert_eq!(delivery.received().body(), expected, "{group}");
        delivery.ack().await.unwrap();
        let committed = admin.committed_offsets(offsets, timeout).unwrap();
        own = committed.elements()[0].metadata().to_owned();
        assert!(
            own.starts_with("topic_id=") && !own.contains("deleted"),
            "{own}"
        );
    }
}

/// A consumer treats a pending delivery that has the id of a retried one as the start of a
/// redelivered sequence. If a copy had its original's id, the records after the copy would overtake
/// those before it.
#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_key_keep_their_order_around_a_copy() {
    let cluster = Cluster::start(1);
    let hook = |body| {
        let envelope = envelope_of(body);
        Message::for_delivery(&envelope, &ctx(), DEFAULT_INLINE_MAX_BYTES).encode()
    };
    let (first, second) = (hook("first"), hook("second"));
    put(
        &cluster,
        &[(b"k", first.as_ref()), (b"k", second.as_ref())],
        &[],
    );
    let retries = SlowRetries {
        sink: cluster.sink(&json!({"properties": {"linger.ms": 0}})),
    };
    let source = source(&cluster, "workers", &[]).out_retry(Arc::new(retries));
    let (handled, mut bodies) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |received: Received| {
        let Content::Inline(body) = received.message().unwrap().content.clone() else {
            unreachable!("the bodies are small");
        };
        let fails = body == "first" && received.redelivery_count() == Some(1);
        handled.send(body).unwrap();
        ready(if fails {
            Settlement::RetryAfter(Duration::ZERO)
        } else {
            Settlement::Ack
        })
    };
    let consumer = Consumer::new(ConsumerSettings::default());
    let running = consumer.run(source.open().await.unwrap(), handler, Stop::new());
    let watching = async {
        for expected in ["first", "second", "first", "third"] {
            assert_eq!(bodies.recv().await.unwrap(), expected);
        }
    };
    tokio::select! {
        report = running => panic!("{report:?}"),
        watched = timeout(STEP_TIMEOUT, watching) => watched.unwrap(),
    }
}

/// A retry sink that stores another record after each copy, and confirms the copy only once the
/// consumer has had time to receive both.
#[derive(Debug)]
struct SlowRetries {
    sink: KafkaSink,
}

#[async_trait]
impl Sink for SlowRetries {
    async fn deliver(
        &self,
        copy: &Envelope,
        copy_ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let receipt = self.sink.deliver(copy, copy_ctx).await?;
        let same_key = ctx().with_ordering_key("k");
        self.sink.deliver(&envelope_of("third"), &same_key).await?;
        sleep(Duration::from_secs(1)).await;
        Ok(receipt)
    }

    fn guarantees(&self) -> Guarantees {
        self.sink.guarantees()
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.sink.drain(deadline).await
    }
}

#[derive(Default)]
struct BreakerWatch(AtomicBool);

impl Observer for BreakerWatch {
    fn health_changed(&self, health: ConsumerHealth) {
        self.0
            .fetch_or(health == ConsumerHealth::BreakerOpen, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copies_of_one_bad_record_do_not_open_the_breaker() {
    let cluster = Cluster::start(1);
    let hook = envelope_of("{}");
    let hook = Message::for_delivery(&hook, &ctx(), DEFAULT_INLINE_MAX_BYTES).encode();
    put(&cluster, &[(b"k", hook.as_ref())], &[]);
    let (handled, mut counts) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |received: Received| {
        handled.send(received.redelivery_count()).unwrap();
        ready(Settlement::RetryAfter(Duration::ZERO))
    };
    let watch = Arc::new(BreakerWatch::default());
    let consumer = Consumer::new(ConsumerSettings::default().with_breaker())
        .with_observer(Arc::clone(&watch) as _);
    let subscription = open_with_retries(&cluster, "workers").await;
    let watching = async { while counts.recv().await.unwrap() != Some(7) {} };
    tokio::select! {
        report = consumer.run(subscription, handler, Stop::new()) => panic!("{report:?}"),
        watched = timeout(STEP_TIMEOUT, watching) => watched.unwrap(),
    }
    assert!(!watch.0.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_breaker_does_not_delay_a_good_record_behind_bad_ones_of_its_key() {
    let cluster = Cluster::start(1);
    let hook = envelope_of("{}");
    let hook = Message::for_delivery(&hook, &ctx(), DEFAULT_INLINE_MAX_BYTES).encode();
    put(&cluster, &[(&b"k"[..], hook.as_bytes()); 20], &[]);
    put(&cluster, &[(b"k", b"good")], &[]);
    let stop = Stop::new();
    let stopping = stop.clone();
    let handler = move |received: Received| {
        if received.body() != "good" {
            return ready(Settlement::RetryAfter(Duration::from_secs(600)));
        }
        stopping.by(Instant::now() + STEP_TIMEOUT);
        ready(Settlement::Ack)
    };
    let consumer = Consumer::new(ConsumerSettings::default().with_breaker());
    let running = consumer.run(open_with_retries(&cluster, "workers").await, handler, stop);
    let report = timeout(2 * STEP_TIMEOUT, running).await.unwrap();
    assert_eq!((report.acked, report.retried), (1, 20));
}
