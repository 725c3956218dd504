//! Runs the conformance suites against librdkafka's mock cluster. It stores records as real brokers
//! do, speaks the Kafka protocol over loopback sockets, and rejects requests on demand.
#![allow(
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that cannot go on stops here"
)]
#![allow(dead_code, reason = "shared with the suite on real brokers")]

mod adapter;
mod brokers;
mod consuming;
mod fixture;
mod listener;
mod producing;
mod topics;
mod wire;

use std::process::ExitCode;

use sink_testkit::conformance;

fn main() -> ExitCode {
    conformance::main(adapter::Mocked, 161)
}
