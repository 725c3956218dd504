//! A temporary topic that a test fills through plain clients, and consumes through the plugin.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{BuiltSource, SourceRegistry};
use dispatch_api::plugin::HostServices;
use futures_util::future::join_all;
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::topics::Topics;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A topic with one partition. It needs a multi-thread runtime.
pub(crate) struct Topic {
    topics: Arc<Topics>,
    /// Also the name of the consumer group.
    pub(crate) name: String,
}

impl Topic {
    pub(crate) fn create(topics: Arc<Topics>, config: &[(&str, &str)]) -> Self {
        let name = HostServices::new().new_envelope_id().to_string();
        block_in_place(|| topics.create(&name, 1, config)).unwrap();
        Self { topics, name }
    }

    pub(crate) fn recreate(&self) {
        block_in_place(|| {
            self.topics.delete(&self.name).unwrap();
            self.topics.create(&self.name, 1, &[]).unwrap();
        });
    }

    pub(crate) fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.topics.brokers());
        config
    }

    /// Stores records whose keys are these numbers. `mark` makes them retry copies.
    pub(crate) async fn put(&self, keys: Range<usize>, body: &str, mark: Option<&str>) {
        let producer = self.client().set("batch.size", "20000").create().unwrap();
        self.put_with(&producer, keys, body, mark).await;
    }

    pub(crate) async fn put_with(
        &self,
        producer: &FutureProducer,
        keys: Range<usize>,
        body: &str,
        mark: Option<&str>,
    ) {
        let send = |key: usize| {
            let key = key.to_string();
            let mut record = FutureRecord::to(&self.name).key(&key).payload(body);
            record.headers = mark.map(|_| {
                let (key, value) = ("dispatch_redelivery", mark);
                OwnedHeaders::new().insert(Header { key, value })
            });
            producer.send_result(record).map_err(|it| it.0).unwrap()
        };
        for sent in join_all(keys.map(send)).await {
            sent.unwrap().unwrap();
        }
    }

    /// Deletes the records before `offset`, as retention does.
    pub(crate) async fn delete_before(&self, offset: i64) {
        let mut starts = TopicPartitionList::new();
        let added = starts.add_partition_offset(&self.name, 0, Offset::Offset(offset));
        added.unwrap();

        let admin: AdminClient<_> = self.client().create().unwrap();
        let deleted = admin.delete_records(&starts, &AdminOptions::new()).await;
        deleted.unwrap().elements()[0].error().unwrap();
    }

    pub(crate) fn source(&self, mut options: Value) -> BuiltSource {
        options["brokers"] = json!(Vec::from_iter(self.topics.brokers().split(',')));
        options["topic"] = self.name.as_str().into();
        options["group"] = self.name.as_str().into();
        options["wait_ms"] = 300.into();
        options["retry_without_limit"] = options.get("max_attempts").is_none().into();
        options["properties"]["heartbeat.interval.ms"] = 100.into();

        let registry = SourceRegistry::linked().unwrap();
        let built = registry.build("kafka", &options, &HostServices::new());
        built.unwrap()
    }
}
