//! Consuming messages: queue sources, deliveries, and a consumer that runs a handler.

mod batches;
mod breaker;
mod consumer;
mod deliveries;
mod delivery;
mod driver;
mod error;
mod failed_groups;
mod fallible;
mod groups;
mod handler;
mod health;
mod intake;
mod lease;
mod log;
mod meter;
mod outage;
pub(crate) mod payload;
mod rate;
pub(crate) mod receive;
mod received_batch;
mod registry;
mod settings;
mod source;
mod tally;
mod task;

pub use self::consumer::Consumer;
pub use self::delivery::{
    Delivery, Received, Settlement, repeat_settlement, repeat_settlement_within,
};
pub use self::error::{SettleError, SourceError};
pub use self::handler::{Handler, Observer};
pub use self::health::ConsumerHealth;
pub use self::lease::{Lease, LeaseExtender};
pub use self::log::LogObserver;
pub use self::meter::SourceMeter;
pub use self::payload::PayloadError;
pub use self::receive::{Polled, Poller, receive_detached};
pub use self::received_batch::Batch;
pub use self::registry::{BuildSource, BuiltSource, LINKED_SOURCES, SourcePlugin, SourceRegistry};
pub use self::settings::{ConsumerReport, ConsumerSettings};
pub use self::source::{
    Registration, RepublishesRetries, Source, SourceExt, Subscription, SubscriptionPlan,
};
pub use crate::stop::Stop;
