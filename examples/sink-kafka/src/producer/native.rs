//! One idempotent librdkafka producer.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dispatch_api::SinkError;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::future_producer::Delivery;
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer as _, ProducerContext, PurgeConfig, ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext, Message as _};
use tokio::sync::Semaphore;

use super::client::{Found, NativeResult, ProducerClient, Rejected, Ticket};
use super::fan_out::all_concurrently;
use super::record::Record;
use crate::client::{Client, HandshakeErrors};
use crate::errors;

/// The offset with which a broker responds to a batch that it already has. librdkafka counts up
/// from it, so the batch's further records get wrong offsets. Current brokers send the real ones.
const DUPLICATE_OFFSET: i64 = -1;

/// Limits the threads that all checks together start to query leaders.
static SPARE_THREADS: Semaphore = Semaphore::const_new(256);

pub(super) type NativeTicket = Ticket<NativeProducer>;

pub(super) struct NativeProducer {
    client: Client<ThreadedProducer<Context>>,
    /// Set by the first lookup that the brokers respond to.
    cluster_id: OnceLock<Option<String>>,
}

impl NativeProducer {
    /// Creates a producer that calls `on_report` for each record, on its own thread. This blocks
    /// while it loads certificates.
    pub(super) fn open(
        config: &ClientConfig,
        handshake_errors: HandshakeErrors,
        on_report: impl Fn(NativeTicket, NativeResult) + Send + Sync + 'static,
    ) -> Result<Self, SinkError> {
        let client = config.create_with_context(Context {
            on_report: Box::new(on_report),
            handshake_errors,
        });
        Ok(Self {
            client: Client::new(client.map_err(errors::invalid_configuration)?),
            cluster_id: OnceLock::new(),
        })
    }

    /// Asks the brokers for one topic, and blocks until they respond. This does not create the
    /// topic, because `allow.auto.create.topics` is off.
    pub(super) fn look_up(&self, topic: &str, timeout: Duration) -> Result<Found, SinkError> {
        let client = self.client.client();
        let fetched = client.fetch_metadata(Some(topic), timeout);
        let metadata = match client.context().handshake_errors.with_topic(topic, fetched) {
            // The brokers deny a topic that the user may not describe, even if it does not exist.
            Err(error) if error.code() == "TopicAuthorizationFailed" => {
                return Err(errors::failed(Code::UnknownTopic, topic, false));
            }
            checked => checked?,
        };
        self.cluster_id
            .get_or_init(|| client.fetch_cluster_id(Duration::ZERO));

        let partitions = metadata.topics().iter().flat_map(|it| it.partitions());
        let leaders = Vec::from_iter(partitions.map(|it| it.leader()));
        Ok(Found::new(&leaders, metadata.brokers().len()))
    }

    /// Queries each leader of the topic for the offsets of one partition, and blocks until they
    /// respond. A producer can query only one partition per call, so the calls run concurrently.
    pub(super) fn reaches_leaders(&self, topic: &str, deadline: Instant) -> bool {
        let client = self.client.client();
        #[expect(clippy::disallowed_methods, reason = "librdkafka waits in real time")]
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let Ok(metadata) = client.fetch_metadata(Some(topic), remaining()) else {
            return false;
        };

        // A partition that is electing its leader has none to ask.
        let partitions = metadata.topics().iter().flat_map(|it| it.partitions());
        let led = partitions.filter(|it| it.leader() >= 0);
        let by_leader = BTreeMap::from_iter(led.map(|it| (it.leader(), it.id())));
        all_concurrently(by_leader.into_values(), &SPARE_THREADS, |partition| {
            let offsets = client.fetch_watermarks(topic, partition, remaining());
            // A broker's error, such as that of a former leader, is a response too.
            let code = offsets.err().and_then(|it| it.rdkafka_error_code());
            !code.is_some_and(errors::is_unanswered)
        })
    }
}

impl ProducerClient for NativeProducer {
    fn send(
        &self,
        topic: &str,
        record: &Record,
        ticket: NativeTicket,
    ) -> Result<(), Rejected<Self>> {
        let sent = self.client.send(BaseRecord {
            topic,
            partition: None,
            payload: record.payload.as_deref(),
            key: record.key.as_deref(),
            timestamp: record.timestamp,
            headers: Some(record.headers.to_native()),
            delivery_opaque: Box::new(ticket),
        });
        sent.map_err(|(error, record)| Rejected {
            code: error.rdkafka_error_code().unwrap_or(Code::Fail),
            ticket: record.delivery_opaque,
        })
    }

    fn fatal(&self) -> Option<Code> {
        self.client.client().fatal_error().map(|(code, _)| code)
    }

    fn hurry(&self) {
        let _ = self.client.flush(Duration::ZERO);
    }

    fn purge(&self) {
        let everything = PurgeConfig::default().queue().inflight();
        self.client.purge(everything.non_blocking());
    }

    fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get()?.as_deref()
    }
}

/// Receives the callbacks of librdkafka, on the producer's own thread.
struct Context {
    on_report: Box<dyn Fn(NativeTicket, NativeResult) + Send + Sync>,
    handshake_errors: HandshakeErrors,
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        self.handshake_errors.error(error, reason);
    }
}

impl ProducerContext for Context {
    type DeliveryOpaque = Box<NativeTicket>;

    fn delivery(&self, result: &DeliveryResult<'_>, ticket: Box<NativeTicket>) {
        let result = match result {
            Ok(message) if !is_confirmed(message.offset()) => NativeResult::Unconfirmed,
            Ok(message) => NativeResult::Stored(Delivery {
                partition: message.partition(),
                offset: message.offset(),
                timestamp: message.timestamp(),
            }),
            Err((error, message)) => NativeResult::Failed {
                code: error.rdkafka_error_code().unwrap_or(Code::Fail),
                partition: message.partition(),
            },
        };
        (self.on_report)(*ticket, result);
    }
}

/// Whether a successful report with this offset comes from a broker's response.
///
/// When a batch succeeds, librdkafka assumes that the partition also has the earlier batches that
/// failed, and reports them without an offset. But a partition that does not know the producer, as
/// in a new topic, accepts any sequence number.
fn is_confirmed(offset: i64) -> bool {
    offset >= 0 || offset == DUPLICATE_OFFSET
}
