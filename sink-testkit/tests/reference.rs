//! The suites against the reference adapter, which passes all that it claims.

use std::process::ExitCode;

use sink_testkit::conformance;
use sink_testkit::reference::ReferenceAdapter;

fn main() -> ExitCode {
    conformance::main(ReferenceAdapter::honest(), 615)
}
