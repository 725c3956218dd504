//! Mock or real brokers, and a client that reads their records. The mock cluster and the client run
//! on a dedicated thread, because their calls block.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, Headers as _, Message as _, OwnedHeaders, OwnedMessage};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use sink_testkit::conformance::{FixtureError, StoredMessage};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::topics::Topics;

/// The timeout for each request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Command = Box<dyn FnOnce(&mut State) + Send>;

/// A handle to real brokers, or to one in-process broker that runs until the handle is dropped.
pub(crate) struct Brokers {
    commands: mpsc::Sender<Command>,
    address: String,
}

/// Whether the brokers are mocked or real.
enum Kind {
    Mock(MockCluster<'static, DefaultProducerContext>),
    /// Real brokers, with the topics that this run has created on them.
    Real(Arc<Topics>),
}

struct State {
    address: String,
    kind: Kind,
    consumer: BaseConsumer,
    /// The records that were already read, by topic and partition.
    read: BTreeMap<(String, i32), Vec<OwnedMessage>>,
    /// The producer, which is created when the first record is stored.
    producer: Option<BaseProducer>,
    /// The consumers that query committed offsets, by consumer group.
    members: BTreeMap<String, BaseConsumer>,
}

impl Brokers {
    /// Starts one in-process broker.
    pub(crate) async fn start() -> Result<Self, FixtureError> {
        Self::with(|| {
            let mock = MockCluster::new(1).unwrap();
            State::new(mock.bootstrap_servers(), Kind::Mock(mock))
        })
        .await
    }

    /// Connects to the real brokers that hold `topics`.
    pub(crate) async fn real(topics: Arc<Topics>) -> Result<Self, FixtureError> {
        Self::with(|| State::new(topics.brokers().to_owned(), Kind::Real(topics))).await
    }

    async fn with(make: impl FnOnce() -> State + Send + 'static) -> Result<Self, FixtureError> {
        let (commands, orders) = mpsc::channel::<Command>();
        let (started, address) = oneshot::channel();
        std::thread::Builder::new()
            .name("brokers".to_owned())
            .spawn(move || {
                let mut state = make();
                let _ = started.send(state.address.clone());
                while let Ok(order) = orders.recv() {
                    order(&mut state);
                }
            })?;
        Ok(Self {
            commands,
            address: address.await?,
        })
    }

    /// Returns the brokers' addresses as a comma-separated list of `host:port`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Result<T, FixtureError> {
        let (answer, answered) = oneshot::channel();
        let command: Command = Box::new(move |state| {
            let _ = answer.send(question(state));
        });
        self.commands
            .send(command)
            .map_err(|_| FixtureError::new("the brokers' thread ended"))?;
        Ok(answered.await?)
    }

    pub(crate) async fn create(&self, topic: &str, partitions: i32) -> Result<(), FixtureError> {
        let topic = topic.to_owned();
        self.ask(move |state| state.create(&topic, partitions))
            .await?
    }

    pub(crate) async fn delete(&self, topic: &str) -> Result<(), FixtureError> {
        let topic = topic.to_owned();
        self.ask(move |state| {
            let Kind::Real(topics) = &state.kind else {
                return Err(FixtureError::new("the mock cluster deletes no topic"));
            };
            topics.delete(&topic)?;
            // Replace the clients, because they have cached the deleted topic.
            *state = State::new(state.address.clone(), Kind::Real(Arc::clone(topics)));
            Ok(())
        })
        .await?
    }

    /// Stores records, in order.
    pub(crate) async fn put(
        &self,
        topic: &str,
        records: Vec<StoredMessage>,
    ) -> Result<(), FixtureError> {
        let topic = topic.to_owned();
        self.ask(move |state| state.put(&topic, &records)).await?
    }

    /// Returns the number of records that a consumer group has not consumed.
    pub(crate) async fn lag(&self, topic: &str, group: &str) -> Result<usize, FixtureError> {
        let (topic, group) = (topic.to_owned(), group.to_owned());
        self.ask(move |state| state.lag(&topic, &group)).await?
    }

    /// Denies all clients access to a topic of the mock cluster.
    pub(crate) fn forbid(&self, topic: &str) {
        let topic = topic.to_owned();
        let (told, heard) = mpsc::channel();
        let command: Command = Box::new(move |state| {
            if let Kind::Mock(mock) = &state.kind {
                let error = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
                mock.topic_error(&topic, error).unwrap();
            }
            let _ = told.send(());
        });
        self.commands.send(command).unwrap();
        heard.recv().unwrap();
    }

    /// Closes every connection and starts listening again. Stored records are preserved.
    pub(crate) async fn restart(&self) -> Result<(), FixtureError> {
        self.ask(|state| {
            let Kind::Mock(mock) = &state.kind else {
                return Err(FixtureError::new("real brokers are left alone"));
            };
            mock.broker_down(-1)?;
            Ok(mock.broker_up(-1)?)
        })
        .await?
    }

    /// Makes the mock cluster reject every record with this error, or accept records again.
    /// Returns `false` for real brokers.
    pub(crate) async fn reject_records(
        &self,
        error: Option<RDKafkaRespErr>,
    ) -> Result<bool, FixtureError> {
        self.ask(move |state| {
            let Kind::Mock(mock) = &state.kind else {
                return false;
            };
            mock.clear_request_errors(RDKafkaApiKey::Produce);
            if let Some(error) = error {
                mock.request_errors(RDKafkaApiKey::Produce, &[error; 10_000]);
            }
            true
        })
        .await
    }

    /// Leaves the topic's first partition without a leader for a moment, as an election does.
    /// Returns `false` for real brokers.
    pub(crate) async fn elect_leader(&self, topic: &str) -> Result<bool, FixtureError> {
        if !self.set_leader(topic, None).await? {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.set_leader(topic, Some(1)).await
    }

    async fn set_leader(&self, topic: &str, broker: Option<i32>) -> Result<bool, FixtureError> {
        let topic = topic.to_owned();
        self.ask(move |state| {
            let Kind::Mock(mock) = &state.kind else {
                return Ok(false);
            };
            mock.partition_leader(&topic, 0, broker)?;
            Ok(true)
        })
        .await?
    }

    /// Returns the names of all topics.
    pub(crate) async fn topics(&self) -> Result<Vec<String>, FixtureError> {
        let listed = self
            .ask(|state| {
                let metadata = state.consumer.fetch_metadata(None, REQUEST_TIMEOUT)?;
                let topics = metadata.topics().iter();
                Ok::<_, rdkafka::error::KafkaError>(
                    topics.map(|topic| topic.name().to_owned()).collect(),
                )
            })
            .await?;
        Ok(listed?)
    }

    /// Returns all records of a topic, in order within each partition.
    pub(crate) async fn stored(&self, topic: &str) -> Result<Vec<StoredMessage>, FixtureError> {
        if !self.topics().await?.iter().any(|known| known == topic) {
            return Ok(Vec::new());
        }
        let topic = topic.to_owned();
        let records = self.ask(move |state| state.stored(&topic)).await??;
        Ok(records.iter().map(as_stored).collect())
    }
}

fn as_stored(record: &OwnedMessage) -> StoredMessage {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let payload = record.payload().unwrap_or_default();
    let mut stored = StoredMessage::new(Bytes::copy_from_slice(payload));
    let headers = record
        .headers()
        .into_iter()
        .flat_map(|headers| headers.iter());
    stored.attributes = headers
        .map(|header| {
            let value = header.value.unwrap_or_default();
            (header.key.to_owned(), Bytes::copy_from_slice(value))
        })
        .collect();
    stored.key = record.key().map(text);
    let (topic, partition, offset) = (record.topic(), record.partition(), record.offset());
    stored.provider_id = Some(format!("{topic}/{partition}/{offset}"));
    stored.sequence = Some(offset.to_string());
    stored
}

impl State {
    fn new(address: String, kind: Kind) -> Self {
        let consumer = ClientConfig::new()
            .set("bootstrap.servers", &address)
            .set("group.id", "reader")
            .set("enable.auto.commit", "false")
            .set("fetch.wait.max.ms", "5")
            .set("reconnect.backoff.ms", "10")
            .set("reconnect.backoff.max.ms", "100")
            .create()
            .unwrap();
        Self {
            address,
            kind,
            consumer,
            read: BTreeMap::new(),
            producer: None,
            members: BTreeMap::new(),
        }
    }

    fn create(&self, topic: &str, partitions: i32) -> Result<(), FixtureError> {
        match &self.kind {
            Kind::Mock(mock) => Ok(mock.create_topic(topic, partitions, 1)?),
            Kind::Real(topics) => topics.create(topic, partitions, &[]),
        }
    }

    fn partitions(&self, topic: &str) -> Result<Vec<i32>, FixtureError> {
        let metadata = self.consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
        let topics = metadata.topics().iter();
        let partitions = topics.flat_map(|topic| topic.partitions());
        Ok(partitions.map(|partition| partition.id()).collect())
    }

    fn stored(&mut self, topic: &str) -> Result<Vec<OwnedMessage>, FixtureError> {
        let mut all = Vec::new();
        for partition in self.partitions(topic)? {
            all.extend(self.stored_in(topic, partition)?);
        }
        Ok(all)
    }

    fn stored_in(
        &mut self,
        topic: &str,
        partition: i32,
    ) -> Result<Vec<OwnedMessage>, FixtureError> {
        let known = self.read.entry((topic.to_owned(), partition)).or_default();
        let (_, end) = self
            .consumer
            .fetch_watermarks(topic, partition, REQUEST_TIMEOUT)?;
        let end = usize::try_from(end)?;
        if known.len() < end {
            let mut from = TopicPartitionList::new();
            let offset = Offset::Offset(i64::try_from(known.len())?);
            from.add_partition_offset(topic, partition, offset)?;
            self.consumer.assign(&from)?;
        }
        let begun = Instant::now();
        while known.len() < end {
            match self.consumer.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => known.push(message.detach()),
                // Retry after an error, such as a connection that a restart has closed.
                Some(Err(_)) | None if begun.elapsed() < REQUEST_TIMEOUT => {}
                Some(Err(error)) => return Err(error.into()),
                None => return Err(FixtureError::new("the brokers hand out no record")),
            }
        }
        Ok(known.clone())
    }

    fn put(&mut self, topic: &str, records: &[StoredMessage]) -> Result<(), FixtureError> {
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None => ClientConfig::new()
                .set("bootstrap.servers", &self.address)
                .set("linger.ms", "0")
                .set("reconnect.backoff.ms", "10")
                .set("reconnect.backoff.max.ms", "100")
                .create()?,
        };
        for record in records {
            let mut headers = OwnedHeaders::new();
            for (name, value) in &record.attributes {
                headers = headers.insert(Header {
                    key: name,
                    value: Some(&**value),
                });
            }
            let mut message = BaseRecord::to(topic)
                .payload(&*record.body)
                .headers(headers);
            if let Some(key) = &record.key {
                message = message.key(key.as_bytes());
            }
            producer.send(message).map_err(|(error, _)| error)?;
        }
        let flushed = producer.flush(REQUEST_TIMEOUT);
        self.producer = Some(producer);
        Ok(flushed?)
    }

    fn lag(&mut self, topic: &str, group: &str) -> Result<usize, FixtureError> {
        if !self.members.contains_key(group) {
            let member = ClientConfig::new()
                .set("bootstrap.servers", &self.address)
                .set("group.id", group)
                .set("reconnect.backoff.ms", "10")
                .set("reconnect.backoff.max.ms", "100")
                .create()?;
            self.members.insert(group.to_owned(), member);
        }
        let member = &self.members[group];
        let mut asked = TopicPartitionList::new();
        for partition in self.partitions(topic)? {
            asked.add_partition(topic, partition);
        }
        let mut lag = 0;
        for partition in member.committed_offsets(asked, REQUEST_TIMEOUT)?.elements() {
            let number = partition.partition();
            let (_, end) = self
                .consumer
                .fetch_watermarks(topic, number, REQUEST_TIMEOUT)?;
            let committed = match partition.offset() {
                Offset::Offset(offset) => offset,
                _ => 0,
            };
            lag += usize::try_from(end - committed)?;
        }
        Ok(lag)
    }
}
