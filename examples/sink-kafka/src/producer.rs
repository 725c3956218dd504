//! The librdkafka producer: created when needed, replaced when broken.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use dispatch_api::plugin::InFlight;
use dispatch_api::plugin::RuntimeThread;
use dispatch_api::{ErrorClass, SinkError};
use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::future_producer::Delivery;
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _, PurgeConfig};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, HandshakeErrors};
use crate::errors;

/// Manages the producer of one topic: creates it on first use, and replaces it after a fatal error.
pub(crate) struct Producers {
    topic: String,
    config: ClientConfig,
    current: std::sync::Mutex<Option<Arc<Producer>>>,
    /// Preserves the order of the records that wait for a topic lookup. The lock is fair, and each
    /// record holds it until the producer has queued that record.
    lookup: Mutex<Lookup>,
    /// Runs the tasks that take the `lookup` lock. If callers took it themselves, a caller on an
    /// idle runtime would never release it.
    thread: RuntimeThread,
    /// The records that were passed to the thread and are not queued yet.
    pending: InFlight,
    /// Shared by successive producers, because they all use the same credentials.
    handshake_errors: HandshakeErrors,
}

#[derive(Default)]
struct Lookup {
    /// The time and error of the last failed lookup, for the callers that were waiting during it.
    failed: Option<(Instant, SinkError)>,
}

/// A record that a producer has accepted.
struct Queued {
    producer: Arc<Producer>,
    delivery: DeliveryFuture,
}

impl Producers {
    pub(crate) fn new(topic: &str, config: ClientConfig) -> Arc<Self> {
        Arc::new(Self {
            topic: topic.to_owned(),
            config,
            current: std::sync::Mutex::default(),
            lookup: Mutex::default(),
            thread: RuntimeThread::new("sink-kafka"),
            pending: InFlight::new(),
            handshake_errors: HandshakeErrors::default(),
        })
    }

    fn current(&self) -> std::sync::MutexGuard<'_, Option<Arc<Producer>>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current producer, unless it has had a fatal error.
    fn working(&self) -> Option<Arc<Producer>> {
        let current = self.current().clone();
        current.filter(|producer| producer.fatal().is_none())
    }

    /// Takes the `lookup` lock. The future joins the lock's queue on its first poll, even if the
    /// task has used up its Tokio cooperative budget, so that records keep their order.
    async fn lock(&self, deadline: Instant) -> Result<MutexGuard<'_, Lookup>, SinkError> {
        timeout_at(deadline, unconstrained(self.lookup.lock()))
            .await
            .map_err(|_| self.handshake_errors.no_response(&self.topic, None))
    }

    /// Returns a working producer that has found the topic. If a lookup has failed since
    /// `requested_at`, returns that error, so that waiting callers do not each repeat the lookup.
    async fn ready(
        &self,
        lookup: &mut Lookup,
        requested_at: Instant,
        deadline: Instant,
    ) -> Result<Arc<Producer>, SinkError> {
        let looking = async {
            let producer = match self.working() {
                Some(working) => working,
                None => Arc::new(Producer::new(&self.config, &self.handshake_errors)?),
            };
            *self.current() = Some(Arc::clone(&producer));
            if producer.has_found_topic.load(Ordering::Acquire) {
                return Ok(producer);
            }

            if let Some((at, error)) = &lookup.failed
                && *at > requested_at
            {
                return Err(error.clone());
            }

            if let Err(error) = self.find_topic(&producer, deadline).await {
                lookup.failed = Some((Instant::now(), error.clone()));
                return Err(error);
            }
            Ok(producer)
        };

        let looked = timeout_at(deadline, looking).await;
        looked.unwrap_or_else(|_| Err(self.handshake_errors.no_response(&self.topic, None)))
    }

    /// Checks with the brokers that the topic exists, even if it was found before.
    pub(crate) async fn check(self: &Arc<Self>, deadline: Instant) -> Result<(), SinkError> {
        match self.working() {
            Some(producer) => self.find_topic(&producer, deadline).await,
            None => self.ensure_ready(deadline).await,
        }
    }

    async fn ensure_ready(self: &Arc<Self>, deadline: Instant) -> Result<(), SinkError> {
        let (this, requested_at) = (Arc::clone(self), Instant::now());
        let looking = async move {
            let mut lookup = this.lock(deadline).await?;
            this.ready(&mut lookup, requested_at, deadline)
                .await
                .map(drop)
        };
        self.thread.run(Box::pin(looking)).await
    }

    async fn find_topic(
        &self,
        producer: &Arc<Producer>,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let fetcher = Arc::clone(producer);
        let fetch = move || fetcher.client.client().fetch_metadata(None, remaining);
        let found = self.handshake_errors.find_topic(&self.topic, fetch).await;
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
    /// Returns an error with the class and outcome that [`errors::failed`] assigns, or a timeout,
    /// connection or configuration error.
    pub(crate) async fn store(
        self: &Arc<Self>,
        record: &Record,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let Queued { producer, delivery } = match self.try_queue(record) {
            Some(queued) => queued,
            None => {
                let pending = self.pending.enter()?;
                let (this, record, requested_at) =
                    (Arc::clone(self), record.clone(), Instant::now());
                let queuing = async move {
                    let _pending = pending;
                    this.queue(&record, requested_at, deadline).await
                };
                // Boxed, to keep the future of every send small.
                self.thread.run(Box::pin(queuing)).await?
            }
        };
        self.wait_for_ack(&producer, delivery, deadline).await
    }

    /// Queues a record without waiting, if the producer is ready and no earlier record is pending.
    fn try_queue(&self, record: &Record) -> Option<Queued> {
        let producer = self.working()?;
        if self.pending.count() > 0 || !producer.has_found_topic.load(Ordering::Acquire) {
            return None;
        }
        let delivery = producer.send(&self.topic, record).ok()?;
        Some(Queued { producer, delivery })
    }

    /// Waits behind earlier records until a producer is ready, and then queues the record.
    async fn queue(
        &self,
        record: &Record,
        requested_at: Instant,
        deadline: Instant,
    ) -> Result<Queued, SinkError> {
        let mut lookup = self.lock(deadline).await?;
        // A fatal producer error need not be caused by this record, so the record gets a second
        // attempt with a new producer.
        for attempt in 0..2 {
            let producer = self.ready(&mut lookup, requested_at, deadline).await?;
            match producer.send(&self.topic, record) {
                Ok(delivery) => return Ok(Queued { producer, delivery }),
                // The partition of a retry's copy was added after the last lookup.
                Err(Code::UnknownPartition) if attempt == 0 => producer.require_lookup(),
                Err(code) => {
                    let fatal = producer.fatal();
                    let code = fatal.unwrap_or(code);
                    if fatal.is_none() || errors::is_config(code) {
                        return Err(errors::failed(code, &self.topic, false));
                    }
                    producer.fail_pending();
                }
            }
        }
        Err(errors::failed(Code::Fatal, &self.topic, false))
    }

    /// Waits for the delivery report of a queued record, and classifies a failure.
    async fn wait_for_ack(
        self: &Arc<Self>,
        producer: &Arc<Producer>,
        delivery: DeliveryFuture,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let Ok(report) = timeout_at(deadline, delivery).await else {
            producer.require_lookup();
            return Err(errors::timeout());
        };
        let mut code = match report {
            Ok(Ok(delivery)) => {
                self.handshake_errors.clear();
                return Ok(delivery);
            }
            Ok(Err((error, _))) => error.rdkafka_error_code().unwrap_or(Code::Fail),
            // The client was dropped together with its sink.
            Err(_) => Code::PurgeInflight,
        };

        if let Some(fatal) = producer.fatal() {
            producer.fail_pending();
            if errors::is_config(fatal) {
                code = fatal;
            }
        } else if code == Code::MessageTimedOut {
            // The topic may be missing. librdkafka reports a missing topic only after the record
            // has timed out.
            producer.require_lookup();
            // Look the topic up to distinguish a missing topic from a timeout. Records that time
            // out together share one lookup.
            if let Err(error) = self.ensure_ready(deadline).await
                && error.class() == ErrorClass::Config
                && error.code() != "AuthenticationFailed"
            {
                return Err(error);
            }
        } else if errors::is_config(code) {
            producer.require_lookup();
        }

        Err(errors::failed(code, &self.topic, true))
    }

    /// Waits until the records that were waiting for a topic lookup have been queued, and then
    /// returns the current producer. A flush of that producer therefore includes those records.
    async fn current_after_pending(self: &Arc<Self>, deadline: Instant) -> Option<Arc<Producer>> {
        if self.pending.count() > 0 {
            let this = Arc::clone(self);
            let barrier = async move { this.lock(deadline).await.map(drop) };
            self.thread.run(barrier).await.ok()?;
        }
        self.current().clone()
    }

    /// Sends the queued records and waits for them until the deadline, without blocking the
    /// runtime.
    pub(crate) async fn flush(self: &Arc<Self>, deadline: Instant) {
        let flushing = async {
            let Some(producer) = self.current_after_pending(deadline).await else {
                return;
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            // Each record that remains unsent reports its own error through its delivery.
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

/// An encoded record, ready for the producer.
#[derive(Clone)]
pub struct Record {
    /// The total size of the key, headers and payload, in bytes.
    pub(crate) size: usize,
    key: Option<Bytes>,
    /// `None` is a tombstone.
    payload: Option<Bytes>,
    headers: OwnedHeaders,
    /// In Unix milliseconds. With `None`, librdkafka uses the current time.
    pub(crate) timestamp: Option<i64>,
    /// With `None`, the key selects the partition.
    pub(crate) partition: Option<i32>,
}

impl Record {
    pub(crate) fn new<'a>(
        key: Option<Bytes>,
        payload: Option<Bytes>,
        headers: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Self {
        let mut size = key.iter().chain(&payload).map(Bytes::len).sum();
        let headers = headers.into_iter();
        let mut all = OwnedHeaders::new_with_capacity(headers.size_hint().0);
        for (key, value) in headers {
            size += key.len() + value.map_or(0, <[u8]>::len);
            all = all.insert(Header { key, value });
        }
        Self {
            size,
            key,
            payload,
            headers: all,
            timestamp: None,
            partition: None,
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
    client: Client<FutureProducer<HandshakeErrors>>,
    has_found_topic: AtomicBool,
}

impl Producer {
    fn new(config: &ClientConfig, handshake_errors: &HandshakeErrors) -> Result<Self, SinkError> {
        let client = config.create_with_context(handshake_errors.clone());
        Ok(Self {
            client: Client::new(client.map_err(errors::invalid_configuration)?),
            has_found_topic: AtomicBool::new(false),
        })
    }

    /// Returns the fatal error, if any. A producer sends nothing after a fatal error.
    fn fatal(&self) -> Option<Code> {
        self.client.client().fatal_error().map(|(code, _)| code)
    }

    /// Makes the next delivery look for the topic before it sends.
    fn require_lookup(&self) {
        self.has_found_topic.store(false, Ordering::Release);
    }

    /// Queues one record in the client, which sends it in the background.
    ///
    /// # Errors
    ///
    /// Returns the code with which the client rejected the record. Nothing was sent.
    fn send(&self, topic: &str, record: &Record) -> Result<DeliveryFuture, Code> {
        let message = FutureRecord {
            topic,
            partition: record.partition,
            payload: record.payload.as_deref(),
            key: record.key.as_deref(),
            timestamp: record.timestamp,
            headers: Some(record.headers.clone()),
        };
        let sent = self.client.send_result(message);
        sent.map_err(|(error, _)| error.rdkafka_error_code().unwrap_or(Code::Fail))
    }

    /// Fails all queued and in-flight records. Called after a fatal error, when the producer can no
    /// longer send them.
    fn fail_pending(&self) {
        let everything = PurgeConfig::default().queue().inflight();
        self.client.purge(everything);
    }
}
