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
#[path = "../../../../sink-testkit/tests/shared/size.rs"]
mod test_size;
mod topics;
mod wire;

use std::process::ExitCode;
use std::sync::Arc;

use sink_testkit::conformance::{self, Adapter, ExtraCase};

use self::adapter::{Mocked, of_registry_source};
use self::test_size::sized;

/// The cases that a source from a registry runs at the small size. It differs from any other source
/// only in its retries.
const REGISTRY_CASES: [&str; 4] = [
    "retry_brings_the_same_message_back",
    "retry_storm_loses_nothing",
    "copy_that_fails_counts_as_an_attempt",
    "redrive_takes_only_what_is_spent",
];

fn registry_case(id: &str) -> ExtraCase {
    let profile = of_registry_source();
    let mut cases = conformance::cases_of(&profile).into_iter();
    let case = cases.find(|case| case.id == id).unwrap();

    ExtraCase::new(format!("{}::{id}", profile.mode), case.rule, move || {
        let adapter: Arc<dyn Adapter> = Arc::new(Mocked {
            has_registry_mode: true,
        });
        let run = move || conformance::run_case(&adapter, &of_registry_source(), &case, 1);
        async { tokio::task::spawn_blocking(run).await.unwrap() }
    })
}

fn main() -> ExitCode {
    // Otherwise OpenSSL frees its state at the exit, while librdkafka's threads use it.
    openssl_sys::init();

    let adapter = Mocked {
        has_registry_mode: sized(false, true),
    };
    let extra = sized(REGISTRY_CASES.map(registry_case).into(), Vec::new());
    conformance::main_with(adapter, sized(194, 235), extra)
}
