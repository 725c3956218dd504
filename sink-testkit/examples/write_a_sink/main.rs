//! A sink and its conformance test, as `docs/plugins.md` explains them.
//!
//! `cargo run --example write_a_sink` runs the suite; `cargo test` does too.

mod fixture;
mod sink;

// The crate of the guide, whose library and test are one program here.
extern crate self as sink_journal;
pub use sink::PLUGIN;

fn main() -> std::process::ExitCode {
    sink_testkit::conformance::main(fixture::Journal, 34)
}
