//! Tests the producers that the sinks of many topics share, on librdkafka's mock cluster.
//!
//! These tests have their own program and run one at a time, because each of them opens a full set of
//! producers.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod host;
mod neighbors;
mod overload;
mod swaps;
#[path = "../../../../sink-testkit/tests/shared/wait.rs"]
mod wait;
