//! Drives the state of three producers through faults, swaps and overload, in simulated time.
//!
//! The [`ledger`] checks the invariants that [`super`] lists. Set `PRODUCER_SEEDS=100..200` to run
//! other seeds.
//!
//! Every lookup gets a response, and any number of them can run at once.

mod client;
mod cluster;
mod host;
mod ledger;
mod producer;
mod scenario;
#[path = "../../../../../sink-testkit/tests/shared/size.rs"]
mod test_size;

use std::ops::Range;
use std::panic::catch_unwind;

use self::cluster::{Fault, Place};
use self::host::Host;
use self::scenario::{Incident, Patience, Scenario, Sender, ms, secs};
use self::test_size::sized;

const FIRST: Place = Place {
    topic: 0,
    partition: 0,
};
const SECOND: Place = Place {
    topic: 0,
    partition: 1,
};

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("PRODUCER_SEEDS") else {
        return 0..sized(16, 200);
    };
    let (start, end) = seeds.split_once("..").expect("a range such as 100..200");
    start.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn the_invariants_hold_in_drawn_scenarios() {
    for seed in seeds() {
        let scenario = Scenario::draw(seed);
        let Ok(summary) = catch_unwind(|| Host::run(&scenario, seed)) else {
            panic!("seed {seed}: {scenario:?}");
        };
        assert!(summary.confirmed > 0, "seed {seed}");
    }
}

#[test]
fn a_sinks_timeouts_hold_back_another_sink_only_while_it_drains() {
    let swap = |drain| Incident::Swap {
        sender: 0,
        producer: 2,
        drain: Some(drain),
    };
    let swaps = [
        None,
        // Records expire before the drain, during it, and after it.
        Some((secs(20), swap(secs(30)))),
        Some((secs(2), swap(secs(30)))),
        Some((secs(2), swap(ms(100)))),
    ];

    for (fault, patience) in [
        (Fault::LeaderDown, Patience::WholeTimeout),
        (Fault::NoLeader, Patience::Deadline(ms(500))),
    ] {
        for swap in swaps {
            let failing = Sender {
                patience,
                ..Sender::steady(0, FIRST)
            };
            let senders = vec![failing, Sender::steady(1, SECOND)];
            let mut incidents = vec![(secs(1), Incident::Break(FIRST, fault))];
            incidents.extend(swap);

            // The healthy sender makes about 1,140 sends.
            let summary = Host::run(&Scenario::new(senders, incidents), 0);
            assert!(summary.confirmed > 1_100, "{fault:?}, {swap:?}");
        }
    }
}

#[test]
fn a_topic_that_is_recreated_after_a_long_fault_recovers() {
    let elect = Incident::Elect { topic: 0 };
    let recreate = |first_broker| Incident::Recreate {
        topic: 0,
        first_broker,
    };
    // Broker 1 then leads the partition. Its timeouts cause the first replacement after a minute.
    let fault = [
        (secs(1), elect),
        (secs(2), Incident::Break(FIRST, Fault::TooFewReplicas)),
    ];

    for (case, repair, recovery, replacements) in [
        ("never", vec![], secs(0), 1),
        ("on the same broker", vec![recreate(1)], secs(0), 1),
        ("on another broker", vec![recreate(2)], secs(80), 2),
        // No lookup sees the leader that the client remembers.
        ("after an election", vec![elect, recreate(1)], secs(900), 2),
    ] {
        let sender = Sender {
            interval: secs(2),
            ..Sender::steady(0, FIRST)
        };
        let repair = [ms(80_000), ms(80_150)].into_iter().zip(repair);
        let scenario = Scenario {
            recovery,
            length: recovery + secs(600),
            ..Scenario::new(vec![sender], fault.into_iter().chain(repair).collect())
        };

        assert_eq!(Host::run(&scenario, 0).clients, 1 + replacements, "{case}");
    }
}
