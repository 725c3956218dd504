//! Builds sinks that are identified by their options and credentials, as a host's sinks are.

use std::sync::Arc;

use dispatch_api::__private::build_keyed;
use dispatch_api::Sink;
use dispatch_api::plugin::{BuiltSink, Fingerprint, SinkKey};
use serde_json::Value;

/// Wraps `sink` as if it had been built from `options` in an environment that contains `secret`.
pub(crate) fn built(sink: Arc<dyn Sink>, options: &Value, secret: &str) -> BuiltSink {
    let key = SinkKey::new("given", options, Fingerprint::of([secret.as_bytes()]));
    build_keyed(key, move || Ok(Arc::clone(&sink))).unwrap()
}
