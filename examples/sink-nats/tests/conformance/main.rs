//! The conformance suites against real NATS servers with JetStream, which it starts itself:
//! needs the program `nats-server` on the `PATH` (Debian: `apt-get install nats-server`).
//!
//! Without it no case runs, and `REQUIRE_LIVE=1` makes that a failure.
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
    let status = conformance::main(adapter, 209);
    servers.stop();
    status
}
