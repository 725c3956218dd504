//! A deterministic simulation of one to five nodes that share a store.
//!
//! The nodes run the real router, claim planner and dispatcher on a paused clock. Only the database and
//! the destinations are fake. `generator` draws a `scenario` from a seed, `world` runs it and records a
//! `history`, and `checker` compares that with the rules of routing.
//!
//! `SIMULATION_SEEDS` selects the seeds: `0..50000`, or `17` to print the trace of one.
//! `SIMULATION_SECONDS` runs seeds for that long, from the first selected one.
//!
//! Scenarios include rollouts, canaries that restart or are corrected, API changes, scaling to
//! zero, backlogs that move in many steps, and nodes that crash, freeze or lose the database.
//! Odd seeds add sources that follow their tenant and verify requests. Their secrets are rotated,
//! and their tenant's name is reused.
//!
//! `replicas` runs applications that embed the store without `serve`, and learn of a tenant at
//! different times.
//!
//! Pauses and preclaims are not simulated. A run reports what it skipped, and a failure prints its
//! seed.
//!
//! ```sh
//! SIMULATION_SECONDS=1800 cargo test --lib routing::simulation::every -- --nocapture
//! ```
#![allow(clippy::print_stdout, reason = "a failure prints its trace")]

mod checker;
mod connection;
mod database;
mod destination;
mod fixed;
mod generator;
mod history;
mod model;
mod node;
mod outbox;
mod replicas;
mod reuse;
mod scenario;
mod statements;
mod world;

use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use self::checker::Violation;
use self::history::{Counts, History};
use self::model::Order;
use self::scenario::Scenario;
use super::node::lock;
use crate::test_size::sized;

const THREADS: usize = 2;

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("SIMULATION_SEEDS") else {
        return 0..sized(4, 200);
    };
    let parse = |text: &str| text.parse().expect("SIMULATION_SEEDS must be N or N..M");
    match text.split_once("..") {
        Some((first, end)) => parse(first)..parse(end),
        None => parse(&text)..parse(&text) + 1,
    }
}

fn duration() -> Option<Duration> {
    let seconds = std::env::var("SIMULATION_SECONDS").ok()?.parse();
    Some(Duration::from_secs(
        seconds.expect("SIMULATION_SECONDS must be a number"),
    ))
}

fn simulate(scenario: &Scenario) -> History {
    on_paused_clock(world::run(scenario))
}

fn on_paused_clock(run: impl Future<Output = History>) -> History {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    runtime.block_on(run)
}

/// Removes the steps without which the scenario still breaks this rule.
fn shrink(mut scenario: Scenario, rule: &str) -> Scenario {
    let mut size = scenario.steps.len().div_ceil(2);
    while size > 0 {
        let mut end = scenario.steps.len();
        while end > 0 {
            let start = end.saturating_sub(size);
            let mut shorter = scenario.clone();
            shorter.steps.drain(start..end);
            let violations = checker::check(&shorter, &simulate(&shorter)).violations;
            if violations.iter().any(|violation| violation.rule == rule) {
                scenario = shorter;
            }
            end = start;
        }
        size /= 2;
    }
    scenario
}

/// Prints the fewest steps that break the rule, and what happened to the hooks concerned.
fn explain(seed: u64, rule: &str) {
    let scenario = shrink(Scenario::draw(seed), rule);
    let history = simulate(&scenario);
    let mut violations = checker::check(&scenario, &history).violations.into_iter();
    if let Some(violation) = violations.find(|violation| violation.rule == rule) {
        let trace = history.trace(|hook| violation.hooks.contains(&hook));
        println!("Seed {seed}, reduced:\n{scenario}\n{trace}{violation}");
    }
}

struct Failure {
    seed: u64,
    violation: Violation,
}

#[test]
fn every_seed_holds_the_invariants() {
    let deadline = duration().map(|duration| Instant::now() + duration);
    let seeds = seeds().start..deadline.map_or(seeds().end, |_| u64::MAX);
    let is_single = seeds.end - seeds.start == 1;
    let seeds = Mutex::new(seeds);
    let (counts, failures) = (Mutex::new(Counts::default()), Mutex::new(Vec::new()));
    let next = || {
        let has_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
        lock(&seeds).next().filter(|_| has_time)
    };
    let work = || {
        while let Some(seed) = next() {
            let scenario = Scenario::draw(seed);
            let history = std::panic::catch_unwind(|| simulate(&scenario));
            let history = history.unwrap_or_else(|_| panic!("SIMULATION_SEEDS={seed}: panicked"));
            if is_single {
                println!("{scenario}\n{}", history.trace(|_| true));
            }
            let verdict = checker::check(&scenario, &history);
            lock(&counts).add(&scenario, &history, &verdict.skips);
            if let Some(violation) = verdict.violations.into_iter().next() {
                println!("SIMULATION_SEEDS={seed}: {violation}");
                lock(&failures).push(Failure { seed, violation });
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));

    println!("{}", lock(&counts));
    let failures = lock(&failures);
    if let Some(first) = failures.iter().min_by_key(|failure| failure.seed) {
        explain(first.seed, first.violation.rule);
    }
    assert_eq!(failures.len(), 0, "seeds that violate an invariant");
}

#[test]
fn seeds_that_once_found_a_fault_pass() {
    let seeds = [
        81_236,  // A canary's file takes a tenant from the API, with the same sinks.
        81_320,  // A canary cannot load a tenant that the other nodes serve in strict order.
        81_371,  // The API takes a tenant that has a backlog in a canary's lane.
        200_501, // A canary has the destination of a trial lane, but not for its API-managed tenant.
        200_993, // A shared sink with a filter has the destination of a new tenant's sink.
        202_107, // An embedder has the destination to which a canary swaps a new tenant.
        205_197, // A source becomes active while an undeclared tenant has hooks in its trial lane.
        205_486, // An ordered sink joins a route while the backlog of an earlier swap is moving.
        207_861, // A canary returns with a swap after its new tenant's hooks have stopped waiting.
        208_261, // A request spans the reload that removes its tenant, at a source that admits any.
        208_587, // A node starts after a canary has left a backlog of a new tenant.
        209_300, // Nodes with different files start long after the last one has crashed.
        210_959, // A node without a new tenant has the destination of its trial lane.
        220_336, // The API creates a tenant that a canary has too, with a backlog.
        221_972, // A tenant breaks on a canary while a request to its new source waits.
        222_089, // A canary swaps a new tenant's sink that had the destination of a shared one.
        227_667, // The API refers to a sink to which a canary gives another destination.
        241_088, // An embedder has no filter for the destination of an ordered sink.
        241_331, // A swap is undone when it has moved only part of an ordered backlog.
        245_148, // A file that takes a tenant from the API becomes active on a node that lags.
        245_366, // A corrected canary moves its new tenant's backlog to a shared ordered sink.
        245_624, // An embedder that runs alone lacks a tenant, but has its destination.
        246_115, // The node that runs a transfer cannot load its tenant.
        251_444, // An embedder without a canary's tenant has the destination of its trial lane.
        251_915, // A removed route returns with a sink that has become ordered meanwhile.
    ];

    for seed in seeds {
        let scenario = Scenario {
            page_len: None,
            ..Scenario::draw_without_followers(seed, &[Order::Strict])
        };
        let violations = checker::check(&scenario, &simulate(&scenario)).violations;
        assert!(violations.is_empty(), "seed {seed}: {}", violations[0]);
    }
}

#[test]
fn a_seed_reproduces_its_trace() {
    for seed in seeds().step_by(20) {
        let scenario = Scenario::draw(seed);
        let [first, second] = [(); 2].map(|()| simulate(&scenario).trace(|_| true));
        let mut lines = first.lines().zip(second.lines());
        assert_eq!(lines.find(|(one, other)| one != other), None, "seed {seed}");
        assert_eq!(first.len(), second.len(), "seed {seed}");
    }
}
