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

use self::scenario::Scenario;
use self::trace::Trace;
use crate::support::{self, block_on_paused, in_parallel};
use crate::test_size::sized;

fn seeds() -> Range<u64> {
    support::seeds(0..sized(10, 300))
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
