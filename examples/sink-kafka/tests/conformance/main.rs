//! The conformance suites against the mock cluster of librdkafka, which stores records as
//! brokers do, speaks the protocol over loopback sockets, and refuses as told.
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
