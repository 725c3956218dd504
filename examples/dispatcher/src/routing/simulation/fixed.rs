//! Scenarios that few seeds draw. The checker judges them like any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::History;
use super::model::{DEFAULT_TENANT, Entry, File, Name, Order, Sink, Time};
use super::scenario::Action::{Delete, Fail, Freeze, Leave, Put, Reload, SlowBuild, Start};
use super::scenario::{Action, Scenario, Step, Traffic};
use super::{checker, reuse, simulate};

const SOURCE: Name = "billing";

/// The source has the first sink, and each tenant the one at its position.
fn file(sinks: &[(Name, u8)], tenants: &[(Name, usize)]) -> File {
    let sinks = sinks.iter().map(|&(name, destination)| Sink {
        name: name.to_owned(),
        destination,
        filter: None,
        order: Order::Strict,
    });
    let tenants = tenants.iter();
    File {
        sinks: sinks.collect(),
        sources: [(SOURCE, vec![0])].into(),
        tenants: tenants.map(|&(it, sink)| (it, Some(vec![sink]))).collect(),
        secret: 0,
    }
}

fn enqueue(tenant: Name) -> Action {
    Action::Traffic(Traffic {
        source: SOURCE,
        tenant,
        is_enqueued: true,
        slot: None,
        count: 3,
        gap: 100,
    })
}

/// Three nodes begin with the first file, and end with the last.
fn run(files: &[File], steps: impl IntoIterator<Item = (Time, Action)>) -> History {
    let steps = steps.into_iter();
    let scenario = Scenario {
        nodes: 3,
        files: files.iter().cloned().map(Arc::new).collect(),
        last_file: files.len() - 1,
        patience: 3_000,
        steps: steps.map(|(at, action)| Step { at, action }).collect(),
        ..Scenario::default()
    };
    let history = simulate(&scenario);
    let violations = checker::check(&scenario, &history).violations;
    let trace = history.trace(|_| true);
    assert!(violations.is_empty(), "{trace}{}", violations[0]);
    history
}

fn destinations(history: &History) -> BTreeSet<u8> {
    let receipts = history.hooks.values().flat_map(|hook| &hook.receipts);
    receipts.map(|receipt| receipt.destination).collect()
}

#[test]
fn the_hooks_of_a_canarys_tenant_never_reach_the_shared_sink_after_its_rollback() {
    let sinks = [("shared", 0), ("a", 1), ("b", 2)];
    let files = [&[][..], &[("initech", 1)], &[("globex", 2)]].map(|it| file(&sinks, it));
    // Without a failure, the first canary leaves no backlog.
    for (lasts, expected) in [(0, &[1][..]), (4_000, &[])] {
        let fail = Fail {
            destination: 1,
            lasts,
            is_permanent: false,
        };
        let steps = [
            (0, Reload { slot: 0, file: 1 }),
            (500, fail),
            (1_000, enqueue("initech")),
            (3_000, Reload { slot: 0, file: 2 }),
            (4_000, enqueue("initech")),
            (40_000, Reload { slot: 1, file: 2 }),
        ];
        assert!(destinations(&run(&files, steps)).iter().eq(expected));
    }
}

#[test]
fn a_node_that_starts_while_a_canary_restarts_waits_for_it() {
    let sinks = [("shared", 0), ("a", 1)];
    let files = [&[][..], &[("initech", 1)]].map(|it| file(&sinks, it));
    let steps = [
        (0, Reload { slot: 0, file: 1 }),
        (1_000, Leave(0)),
        (1_200, Start { slot: 1, file: 0 }),
        (1_500, enqueue("initech")),
        (3_000, Start { slot: 0, file: 1 }),
    ];
    assert_eq!(destinations(&run(&files, steps)), [1].into());
}

#[test]
fn the_backlog_of_a_new_source_follows_a_swap_on_its_canary() {
    let sinks = [("shared", 0), ("a", 1), ("b", 2)];
    let with_source = |sources: &[(Name, usize)]| File {
        sources: sources.iter().map(|&(it, sink)| (it, vec![sink])).collect(),
        ..file(&sinks, &[])
    };
    let files = [
        with_source(&[("crm", 0)]),
        with_source(&[("crm", 0), (SOURCE, 1)]),
        with_source(&[("crm", 0), (SOURCE, 2)]),
    ];
    let fail = Fail {
        destination: 1,
        lasts: 60_000,
        is_permanent: false,
    };
    let steps = [
        (0, Reload { slot: 0, file: 1 }),
        (500, fail),
        (1_000, enqueue(DEFAULT_TENANT)),
        (3_000, Reload { slot: 0, file: 2 }),
        (30_000, Reload { slot: 1, file: 2 }),
    ];
    assert_eq!(destinations(&run(&files, steps)), [2].into());
}

#[test]
fn a_canary_that_drops_its_new_tenant_keeps_that_backlog_from_its_new_source() {
    let sinks = [("shared", 0), ("a", 1)];
    let mut files = [&[][..], &[("initech", 1)], &[]].map(|it| file(&sinks, it));
    files[0].sources = [("other", vec![0])].into();
    let fail = Fail {
        destination: 1,
        lasts: 10_000,
        is_permanent: false,
    };
    let steps = [
        (0, Reload { slot: 0, file: 1 }),
        (500, fail),
        (1_000, enqueue("initech")),
        (3_000, Reload { slot: 0, file: 2 }),
        (20_000, Reload { slot: 1, file: 2 }),
    ];
    assert_eq!(destinations(&run(&files, steps)), [].into());
}

#[test]
fn a_canary_that_gives_a_name_to_another_sink_swaps_no_reference() {
    for (kept, removed) in [("a", "b"), ("b", "a")] {
        let active = file(&[("shared", 0), (kept, 1), (removed, 2)], &[]);
        let canary = file(&[("shared", 0), (kept, 2)], &[]);
        let put = |tenant, sinks| Put {
            slot: 1,
            tenant,
            sinks,
        };
        let reference = vec![Entry::Configured(kept.to_owned())];
        let steps = [
            (0, put("acme", Some(reference))),
            (500, put("globex", None)),
            (1_000, Reload { slot: 0, file: 1 }),
            (2_000, enqueue("acme")),
            (5_000, Reload { slot: 0, file: 2 }),
        ];
        let history = run(&[active.clone(), canary, active], steps);
        assert_eq!(destinations(&history), [1].into(), "{kept} is kept");
    }
}

#[test]
fn the_backlog_of_a_restored_tenant_follows_a_corrected_canary() {
    // This source accepts any tenant, and the first canary has its sink's destination.
    let source = "shop";
    let files = [Some(0), None, Some(0), Some(1)].map(|own| File {
        sources: [(source, vec![0])].into(),
        ..file(
            &[("shared", 0), ("own", own.unwrap_or(0))],
            own.map(|_| ("initech", 1)).as_slice(),
        )
    });
    let fail = Fail {
        destination: 0,
        lasts: 60_000,
        is_permanent: false,
    };
    let traffic = Action::Traffic(Traffic {
        source,
        tenant: "initech",
        is_enqueued: false,
        slot: Some(0),
        count: 3,
        gap: 100,
    });
    let removal = (0..3).map(|slot| (0, Reload { slot, file: 1 }));
    let steps = [
        (2_000, Reload { slot: 0, file: 2 }),
        (2_500, fail),
        (3_000, traffic),
        (5_000, Reload { slot: 0, file: 3 }),
        (30_000, Reload { slot: 1, file: 3 }),
    ];
    let history = run(&files, removal.chain(steps));
    assert_eq!(destinations(&history), [1].into());
}

#[test]
fn an_ordered_sink_changes_its_address_once_when_no_node_has_the_old_one() {
    let files = [0, 1, 2].map(|destination| file(&[("shared", destination)], &[]));
    let steps = [
        (0, Reload { slot: 0, file: 1 }),
        (0, Reload { slot: 1, file: 2 }),
        (1_000, enqueue(DEFAULT_TENANT)),
        // The nodes still differ, but none has the active address.
        (10_000, Reload { slot: 2, file: 2 }),
        (11_000, enqueue(DEFAULT_TENANT)),
        (60_000, Reload { slot: 0, file: 2 }),
    ];
    let history = run(&files, steps);
    let receipts = history.hooks.values().flat_map(|hook| &hook.receipts);
    let receipts = Vec::from_iter(receipts.map(|it| (it.destination, it.at < 20_000)));
    assert_eq!(receipts[..3], [(0, true); 3]);
    assert_ne!(receipts[3].0, 0);
    assert_eq!(receipts[3..], [(receipts[3].0, true); 3]);
}

#[test]
fn a_wrong_address_on_one_node_does_not_become_active_with_another_change() {
    let with = |shared, own| file(&[("shared", shared), ("own", own)], &[("initech", 1)]);
    let files = [with(0, 1), with(2, 3), with(2, 1)];
    for bad in 0..3 {
        let others = (0..3).filter(|slot| *slot != bad);
        let others = others.map(|slot| (0, Reload { slot, file: 2 }));
        let steps = [
            (2_000, Reload { slot: bad, file: 1 }),
            (5_000, enqueue("initech")),
            (5_000, enqueue(DEFAULT_TENANT)),
            (30_000, Reload { slot: bad, file: 2 }),
        ];
        let history = run(&files, others.chain(steps));
        assert_eq!(destinations(&history), [1, 2].into(), "slot {bad}");
    }
}

#[test]
fn an_address_changes_although_each_node_has_a_wrong_one_for_another_sink() {
    let with = |shared, first, second| {
        let sinks = [("shared", shared), ("first", first), ("second", second)];
        file(&sinks, &[("acme", 1), ("initech", 2)])
    };
    let files = [with(0, 1, 2), with(3, 4, 2), with(3, 1, 4), with(3, 1, 2)];
    let steps = [
        (0, Reload { slot: 0, file: 1 }),
        (0, Reload { slot: 1, file: 2 }),
        (0, Reload { slot: 2, file: 2 }),
        (5_000, enqueue(DEFAULT_TENANT)),
        (5_000, enqueue("acme")),
        (5_000, enqueue("initech")),
        (60_000, Reload { slot: 0, file: 3 }),
    ];
    let history = run(&files, steps);
    assert_eq!(destinations(&history), [1, 2, 3].into());
    let receipts = history.hooks.values().flat_map(|hook| &hook.receipts);
    assert_eq!(receipts.filter(|it| it.at < 20_000).count(), 9);
}

#[test]
fn a_request_that_outlasts_its_tenant_never_reaches_a_successor() {
    let (slot, tenant, follower) = (1, "acme", "acme.own");
    let create = |at, destination| reuse::create(slot, destination, at);

    // Of the first 20 requests, the node reads 15 only after its freeze. At a shared source, those
    // belong to the successor, as do the 20 later ones.
    for (source, has_successor, expected) in [
        (SOURCE, false, 0),
        (SOURCE, true, 35),
        (follower, false, 0),
        (follower, true, 20),
    ] {
        let requests = Action::Traffic(Traffic {
            source,
            tenant,
            is_enqueued: false,
            slot: Some(0),
            count: 20,
            gap: 1,
        });

        // The node freezes beyond its lease, while a request is admitted but not stored.
        let mut steps = Vec::from(create(0, 1));
        steps.extend([
            (2_000, requests.clone()),
            (
                2_005,
                Freeze {
                    slot: 0,
                    lasts: 60_000,
                },
            ),
            (2_100, Delete { slot, tenant }),
        ]);
        if has_successor {
            steps.extend(create(55_000, 2));
            steps.push((70_000, requests.clone()));
        }

        let history = run(&[file(&[("shared", 0)], &[])], steps);
        let receipts = history.hooks.values().flat_map(|hook| &hook.receipts);
        let at_successor = receipts.filter(|it| it.destination == 2).count();
        // Some of the later requests still have the deleted tenant's signature.
        let rejections = history.rejections.iter();
        let rejected = rejections.filter(|it| it.span.from >= 70_000).count();
        let trace = history.trace(|_| true);
        assert_eq!(at_successor + rejected, expected, "{trace}");
    }
}

#[test]
fn a_node_that_builds_an_earlier_change_accepts_only_the_successors_secret() {
    let (slot, tenant) = (1, "acme");
    let requests = Traffic {
        source: "acme.own",
        tenant,
        is_enqueued: false,
        slot: Some(0),
        count: 200,
        gap: 20,
    };
    let other_change = Put {
        slot,
        tenant: "globex",
        sinks: None,
    };

    let mut steps = Vec::from(reuse::create(slot, 1, 0));
    steps.extend([
        (
            2_000,
            SlowBuild {
                slot: 0,
                lasts: 5_000,
            },
        ),
        (2_000, other_change),
        (3_000, Delete { slot, tenant }),
    ]);
    steps.extend(reuse::create(slot, 2, 5_500));
    steps.push((6_500, Action::Traffic(requests)));

    let history = run(&[file(&[("shared", 0)], &[])], steps);
    assert_eq!(destinations(&history), [2].into());
    assert_eq!(history.hooks.len() + history.rejections.len(), 200);
}
