//! One idempotent librdkafka producer.

mod leftovers;

use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dispatch_api::SinkError;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::future_producer::Delivery;
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer as _, ProducerContext, PurgeConfig, ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext, Message as _};
use tokio::sync::oneshot;

pub(super) use self::leftovers::{Leftovers, Unreported};
use super::backlog::Slot;
use super::record::Record;
use super::topic_id::TopicId;
use super::window::Admission;
use crate::client::{Client, HandshakeErrors};
use crate::errors;

/// The offset with which a broker responds to a batch that it already has.
const DUPLICATE_OFFSET: i64 = -1;

/// The result of a record, as its caller receives it.
pub(super) type Report = Result<Delivery, SinkError>;

/// Accompanies a record through the producer, which therefore stays open until it has reported
/// all its records.
pub(super) struct Ticket {
    pub(super) topic: TopicId,
    pub(super) slot: Slot,
    pub(super) caller: oneshot::Sender<Report>,
    pub(super) unreported: Arc<Unreported>,
    /// `None` if the producer was not shared when the record entered.
    pub(super) admission: Option<Admission>,
}

/// A record that the producer did not accept. Nothing was sent.
pub(super) struct Rejected {
    pub(super) code: Code,
    pub(super) ticket: Box<Ticket>,
}

/// The result of a record, as librdkafka reports it.
pub(super) enum Reported {
    Stored(Delivery),
    /// librdkafka reports success, but no broker has. See [`is_confirmed`].
    Unconfirmed,
    Failed {
        code: Code,
        partition: i32,
    },
}

/// What a lookup has learned.
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) partitions: NonZeroU32,
    pub(super) has_leaders: bool,
    pub(super) brokers: usize,
}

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
        on_report: impl Fn(Ticket, Reported) + Send + Sync + 'static,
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
        let count = u32::try_from(partitions.clone().count()).ok();
        Ok(Found {
            partitions: count.and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN),
            has_leaders: partitions.map(|it| it.leader()).min() >= Some(0),
            brokers: metadata.brokers().len(),
        })
    }

    pub(super) fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get()?.as_deref()
    }

    /// Queues one record in the client, which sends it in the background.
    pub(super) fn send(
        &self,
        topic: &str,
        record: &Record,
        ticket: Ticket,
    ) -> Result<(), Rejected> {
        let sent = self.client.send(BaseRecord {
            topic,
            partition: record.partition,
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

    /// Returns the fatal error, if any. A producer sends nothing after a fatal error.
    pub(super) fn fatal(&self) -> Option<Code> {
        self.client.client().fatal_error().map(|(code, _)| code)
    }

    /// Cuts `linger.ms` short, without waiting for the records.
    pub(super) fn hurry(&self) {
        let _ = self.client.flush(Duration::ZERO);
    }

    /// Fails the queued and in-flight records of all topics.
    pub(super) fn purge(&self) {
        let everything = PurgeConfig::default().queue().inflight();
        self.client.purge(everything.non_blocking());
    }
}

/// Receives the callbacks of librdkafka, on the producer's own thread.
struct Context {
    on_report: Box<dyn Fn(Ticket, Reported) + Send + Sync>,
    handshake_errors: HandshakeErrors,
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        self.handshake_errors.error(error, reason);
    }
}

impl ProducerContext for Context {
    type DeliveryOpaque = Box<Ticket>;

    fn delivery(&self, result: &DeliveryResult<'_>, ticket: Box<Ticket>) {
        let reported = match result {
            Ok(message) if !is_confirmed(message.offset()) => Reported::Unconfirmed,
            Ok(message) => Reported::Stored(Delivery {
                partition: message.partition(),
                offset: message.offset(),
                timestamp: message.timestamp(),
            }),
            Err((error, message)) => Reported::Failed {
                code: error.rdkafka_error_code().unwrap_or(Code::Fail),
                partition: message.partition(),
            },
        };
        (self.on_report)(*ticket, reported);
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
