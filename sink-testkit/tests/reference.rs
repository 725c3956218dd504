//! Runs the conformance suites against the reference plugin, which must pass every case that its
//! profiles declare.

use std::process::ExitCode;

use sink_testkit::conformance;
use sink_testkit::reference::ReferenceAdapter;

fn main() -> ExitCode {
    conformance::main(ReferenceAdapter::honest(), 615)
}
