//! The librdkafka producer: created when needed, replaced when broken.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dispatch_api::{ErrorClass, SinkError};
use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::future_producer::Delivery;
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _, PurgeConfig};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, Refusals};
use crate::errors;

/// Holds the producer to one topic.
pub(crate) struct Producers {
    topic: String,
    config: ClientConfig,
    /// The lock is fair, so it also orders records: each holds it until the producer has queued it.
    slot: Mutex<Slot>,
    /// Of all its producers, whose credentials are the same.
    refusals: Refusals,
}

#[derive(Default)]
struct Slot {
    current: Option<Arc<Producer>>,
    /// The last failure to find the topic, for those who waited for it.
    failed: Option<(Instant, SinkError)>,
}

impl Producers {
    pub(crate) fn new(topic: &str, config: ClientConfig) -> Self {
        Self {
            topic: topic.to_owned(),
            config,
            slot: Mutex::default(),
            refusals: Refusals::default(),
        }
    }

    /// Joins the lock's queue on the first poll, even if the task has no cooperative budget left.
    async fn lock(&self, deadline: Instant) -> Result<MutexGuard<'_, Slot>, SinkError> {
        timeout_at(deadline, unconstrained(self.slot.lock()))
            .await
            .map_err(|_| self.refusals.no_answer(&self.topic, None))
    }

    /// A producer that works and has found the topic. One caller looks, and those that have been
    /// waiting since `asked` share its failure.
    async fn ready(
        &self,
        slot: &mut Slot,
        asked: Instant,
        deadline: Instant,
    ) -> Result<Arc<Producer>, SinkError> {
        let looking = async {
            let known = slot.current.take();
            let producer = match known.filter(|known| known.fatal().is_none()) {
                Some(working) => working,
                None => Arc::new(Producer::new(&self.config, &self.refusals)?),
            };
            slot.current = Some(Arc::clone(&producer));
            if producer.has_found_topic.load(Ordering::Acquire) {
                return Ok(producer);
            }
            if let Some((at, error)) = &slot.failed
                && *at > asked
            {
                return Err(error.clone());
            }
            if let Err(error) = self.find_topic(&producer, deadline).await {
                slot.failed = Some((Instant::now(), error.clone()));
                return Err(error);
            }
            Ok(producer)
        };
        let looked = timeout_at(deadline, looking).await;
        looked.unwrap_or_else(|_| Err(self.refusals.no_answer(&self.topic, None)))
    }

    /// Asks the brokers whether the topic exists, even if it was found before.
    pub(crate) async fn check(&self, deadline: Instant) -> Result<(), SinkError> {
        let current = self.lock(deadline).await?.current.clone();
        match current.filter(|producer| producer.fatal().is_none()) {
            Some(producer) => self.find_topic(&producer, deadline).await,
            None => self.ensure_ready(deadline).await,
        }
    }

    async fn ensure_ready(&self, deadline: Instant) -> Result<(), SinkError> {
        let asked = Instant::now();
        let mut slot = self.lock(deadline).await?;
        self.ready(&mut slot, asked, deadline).await.map(drop)
    }

    async fn find_topic(
        &self,
        producer: &Arc<Producer>,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let asked = Arc::clone(producer);
        let fetch = move || asked.client.client().fetch_metadata(None, remaining);
        let found = self.refusals.find_topic(&self.topic, fetch).await;
        producer
            .has_found_topic
            .store(found.is_ok(), Ordering::Release);
        found
    }

    /// Stores a record, and returns when the brokers have acknowledged it. Concurrent records are
    /// queued in the order of their first poll, which the idempotent producer preserves.
    ///
    /// # Errors
    ///
    /// What became of it, as the table of faults says.
    pub(crate) async fn store(
        &self,
        record: &Record,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let asked = Instant::now();
        let mut slot = self.lock(deadline).await?;
        // A producer can be beyond repair without anyone's fault. What it does not take
        // goes to the next.
        for _ in 0..2 {
            let producer = self.ready(&mut slot, asked, deadline).await?;
            match producer.send(&self.topic, record) {
                Ok(delivery) => {
                    drop(slot);
                    return self.answer(&producer, delivery, deadline).await;
                }
                Err(code) => {
                    let fatal = producer.fatal();
                    let code = fatal.unwrap_or(code);
                    if fatal.is_none() || errors::is_config(code) {
                        return Err(errors::failed(code, &self.topic, false));
                    }
                    producer.give_up();
                }
            }
        }
        Err(errors::failed(Code::Fatal, &self.topic, false))
    }

    async fn answer(
        &self,
        producer: &Arc<Producer>,
        delivery: DeliveryFuture,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let Ok(answered) = timeout_at(deadline, delivery).await else {
            producer.doubt_topic();
            return Err(errors::timeout());
        };
        let mut code = match answered {
            Ok(Ok(delivery)) => return Ok(delivery),
            Ok(Err((error, _))) => error.rdkafka_error_code().unwrap_or(Code::Fail),
            // The client ended with its sink.
            Err(_) => Code::PurgeInflight,
        };
        if let Some(fatal) = producer.fatal() {
            producer.give_up();
            if errors::is_config(fatal) {
                code = fatal;
            }
        } else if code == Code::MessageTimedOut {
            // The client tells an unknown topic only later than this.
            producer.doubt_topic();
            // Records time out together, and share one lookup.
            if let Err(error) = self.ensure_ready(deadline).await
                && error.class() == ErrorClass::Config
                && error.code() != "AuthenticationFailed"
            {
                return Err(error);
            }
        } else if errors::is_config(code) {
            producer.doubt_topic();
        }
        Err(errors::failed(code, &self.topic, true))
    }

    /// Hands out what waits in the client, until the deadline. Blocks nobody.
    pub(crate) async fn flush(&self, deadline: Instant) {
        let flushing = async {
            let Some(producer) = self.slot.lock().await.current.clone() else {
                return;
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            // What is left is told by the deliveries themselves.
            let _ = tokio::task::spawn_blocking(move || producer.client.flush(remaining)).await;
        };
        let _ = timeout_at(deadline, flushing).await;
    }
}

impl fmt::Debug for Producers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producers")
            .field("topic", &self.topic)
            .finish_non_exhaustive()
    }
}

/// A record as the client takes it.
pub struct Record {
    /// In bytes: key, headers and payload.
    pub(crate) size: usize,
    key: Option<Bytes>,
    payload: Bytes,
    headers: OwnedHeaders,
    timestamp: Option<i64>,
}

impl Record {
    /// `timestamp` is in Unix milliseconds; `None` stands for the client's own time.
    pub(crate) fn new<'a>(
        key: Option<Bytes>,
        payload: Bytes,
        headers: impl IntoIterator<Item = (&'a str, &'a [u8])>,
        timestamp: Option<i64>,
    ) -> Self {
        let mut size = key.as_ref().map_or(0, Bytes::len) + payload.len();
        let mut all = OwnedHeaders::new();
        for (key, value) in headers {
            size += key.len() + value.len();
            let value = Some(value);
            all = all.insert(Header { key, value });
        }
        Self {
            size,
            key,
            payload,
            headers: all,
            timestamp,
        }
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

/// One idempotent producer.
struct Producer {
    client: Client<FutureProducer<Refusals>>,
    has_found_topic: AtomicBool,
}

impl Producer {
    fn new(config: &ClientConfig, refusals: &Refusals) -> Result<Self, SinkError> {
        let client = config.create_with_context(refusals.clone());
        Ok(Self {
            client: Client::new(client.map_err(errors::invalid_configuration)?),
            has_found_topic: AtomicBool::new(false),
        })
    }

    /// The fault after which this producer sends nothing any more.
    fn fatal(&self) -> Option<Code> {
        self.client.client().fatal_error().map(|(code, _)| code)
    }

    /// Makes the next delivery look for the topic before it sends.
    fn doubt_topic(&self) {
        self.has_found_topic.store(false, Ordering::Release);
    }

    /// Hands one message to the client, which sends it in its own time.
    ///
    /// # Errors
    ///
    /// Why the client does not take it. Nothing was sent.
    fn send(&self, topic: &str, record: &Record) -> Result<DeliveryFuture, Code> {
        let message = FutureRecord {
            topic,
            partition: None,
            payload: Some(&*record.payload),
            key: record.key.as_deref(),
            timestamp: record.timestamp,
            headers: Some(record.headers.clone()),
        };
        let sent = self.client.send_result(message);
        sent.map_err(|(error, _)| error.rdkafka_error_code().unwrap_or(Code::Fail))
    }

    /// Answers everything that waits in a producer that sends nothing any more.
    fn give_up(&self) {
        let everything = PurgeConfig::default().queue().inflight();
        self.client.purge(everything);
    }
}
