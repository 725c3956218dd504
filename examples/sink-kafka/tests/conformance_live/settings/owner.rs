//! The owner of the topics, who uses plain clients.

use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewPartitions, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _, StreamConsumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, Headers as _, Message as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::Config;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The header that identifies a record, even a tombstone.
pub(super) const NAME: &str = "name";

#[derive(Clone, PartialEq)]
pub(super) struct Record {
    pub(super) name: String,
    pub(super) key: Option<String>,
    pub(super) value: Option<Vec<u8>>,
    /// `None` leaves the choice to the partitioner.
    pub(super) partition: Option<i32>,
}

impl Record {
    pub(super) fn new(name: &str, key: &str) -> Self {
        Self {
            name: name.to_owned(),
            key: Some(key.to_owned()),
            value: Some(b"{}".to_vec()),
            partition: None,
        }
    }

    pub(super) fn in_partition(name: &str, partition: i32) -> Self {
        Self {
            partition: Some(partition),
            ..Self::new(name, name)
        }
    }
}

pub(super) struct Owner {
    config: ClientConfig,
    admin: AdminClient<DefaultClientContext>,
}

impl Owner {
    pub(super) fn new(brokers: &str) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers);
        Self {
            admin: config.create().unwrap(),
            config,
        }
    }

    pub(super) async fn produce(&self, topic: &str, properties: Config, records: &[Record]) {
        let mut config = self.config.clone();
        for (name, value) in properties {
            config.set(*name, *value);
        }
        let producer: FutureProducer = config.create().unwrap();
        let is_transactional = config.get("transactional.id").is_some();
        if is_transactional {
            producer.init_transactions(TIMEOUT).unwrap();
            producer.begin_transaction().unwrap();
        }

        for record in records {
            let name = Header {
                key: NAME,
                value: Some(&record.name),
            };
            let record = FutureRecord {
                topic,
                partition: record.partition,
                payload: record.value.as_ref(),
                key: record.key.as_ref(),
                timestamp: None,
                headers: Some(OwnedHeaders::new().insert(name)),
            };
            let sent = producer.send(record, TIMEOUT).await;
            sent.map_err(|(error, _)| error).unwrap();
        }

        if is_transactional {
            producer.commit_transaction(TIMEOUT).unwrap();
        }
    }

    /// Returns all records, in order within each partition.
    pub(super) async fn read(&self, topic: &str) -> Vec<Record> {
        self.read_from(&self.beginnings(topic)).await
    }

    /// Returns the records that a new member of `group` would fetch.
    pub(super) async fn uncommitted(&self, topic: &str, group: &str) -> Vec<Record> {
        let member: BaseConsumer = self.config.clone().set("group.id", group).create().unwrap();
        let offsets = member.committed_offsets(self.beginnings(topic), TIMEOUT);
        self.read_from(&offsets.unwrap()).await
    }

    fn beginnings(&self, topic: &str) -> TopicPartitionList {
        let metadata = self.admin.inner().fetch_metadata(Some(topic), TIMEOUT);
        let mut all = TopicPartitionList::new();
        for partition in metadata.unwrap().topics()[0].partitions() {
            all.add_partition(topic, partition.id());
        }
        all.set_all_offsets(Offset::Beginning).unwrap();
        all
    }

    async fn read_from(&self, offsets: &TopicPartitionList) -> Vec<Record> {
        let mut config = self.config.clone();
        config
            .set("group.id", "owner")
            .set("auto.offset.reset", "earliest")
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("fetch.wait.max.ms", "10");
        let consumer: StreamConsumer = config.create().unwrap();
        consumer.assign(offsets).unwrap();

        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let mut unfinished = Vec::from_iter(offsets.elements().iter().map(|it| it.partition()));
        let mut records = Vec::new();
        while !unfinished.is_empty() {
            match consumer.recv().await {
                Ok(message) => {
                    let name = message.headers().unwrap().iter().find(|it| it.key == NAME);
                    records.push(Record {
                        name: text(name.unwrap().value.unwrap()),
                        key: message.key().map(text),
                        value: message.payload().map(<[u8]>::to_vec),
                        partition: Some(message.partition()),
                    });
                }
                Err(KafkaError::PartitionEOF(ended)) => unfinished.retain(|it| *it != ended),
                Err(error) => panic!("{error}"),
            }
        }
        records
    }

    /// Replaces all settings of a topic.
    pub(super) async fn configure(&self, topic: &str, settings: Config) {
        let mut config = AlterConfig::new(ResourceSpecifier::Topic(topic));
        config.entries.extend(settings.iter().copied());
        let altered = self
            .admin
            .alter_configs([&config], &AdminOptions::new())
            .await;
        altered.unwrap().remove(0).unwrap();
    }

    pub(super) async fn set_partitions(&self, topic: &str, count: usize) {
        let partitions = NewPartitions::new(topic, count);
        let created = self
            .admin
            .create_partitions([&partitions], &AdminOptions::new())
            .await;
        created.unwrap().remove(0).unwrap();
        crate::wait::until("the new partitions", async || {
            self.beginnings(topic).count() == count
        })
        .await;
    }

    pub(super) async fn delete_records(&self, topic: &str) {
        let mut ends = self.beginnings(topic);
        ends.set_all_offsets(Offset::End).unwrap();
        self.admin
            .delete_records(&ends, &AdminOptions::new())
            .await
            .unwrap();
    }
}
