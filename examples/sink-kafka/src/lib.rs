#![doc = include_str!("../README.md")]

mod client;
mod client_config;
mod compat;
mod errors;
mod options;
mod producer;
mod properties;
mod sink;
mod source;

use dispatch_api::consume::SourcePlugin;
use dispatch_api::plugin::SinkPlugin;

pub use crate::client_config::Start;
#[doc(hidden)]
pub use crate::compat::KafkaSourceBuilder;
pub use crate::options::{SinkOptions, SourceOptions};
pub use crate::properties::Property;
pub use crate::sink::{KafkaPublisher, KafkaSink};
pub use crate::source::KafkaSource;

/// The plugin of kind `kafka`, for [`Registry::with`](dispatch_api::plugin::Registry::with).
pub static PLUGIN: SinkPlugin = SinkPlugin::of::<KafkaPublisher>("kafka", "Kafka topics")
    .with_credentials(properties::files_fingerprint);

/// The queue source of kind `kafka`. It retries a record by appending a copy to the consumed topic.
pub static SOURCE_PLUGIN: SourcePlugin = SourcePlugin::new(
    "kafka",
    "Kafka topics, as a member of a consumer group",
    KafkaSource::options_schema,
    source::build,
);

dispatch_api::register_sink!(pub static REGISTRATION = PLUGIN);
dispatch_api::register_source!(pub static SOURCE_REGISTRATION = SOURCE_PLUGIN);
