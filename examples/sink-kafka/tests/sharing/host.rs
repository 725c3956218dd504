//! A mock cluster, and sinks that are built with the same services.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink as _, SinkError};
use futures_util::future::join_all;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use serde_json::{Value, json};
use sink_kafka::KafkaSink;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The usual limit of open files.
const FILES: usize = 1_024;

/// The number of producers for one set of settings, with [`FILES`].
pub(crate) const PRODUCERS: usize = 8;

pub(crate) type Mock = MockCluster<'static, DefaultProducerContext>;

pub(crate) struct Host {
    pub(crate) mock: Mock,
    services: HostServices,
    /// The options that all sinks have in common.
    options: Value,
    _alone: MutexGuard<'static, ()>,
}

impl Host {
    /// Waits for the other tests, and starts a cluster of one broker.
    pub(crate) async fn start(options: Value) -> Self {
        Self::with_file_limit(FILES, options).await
    }

    pub(crate) async fn with_file_limit(files: usize, mut options: Value) -> Self {
        static ALONE: Mutex<()> = Mutex::const_new(());
        let alone = ALONE.lock().await;

        // Otherwise OpenSSL frees its state at the exit, while librdkafka's threads use it.
        openssl_sys::init();
        let mock = MockCluster::new(1).unwrap();
        options["brokers"] = json!([mock.bootstrap_servers()]);
        let files = NonZeroUsize::new(files).unwrap();
        Self {
            mock,
            services: HostServices::new().with_file_limit(files),
            options,
            _alone: alone,
        }
    }

    /// Builds a sink. `more` overrides the common options.
    pub(crate) fn sink_with(&self, topic: &str, more: &Value) -> KafkaSink {
        let mut options = self.options.clone();
        options["topic"] = topic.into();
        let members = options.as_object_mut().unwrap();
        members.extend(more.as_object().unwrap().clone());
        KafkaSink::from_options(&options, &self.services).unwrap()
    }

    pub(crate) fn sink(&self, topic: &str) -> KafkaSink {
        self.sink_with(topic, &json!({}))
    }

    /// Creates a topic with one partition, and a sink that has found it.
    pub(crate) async fn tenant(&self, topic: &str) -> KafkaSink {
        self.mock.create_topic(topic, 1, 1).unwrap();
        let sink = self.sink(topic);
        let mut attempts = 1..=20;
        while let Err(error) = check(&sink).await {
            assert!(attempts.next().is_some(), "{error}");
        }
        sink
    }

    pub(crate) async fn tenants(&self, prefix: &str, numbers: Range<usize>) -> Vec<KafkaSink> {
        join_all(numbers.map(async |number| self.tenant(&format!("{prefix}{number}")).await)).await
    }

    /// Returns enough sinks that any further topic must share a producer.
    pub(crate) async fn neighbors(&self) -> Vec<KafkaSink> {
        self.tenants("neighbor", 0..PRODUCERS).await
    }
}

pub(crate) async fn check(sink: &KafkaSink) -> Result<(), SinkError> {
    sink.check(after(20_000)).await.unwrap()
}

pub(crate) fn envelope() -> Envelope {
    HostServices::new().new_envelope("shop", "{}")
}

pub(crate) async fn send(sink: &KafkaSink) -> Result<Receipt, SinkError> {
    sink.deliver(&envelope(), &DeliveryContext::direct()).await
}

/// Sends a record, and returns its offset.
pub(crate) async fn store(sink: &KafkaSink) -> usize {
    offset(&send(sink).await.unwrap())
}

pub(crate) fn offset(receipt: &Receipt) -> usize {
    receipt.sequence.as_ref().unwrap().parse().unwrap()
}

pub(crate) fn after(millis: u64) -> Instant {
    Instant::now() + Duration::from_millis(millis)
}
