//! The destinations that the tenants can have.

use clap::ValueEnum;

use crate::compare::Choice;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Case {
    /// A sink for each SQS queue
    Sqs,
    /// A sink for each URL of one host
    Http,
    /// A sink for each NATS subject, with one shared user
    #[cfg(feature = "nats")]
    Nats,
    /// A sink for each NATS subject, with a user of its own
    #[cfg(feature = "nats")]
    NatsUsers,
    /// A sink for each Kafka topic
    #[cfg(feature = "kafka")]
    Kafka,
    /// The Kafka template `topic = "{tenant_id}"`
    #[cfg(feature = "kafka")]
    KafkaTemplate,
    /// A Consumer for each sibling SQS queue
    SqsConsumers,
}

impl Choice for Case {
    fn title(self) -> String {
        String::from(match self {
            Self::Sqs => "A sink per queue",
            Self::Http => "A sink per URL",
            #[cfg(feature = "nats")]
            Self::Nats => "A sink per subject, one user",
            #[cfg(feature = "nats")]
            Self::NatsUsers => "A sink per user",
            #[cfg(feature = "kafka")]
            Self::Kafka => "A sink per topic",
            #[cfg(feature = "kafka")]
            Self::KafkaTemplate => "One template",
            Self::SqsConsumers => "A consumer per queue",
        })
    }
}
