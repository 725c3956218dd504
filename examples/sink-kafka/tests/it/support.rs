//! The mock cluster and the envelopes that the tests share.

use std::time::Duration;

use dispatch_api::plugin::{BuiltSink, HostServices, Registry};
use dispatch_api::{DeliveryContext, Envelope, Outcome, SinkError};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::OwnedMessage;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use sink_kafka::KafkaSink;

pub(crate) const TOPIC: &str = "hooks";

/// A mock cluster, which runs in this process.
pub(crate) struct Cluster {
    pub(crate) mock: MockCluster<'static, DefaultProducerContext>,
}

impl Cluster {
    /// Starts one broker, and creates [`TOPIC`] with the given number of partitions.
    pub(crate) fn start(partitions: i32) -> Self {
        Self::with_brokers(1, partitions)
    }

    pub(crate) fn with_brokers(brokers: i32, partitions: i32) -> Self {
        // Otherwise OpenSSL frees its state at the exit, while librdkafka's threads use it.
        openssl_sys::init();
        let mock = MockCluster::new(brokers).unwrap();
        mock.create_topic(TOPIC, partitions, 1).unwrap();
        Self { mock }
    }

    /// Returns a sink for [`TOPIC`] on this cluster. `more` adds or overrides options.
    pub(crate) fn sink(&self, more: &Value) -> KafkaSink {
        KafkaSink::from_options(&self.options(more), &HostServices::new().with_seed(1)).unwrap()
    }

    /// Like [`Cluster::sink`], but builds the sink through the registry, as a dispatcher needs it.
    pub(crate) fn built(&self, more: &Value) -> BuiltSink {
        let registry = Registry::linked().unwrap();
        registry
            .build("kafka", &self.options(more), &HostServices::new())
            .unwrap()
    }

    fn options(&self, more: &Value) -> Value {
        let mut options = json!({
            "brokers": [self.mock.bootstrap_servers()],
            "topic": TOPIC,
            // Idle librdkafka threads check for changes at this interval.
            "properties": {"reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 100},
        });
        let mut more = more.as_object().unwrap().clone();
        if let Some(Value::Object(properties)) = more.remove("properties") {
            let usual = options["properties"].as_object_mut().unwrap();
            usual.extend(properties);
        }
        options.as_object_mut().unwrap().extend(more);
        options
    }

    /// Returns all records in the first partition of [`TOPIC`], and asserts that there are `count`.
    pub(crate) fn stored(&self, count: usize) -> Vec<OwnedMessage> {
        self.stored_in(TOPIC, count)
    }

    /// Like [`Cluster::stored`], for any topic.
    pub(crate) fn stored_in(&self, topic: &str, count: usize) -> Vec<OwnedMessage> {
        let records = self.records(topic);
        assert_eq!(records.len(), count);
        records
    }

    /// Returns all records in the first partition of a topic.
    pub(crate) fn records(&self, topic: &str) -> Vec<OwnedMessage> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", self.mock.bootstrap_servers())
            .set("group.id", "test")
            .set("enable.auto.commit", "false")
            .create()
            .unwrap();
        let timeout = Duration::from_secs(10);
        let (_, end) = consumer.fetch_watermarks(topic, 0, timeout).unwrap();
        let mut assignment = TopicPartitionList::new();
        let added = assignment.add_partition_offset(topic, 0, Offset::Beginning);
        added.unwrap();
        consumer.assign(&assignment).unwrap();
        let next = |_| consumer.poll(timeout).expect("a message within 10 s");
        (0..end).map(|at| next(at).unwrap().detach()).collect()
    }
}

/// Returns a new envelope of tenant `acme` and source `github`.
pub(crate) fn envelope() -> Envelope {
    envelope_of("{}")
}

/// Returns a new envelope with this body.
pub(crate) fn envelope_of(body: impl Into<String>) -> Envelope {
    let id = HostServices::new().new_envelope_id();
    Envelope::new(id, "github", 1_767_225_600_123, body.into()).with_tenant("acme")
}

pub(crate) fn ctx() -> DeliveryContext {
    DeliveryContext::direct()
}

pub(crate) fn parts(error: &SinkError) -> (&'static str, Outcome, &str) {
    (error.class().as_str(), error.outcome(), error.code())
}
