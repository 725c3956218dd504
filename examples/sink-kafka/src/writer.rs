//! Stores records in a topic, so that none fails because of the others in its batch.

use dispatch_api::SinkError;
use dispatch_api::plugin::{HostServices, RateLimitedLog};
use rdkafka::ClientConfig;
use rdkafka::producer::future_producer::Delivery;
use tokio::time::Instant;

use crate::client_config::TopicClient;
use crate::producer::{ProducerSet, Record, Settings, TopicProducer};

/// The producers of one topic. Each connects on its first use.
#[derive(Debug)]
pub(crate) struct Writer {
    batched: TopicProducer,
    /// Sends one record per batch.
    alone: TopicProducer,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    Sink {
        topic: String,
    },
    /// The original of a copy may have fitted only because its producer compressed it. Compression
    /// is the last resort, because other readers of the topic may lack the codec.
    Copies {
        compressing: Option<TopicProducer>,
    },
}

impl Writer {
    /// Creates the writer of a sink, which shares its producers with the host's other sinks.
    pub(crate) fn for_sink(
        client: &TopicClient,
        max_message_bytes: usize,
        services: &HostServices,
    ) -> Self {
        let TopicClient { topic, timeout, .. } = client;
        let producer = |config| {
            let timeout = *timeout;
            let set = ProducerSet::shared(Settings { config, timeout }, services);
            TopicProducer::new(topic, set)
        };

        let config = client.producer(max_message_bytes);
        Self {
            alone: producer(unbatched(&config)),
            batched: producer(config),
            purpose: Purpose::Sink {
                topic: topic.clone(),
            },
        }
    }

    /// Creates the writer of a source's dead letters, which has its own producers.
    pub(crate) fn for_copies(topic: &str, client: &TopicClient, services: &HostServices) -> Self {
        let producer = |config| {
            let timeout = client.timeout;
            let set = ProducerSet::private(Settings { config, timeout }, services);
            TopicProducer::new(topic, set)
        };

        let config = client.copy_producer();
        let codec = config
            .get("compression.type")
            .or(config.get("compression.codec"));
        let compressing = codec.is_none().then(|| {
            let mut config = unbatched(&config);
            config.set("compression.type", "lz4");
            producer(config)
        });
        Self {
            alone: producer(unbatched(&config)),
            batched: producer(config),
            purpose: Purpose::Copies { compressing },
        }
    }

    /// Stores a record like [`TopicProducer::store`]. The brokers reject a whole batch for one bad
    /// record, so a rejected record is resent by itself.
    pub(crate) async fn store(
        &self,
        mut record: Record,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let rejection = match self.batched.store(&record, deadline).await {
            Err(error) if is_too_large(&error) || is_invalid(&error) => error,
            stored => return stored,
        };

        // The topic may limit the age of timestamps.
        record.timestamp = None;
        match (self.alone.store(&record, deadline).await, &self.purpose) {
            (Ok(delivery), Purpose::Sink { topic }) if is_too_large(&rejection) => {
                warn_of_rejected_batch(topic);
                Ok(delivery)
            }
            (
                Err(error),
                Purpose::Copies {
                    compressing: Some(producer),
                },
            ) if is_too_large(&error) => producer.store(&record, deadline).await,
            (stored, _) => stored,
        }
    }

    pub(crate) async fn check(&self, deadline: Instant) -> Result<(), SinkError> {
        self.batched.check(deadline).await
    }

    pub(crate) fn announce_drain(&self) {
        self.batched.announce_drain();
        self.alone.announce_drain();
    }

    pub(crate) async fn flush(&self, deadline: Instant) {
        tokio::join!(self.batched.flush(deadline), self.alone.flush(deadline));
    }
}

fn unbatched(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    config.set("batch.num.messages", "1");
    config
}

fn is_too_large(error: &SinkError) -> bool {
    error.code() == "MessageTooLarge"
}

fn is_invalid(error: &SinkError) -> bool {
    matches!(error.code(), "InvalidRecord" | "InvalidTimestamp")
}

fn warn_of_rejected_batch(topic: &str) {
    static REJECTED_BATCHES: RateLimitedLog = RateLimitedLog::new();
    if let Some(count) = REJECTED_BATCHES.due() {
        tracing::warn!(
            topic,
            count,
            "a batch was too large, and its records were resent singly, possibly out of order: set \
             the property batch.size below the topic's max.message.bytes"
        );
    }
}
