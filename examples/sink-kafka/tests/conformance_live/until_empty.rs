//! Tests when a `Consumer` with `until_empty` ends, on topics that the mock cluster cannot model.

use std::future::ready;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerSettings, Observer, Received, Settlement, Stop,
};
use libtest_mimic::Trial;
use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::message::Message as _;
use rdkafka::producer::{FutureProducer, Producer as _};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::listener::Listener;
use crate::topic::{TIMEOUT, Topic};
use crate::topics::Topics;
use crate::wait::{HANG_TIMEOUT, until};

/// In bytes per second. A broker allows ten seconds' worth at once.
const QUOTA: f64 = 100_000.0;
const COMPACT_EAGERLY: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("segment.ms", "1"),
    ("min.cleanable.dirty.ratio", "0"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Input {
    Quota,
    EmptiedByRetention,
    /// One is committed, one is aborted, and the last stays open.
    Transactions,
    Compaction,
    NoPartition,
    /// Another group keeps retrying, so no fetch finds the partition at its end.
    EndlessForeignCopies,
}

/// Returns no test for brokers other than those of `scripts/with_kafka.sh`, because the rows set a
/// quota and need its log cleaner.
pub(crate) fn trials(topics: &Arc<Topics>, secure: Option<&Listener>) -> Vec<Trial> {
    let rows = [
        (Input::Quota, 150),
        (Input::EmptiedByRetention, 0),
        (Input::Transactions, 10),
        (Input::Compaction, 10),
        (Input::NoPartition, 0),
        (Input::EndlessForeignCopies, 10),
    ];

    let trial = |(input, expected)| {
        let topics = Arc::clone(topics);
        Trial::test(
            format!("until_empty::{input:?}").to_lowercase(),
            move || {
                assert_eq!(run(topics, input), (expected, true));
                Ok(())
            },
        )
    };
    secure.map_or_else(Vec::new, |_| rows.map(trial).into())
}

#[derive(Default)]
struct HealthLog(Mutex<Vec<ConsumerHealth>>);

impl Observer for HealthLog {
    fn health_changed(&self, health: ConsumerHealth) {
        self.0.lock().unwrap().push(health);
    }
}

/// Returns the number of acknowledged records, and whether the consumer was healthy throughout.
#[tokio::main(worker_threads = 1)]
async fn run(topics: Arc<Topics>, input: Input) -> (u64, bool) {
    let config = match input {
        Input::Compaction => COMPACT_EAGERLY,
        _ => &[],
    };
    let topic = Topic::create(Arc::clone(&topics), config);
    let mut options = json!({"properties": {"client.id": topic.name}});

    let (mut _open_transaction, mut _owner) = (None, None);
    match input {
        Input::Quota => {
            limit_fetches(topics.brokers(), &topic.name);
            topic.put(0..150, &"x".repeat(10_000), None).await;
        }
        Input::EmptiedByRetention => {
            topic.put(0..10, "{}", None).await;
            topic.delete_before(10).await;
        }
        Input::Transactions => _open_transaction = Some(run_transactions(&topic).await),
        Input::Compaction => put_compacted(&topic).await,
        Input::EndlessForeignCopies => {
            options["properties"]["fetch.wait.max.ms"] = 5_000.into();
            topic.put(0..10, "{}", None).await;
        }
        Input::NoPartition => {
            topic.put(0..10, "{}", None).await;
            let owner = topic.source(options.clone()).open().await.unwrap();
            until("a record", async || {
                let received = owner.receive(NonZeroUsize::MIN).await;
                received.is_ok_and(|it| !it.is_empty())
            })
            .await;
            _owner = Some(owner);
        }
    }

    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let log = Arc::new(HealthLog::default());
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&log) as _);
    let subscription = topic.source(options).open().await.unwrap();
    let handler = |_: Received| ready(Settlement::Ack);
    let running = consumer.run(subscription, handler, Stop::new());
    let report = tokio::select! {
        report = timeout(HANG_TIMEOUT, running) => report.unwrap(),
        never = put_foreign_copies(&topic), if input == Input::EndlessForeignCopies => never,
    };

    let health = log.0.lock().unwrap();
    let is_healthy = *health == [ConsumerHealth::Ok, ConsumerHealth::NotConsuming];
    if !is_healthy {
        println!("{input:?}: {health:?}");
    }
    (report.acked, is_healthy)
}

async fn put_foreign_copies(topic: &Topic) -> ! {
    let (producer, mark) = (topic.client().create().unwrap(), "count=2;group=clerks");
    loop {
        topic.put_with(&producer, 0..1, "{}", Some(mark)).await;
        sleep(Duration::from_millis(20)).await;
    }
}

async fn run_transactions(topic: &Topic) -> FutureProducer {
    let mut config = topic.client();
    config
        .set("transactional.id", &topic.name)
        .set("transaction.timeout.ms", "600000");
    let producer: FutureProducer = config.create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    let begin = async || {
        producer.begin_transaction().unwrap();
        topic.put_with(&producer, 0..10, "{}", None).await;
    };

    begin().await;
    producer.commit_transaction(TIMEOUT).unwrap();
    begin().await;
    producer.abort_transaction(TIMEOUT).unwrap();
    begin().await;

    producer
}

/// Leaves ten records, behind a gap in the offsets.
async fn put_compacted(topic: &Topic) {
    // The cleaner leaves the newest segment alone, so each call begins another.
    for keys in [0..9, 0..9, 9..10] {
        topic.put(keys, "{}", None).await;
    }

    let mut start = TopicPartitionList::new();
    let added = start.add_partition_offset(&topic.name, 0, Offset::Beginning);
    added.unwrap();
    until("the topic is compacted", async || {
        let reader: StreamConsumer = topic.client().set("group.id", "owner").create().unwrap();
        reader.assign(&start).unwrap();
        reader.recv().await.unwrap().offset() == 9
    })
    .await;
}

/// Sets `consumer_byte_rate` with an `AlterClientQuotas` request, which the crate `rdkafka` lacks.
fn limit_fetches(broker: &str, client_id: &str) {
    const ALTER_CLIENT_QUOTAS: i16 = 49;
    let put_string = |request: &mut Vec<u8>, text: &str| {
        request.put_i16(text.len().try_into().unwrap());
        request.put_slice(text.as_bytes());
    };

    let mut request = Vec::new();
    request.put_i16(ALTER_CLIENT_QUOTAS);
    request.put_i16(0); // The version.
    request.put_i32(0); // The correlation id.
    put_string(&mut request, "test");
    request.put_i32(1); // The number of entries.
    request.put_i32(1); // The number of the entity's parts.
    put_string(&mut request, "client-id");
    put_string(&mut request, client_id);
    request.put_i32(1); // The number of quotas.
    put_string(&mut request, "consumer_byte_rate");
    request.put_f64(QUOTA);
    request.extend([0, 0]); // Neither a removal nor a dry run.

    let mut stream = TcpStream::connect(broker).unwrap();
    let size = u32::try_from(request.len()).unwrap();
    stream.write_all(&size.to_be_bytes()).unwrap();
    stream.write_all(&request).unwrap();

    // The error code follows the size, correlation id, throttle time and number of results.
    let mut response = [0; 18];
    stream.read_exact(&mut response).unwrap();
    assert_eq!((&response[16..]).get_i16(), 0, "AlterClientQuotas failed");
}
