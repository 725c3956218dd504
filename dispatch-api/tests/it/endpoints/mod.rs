//! Compares the default, adaptive limit with a fixed limit of 8, on model endpoints.
//!
//! `TEST_SIZE=full cargo test --test it endpoints -- --nocapture` prints the table.
//! `ENDPOINT_SEEDS` selects the random endpoints: `17` or `100..200`.

mod backlogs;
pub(crate) mod model;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::plugin::BuiltSink;
use dispatch_api::routes::{DeliveryOptions, NamedSink, TenantRoutes};
use dispatch_api::{Envelope, Sender};
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::sleep;

use self::model::{ANY, Endpoint, Excess, Model, Spread};
use crate::support::{
    SECOND, Scripted, block_on_paused, declaring, default_settings, hook, in_parallel, seeds,
    services, start_with, stored, table, with_files,
};
use crate::test_size::sized;

#[derive(Clone, Debug)]
struct Row {
    model: Model,
    /// The backlog is what the fixed limit delivers in about this time.
    seconds: u32,
    /// The least multiple of the fixed limit's rate.
    gain: f64,
    batches: bool,
}

#[derive(Clone, Copy, Debug)]
enum Engine {
    Dispatcher,
    Sender,
}

#[derive(Debug)]
struct Outcome {
    /// The time for 95% of the successes. The last ones depend on the luck of single retries.
    took: Duration,
    /// Dead letters, or sends that failed.
    lost: usize,
    duplicates: usize,
    failed_requests: usize,
    peak: usize,
    crashes: usize,
}

fn row(model: Model) -> Row {
    Row {
        // A probe that stops all deliveries needs time to pay off.
        seconds: match model.excess {
            Excess::Queues | Excess::Fails if model.latency < SECOND => 200,
            _ => 1_200,
        },
        model,
        gain: 0.85,
        batches: false,
    }
}

/// The endpoints that are harmed by a limit that rises carelessly.
fn fragile() -> Vec<Row> {
    Vec::from_iter(
        [
            Model::new(10, 2_000).excess(Excess::IsThrottled(15)),
            Model::new(20, 2_000).excess(Excess::Crashes(20)),
            Model::new(8, 9_000),
        ]
        .map(row),
    )
}

fn others() -> Vec<Row> {
    let quota = |rate, delay| Excess::HasQuota { rate, delay };
    let gaining = |gain, model| Row { gain, ..row(model) };
    let batching = |model| Row {
        batches: true,
        seconds: 30,
        ..row(model)
    };
    vec![
        gaining(8.0, Model::new(ANY, 400)),
        gaining(8.0, Model::new(ANY, 2_000)),
        gaining(4.0, Model::new(ANY, 700).spread(Spread::Exponential)),
        gaining(2.0, Model::new(32, 700).spread(Spread::Exponential)),
        gaining(2.0, Model::new(64, 400).outage(0..10)),
        gaining(2.0, Model::new(64, 400).slowing(10)),
        gaining(1.5, Model::new(40, 400).excess(Excess::Fails)),
        gaining(1.5, Model::new(40, 400).excess(Excess::IsThrottled(1))),
        row(Model::new(ANY, 400).spread(Spread::Outliers)),
        row(Model::new(8, 400).spread(Spread::Outliers)),
        row(Model::new(8, 400)),
        row(Model::new(4, 400).excess(Excess::Fails)),
        row(Model::new(6, 400).excess(Excess::Fails)),
        row(Model::new(1, 3_000)),
        row(Model::new(10, 400).excess(Excess::IsThrottled(15))),
        row(Model::new(10, 400).excess(Excess::IsThrottled(30))),
        row(Model::new(50, 700)
            .spread(Spread::Exponential)
            .excess(Excess::IsThrottled(120))),
        row(Model::new(100, 700)
            .spread(Spread::Exponential)
            .excess(Excess::IsThrottled(60))),
        row(Model::new(20, 400).excess(Excess::Crashes(10))),
        row(Model::new(ANY, 400).excess(quota(100, 30))),
        // The opposite inputs: neither the outages nor the latency come from the load.
        row(Model::new(ANY, 400).outage(3..23)),
        row(Model::new(ANY, 400).outage(3..43).hanging()),
        row(Model::new(8, 400).outage(30..90).hanging()),
        row(Model::new(ANY, 9_000)),
        batching(Model::new(ANY, 100)),
        batching(Model::new(8, 100)),
        Row {
            seconds: 1_200,
            ..batching(Model::new(20, 4_000).excess(Excess::IsThrottled(15)))
        },
        batching(Model::new(ANY, 300).excess(quota(20, 1))),
    ]
}

fn random(seed: u64) -> Row {
    let mut rng = Rng::with_seed(seed);
    let (workers, millis) = (rng.usize(1..64), rng.u32(500..3_000));
    let excesses = [
        Excess::Queues,
        Excess::Fails,
        Excess::IsThrottled(rng.u32(1..30)),
        Excess::Crashes(rng.u32(5..30)),
    ];
    let spread = rng.choice([Spread::None, Spread::Exponential]).unwrap();
    let excess = rng.choice(excesses).unwrap();

    // The fixed limit would crash such an endpoint forever, and a long tail would time out.
    let workers = match excess {
        Excess::Crashes(_) => workers.max(8),
        _ => workers,
    };
    let millis = if spread == Spread::None {
        millis
    } else {
        millis / 3
    };
    row(Model::new(workers, millis).spread(spread).excess(excess))
}

async fn run(row: &Row, engine: Engine, tenants: u64, is_adaptive: bool) -> Outcome {
    let Model {
        workers, latency, ..
    } = row.model;
    let requests = (SECOND * row.seconds).div_duration_f64(latency) as u64 * workers.min(8) as u64;
    let count = requests * if row.batches { 10 } else { 1 };
    let hook = move |number| hook(number, &format!("tenant-{}", number % tenants));

    let endpoint = Endpoint::start(row.model.clone());
    let sink = match row.batches {
        true => endpoint.batching_sink(is_adaptive),
        false => endpoint.sink(),
    };
    let mut options = DeliveryOptions::default();
    options.concurrency = NonZeroUsize::new(8).filter(|_| !is_adaptive);
    let sink = NamedSink::new("main", BuiltSink::new(declaring(sink, &with_files(8_192))))
        .with_options(options);

    let lost = match engine {
        Engine::Dispatcher => dispatch(sink, count, hook).await,
        // The callers wait for about a minute under the fixed limit.
        Engine::Sender => {
            send(
                sink,
                count,
                (count * 60 / u64::from(row.seconds)).min(500),
                hook,
            )
            .await
        }
    };

    // The endpoint still handles the requests that have timed out.
    sleep(3_600 * SECOND).await;
    let log = endpoint.log();
    let successes = Vec::from_iter(log.responses.iter().filter(|it| it.is_ok));
    Outcome {
        took: successes[successes.len() * 19 / 20].at,
        lost,
        duplicates: (log.stored + lost).saturating_sub(count as usize),
        failed_requests: log.responses.iter().filter(|it| !it.is_ok).count(),
        peak: log.peak,
        crashes: log.crashes,
    }
}

async fn dispatch(sink: NamedSink, count: u64, hook: impl Fn(u64) -> Envelope) -> usize {
    let outbox = MemoryOutbox::new();
    (0..count).for_each(|number| outbox.push(&hook(number), ["main"]));
    let services = services().with_adaptive_concurrency(true);
    let running = start_with(services, outbox, default_settings(), table([sink]));

    while !running.outbox.is_empty() {
        sleep(SECOND / 4).await;
    }
    running.outbox.take_dead().len()
}

/// Each caller awaits its send, and starts the next.
async fn send(sink: NamedSink, count: u64, callers: u64, hook: impl Fn(u64) -> Envelope) -> usize {
    fastrand::seed(1);
    let routes = Arc::new(TenantRoutes::new(table([sink])));
    let sender = Sender::for_routes(routes, "github");

    let next = AtomicU64::new(0);
    let callers = (0..callers).map(|_| async {
        let mut lost = 0;
        while let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|it| *it < count) {
            lost += usize::from(sender.send(hook(number)).await.is_err());
        }
        lost
    });
    join_all(callers).await.into_iter().sum()
}

/// Returns a description of the comparison if the adaptive limit has lost it.
fn compare(row: &Row, engine: Engine, tenants: u64) -> Option<String> {
    let [fixed, adaptive] = [false, true].map(|it| block_on_paused(run(row, engine, tenants, it)));
    let gain = fixed.took.div_duration_f64(adaptive.took);
    let line = format!(
        "{gain:5.2} × for a {engine:?} with {tenants} tenants: failed requests {} → {}, duplicates {} → {}, \
         peak {}, crashes {}, {:?}",
        fixed.failed_requests,
        adaptive.failed_requests,
        fixed.duplicates,
        adaptive.duplicates,
        adaptive.peak,
        adaptive.crashes,
        row.model,
    );
    println!("{line}");

    let only_queues = row.model.excess == Excess::Queues;
    let is_harmed = gain < row.gain
        || adaptive.lost > fixed.lost
        || (only_queues && adaptive.duplicates > fixed.duplicates);
    is_harmed.then_some(line)
}

fn check(rows: impl IntoIterator<Item = Row>) {
    let mut runs = Vec::new();
    for row in rows {
        for engine in [Engine::Dispatcher, Engine::Sender] {
            let tenants = sized(&[1][..], &[1, 20]);
            runs.extend(tenants.iter().map(|it| (row.clone(), engine, *it)));
        }
    }

    let compare = |(row, engine, tenants)| compare(&row, engine, tenants);
    let harmed = in_parallel(runs.into_iter(), compare);
    let harmed = Vec::from_iter(harmed.into_iter().flatten());
    assert!(harmed.is_empty(), "\n{}", harmed.join("\n"));
}

#[test]
fn the_default_limit_is_never_much_worse_than_8_and_often_far_better() {
    let others = others().into_iter().take(sized(1, usize::MAX));
    check(fragile().into_iter().chain(others));
}

#[test]
fn the_default_limit_harms_no_random_endpoint() {
    check(seeds("ENDPOINT_SEEDS", sized(0..1, 0..12)).map(random));
}

/// A tenant's requests stop counting at its first error, so a few tenants give little evidence.
#[test]
fn a_few_tenants_do_not_keep_crashing_an_endpoint() {
    let model = Model::new(8, 603).spread(Spread::Exponential);
    let row = row(model.excess(Excess::Crashes(23)));

    let tenants = sized(&[2][..], &[1, 2, 3]);
    let outcomes = in_parallel(tenants.iter(), |tenants| {
        block_on_paused(run(&row, Engine::Dispatcher, *tenants, true))
    });
    // After a pause of 23 seconds, the limit stays down for 460 of the run's 1,200 seconds.
    assert!(outcomes.iter().all(|it| it.crashes <= 3), "{outcomes:?}");
}

/// With such latencies, the tenant whose requests meet the crash often counts as slow.
#[test]
fn the_limit_learns_from_a_crash_whichever_tenant_meets_it() {
    let latencies = sized(595..596, 595..601);
    let outcomes = in_parallel(latencies, |millis| {
        let model = Model::new(8, millis).spread(Spread::Exponential);
        let row = row(model.excess(Excess::Crashes(23)));
        block_on_paused(run(&row, Engine::Dispatcher, 2, true))
    });

    // One crash, and one more each time that the limit has stayed down for 460 seconds.
    let has_learned = |it: &Outcome| it.crashes as u64 <= 1 + it.took.as_secs() / 460;
    assert!(outcomes.iter().all(has_learned), "{outcomes:?}");
}

/// The requests that are in flight at that moment time out, whatever the limit does afterwards.
#[test]
fn an_endpoint_that_loses_most_workers_gets_at_most_one_round_of_duplicates() {
    for engine in [Engine::Dispatcher, Engine::Sender] {
        for remaining in [2, 4, 32] {
            let row = Row {
                seconds: 400,
                ..row(Model::new(128, 500).shrinking(remaining))
            };
            let outcome = block_on_paused(run(&row, engine, 1, true));
            assert!(
                outcome.lost == 0 && outcome.duplicates <= 2 * row.model.workers,
                "{engine:?}, {remaining} workers: {outcome:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_sends_to_eight_workers_neither_fails_nor_arrives_twice() {
    for (batches, count) in [(false, 5_000), (true, sized(5_000, 20_000))] {
        let endpoint = Endpoint::start(Model::new(8, 200));
        let sender = Sender::from(match batches {
            true => endpoint.batching_sink(true),
            false => endpoint.sink(),
        });

        let sends = (0..count).map(|number| sender.send(hook(number, "acme")));
        assert!(join_all(sends).await.iter().all(Result::is_ok));
        sleep(60 * SECOND).await;
        assert_eq!(endpoint.log().stored as u64, count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_after_light_traffic_or_none_starts_at_the_initial_limit() {
    for engine in [Engine::Dispatcher, Engine::Sender] {
        for gap in [SECOND, 45 * SECOND] {
            let scripted = Scripted::new(|_| (SECOND / 2, stored()));
            let routes = || {
                table([NamedSink::new(
                    "main",
                    BuiltSink::new(declaring(
                        Arc::<Scripted>::clone(&scripted),
                        &with_files(8_192),
                    )),
                )])
            };
            let services = services().with_adaptive_concurrency(true);
            let running = start_with(services, MemoryOutbox::new(), default_settings(), routes());
            let sender = Sender::for_routes(TenantRoutes::new(routes()), "github");
            let next = AtomicU64::new(0);
            let submit = |count| {
                for hook in (0..count).map(|_| hook(next.fetch_add(1, Relaxed), "acme")) {
                    match engine {
                        Engine::Dispatcher => running.outbox.push(&hook, ["main"]),
                        Engine::Sender => drop(tokio::spawn(sender.send(hook))),
                    }
                }
            };

            submit(500);
            sleep(5 * SECOND).await;
            assert_eq!(scripted.calls().len(), 500, "{engine:?}");
            for _ in 0..45 / gap.as_secs() {
                submit(1);
                sleep(gap).await;
            }

            let before = scripted.calls().len();
            submit(300);
            sleep(SECOND / 4).await;
            assert_eq!(scripted.calls().len() - before, 8, "{engine:?}, {gap:?}");
        }
    }
}
