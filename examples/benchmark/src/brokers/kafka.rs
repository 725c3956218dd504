//! Loops of `rdkafka`, and the topic of a trial.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::task::block_in_place;

use super::case::Workload;
use super::job::{Job, Producer, body, check_count, key};
use crate::Failure;

const PARTITIONS: i32 = 4;
const TIMEOUT: Duration = Duration::from_secs(10);

fn config(brokers: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers);
    config
}

fn consumer_config(brokers: &str, group: &str) -> ClientConfig {
    let mut config = config(brokers);
    config
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        // The default stops fetching for a second whenever the queue is full.
        .set("fetch.queue.backoff.ms", "10");
    config
}

struct Publisher {
    producer: FutureProducer,
    topic: String,
}

impl Producer for Publisher {
    async fn produce(&self, number: usize) -> Result<(), Failure> {
        let (key, body) = (key(number), body(number));
        let record = FutureRecord::to(&self.topic).key(&key).payload(&*body);
        let sent = self.producer.send(record, TIMEOUT).await;
        sent.map(drop).map_err(|(error, _)| error.into())
    }
}

pub(super) async fn send(job: &Arc<Job>) -> Result<(), Failure> {
    let producer = config(&job.addr)
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("queue.buffering.max.messages", "4096")
        .set("batch.size", "250000")
        .create()?;
    let topic = job.name.clone();
    job.send_all(Publisher { producer, topic }).await
}

/// Takes up to one record per handler, handles each key's records in order, and awaits a commit.
pub(super) async fn consume(job: &Job) -> Result<(), Failure> {
    let consumer: StreamConsumer = consumer_config(&job.addr, &job.name)
        .set("enable.auto.commit", "false")
        .set("queued.max.messages.kbytes", "16384")
        .create()?;
    consumer.subscribe(&[&job.name])?;

    let mut batches = consumer
        .stream()
        .take(job.workload.messages)
        .ready_chunks(job.workload.tasks);
    while let Some(batch) = batches.next().await {
        let records = batch.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut by_key = HashMap::<_, Vec<_>>::new();
        for record in &records {
            by_key.entry(record.key()).or_default().push(record);
        }
        let handlers = by_key.into_values().map(|records| async move {
            for record in records {
                job.handle(record.payload().unwrap_or_default()).await;
            }
        });
        join_all(handlers).await;
        block_in_place(|| consumer.commit_consumer_state(CommitMode::Sync))?;
    }
    Ok(())
}

/// Handles the records in turn. librdkafka commits periodically, and when the consumer is dropped.
pub(super) async fn prefetch(job: &Job) -> Result<(), Failure> {
    let consumer: StreamConsumer = consumer_config(&job.addr, &job.name)
        .set("enable.auto.offset.store", "false")
        .create()?;
    consumer.subscribe(&[&job.name])?;

    for _ in 0..job.workload.messages {
        let record = consumer.recv().await?;
        job.handle(record.payload().unwrap_or_default()).await;
        consumer.store_offset_from_message(&record)?;
    }
    Ok(())
}

pub(super) struct Topic {
    pub(super) brokers: String,
    name: String,
    admin: AdminClient<DefaultClientContext>,
}

impl Topic {
    pub(super) async fn create(name: &str) -> Result<Self, Failure> {
        let brokers = std::env::var("KAFKA_BROKERS")
            .map_err(|_| "set KAFKA_BROKERS, or run under scripts/with_kafka.sh")?;
        let admin: AdminClient<_> = config(&brokers).create()?;
        let topic = NewTopic::new(name, PARTITIONS, TopicReplication::Fixed(1));
        for created in admin.create_topics([&topic], &AdminOptions::new()).await? {
            created.map_err(|(_, code)| code)?;
        }
        let topic = Self {
            brokers,
            name: name.to_owned(),
            admin,
        };

        // The partitions have no leaders at first.
        let ready = async {
            while topic.stored().is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, ready)
            .await
            .map_err(|_| "the new topic has no leaders")?;
        Ok(topic)
    }

    pub(super) fn check_counts(&self, workload: Workload) -> Result<(), Failure> {
        check_count("stored", self.stored()?, workload.messages)?;
        if workload.consumes() {
            check_count("committed", self.committed()?, workload.messages)?;
        }
        Ok(())
    }

    fn stored(&self) -> Result<usize, Failure> {
        let client = self.admin.inner();
        let mut sum = 0;
        for partition in 0..PARTITIONS {
            sum += client.fetch_watermarks(&self.name, partition, TIMEOUT)?.1;
        }
        Ok(sum.try_into()?)
    }

    fn committed(&self) -> Result<usize, Failure> {
        let consumer: BaseConsumer = consumer_config(&self.brokers, &self.name).create()?;
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.name, 0, PARTITIONS - 1);
        let mut sum = 0;
        for partition in consumer.committed_offsets(partitions, TIMEOUT)?.elements() {
            if let Offset::Offset(offset) = partition.offset() {
                sum += offset;
            }
        }
        Ok(sum.try_into()?)
    }

    pub(super) async fn delete(self) -> Result<(), Failure> {
        let options = AdminOptions::new();
        for deleted in self.admin.delete_topics(&[&self.name], &options).await? {
            deleted.map_err(|(_, code)| code)?;
        }
        Ok(())
    }
}
