//! The outcomes of a dispatcher whose deliveries fail, beside those of a plain retry loop.
//!
//! Each test is a group of rows with one bar. The clock is paused, so the figures do not depend on the
//! machine. The small size runs the first rows of each group. This prints the whole table:
//!
//! ```sh
//! TEST_SIZE=full cargo test -p dispatch-api --test it dispatcher::outcomes -- --nocapture
//! ```

mod case;
mod dispatcher;
mod plain_loop;
mod world;

use std::collections::BTreeSet;

use self::case::Fault::{Config, Error, Hang, Late, Throttle};
use self::case::{Case, Endpoint, Fault, GOOD, Hook, Order, case, many, stream};
use self::world::Figures;
use crate::support::{block_on_paused, in_parallel};
use crate::test_size::first_or_all;

/// Runs the rows. The bar gets the figures of the dispatcher, and then those of the loop.
fn check(
    cases: impl IntoIterator<Item = Case>,
    bar: impl Fn(&Case, Figures, Figures) -> bool + Sync,
) {
    check_with(
        cases.into_iter().map(|case| (case, ())),
        |case, (), ours, plain| bar(case, ours, plain),
    );
}

/// Like `check`, for rows with a bound of their own.
fn check_with<B: Send>(
    rows: impl IntoIterator<Item = (Case, B)>,
    bar: impl Fn(&Case, B, Figures, Figures) -> bool + Sync,
) {
    let missed = in_parallel(Vec::from_iter(rows).into_iter(), |(case, bound)| {
        let (ours, plain) = (
            block_on_paused(dispatcher::run(&case)),
            plain_loop::run(&case),
        );
        let line = format!("{case:52} | {ours} | loop: {plain}\n");
        print!("{line}");
        (ours.overtakes > 0 || !bar(&case, bound, ours, plain)).then_some(line)
    });
    let missed = String::from_iter(missed.into_iter().flatten());
    assert!(missed.is_empty(), "these rows miss their bar:\n{missed}");
}

fn is_near_the_loop(_: &Case, ours: Figures, plain: Figures) -> bool {
    ours.dead == 0 && ours.worst.is_finite() && ours.worst <= 4.0 * plain.worst + 60.0
}

fn good(count: usize) -> Vec<Hook> {
    vec![GOOD; count]
}

fn run(count: usize, fault: Fault) -> Vec<Hook> {
    vec![Hook::poison(fault); count]
}

fn of_tenants(count: usize, tenants: usize) -> Vec<Hook> {
    many(count, |n| GOOD.of(n % tenants))
}

fn of_keys(count: usize, keys: usize) -> Vec<Hook> {
    many(count, |n| GOOD.key(n % keys))
}

fn broken_tenants(tenants: usize, each: usize, fault: Fault) -> Vec<Hook> {
    many(tenants * each, |n| Hook::poison(fault).of(n % tenants))
}

fn healthy_tenant(from: f64, to: f64) -> Vec<Hook> {
    stream(from, to, 1.0, |_| GOOD.of(9_999))
}

/// A good hook at this position in a run of poison hooks.
fn inside(position: usize, length: usize, fault: Fault) -> Case {
    let hooks = [run(position, fault), good(1), run(length - position, fault)];
    case(format!("{fault:?}: position {position} of {length}"), hooks)
}

#[test]
fn an_outage_costs_one_request_for_each_hook_and_ends_within_a_minute() {
    let down = |name: &str, hooks, fault, seconds: f64| {
        case(format!("{fault:?} for {seconds} s: {name}"), [hooks]).down(fault, seconds)
    };
    let rows = [
        down("1,000 hooks", good(1_000), Error, 5.0),
        down("100 hooks", good(100), Error, 600.0),
        down("20 lone hooks", of_tenants(20, 20), Error, 1_800.0).template(),
        down("1,000 hooks", good(1_000), Hang, 600.0),
        down("20 tenants", of_tenants(200, 20), Error, 300.0),
        down("20 keys", of_keys(1_000, 20), Error, 600.0).ordered(Order::PerKey),
        down("200 tenants", of_tenants(1_000, 200), Error, 600.0),
        down("20,000 hooks", good(20_000), Error, 600.0),
        down(
            "10 a second",
            stream(0.0, 600.0, 10.0, |_| GOOD),
            Error,
            600.0,
        ),
        down("1,000 hooks", good(1_000), Error, 21_600.0),
        down("1,000 hooks", good(1_000), Hang, 60.0),
        down("batches", good(1_000), Hang, 600.0).batching(),
        down("200 tenants", of_tenants(1_000, 200), Hang, 600.0),
        down("20 destinations", of_tenants(1_000, 20), Error, 600.0).template(),
        down("1 key", of_keys(1_000, 1), Error, 600.0).ordered(Order::PerKey),
        down("1,000 keys", of_keys(1_000, 1_000), Error, 600.0).ordered(Order::PerKey),
        down("1,000 strict keys", of_keys(2_000, 1_000), Error, 600.0).ordered(Order::Strict),
    ];

    check(first_or_all(6, rows), |case, ours, _| {
        let tenants = BTreeSet::from_iter(case.hooks.iter().map(|hook| hook.tenant));
        let destinations = if case.is_template { tenants.len() } else { 1 };
        let minutes = (case.outage.unwrap().until / 60.0).ceil() as usize;
        let allowed = case.hooks.len() + destinations * minutes * 40;
        ours.dead == 0
            && ours.worst <= 60.0
            && ours.failures <= allowed
            && ours.writes <= 2 * allowed
    });
}

#[test]
fn a_healthy_tenant_resumes_within_a_minute_although_most_others_stay_broken() {
    // The broken tenants are new during the outage, so they open the breaker of the whole sink.
    let broken = many(120, |n| Hook::poison(Error).of(n % 60).at(30.0));
    let row = case("60 broken tenants", [broken, healthy_tenant(0.0, 20.0)]);
    let rows = [100.0, 160.0].map(|until| row.clone().down_between(Error, 10.0, until));
    check(rows, |_, ours, _| ours.worst <= 60.0);
}

#[test]
fn a_good_hook_inside_a_run_of_errors_is_reached() {
    let rows = [
        inside(500, 1_000, Error),
        inside(500, 1_000, Error).attempts(3),
        case(
            "Error: a hook fails once in the first pass",
            [run(1_000, Error), vec![GOOD.failing(Error, 1).at(1.0)]],
        ),
        case(
            "Error: the same before newer poison hooks",
            [
                run(1_000, Error),
                vec![GOOD.failing(Error, 1)],
                run(2, Error),
                good(20),
            ],
        ),
        inside(100, 1_000, Error),
        inside(900, 1_000, Error),
        inside(500, 1_000, Late(0.5)),
        inside(5_000, 10_000, Error),
    ];
    check(first_or_all(4, rows), is_near_the_loop);
}

#[test]
fn a_new_hook_passes_a_run() {
    let rows = [Error, Hang].map(|fault| {
        let after =
            |name: &str, hooks| case(format!("{fault:?}: {name}"), [run(1_000, fault), hooks]);
        let new = GOOD.at(600.0);
        [
            after("a new hook fails once", vec![new.failing(Error, 1)]),
            after("a new hook", vec![new]),
            after(
                "100 newer ones",
                [vec![new], vec![Hook::poison(fault).at(600.0); 100]].concat(),
            ),
            after("one a second", stream(60.0, 660.0, 1.0, |_| GOOD)),
        ]
    });
    check(
        rows.into_iter().flat_map(|rows| first_or_all(1, rows)),
        is_near_the_loop,
    );
}

#[test]
fn healthy_keys_pass_failing_ones_within_a_minute() {
    let beside = |keys: usize, each: usize, fault, order| {
        let failing = many(keys * each, |n| Hook::poison(fault).key(n % keys));
        // Each healthy key has several hooks, whose order is checked.
        let healthy = stream(300.0, 600.0, 0.1, |n| GOOD.key(keys + n % 7));
        let burst = many(40, |n| GOOD.key(keys + n % 7).at(600.0));
        let name = format!("{fault:?}: {keys} keys of {each} hooks");
        case(name, [failing, healthy, burst])
            .ordered(order)
            .until(3_000.0)
    };
    let position = many(501, |n| {
        if n < 500 { Hook::poison(Error) } else { GOOD }.key(n)
    });
    let rows = [
        beside(1_000, 1, Error, Order::PerKey),
        beside(300, 3, Error, Order::Strict),
        beside(300, 3, Error, Order::PerKey),
        beside(1_000, 1, Error, Order::PerKey).batching(),
        beside(15, 3, Hang, Order::PerKey),
        beside(100, 1, Hang, Order::PerKey).batching(),
        case("behind 500 keys", [position]).ordered(Order::PerKey),
    ];
    check(first_or_all(2, rows), |_, ours, _| {
        ours.dead == 0 && ours.worst < 60.0
    });
}

#[test]
fn good_hooks_pass_a_share_of_poison_hooks() {
    let share = |percent: usize, fault| {
        let is_poison = move |n: usize| n * percent % 100 < percent;
        move |n| {
            if is_poison(n) {
                Hook::poison(fault)
            } else {
                GOOD
            }
            .key(n)
        }
    };
    let live = |percent, fault, per_second| {
        let hooks = stream(0.0, 300.0, per_second, share(percent, fault));
        case(
            format!("{fault:?}: {percent}% of {per_second} a second"),
            [hooks],
        )
    };
    let rows = [
        case("Error: 99% of 2,000", [many(2_000, share(99, Error))]),
        case("Error: 90% of 2,000", [many(2_000, share(90, Error))]),
        live(10, Error, 10.0),
        live(10, Error, 10.0).ordered(Order::PerKey),
        live(10, Hang, 2.0),
        live(90, Error, 5.0),
    ];
    check(first_or_all(1, rows), is_near_the_loop);
}

#[test]
fn broken_tenants_and_destinations_leave_the_others_alone() {
    let beside = |tenants, each, fault, seconds| {
        let hooks = [
            broken_tenants(tenants, each, fault),
            healthy_tenant(1.0, seconds),
        ];
        case(format!("{fault:?}: {tenants} tenants"), hooks)
    };
    let rows = [
        beside(1, 1_000, Error, 300.0),
        beside(1, 1_000, Hang, 300.0),
        beside(50, 20, Error, 120.0),
        beside(100, 10, Hang, 400.0),
        beside(300, 40, Hang, 40.0).template(),
        beside(300, 40, Hang, 40.0).template().batching(),
        beside(2_500, 2, Hang, 20.0).template(),
    ];
    check(first_or_all(2, rows), is_near_the_loop);
}

#[test]
fn a_backlog_drains_as_quickly_beside_a_dead_lane() {
    let drain = |poison| {
        let hooks = [run(poison, Error), vec![GOOD.of(1).at(1.0); 2_000]];
        block_on_paused(dispatcher::run(&case("", hooks))).worst
    };

    let (alone, beside) = (drain(0), drain(3_000));
    println!("{alone:.2} s alone, and {beside:.2} s beside the dead lane");
    assert!(beside <= 2.0 * alone);
}

#[test]
fn an_overloaded_endpoint_gets_far_fewer_requests_than_from_the_loop() {
    let rows = [0.0, 60.0].map(|busy_until| {
        let worker = Endpoint::OneWorker {
            needs: 5.0,
            busy_until,
        };
        case(format!("{worker:?}"), [good(200)])
            .behind(worker)
            .until(6_000.0)
    });
    check(first_or_all(1, rows), |case, ours, plain| {
        is_near_the_loop(case, ours, plain) && 3 * ours.failures < plain.failures
    });
}

#[test]
fn tenants_that_are_all_throttled_share_one_pace() {
    let row = case("50 throttled tenants", [of_tenants(1_000, 50)]).down(Throttle(1.0), 300.0);
    // One request for each tenant, and 40 a minute. A long throttle pauses a tenant for 15 seconds.
    check([row], |_, ours, _| {
        ours.failures <= 50 + 5 * 40 && ours.worst <= 16.0
    });
}

/// These rows lose to the loop. A run that hangs cannot be told from an overloaded endpoint, nor a
/// throttled hook from a quota. The bounds are the wait and the failed requests of release 0.2.0, which
/// needed up to 1,011 requests for a run.
#[test]
fn throttles_and_runs_that_hang_cost_no_more_than_in_the_last_release() {
    let beside = |count| {
        let hooks = [
            run(count, Throttle(60.0)),
            stream(1.0, 600.0, 0.5, |_| GOOD),
        ];
        case(format!("{count} throttled hooks"), hooks)
    };
    let rows = [
        (beside(1), (59.1, 10)),
        (beside(10), (107.2, 90)),
        (beside(100), (120.4, 73)),
        (
            case("a throttled tenant", [good(1_000)]).down(Throttle(60.0), 600.0),
            (0.6, 17),
        ),
        (
            case("a quota", [good(1_000)]).behind(Endpoint::Quota(10)),
            (108.8, 105),
        ),
        (inside(100, 1_000, Hang), (3_173.0, 1_011)),
        (inside(500, 1_000, Hang), (16_605.0, 1_011)),
        (inside(900, 1_000, Hang), (4_953.0, 1_011)),
    ];
    check_with(first_or_all(5, rows), |_, (wait, failures), ours, _| {
        ours.dead == 0 && ours.worst <= wait && ours.failures <= failures
    });
}

/// The bounds are the dead letters of release 0.2.0.
#[test]
fn an_outage_makes_no_more_dead_letters_than_in_the_last_release() {
    let limited = |attempts, hooks: usize, seconds: f64| {
        let name = format!("Error for {seconds} s: {hooks} hooks");
        case(name, [good(hooks)])
            .attempts(attempts)
            .down(Error, seconds)
    };
    let shared = |attempts, seconds: f64| {
        let name = format!("Error for {seconds} s: 200 tenants");
        case(name, [of_tenants(1_000, 200)])
            .attempts(attempts)
            .down(Error, seconds)
    };
    let live = |attempts, per_second: f64| {
        let hooks = stream(0.0, 3_600.0, per_second, |_| GOOD);
        let name = format!("Error for 3600 s: {per_second} a second");
        case(name, [hooks]).attempts(attempts).down(Error, 3_600.0)
    };
    let revoked = |name: &str, hooks| case(format!("Config: {name}"), [hooks]).down(Config, 600.0);
    let rows = [
        (limited(2, 1_000, 600.0), 0),
        (limited(3, 1_000, 3_600.0), 236),
        (limited(3, 10, 5.0), 0),
        (revoked("1,000 hooks", good(1_000)), 4),
        (limited(1, 1_000, 600.0), 484),
        (limited(2, 1_000, 3_600.0), 1_000),
        (limited(3, 1_000, 600.0), 0),
        (limited(2, 10, 5.0), 3),
        (limited(2, 300, 600.0), 184),
        (limited(3, 200, 600.0), 84),
        (limited(10, 100, 600.0), 0),
        (live(2, 1.0), 530),
        (live(3, 1.0), 155),
        (shared(2, 600.0), 0),
        (shared(2, 3_600.0), 1_000),
        (shared(3, 600.0), 0),
        (shared(3, 3_600.0), 376),
        (revoked("200 tenants", of_tenants(1_000, 200)), 4),
        (
            revoked("1 key", of_keys(1_000, 1)).ordered(Order::PerKey),
            4,
        ),
    ];
    check_with(first_or_all(4, rows), |_, dead, ours, _| {
        ours.dead <= dead && ours.worst <= 60.0
    });
}
