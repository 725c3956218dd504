#![doc = include_str!("../README.md")]

mod addresses;
mod errors;
mod forwarding;
mod options;
mod signing;
mod sink;
#[cfg(test)]
mod tests;

use dispatch_api::plugin::SinkPlugin;

/// The plugin of kind `http`, for [`Registry::with`](dispatch_api::plugin::Registry::with).
pub static PLUGIN: SinkPlugin = SinkPlugin::of::<sink::HttpPublisher>("http", "HTTP endpoints");

dispatch_api::register_sink!(pub static REGISTRATION = PLUGIN);
