//! A model-based test of the public API. Each seed generates a sequence of calls that a Rust
//! service makes to the three crates.
//!
//! The server is sometimes slow. It fails only for a revoked session, and during some sends of a
//! `Sender`. The invariants are:
//!
//! 1. `Ok` means stored at the tenant's destination, by the sink that the caller passed.
//! 2. Declared order and concurrency hold, the former also across a swap.
//! 3. Every call ends, and succeeds unless it was cancelled or its runtime stopped. A revocation
//!    fails no delivery for good. Only a `Sender` may wait for an idle runtime.
//! 4. A cancelled receive that is called again, on any runtime, costs no message an attempt.
//! 5. No task or connection outlives its handles.
//! 6. A `Consumer` keeps its concurrency and each FIFO group's order, and deletes exactly the
//!    acknowledged messages. Only a stop costs a message an attempt without a handler, and only one.
//! 7. A `Sender` succeeds in spite of faults. Its message has its attribute and its sink's format,
//!    and is stored at most once in each FIFO queue.
//! 8. Cancelling, dropping or partly settling a batch of `receive` or `receive_once` deletes
//!    exactly the acknowledged messages, wastes no attempt, and keeps each FIFO group's order.
//! 9. A swap away from a silent, refusing or throttled queue fails no waiting message, sends no more
//!    of them there, and moves no other tenant. This part of a seed runs in simulated time.
//! 10. A message for a tenant's own sink reaches the shared sink only after a deliberate move. If the
//!     tenant is removed, the message fails. This part also runs in simulated time.
//! 11. A `Sender` keeps each key's order through failed attempts and swaps, at every sink that
//!     declares an order or has `ordered = true`. Outages run in simulated time.
//! 12. A `Dispatcher` that restarts without a tenant keeps the tenant's backlog from the shared sink,
//!     and delivers it if the tenant appears within five minutes. Sinks that only have the same name
//!     share no order, limit or breaker. This part runs in simulated time.
//!
//! `API_SEEDS` selects the seeds: `17` or `1000..3000`. A seed fixes the steps, but not the timing
//! of the sockets. With `--nocapture`, the run ends with the counts of what was checked and skipped.

mod consumer;
mod consuming;
mod handle;
mod ledger;
#[cfg(target_os = "linux")]
mod order;
#[cfg(target_os = "linux")]
mod removal;
#[cfg(target_os = "linux")]
mod rescue;
mod restart;
mod runtimes;
mod sending;
mod sinks;
mod steps;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use sink_testkit::sqs::SqsServer;

use self::consuming::Consuming;
use self::handle::Handle;
use self::runtimes::{Runtimes, ending, multi_thread};
use self::sending::Sending;
use self::steps::{Action, Step};
use crate::test_size::sized;

/// Seeds run concurrently, because each is idle most of the time.
const SEEDS_AT_ONCE: usize = 4;

static COUNTS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

fn count(event: &'static str) {
    *COUNTS.lock().unwrap().entry(event).or_default() += 1;
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("API_SEEDS") else {
        return 0..sized(4, 40);
    };
    let number = |text: &str| text.parse().expect("API_SEEDS is `17` or `0..100`");
    match text.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(&text)..number(&text) + 1,
    }
}

#[test]
fn every_seed_keeps_the_rules() {
    let (seeds, failed) = (Mutex::new(seeds()), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..SEEDS_AT_ONCE {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let mut trace = Vec::new();
                    if catch_unwind(AssertUnwindSafe(|| run(seed, &mut trace))).is_err() {
                        println!("API_SEEDS={seed} failed after:\n{}", trace.join("\n"));
                        failed.lock().unwrap().push(seed);
                    }
                    count("seeds");
                }
            });
        }
    });
    println!("{:#?}", COUNTS.lock().unwrap());
    assert_eq!(*failed.lock().unwrap(), [0; 0], "seeds that break a rule");
}

fn run(seed: u64, trace: &mut Vec<String>) {
    #[cfg(target_os = "linux")]
    rescue::run_drawn(seed, trace);
    #[cfg(target_os = "linux")]
    removal::run_drawn(seed, trace);
    #[cfg(target_os = "linux")]
    order::run_drawn(seed, trace);
    restart::run_drawn(seed, trace);

    let of_server = multi_thread();
    let server = of_server.block_on(SqsServer::start()).unwrap();
    let mut runtimes = Runtimes::new();
    let mut sending = of_server.block_on(Sending::new(&server, seed));
    let mut consuming = of_server.block_on(Consuming::new(&server, seed.is_multiple_of(2)));
    let mut handle = of_server.block_on(Handle::new(&server, seed.is_multiple_of(2)));
    for step in steps::draw(seed) {
        trace.push(format!("  {step:?}"));
        let Step { runtime, action } = step;
        match action {
            Action::Send(action) => sending.act(action, &runtimes, runtime),
            Action::Consume(action) => runtimes.block_on(runtime, consuming.act(action)),
            Action::Pull(pull) => runtimes.block_on(runtime, handle.act(pull)),
            Action::ReplaceRuntime => runtimes.replace(runtime),
        }
    }
    trace.push("  the final checks".to_owned());
    sending.finish(&runtimes);
    drop((consuming, handle));
    runtimes.assert_no_task_remains();
    of_server.block_on(ending(
        "closing the connections",
        server.all_connections_closed(),
    ));
}
