//! Runs the sink and source conformance suites against an in-process SQS server, with standard and
//! FIFO queues, and with and without batching. The small test size runs four of the nine modes.

#![expect(
    clippy::panic,
    reason = "a fault that is declared and cannot be played has to end the case"
)]

mod adapter;
mod fixture;
mod profiles;
mod queue;
mod script;
mod service;
#[path = "../../../sink-testkit/tests/shared/size.rs"]
mod test_size;

use std::process::ExitCode;

use sink_testkit::conformance;

fn main() -> ExitCode {
    conformance::main(adapter::InProcess, test_size::sized(292, 640))
}
