//! Sends records, fails some of them, restarts the consumer, and reads as a second group.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, Received, Settlement, SourceRegistry, Stop, Subscription};
use dispatch_api::plugin::{CheckStatus, HostServices};
use dispatch_api::{DeliveryContext, Envelope, Sink as _};
use serde_json::{Value, json};
use sink_kafka::KafkaSink;
use tokio::time::{Instant, timeout};

use super::owner::{NAME, Owner, Record};
use super::{COMPACT, Change, Failing, Row};
use crate::listener::Listener;
use crate::topics::Topics;
use crate::wait::{HANG_TIMEOUT, eventually, until};

const PARTITIONS: i32 = 3;
const FAILING_RECORDS: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The delivery count of each run of the handler, by the record's name.
type Runs = BTreeMap<String, Vec<u32>>;

pub(super) fn run(row: Row, topics: &Topics, secure: Listener) {
    let services = HostServices::new();
    let topic = services.new_envelope_id().to_string();
    let dead_letter = format!("dead-{topic}");
    let options = match row.user {
        Some(user) => {
            // A broker that serves the topics has also applied these earlier changes.
            user.grant(topics.brokers(), &topic, &dead_letter);
            let mut options = secure.options(&topic, TIMEOUT);
            options["properties"]["sasl.username"] = user.name().into();
            options
        }
        None => Listener::plaintext(topics.brokers()).options(&topic, TIMEOUT),
    };
    topics.create(&topic, PARTITIONS, row.topic).unwrap();
    let size_limit = row.topic.iter().filter(|it| it.0 == "max.message.bytes");
    let config = Vec::from_iter(size_limit.chain(row.rejecting_dead_letters).copied());
    topics.create(&dead_letter, 1, &config).unwrap();

    let mut sink_options = options.clone();
    sink_options["format"] = if row.has_retry_sink { "message" } else { "raw" }.into();
    let scenario = Scenario {
        row,
        owner: Owner::new(topics.brokers()),
        sink: Arc::new(KafkaSink::from_options(&sink_options, &services).unwrap()),
        services,
        options,
        topic,
        dead_letter,
        expected: Mutex::default(),
        runs: Arc::default(),
    };

    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    tracing::subscriber::with_default(subscriber.finish(), || scenario.run());
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains(row.logs), "{log}");
}

struct Scenario {
    row: Row,
    owner: Owner,
    services: HostServices,
    options: Value,
    sink: Arc<KafkaSink>,
    /// Also the name of the first group.
    topic: String,
    dead_letter: String,
    expected: Mutex<Runs>,
    runs: Arc<Mutex<Runs>>,
}

impl Scenario {
    #[tokio::main(flavor = "current_thread")]
    async fn run(&self) {
        if self.row.starts_at_end {
            self.put_in_each_partition("history").await;
            let subscription = self.open_first_group().await;
            assert!(
                subscription
                    .receive(NonZeroUsize::MIN)
                    .await
                    .unwrap()
                    .is_empty()
            );
            subscription.close().await;
        }

        self.send(&self.first_records()).await;
        let mut originals = self.owner.read(&self.topic).await;
        self.consume_during(self.first_run()).await;
        self.check_copies(&originals).await;

        if self.row.change == Some(Change::UnreadRecordIsDeleted) {
            self.put_in_each_partition("deleted").await;
            self.owner.delete_records(&self.topic).await;
            originals.clear();
        }
        let restart = [Record::new("restart", "restart")];
        self.send(&restart).await;
        originals.extend(restart);
        self.consume_during(self.all_committed()).await;

        if self.row.topic == COMPACT {
            let newest = BTreeMap::from_iter(originals.into_iter().map(|it| (it.key.clone(), it)));
            originals = newest.into_values().collect();
            self.compact().await;
        }
        self.read_as_second_group(originals).await;
        self.check_diagnosis().await;
    }

    /// Returns the failing records. A good record with the same key follows every other one.
    fn first_records(&self) -> Vec<Record> {
        let mut random = fastrand::Rng::with_seed(1);
        let mut records = Vec::new();
        for number in 0..FAILING_RECORDS {
            let key = format!("key-{number}");
            let mut bad = Record::new(&format!("bad-{number}"), &key);
            match self.row.failing {
                Failing::Small => {}
                Failing::Keyless => bad.key = None,
                Failing::Tombstone => bad.value = None,
                Failing::Random(size) => random.fill(bad.value.insert(vec![0; size])),
                Failing::Compressible(size) => bad.value = Some(vec![0; size]),
            }

            records.push(bad);
            if number % 2 == 0 {
                records.push(Record::new(&format!("good-{number}"), &key));
            }
        }
        records
    }

    async fn first_run(&self) {
        self.all_handled().await;

        if !self.row.rejecting_dead_letters.is_empty() {
            self.send(&[Record::new("later", "key-0")]).await;
            self.all_handled().await;
            let pending = self.owner.uncommitted(&self.topic, &self.topic).await;
            let spent = pending.iter().map(|it| &it.name).filter(|it| fails(it));
            assert_eq!(BTreeSet::from_iter(spent).len(), FAILING_RECORDS);
            self.owner.configure(&self.dead_letter, &[]).await;
        }
        if self.row.change == Some(Change::PartitionIsAdded) {
            self.owner
                .set_partitions(&self.topic, PARTITIONS as usize + 1)
                .await;
            let records = [Record::in_partition("bad-added", PARTITIONS)];
            self.expect(&records);
            self.owner.produce(&self.topic, &[], &records).await;
        }

        self.all_committed().await;
    }

    fn expect(&self, records: &[Record]) {
        for Record { name, .. } in records {
            let counts = if fails(name) { vec![1, 2, 3] } else { vec![1] };
            self.expected.lock().unwrap().insert(name.clone(), counts);
        }
    }

    async fn send(&self, records: &[Record]) {
        self.expect(records);
        if let Some(properties) = self.row.producer {
            return self.owner.produce(&self.topic, properties, records).await;
        }

        let received_at = self.services.unix_ms() as i64 - self.row.age.as_millis() as i64;
        for record in records.iter().cloned() {
            let id = self.services.new_envelope_id();
            let hook = Envelope::new(id, "github", received_at, record.value.unwrap());
            let ctx = DeliveryContext::direct()
                .with_ordering_key(record.key.unwrap())
                .with_attribute(NAME, record.name);
            self.sink.deliver(&hook, &ctx).await.unwrap();
        }
    }

    /// Stores records that the first group must not receive.
    async fn put_in_each_partition(&self, name: &str) {
        let records = Vec::from_iter((0..PARTITIONS).map(|it| Record::in_partition(name, it)));
        self.owner.produce(&self.topic, &[], &records).await;
    }

    async fn open(&self, group: &str, start: &str) -> Arc<dyn Subscription> {
        let mut options = self.options.clone();
        let more = json!({
            "group": group, "start": start, "wait_ms": 200,
            "max_attempts": 3, "dead_letter": self.dead_letter,
        });
        options
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        options["properties"]["topic.metadata.refresh.interval.ms"] = 2_000.into();

        let registry = SourceRegistry::linked().unwrap();
        let mut source = registry.build("kafka", &options, &self.services).unwrap();
        if self.row.has_retry_sink {
            source.plan.out_retry = Some(Arc::clone(&self.sink) as _);
        }
        source.open().await.unwrap()
    }

    async fn open_first_group(&self) -> Arc<dyn Subscription> {
        let start = if self.row.starts_at_end {
            "latest"
        } else {
            "earliest"
        };
        self.open(&self.topic, start).await
    }

    async fn consume_during(&self, steps: impl Future<Output = ()>) {
        let runs = Arc::clone(&self.runs);
        let handler = move |received: Received| {
            let (name, count) = (name_of(&received), received.redelivery_count().unwrap());
            let settlement = if fails(&name) {
                Settlement::Retry
            } else {
                Settlement::Ack
            };
            runs.lock().unwrap().entry(name).or_default().push(count);
            ready(settlement)
        };

        let (consumer, stop) = (Consumer::default(), Stop::new());
        let consuming = consumer.run(self.open_first_group().await, handler, stop.clone());
        tokio::join!(consuming, async {
            steps.await;
            stop.by(Instant::now() + TIMEOUT);
        });
        self.all_handled().await;
    }

    /// Waits for the expected runs, and fails at once after any other.
    async fn all_handled(&self) {
        eventually(async || {
            let (runs, expected) = (self.runs.lock().unwrap(), self.expected.lock().unwrap());
            for (name, counts) in &*runs {
                let is_expected = expected.get(name).is_some_and(|it| it.starts_with(counts));
                assert!(is_expected, "{name} ran as attempts {counts:?}");
            }
            (*runs == *expected)
                .then_some(())
                .ok_or_else(|| format!("only these ran: {runs:?}"))
        })
        .await;
    }

    async fn all_committed(&self) {
        self.all_handled().await;
        let is_committed = async || {
            self.owner
                .uncommitted(&self.topic, &self.topic)
                .await
                .is_empty()
        };
        until("every record is committed", is_committed).await;
    }

    /// Checks that each failing record has one exact dead letter, and the expected copies.
    async fn check_copies(&self, originals: &[Record]) {
        let stored = self.owner.read(&self.topic).await;
        let dead_letters = self.owner.read(&self.dead_letter).await;
        let copies = if self.row.has_copies { 2 } else { 0 };

        for original in originals.iter().filter(|it| fails(&it.name)) {
            let found = stored.iter().filter(|it| *it == original).count();
            assert_eq!(found - 1, copies, "exact copies of {}", original.name);

            let letter = Record {
                partition: Some(0),
                ..original.clone()
            };
            let found = dead_letters.iter().filter(|it| **it == letter).count();
            assert_eq!(found, 1, "dead letters of {}", original.name);
        }
    }

    /// Waits until the broker has left one record per key.
    async fn compact(&self) {
        let eagerly = &[
            ("cleanup.policy", "compact"),
            ("segment.ms", "1"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        self.owner.configure(&self.topic, eagerly).await;

        until("the topic is compacted", async || {
            // The cleaner leaves the newest segment alone.
            self.put_in_each_partition("filler").await;
            let mut records = self.owner.read(&self.topic).await;
            records.retain(|it| it.name != "filler");
            BTreeSet::from_iter(records.iter().map(|it| &it.key)).len() == records.len()
        })
        .await;
    }

    async fn read_as_second_group(&self, mut missing: Vec<Record>) {
        let subscription = self
            .open(&format!("{}-second", self.topic), "earliest")
            .await;
        let reading = async {
            while !missing.is_empty() {
                for delivery in subscription.receive(NonZeroUsize::MAX).await.unwrap() {
                    assert_eq!(delivery.received().redelivery_count(), Some(1));
                    missing.retain(|it| it.name != name_of(delivery.received()));
                    delivery.ack().await.unwrap();
                }
            }
        };

        let has_read_all = timeout(HANG_TIMEOUT, reading).await.is_ok();
        assert!(has_read_all, "the second group misses {}", missing[0].name);
        subscription.close().await;
    }

    async fn check_diagnosis(&self) {
        let diagnosis = self.sink.diagnose(Instant::now() + TIMEOUT).await;
        assert!(matches!(diagnosis.status, CheckStatus::Ok), "{diagnosis:?}");
        match (self.row.discarded_by, &diagnosis.warnings[..]) {
            (None, []) => {}
            (Some(setting), [warning]) if warning.contains(setting) => {}
            (expected, found) => panic!("expected a warning of {expected:?}; found {found:?}"),
        }
    }
}

fn fails(name: &str) -> bool {
    name.starts_with("bad")
}

fn name_of(received: &Received) -> String {
    received.attribute(NAME).unwrap().to_owned()
}
