//! A deterministic simulation of the real dispatcher and batcher on a paused clock.
//!
//! Each seed generates a [`Scenario`], `world` runs it and records a trace, and `checker` checks
//! the trace against the delivery invariants. `SIMULATION_SEEDS` selects the seeds: `17` or
//! `0..50000`.
//!
//! This command runs one seed and prints its trace:
//!
//! ```sh
//! SIMULATION_SEEDS=17 cargo test --test it every_seed -- --nocapture
//! ```

mod checker;
mod outbox;
mod scenario;
mod sink;
mod trace;
mod world;

use std::ops::Range;
use std::time::Duration;

use self::scenario::{Action, Scenario};
use self::trace::Trace;
use crate::support::{self, block_on_paused, in_parallel};
use crate::test_size::sized;

fn seeds() -> Range<u64> {
    support::seeds("SIMULATION_SEEDS", 0..sized(10, 300))
}

fn simulate(scenario: &Scenario) -> Trace {
    block_on_paused(world::run(scenario.clone()))
}

#[test]
fn every_seed_holds_the_invariants() {
    let seeds = seeds();
    let verdicts = in_parallel(seeds.clone(), |seed| {
        let scenario = Scenario::draw(seed);
        let violations = match std::panic::catch_unwind(|| simulate(&scenario)) {
            Ok(trace) => {
                if seeds.end - seeds.start == 1 {
                    println!("{scenario:?}\n{trace}");
                }
                checker::check(&scenario, &trace)
            }
            Err(_) => vec!["panicked".to_owned()],
        };
        for violation in &violations {
            println!("SIMULATION_SEEDS={seed}: {violation}");
        }
        violations.is_empty()
    });
    let failed = verdicts.iter().filter(|passed| !**passed).count();
    assert_eq!(failed, 0, "seeds that violate an invariant");
}

/// A backlog of tenants that are all slow, at a sink with four slots.
const SLOW_TENANTS_SEED: u64 = 1_000_278_020;

#[test]
fn slow_tenants_may_leave_the_reserve_unused_but_no_other_slot() {
    let scenario = Scenario::draw(SLOW_TENANTS_SEED);
    let with_fewer_slots = Scenario {
        concurrency: scenario.concurrency - 1,
        ..scenario.clone()
    };

    assert_eq!(violated(&scenario, &simulate(&scenario)), [""; 0]);
    assert_eq!(
        violated(&scenario, &simulate(&with_fewer_slots)),
        ["throughput"]
    );
}

#[test]
fn the_checker_catches_a_scheduler_that_starves_a_slow_tenant() {
    // A scheduler that ignores a tenant for a while sends the same requests as one that receives
    // the tenant's hooks later.
    let scenario = Scenario::draw(SLOW_TENANTS_SEED);
    let mut starving = scenario.clone();
    let last = starving.steps.last_mut().unwrap();
    assert!(matches!(last.action, Action::Accept { .. }));
    last.at = scenario.latency * 30;
    let mut trace = simulate(&starving);
    for hook in &mut trace.hooks {
        hook.accepted = Duration::ZERO;
    }

    assert_eq!(
        violated(&scenario, &trace),
        ["containment, recovery or progress"]
    );
}

/// Returns the names of the invariants that a trace violates.
fn violated(scenario: &Scenario, trace: &Trace) -> Vec<String> {
    let violations = checker::check(scenario, trace).into_iter();
    violations
        .map(|text| text.split_once(':').unwrap().0.to_owned())
        .collect()
}

#[test]
fn a_seed_reproduces_its_trace() {
    for seed in seeds().step_by(15) {
        let scenario = Scenario::draw(seed);
        assert!(
            simulate(&scenario).requests == simulate(&scenario).requests,
            "seed {seed}"
        );
    }
}
