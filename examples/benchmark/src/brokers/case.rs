//! The workloads.

use std::time::Duration;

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
}

impl Workload {
    pub(super) fn consumes(self) -> bool {
        self.handler_time.is_some()
    }

    pub(super) fn has_keys(self) -> bool {
        self.broker != Broker::Nats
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
            Self::KafkaConsume => (Broker::Kafka, 0, 100, Some(0), 20_000),
        };
        Workload {
            broker,
            round_trip: Duration::from_millis(round_trip_ms),
            tasks,
            handler_time: handler_ms.map(Duration::from_millis),
            messages,
        }
    }
}

impl Choice for Case {
    fn title(self) -> String {
        let workload = self.workload();
        let tasks = match (workload.tasks, workload.handler_time) {
            (1, None) => "One caller".to_owned(),
            (tasks, None) => format!("{tasks} callers"),
            (tasks, Some(time)) => format!("{tasks} handlers of {} ms", time.as_millis()),
        };
        format!("{tasks}, {} ms added", workload.round_trip.as_millis())
    }
}
