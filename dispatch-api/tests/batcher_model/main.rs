//! Model-checks the batcher, whose source is compiled with substitutes for its lock, tasks and
//! clock.
//!
//! Each scenario runs hundreds of times, each with a random interleaving of its threads. A thread
//! that waits forever fails the scenario.
//!
//! This is a separate binary because that source refers to the crate root, which is replaced here.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

#[path = "../../src/support/adaptive/mod.rs"]
#[expect(dead_code, reason = "only the scheduler sets a floor")]
mod adaptive;
#[path = "../../src/batch/mod.rs"]
#[allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "the model calls a part of it"
)]
mod batch;
#[path = "../../src/contract/capacity.rs"]
#[allow(dead_code, unreachable_pub, reason = "the model has no engine")]
mod capacity;
#[path = "../../src/contract/codes.rs"]
mod codes;
#[path = "../../src/contract/departure.rs"]
#[allow(dead_code, unreachable_pub, reason = "the model has no sender")]
mod departure;
#[path = "../../src/support/open_files.rs"]
#[allow(dead_code, unreachable_pub, reason = "the model opens no file")]
mod open_files;
mod runtime;
#[path = "../../../sink-testkit/tests/shared/size.rs"]
mod test_size;

/// This module and the next provide the crate paths that the batcher's source imports.
mod support {
    pub(crate) use crate::{adaptive, open_files, runtime};
    pub(crate) mod rate_limited_log {
        pub(crate) use dispatch_api::plugin::RateLimitedLog;
    }
}
mod contract {
    pub(crate) use crate::{capacity, codes, departure};
    pub(crate) mod drain {
        pub(crate) use dispatch_api::plugin::DrainReport;
    }
    pub(crate) mod error {
        pub(crate) use dispatch_api::plugin::ErrorChain;
        pub(crate) use dispatch_api::{ErrorClass, Outcome, SinkError};
    }
    pub(crate) mod receipt {
        pub(crate) use dispatch_api::Receipt;
    }
    pub(crate) mod panics {
        pub(crate) use dispatch_api::plugin::catch_recorder_panic;
    }
}

use std::future::Future;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::{Outcome, Receipt};
use futures_util::future::join;
use libtest_mimic::{Arguments, Trial};
use shuttle::future::{block_on, yield_now};
use shuttle::rand::{Rng as _, thread_rng};
use shuttle::thread;
use tokio::time::Instant;

use self::batch::{Answer, BatchEntry, BatchSender, BatchSettings, Batcher, Flush, QueueFull};
use self::runtime::{advance, now};
use self::test_size::sized;

fn main() -> ExitCode {
    let trials = [
        trial(
            "a_deadline_says_not_stored_only_of_what_is_never_sent",
            deadline,
        ),
        trial("a_full_batch_needs_no_clock", full),
        trial("a_lone_entry_needs_one_linger", lone_entry),
        trial("a_caller_that_goes_away_harms_nobody", cancelled_callers),
        trial(
            "a_drain_ends_when_the_last_one_goes_away",
            cancelled_last_caller,
        ),
        trial("a_key_has_one_request_in_flight_in_order", ordered),
        trial("a_drain_answers_everybody_by_its_deadline", drained),
        trial("nothing_waits_on_after_a_withdrawal", withdrawn),
        trial(
            "a_runtime_that_is_over_leaves_nobody_waiting",
            runtime_shut_down,
        ),
    ];
    libtest_mimic::run(&Arguments::from_args(), trials.into()).exit_code()
}

fn trial(name: &str, scenario: fn()) -> Trial {
    Trial::test(name, move || {
        let execution = move || {
            runtime::begin(thread_rng().gen_range(1..=3));
            scenario();
        };
        let executions = sized(100, 700);
        shuttle::check_random(execution, executions);
        shuttle::check_pct(execution, executions, 3);
        Ok(())
    })
}

/// The record of the requests that have reached the destination.
#[derive(Default)]
struct Seen {
    sent: Vec<&'static str>,
    /// The keys that have a request in flight. A key is the first letter of its entries' names.
    in_flight: Vec<char>,
    faults: Vec<String>,
}

#[derive(Clone, Default)]
struct Destination {
    seen: Arc<Mutex<Seen>>,
    /// Whether the entries whose names begin with `w` have been withdrawn.
    withdrawn: Arc<AtomicBool>,
    is_stalled: Arc<AtomicBool>,
}

impl BatchSender for Destination {
    type Entry = &'static str;

    async fn send(&self, entries: Vec<&'static str>, _: Flush) -> Vec<Answer> {
        let mut keys: Vec<char> = entries.iter().filter_map(|name| key_of(name)).collect();
        keys.dedup();
        {
            let mut seen = self.seen.lock().unwrap();
            for name in &entries {
                if seen.sent.contains(name) {
                    seen.faults.push(format!("{name} is sent twice"));
                }
            }
            for key in &keys {
                if seen.in_flight.contains(key) {
                    seen.faults.push(format!("{key} is in flight twice"));
                }
            }
            seen.sent.extend(&entries);
            seen.in_flight.extend(&keys);
        }
        yield_now().await;
        while self.is_stalled.load(Ordering::Relaxed) {
            yield_now().await;
        }
        let mut seen = self.seen.lock().unwrap();
        seen.in_flight.retain(|key| !keys.contains(key));
        let results = entries.iter();
        results
            .map(|name| Ok(Receipt::new().with_provider_id(*name)))
            .collect()
    }

    fn is_withdrawn(&self, entry: &&'static str) -> bool {
        entry.starts_with('w') && self.withdrawn.load(Ordering::Relaxed)
    }
}

/// Returns an entry's ordering key, which is the first letter of its name if that is `k` or `l`.
fn key_of(name: &str) -> Option<char> {
    name.chars().next().filter(|key| "kl".contains(*key))
}

#[derive(Clone)]
struct Model {
    batcher: Arc<Batcher<Destination>>,
    destination: Destination,
}

impl Model {
    fn new(max_entries: usize, max_inflight: usize) -> Self {
        let settings = BatchSettings {
            max_entries: NonZeroUsize::new(max_entries).unwrap(),
            max_inflight: NonZeroUsize::new(max_inflight).unwrap(),
            linger: LINGER,
            ..BatchSettings::default()
        };
        let destination = Destination::default();
        Self {
            batcher: Arc::new(Batcher::new(destination.clone(), settings)),
            destination,
        }
    }

    async fn submit(&self, name: &'static str, deadline: Option<Instant>) -> Answer {
        let mut entry = BatchEntry::new("t", 1, name);
        if let Some(key) = key_of(name) {
            entry = entry.with_ordering_key(key.to_string());
        }
        if name.ends_with(" direct") {
            entry = entry.direct(Duration::MAX);
        }
        entry.deadline = deadline;
        let full = |full: QueueFull| full.into_error(Duration::ZERO);
        self.batcher.submit(entry, full).await
    }

    /// Spawns a thread that submits one entry.
    fn caller(&self, name: &'static str, deadline: Option<Instant>) -> Caller {
        let this = self.clone();
        Caller {
            name,
            result: thread::spawn(move || block_on(this.submit(name, deadline))),
        }
    }

    /// Drains the batcher, and checks that every caller's result agrees with the entries that were
    /// sent.
    fn drain_and_check(&self, callers: Vec<Caller>) {
        block_on(self.batcher.drain(now() + Duration::from_secs(3_600)));
        let results: Vec<_> = callers
            .into_iter()
            .map(|caller| (caller.name, caller.result.join().unwrap()))
            .collect();
        assert_eq!(self.batcher.load(), (0, 0));
        let seen = self.destination.seen.lock().unwrap();
        assert!(seen.faults.is_empty(), "{:?}", seen.faults);
        for (name, result) in results {
            let was_sent = seen.sent.contains(&name);
            match result {
                Ok(receipt) => assert_eq!(receipt.provider_id.as_deref(), Some(name)),
                Err(error) => {
                    let claims_unsent = error.outcome() == Outcome::NotStored;
                    assert_eq!(claims_unsent, !was_sent, "{name}: {error}");
                }
            }
        }
    }

    fn sent(&self) -> Vec<&'static str> {
        self.destination.seen.lock().unwrap().sent.clone()
    }
}

struct Caller {
    name: &'static str,
    result: thread::JoinHandle<Answer>,
}

const LINGER: Duration = Duration::from_millis(20);

/// Returns a small number of scheduler turns, which the checker chooses.
fn random_turns() -> usize {
    thread_rng().gen_range(0..8)
}

/// Runs `task`, and cancels it after `turns` yields.
async fn cancel_after<T>(turns: usize, task: impl Future<Output = T>) -> Option<T> {
    let mut task = pin!(task);
    let cancelled = async {
        for _ in 0..turns {
            yield_now().await;
        }
    };
    tokio::select! {
        biased;
        done = &mut task => Some(done),
        () = cancelled => None,
    }
}

fn deadline() {
    let model = Model::new(2, 1);
    let soon = Some(now() + LINGER / 2);
    let callers = vec![
        model.caller("a", soon),
        model.caller("b", Some(now() + LINGER)),
        model.caller("c", None),
    ];
    advance(LINGER / 2);
    thread::yield_now();
    advance(LINGER / 2);
    model.drain_and_check(callers);
}

fn full() {
    let model = Model::new(2, 1);
    let names = ["a", "b", "c", "d"];
    // The clock does not advance and nothing flushes, so only full batches are sent.
    for caller in names.map(|name| model.caller(name, None)) {
        assert!(caller.result.join().unwrap().is_ok());
    }
    model.drain_and_check(Vec::new());
}

fn lone_entry() {
    let model = Model::new(2, 1);
    for name in ["a", "b"] {
        let caller = model.caller(name, None);
        while model.batcher.load() == (0, 0) {
            thread::yield_now();
        }
        advance(LINGER);
        assert!(caller.result.join().unwrap().is_ok());
        // The batcher's load may drop slightly after the caller gets its result.
        while model.batcher.load() != (0, 0) {
            thread::yield_now();
        }
    }
    model.drain_and_check(Vec::new());
}

fn cancelled_last_caller() {
    let model = Model::new(1, 1);
    let first = model.caller("a", None);
    let cancelling = {
        let this = model.clone();
        thread::spawn(move || block_on(cancel_after(random_turns(), this.submit("b", None))))
    };
    model.drain_and_check(vec![first]);
    cancelling.join().unwrap();
}

fn cancelled_callers() {
    let model = Model::new(2, 2);
    let callers = vec![model.caller("a", None), model.caller("b", None)];
    let cancelling = ["c", "d"].map(|name| {
        let this = model.clone();
        thread::spawn(move || block_on(cancel_after(random_turns(), this.submit(name, None))))
    });
    thread::yield_now();
    advance(LINGER);
    for caller in cancelling {
        caller.join().unwrap();
    }
    // Every admitted entry gets its result without a drain.
    for _ in 0..2 {
        advance(LINGER);
        thread::yield_now();
    }
    model.drain_and_check(callers);
}

fn ordered() {
    const PAIRS: [(&str, &str); 3] = [("k0", "k1"), ("l0", "l1 direct"), ("l2 direct", "l3")];
    let model = Model::new(2, 2);
    let pairs = PAIRS.map(|(first, second)| {
        let this = model.clone();
        thread::spawn(move || {
            // Entries are admitted in the order of their first poll.
            let both = join(this.submit(first, None), this.submit(second, None));
            let (first, second) = block_on(both);
            first.is_ok() && second.is_ok()
        })
    });
    let flusher = {
        let batcher = Arc::clone(&model.batcher);
        thread::spawn(move || batcher.flush())
    };
    let third = model.caller("k2", Some(now() + LINGER));
    advance(LINGER);
    flusher.join().unwrap();
    model.drain_and_check(vec![third]);
    let mut all_ok = true;
    for pair in pairs {
        all_ok &= pair.join().unwrap();
    }
    let sent = model.sent();
    let position_of = |name| sent.iter().position(|sent| *sent == name);
    for (first, second) in PAIRS {
        match (position_of(first), position_of(second)) {
            (Some(first), Some(second)) => assert!(first < second, "{sent:?}"),
            // The drain rejected the second entry, or both entries.
            (_, None) => assert!(!all_ok),
            (None, Some(_)) => unreachable!("{sent:?}"),
        }
    }
}

fn drained() {
    let model = Model::new(1, 1);
    model.destination.is_stalled.store(true, Ordering::Relaxed);
    let callers = vec![
        model.caller("a", None),
        model.caller("b", None),
        model.caller("k", None),
    ];
    let drain = {
        let batcher = Arc::clone(&model.batcher);
        let deadline = now() + LINGER;
        thread::spawn(move || block_on(batcher.drain(deadline)))
    };
    advance(LINGER);
    let report = drain.join().unwrap();
    assert!(report.unanswered <= 3);
    // The queued entries have their results. Only the request in flight is left.
    assert!(model.batcher.load().0 <= 1);
    model.destination.is_stalled.store(false, Ordering::Relaxed);
    model.drain_and_check(callers);
}

fn withdrawn() {
    let model = Model::new(10, 1);
    let callers = ["w0", "w1"].map(|name| model.caller(name, None));
    let other = model.caller("a", None);
    thread::yield_now();
    model.destination.withdrawn.store(true, Ordering::Relaxed);
    model.batcher.withdraw();
    // The clock does not advance, so an entry that escaped the withdrawal would wait forever.
    let results = callers.map(|caller| caller.result.join().unwrap());
    for result in results {
        assert_eq!(result.unwrap_err().code(), "SinkClosed");
    }
    model.drain_and_check(vec![other]);
    assert!(model.sent().iter().all(|name| *name == "a"));
}

fn runtime_shut_down() {
    let model = Model::new(10, 1);
    runtime::set_shut_down(true);
    let callers: Vec<_> = ["a", "b"]
        .into_iter()
        .map(|name| model.caller(name, None))
        .collect();
    for caller in callers {
        let error = caller.result.join().unwrap().unwrap_err();
        assert_eq!(
            (error.code(), error.outcome()),
            ("BatcherStopped", Outcome::NotStored)
        );
    }
    runtime::set_shut_down(false);
    let next = vec![model.caller("c", None), model.caller("d", None)];
    model.drain_and_check(next);
}
