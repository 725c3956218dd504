//! The integration tests that can share a process.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

mod batcher;
mod batcher_properties;
#[path = "../../../sink-testkit/tests/shared/broker.rs"]
mod broker;
mod built;
mod consumer;
mod consumer_sdk;
mod dispatcher;
mod endpoints;
mod handles;
mod intercept;
mod link_time;
mod overflow;
mod secrets;
mod sender;
mod source_meter;
mod succession;
mod support;
mod tenant_routes;
#[path = "../../../sink-testkit/tests/shared/size.rs"]
mod test_size;
mod unreadable;
#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;
mod wire_vectors;
