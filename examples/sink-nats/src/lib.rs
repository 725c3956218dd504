#![doc = include_str!("../README.md")]

mod compat;
mod connection;
mod credentials;
mod errors;
mod inbox;
mod link;
mod options;
mod sink;
mod source;
mod stream;
mod subject;

use dispatch_api::consume::SourcePlugin;
use dispatch_api::plugin::SinkPlugin;

#[doc(hidden)]
pub use crate::compat::NatsSourceBuilder;
pub use crate::options::{SinkOptions, SourceOptions, TlsOptions};
pub use crate::sink::{NatsPublisher, NatsSink};
pub use crate::source::NatsSource;

/// The plugin of kind `nats`, for [`Registry::with`](dispatch_api::plugin::Registry::with).
pub static PLUGIN: SinkPlugin = SinkPlugin::of::<NatsPublisher>("nats", "NATS JetStream streams");

dispatch_api::register_sink!(pub static REGISTRATION = PLUGIN);

/// The queue source of kind `nats`, for
/// [`SourceRegistry::with`](dispatch_api::consume::SourceRegistry::with).
pub static SOURCE_PLUGIN: SourcePlugin = SourcePlugin::new(
    "nats",
    "NATS JetStream streams",
    NatsSource::options_schema,
    source::build,
);

dispatch_api::register_source!(pub static SOURCE_REGISTRATION = SOURCE_PLUGIN);
