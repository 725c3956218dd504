//! What the state of a shared producer needs from its client, and what passes between the two.

mod leftovers;

use std::num::NonZeroU32;
use std::sync::Arc;

use dispatch_api::SinkError;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::future_producer::Delivery;
use tokio::sync::oneshot;

pub(super) use self::leftovers::{Leftovers, Unreported};
use super::backlog::Slot;
use super::record::Record;
use super::topic_key::TopicKey;
use super::window::Admission;

/// An idempotent producer: librdkafka's, or the simulation's. No method blocks or reports a record.
pub(super) trait ProducerClient: Sized {
    /// Queues one record, which the client sends in the background and then reports once.
    fn send(
        &self,
        topic: &str,
        record: &Record,
        ticket: Ticket<Self>,
    ) -> Result<(), Rejected<Self>>;

    /// Returns the fatal error, if any. A client sends nothing after a fatal error.
    fn fatal(&self) -> Option<Code>;

    /// Cuts `linger.ms` short, without waiting for the records.
    fn hurry(&self);

    /// Fails the queued and in-flight records of all topics.
    fn purge(&self);

    /// Returns the id of the cluster, once a lookup has succeeded.
    fn cluster_id(&self) -> Option<&str>;
}

/// The result of a record, as its caller receives it.
pub(super) type Report = Result<Delivery, SinkError>;

/// Accompanies a record through the client, which therefore stays open until it has reported all
/// its records.
pub(super) struct Ticket<C> {
    pub(super) topic: TopicKey,
    pub(super) slot: Slot,
    pub(super) caller: oneshot::Sender<Report>,
    pub(super) unreported: Arc<Unreported<C>>,
    /// `None` if the producer was not shared when the record entered.
    pub(super) admission: Option<Admission>,
}

/// A record that the client did not accept. Nothing was sent.
pub(super) struct Rejected<C> {
    pub(super) code: Code,
    pub(super) ticket: Box<Ticket<C>>,
}

/// The result of a record, as librdkafka reports it.
pub(super) enum NativeResult {
    Stored(Delivery),
    /// librdkafka reports success, but no broker has confirmed the record.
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

impl Found {
    /// Takes the leader of each partition, which is negative if it has none.
    pub(super) fn new(leaders: &[i32], brokers: usize) -> Self {
        let count = u32::try_from(leaders.len()).ok();
        Self {
            partitions: count.and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN),
            has_leaders: leaders.iter().min() >= Some(&0),
            brokers,
        }
    }
}
