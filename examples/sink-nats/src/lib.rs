#![doc = include_str!("../README.md")]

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
use dispatch_api::plugin::{Fingerprint, HostServices, SinkPlugin};
use serde_json::Value;

pub use crate::options::{SinkOptions, SourceOptions, TlsOptions};
pub use crate::sink::{NatsPublisher, NatsSink};
pub use crate::source::NatsSource;

/// The plugin of kind `nats`, for [`Registry::with`](dispatch_api::plugin::Registry::with).
pub static PLUGIN: SinkPlugin =
    SinkPlugin::of::<NatsPublisher>("nats", "NATS JetStream streams").with_credentials(rotated);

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

/// Credentials in the options are part of their fingerprint already; what a file holds
/// is not.
fn rotated(options: &Value, _: &HostServices) -> Fingerprint {
    options
        .get("credentials_file")
        .and_then(Value::as_str)
        .and_then(|path| std::fs::read(path).ok())
        .map_or_else(Fingerprint::default, |file| Fingerprint::of([&*file]))
}
