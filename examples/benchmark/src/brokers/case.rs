//! The workloads.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;

use crate::compare::Choice;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[cfg_attr(not(feature = "kafka"), expect(clippy::enum_variant_names))]
pub(super) enum Case {
    NatsSendOne,
    NatsSendBulk,
    NatsSendNear,
    NatsSendFar,
    NatsSendFarBulk,
    NatsConsume,
    NatsConsumeNear,
    NatsConsumeFar,
    NatsConsumeSlow,
    #[cfg(feature = "kafka")]
    KafkaSendOne,
    #[cfg(feature = "kafka")]
    KafkaSendBulk,
    #[cfg(feature = "kafka")]
    KafkaConsume,
    #[cfg(feature = "kafka")]
    KafkaOneKey,
    #[cfg(feature = "kafka")]
    KafkaOneKeyFast,
    #[cfg(feature = "kafka")]
    KafkaSixKeys,
    #[cfg(feature = "kafka")]
    KafkaTwentyKeys,
    #[cfg(feature = "kafka")]
    KafkaManyKeys,
    #[cfg(feature = "kafka")]
    KafkaBatchOneKey,
    #[cfg(feature = "kafka")]
    KafkaBatchTwentyKeys,
    #[cfg(feature = "kafka")]
    KafkaBatchManyKeys,
    #[cfg(feature = "kafka")]
    KafkaNoKeys,
    #[cfg(feature = "kafka")]
    KafkaBatchNoKeys,
    #[cfg(feature = "kafka")]
    KafkaOtherTenant,
    #[cfg(feature = "kafka")]
    KafkaLarge,
    #[cfg(feature = "kafka")]
    KafkaBatchLarge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broker {
    Nats,
    #[cfg(feature = "kafka")]
    Kafka,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) broker: Broker,
    /// The latency that a proxy adds.
    pub(super) round_trip: Duration,
    /// The number of callers or handlers.
    pub(super) tasks: usize,
    /// `None` in a case that sends.
    pub(super) handler_time: Option<Duration>,
    pub(super) messages: usize,
    pub(super) body_bytes: usize,
    /// Zero if the messages have no keys.
    pub(super) keys: usize,
    pub(super) partitions: i32,
    /// Whether one call handles up to `tasks` messages.
    pub(super) is_batched: bool,
    /// Whether one record is sent to an empty partition during the run.
    pub(super) has_other_tenant: bool,
}

impl Workload {
    pub(super) fn consumes(self) -> bool {
        self.handler_time.is_some()
    }

    /// Kafka consumers differ so much in speed that no backlog suits them all.
    pub(super) fn time_limit(self) -> Option<Duration> {
        (self.broker != Broker::Nats && self.consumes()).then_some(Duration::from_secs(4))
    }

    pub(super) fn key(self, number: usize) -> Option<String> {
        Some(number.checked_rem(self.keys)?.to_string())
    }

    /// Returns a body that begins with the message's number.
    pub(super) fn body(self, number: usize) -> Bytes {
        let mut body = Vec::with_capacity(self.body_bytes);
        body.extend(number.to_le_bytes());
        body.resize(self.body_bytes, b'x');
        body.into()
    }

    #[cfg(feature = "kafka")]
    fn large(self) -> Self {
        Self {
            partitions: 24,
            body_bytes: 10_000,
            messages: 20_000,
            ..self
        }
    }
}

#[cfg(feature = "kafka")]
fn kafka(keys: usize, handler_ms: u64) -> Workload {
    Workload {
        keys,
        tasks: 100,
        handler_time: Some(Duration::from_millis(handler_ms)),
        messages: 60_000,
        partitions: 6,
        ..Case::KafkaSendBulk.workload()
    }
}

#[cfg(feature = "kafka")]
fn batches(keys: usize) -> Workload {
    Workload {
        tasks: 500,
        is_batched: true,
        ..kafka(keys, 50)
    }
}

impl Case {
    pub(super) fn workload(self) -> Workload {
        let (broker, round_trip_ms, tasks, handler_ms, messages) = match self {
            Self::NatsSendOne => (Broker::Nats, 0, 1, None, 10_000),
            Self::NatsSendBulk => (Broker::Nats, 0, 500, None, 40_000),
            Self::NatsSendNear => (Broker::Nats, 4, 64, None, 12_800),
            Self::NatsSendFar => (Broker::Nats, 20, 128, None, 7_680),
            Self::NatsSendFarBulk => (Broker::Nats, 20, 500, None, 7_680),
            Self::NatsConsume => (Broker::Nats, 0, 100, Some(0), 20_000),
            Self::NatsConsumeNear => (Broker::Nats, 4, 100, Some(10), 6_000),
            Self::NatsConsumeFar => (Broker::Nats, 20, 100, Some(10), 3_000),
            Self::NatsConsumeSlow => (Broker::Nats, 4, 8, Some(50), 240),
            #[cfg(feature = "kafka")]
            Self::KafkaSendOne => (Broker::Kafka, 0, 1, None, 200),
            #[cfg(feature = "kafka")]
            Self::KafkaSendBulk => (Broker::Kafka, 0, 500, None, 40_000),
            #[cfg(feature = "kafka")]
            Self::KafkaConsume => return kafka(1_000, 0),
            #[cfg(feature = "kafka")]
            Self::KafkaOneKey => return kafka(1, 0),
            #[cfg(feature = "kafka")]
            Self::KafkaOneKeyFast => return kafka(1, 1),
            #[cfg(feature = "kafka")]
            Self::KafkaSixKeys => return kafka(6, 10),
            #[cfg(feature = "kafka")]
            Self::KafkaTwentyKeys => return kafka(20, 10),
            #[cfg(feature = "kafka")]
            Self::KafkaManyKeys => return kafka(1_000, 10),
            #[cfg(feature = "kafka")]
            Self::KafkaBatchOneKey => return batches(1),
            #[cfg(feature = "kafka")]
            Self::KafkaBatchTwentyKeys => return batches(20),
            #[cfg(feature = "kafka")]
            Self::KafkaBatchManyKeys => return batches(1_000),
            #[cfg(feature = "kafka")]
            Self::KafkaNoKeys => return kafka(0, 10),
            #[cfg(feature = "kafka")]
            Self::KafkaBatchNoKeys => return batches(0),
            #[cfg(feature = "kafka")]
            Self::KafkaOtherTenant => {
                return Workload {
                    messages: 20_000,
                    has_other_tenant: true,
                    ..kafka(1, 10)
                };
            }
            #[cfg(feature = "kafka")]
            Self::KafkaLarge => return kafka(50, 10).large(),
            #[cfg(feature = "kafka")]
            Self::KafkaBatchLarge => return batches(50).large(),
        };
        Workload {
            broker,
            round_trip: Duration::from_millis(round_trip_ms),
            tasks,
            handler_time: handler_ms.map(Duration::from_millis),
            messages,
            body_bytes: 1_024,
            keys: if broker == Broker::Nats { 0 } else { 1_000 },
            partitions: 4,
            is_batched: false,
            has_other_tenant: false,
        }
    }
}

impl Choice for Case {
    fn title(self) -> String {
        let workload = self.workload();
        let tasks = match (workload.tasks, workload.handler_time) {
            (1, None) => "One caller".to_owned(),
            (tasks, None) => format!("{tasks} callers"),
            (max, Some(time)) if workload.is_batched => {
                format!("Batches of {max} in {} ms", time.as_millis())
            }
            (tasks, Some(time)) => format!("{tasks} handlers of {} ms", time.as_millis()),
        };
        if workload.broker == Broker::Nats {
            return format!("{tasks}, {} ms added", workload.round_trip.as_millis());
        }

        let Workload {
            keys,
            partitions,
            body_bytes,
            ..
        } = workload;
        let other = if workload.has_other_tenant {
            ", and another tenant"
        } else {
            ""
        };
        format!("{tasks}, {body_bytes} B, {partitions} partitions, keys: {keys}{other}")
    }
}
