//! Loops of `rdkafka`, and the topic of a trial.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::task::JoinSet;

use super::case::Workload;
use super::job::{Job, OTHER_TENANT, Producer, check_count};
use crate::Failure;
use crate::headers::Headers;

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
    headers: Headers,
    workload: Workload,
}

impl Producer for Publisher {
    async fn produce(&self, number: usize) -> Result<(), Failure> {
        let key = self.workload.key(number);
        let body = self.workload.body(number);
        let mut record = FutureRecord::to(&self.topic).payload(&*body);
        record.key = key.as_deref();
        record.headers = Some(self.headers.for_kafka("", key.as_deref()));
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
    job.send_all(Publisher {
        producer,
        topic,
        headers: Headers::without_tenant(),
        workload: job.workload,
    })
    .await
}

/// Consumes as programs usually do: each offset is stored once its record is handled. librdkafka
/// commits periodically, and when the consumer is dropped.
pub(super) async fn consume(job: &Arc<Job>) -> Result<(), Failure> {
    let consumer: StreamConsumer = consumer_config(&job.addr, &job.name)
        .set("enable.auto.offset.store", "false")
        .create()?;
    if !job.workload.is_batched {
        return consume_partitions(job, Arc::new(consumer)).await;
    }

    tokio::select! {
        ended = consume_batches(job, &consumer) => ended,
        () = job.done.notified() => Ok(()),
    }
}

async fn consume_partitions(job: &Arc<Job>, consumer: Arc<StreamConsumer>) -> Result<(), Failure> {
    let mut tasks = JoinSet::new();
    for partition in 0..job.workload.partitions {
        let queue = consumer.split_partition_queue(&job.name, partition);
        let queue = queue.ok_or("a partition has no queue")?;
        let (job, consumer) = (Arc::clone(job), Arc::clone(&consumer));
        tasks.spawn(async move {
            loop {
                let record = queue.recv().await?;
                job.handle(record.payload().unwrap_or_default()).await;
                consumer.store_offset_from_message(&record)?;
            }
        });
    }

    consumer.subscribe(&[&job.name])?;
    let result = tokio::select! {
        // The main queue must be polled for the group's events.
        event = consumer.recv() => Err(format!("unexpected in the main queue: {event:?}").into()),
        Some(ended) = tasks.join_next() => ended?,
        () = job.done.notified() => Ok(()),
    };
    tasks.shutdown().await;
    result
}

async fn consume_batches(job: &Job, consumer: &StreamConsumer) -> Result<(), Failure> {
    consumer.subscribe(&[&job.name])?;
    let records = consumer.stream().take(job.workload.messages);
    let mut batches = records.chunks(job.workload.tasks);
    while let Some(batch) = batches.next().await {
        let records = batch.into_iter().collect::<Result<Vec<_>, _>>()?;
        let bodies = Vec::from_iter(records.iter().map(|it| it.payload().unwrap_or_default()));
        job.handle_all(&bodies).await;
        for record in &records {
            consumer.store_offset_from_message(record)?;
        }
    }
    Ok(())
}

/// Sends a record to an empty partition while the consumer is busy. Returns the time until it is
/// handled, or `None` if that does not happen within the run.
pub(super) async fn time_other_tenant(job: &Job) -> Result<Option<Duration>, Failure> {
    let producer: FutureProducer = config(&job.addr).create()?;
    let ends = |partition| {
        producer
            .client()
            .fetch_watermarks(&job.name, partition, TIMEOUT)
    };
    let empty = (0..job.workload.partitions).find(|it| matches!(ends(*it), Ok((0, 0))));
    let record = FutureRecord::to(&job.name)
        .key("other")
        .payload(OTHER_TENANT);
    let record = record.partition(empty.ok_or("no partition is empty")?);
    while job.completed() == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let began = Instant::now();
    producer
        .send(record, TIMEOUT)
        .await
        .map_err(|(error, _)| error)?;
    let handled = tokio::time::timeout(TIMEOUT, job.other_tenant_handled.notified()).await;
    Ok(handled.ok().map(|()| began.elapsed()))
}

pub(super) struct Topic {
    pub(super) brokers: String,
    name: String,
    partitions: i32,
    admin: AdminClient<DefaultClientContext>,
}

impl Topic {
    pub(super) async fn create(name: &str, partitions: i32) -> Result<Self, Failure> {
        let brokers = std::env::var("KAFKA_BROKERS")
            .map_err(|_| "set KAFKA_BROKERS, or run under scripts/with_kafka.sh")?;
        let admin: AdminClient<_> = config(&brokers).create()?;
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(1));
        for created in admin.create_topics([&topic], &AdminOptions::new()).await? {
            created.map_err(|(_, code)| code)?;
        }
        let topic = Self {
            brokers,
            name: name.to_owned(),
            partitions,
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

    pub(super) fn check_counts(&self, workload: Workload, handled: usize) -> Result<(), Failure> {
        let other = usize::from(workload.has_other_tenant);
        check_count("stored", self.stored()?, workload.messages + other)?;
        if !workload.consumes() {
            return Ok(());
        }

        // After an early stop, an unhandled record can keep later ones from being committed.
        match self.committed()? {
            committed if committed <= handled + other && handled < workload.messages => Ok(()),
            committed => check_count("committed", committed, handled + other),
        }
    }

    fn stored(&self) -> Result<usize, Failure> {
        let client = self.admin.inner();
        let mut sum = 0;
        for partition in 0..self.partitions {
            sum += client.fetch_watermarks(&self.name, partition, TIMEOUT)?.1;
        }
        Ok(sum.try_into()?)
    }

    fn committed(&self) -> Result<usize, Failure> {
        let consumer: BaseConsumer = consumer_config(&self.brokers, &self.name).create()?;
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.name, 0, self.partitions - 1);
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
