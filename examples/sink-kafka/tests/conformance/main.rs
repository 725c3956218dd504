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

use sink_testkit::conformance::{self, Adapter, Case, ExtraCase};

use self::adapter::{Mocked, of_source_in_place};
use self::test_size::sized;

/// The cases that expect a retry's count or delay to outlast its subscription. A source that retries
/// in place keeps both in memory.
const NEED_STORED_RETRIES: [&str; 3] = [
    "retry_brings_the_same_message_back",
    "retry_after_comes_when_its_delay_is_over",
    "redrive_moves_a_spent_message_once",
];

/// Returns the cases of a source that retries in place. It differs from the other only in its retries,
/// so the small size omits the other subjects.
fn cases_in_place() -> Vec<ExtraCase> {
    let profile = of_source_in_place();
    let mut cases = conformance::cases_of(&profile);
    cases.retain(|case| {
        let is_related = ["retry", "redrive", "order"]
            .iter()
            .any(|it| case.id.contains(it));
        let applies = case.capabilities.iter().all(|it| profile.has(*it))
            && case
                .faults
                .iter()
                .all(|it| profile.plays(case.operation, *it));
        applies && sized(is_related, true) && !NEED_STORED_RETRIES.contains(&case.id)
    });

    let extra = |case: Case| {
        ExtraCase::new(
            format!("{}::{}", profile.mode, case.id),
            case.rule,
            move || {
                let adapter: Arc<dyn Adapter> = Arc::new(Mocked);
                let run = move || conformance::run_case(&adapter, &of_source_in_place(), &case, 1);
                async { tokio::task::spawn_blocking(run).await.unwrap() }
            },
        )
    };
    cases.into_iter().map(extra).collect()
}

fn main() -> ExitCode {
    // Otherwise OpenSSL frees its state at the exit, while librdkafka's threads use it.
    openssl_sys::init();

    conformance::main_with(Mocked, sized(198, 230), cases_in_place())
}
