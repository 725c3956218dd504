//! Tests that faults do not delay healthy hooks, by comparing simulated runs on a paused clock.
//!
//! Each seed generates a [`Scenario`], which runs twice on the real dispatcher: with its bad
//! tenants, hooks and nodes, and without them. `checker` compares the delays of the healthy hooks,
//! and the dispatchers' reports with the faults. `SIMULATION_SEEDS` selects the seeds: `17` or
//! `0..50000`.
//!
//! Each invariant must hold on every seed. The delay bounds must hold on [`MIN_PERCENT`] of the
//! seeds. No rule or allowance is added for one seed.
//!
//! For a long run, use an optimized build:
//!
//! ```sh
//! SIMULATION_SEEDS=0..5000 cargo test --profile simulation -p dispatch-api --test it faults_delay
//! ```

mod checker;
mod outage;
mod scenario;
mod world;

use std::time::Duration;

use self::scenario::{Backlogs, Behavior, Layout, Scenario};
use crate::support::{SECOND, block_on_paused, in_parallel, seeds};
use crate::test_size::{first_or_all, sized};

const MIN_PERCENT: usize = 95;

/// Seeds beyond the default range that have found a fault.
const REGRESSIONS: [u64; 8] = [
    1_626, // A tenant with poison that hangs has a success, beside a quiet tenant.
    1_851, // A burst of healthy hooks exceeds the reserve.
    2_288, // The retries of a run of poison hooks follow a good hook.
    2_295, // A slow tenant is the first to use an adaptive limit.
    3_385, // One timeout of a healthy tenant, while hanging ones hold large bodies.
    4_375, // Timeouts beside slow tenants only.
    5_276, // Tenants of a template recover, and hang again with large bodies.
    7_245, // Two quick errors in a row, while slow tenants hold large bodies.
];

#[test]
fn faults_delay_nobody_else() {
    let seeds = seeds("SIMULATION_SEEDS", 0..sized(4, 200));
    let mut scenarios = Vec::from_iter(seeds.map(Scenario::draw));
    let is_set = |name: &str| std::env::var_os(name).is_some();
    if !is_set("SIMULATION_SEEDS") || is_set("SIMULATION_SKIP_EXPENSIVE") {
        scenarios.retain(|scenario| !is_expensive(scenario));
    }
    check(&scenarios, MIN_PERCENT);
}

#[test]
fn seeds_that_once_found_a_fault_pass() {
    check(&REGRESSIONS.map(Scenario::draw), 100);
}

#[test]
fn the_backlogs_of_hanging_tenants_leave_capacity_for_a_healthy_one() {
    let cases = [
        (5, 20, 1_000_000, false),
        (16, 20, 1_000_000, false),
        (5, 20, 3_000_000, true),
        (2, 20, 8_000_000, false),
        (40, 40, 100_000, false),
        (40, 40, 400_000, true),
        (8, 600, 100, true),
    ];

    let mut scenarios = Vec::new();
    for (tenants, hooks_each, body_bytes, is_batching) in first_or_all(3, cases) {
        let backlogs = Backlogs {
            tenants,
            hooks_each,
            body_bytes,
            is_batching,
        };
        for layout in [Layout::Template, Layout::Own, Layout::Mixed] {
            for interval in [Duration::ZERO, SECOND] {
                scenarios.push(Scenario::of_backlogs(backlogs, layout, interval));
            }
        }
    }
    check(&scenarios, 100);
}

#[test]
fn an_outage_costs_little_with_and_without_order() {
    let mut scenarios = Vec::new();
    for behavior in [Behavior::Failing, Behavior::Hanging] {
        for layout in [Layout::Shared, Layout::Template] {
            for tenants in first_or_all(1, [2, 1, 6, 12]) {
                for concurrency in [Some(1), None] {
                    let scenario = Scenario {
                        concurrency,
                        ..Scenario::of_outage(tenants, layout, behavior)
                    };
                    scenarios.extend([false, true].map(|is_ordered| Scenario {
                        is_ordered,
                        ..scenario.clone()
                    }));
                }
            }
        }
    }
    check(&scenarios, 100);
}

/// Returns whether the scenario takes as long to run as a hundred ordinary scenarios.
fn is_expensive(scenario: &Scenario) -> bool {
    // An outage has no bad tenants, but each tenant that has its own destination probes it.
    let has_many_probes = scenario.layout != Layout::Shared && scenario.tenants.len() >= 300;
    scenario.bad_tenants() * scenario.nodes.len() > 100
        || (scenario.outage.is_some() && has_many_probes)
}

fn check(scenarios: &[Scenario], min_percent: usize) {
    let all = in_parallel(scenarios.iter(), |scenario| {
        let seed = scenario.seed;
        let reference = block_on_paused(world::run(scenario.without_faults()));
        let trace = block_on_paused(world::run(scenario.clone()));
        if scenarios.len() == 1 {
            println!("{trace}");
        }
        let findings = checker::check(scenario, &trace, &reference);
        let violations = findings.violations.iter().map(|it| ("violates", it));
        for (verb, rule) in violations.chain(findings.misses.iter().map(|it| ("misses", it))) {
            println!("SIMULATION_SEEDS={seed} {verb} {rule}\n    {scenario}");
        }
        findings
    });
    let (mut failed, mut met, mut compared, mut excused) = (0, 0, 0, 0);
    for findings in all {
        compared += findings.compared_hooks;
        excused += findings.exempt_hooks;
        failed += usize::from(!findings.violations.is_empty());
        met += usize::from(findings.misses.is_empty());
    }
    let seeds = scenarios.len();
    println!(
        "{met} of {seeds} seeds met the delay bounds; {compared} hooks were compared, and {excused} met a bad tenant's first try"
    );
    assert_eq!(failed, 0, "seeds that violate an invariant");
    assert!(
        met * 100 >= seeds * min_percent,
        "too many seeds miss a delay bound"
    );
    assert!(
        seeds < 100 || compared > 3 * excused,
        "too few hooks were compared"
    );
}
