//! Runs the conformance suites against real NATS servers with JetStream. The test starts the
//! servers itself, and needs `nats-server` on the `PATH` (Debian: `apt-get install nats-server`).
//!
//! If the program is missing, no case runs. With `REQUIRE_LIVE=1`, the test fails instead.
#![allow(
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that cannot go on stops here"
)]

mod adapter;
mod consuming;
mod fixture;
#[path = "../live/mod.rs"]
mod live;
mod publishing;
mod tuned;

use std::process::ExitCode;
use std::sync::Arc;

use sink_testkit::conformance;

fn main() -> ExitCode {
    let servers = Arc::new(live::servers::Servers::default());
    let adapter = adapter::Live(Arc::clone(&servers));
    let status = conformance::main(adapter, 258);
    servers.stop();
    status
}
