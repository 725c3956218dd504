//! Consuming messages: queue sources, deliveries, and a consumer that runs a handler.

mod average;
mod batch_handler;
mod batches;
mod breaker;
pub(crate) mod consumer;
mod deliveries;
mod driver;
mod failed_groups;
mod failing_keys;
mod fallible;
mod followers;
mod groups;
mod handler;
mod health;
mod intake;
mod log;
mod meter;
mod outage;
mod overruns;
mod prefetch;
mod rate;
pub(crate) mod receive;
pub(crate) mod registry;
mod repeat;
mod settings;
mod settlement_task;
mod settling;
mod shared;
mod tally;
mod waiting_retries;
mod workers;

pub use self::consumer::Consumer;
pub use self::handler::{Handler, Observer};
pub use self::health::ConsumerHealth;
pub use self::log::LogObserver;
pub use self::meter::SourceMeter;
pub use self::receive::{Polled, Poller};
pub use self::registry::{BuildSource, BuiltSource, SourcePlugin, SourceRegistry};
pub use self::repeat::{repeat_settlement, repeat_settlement_within};
pub use self::settings::{ConsumerReport, ConsumerSettings};
pub use crate::contract::source::delivery::{Delivery, Received, Settlement};
pub use crate::contract::source::error::{SettleError, SourceError};
pub use crate::contract::source::lease::{Lease, LeaseExtender};
pub use crate::contract::source::payload::PayloadError;
pub use crate::contract::source::properties::{AttemptLimit, GroupOrder, Properties, Status};
pub use crate::contract::source::received_batch::Batch;
pub use crate::contract::source::{
    Registration, RepublishesRetries, Source, SourceExt, Subscription, SubscriptionPlan,
};
pub use crate::support::stop::Stop;
