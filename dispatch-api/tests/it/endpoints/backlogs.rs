//! Dispatchers with endless backlogs: several at one endpoint, and endpoints that change.

use std::ops::Range;
use std::time::Duration;

use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::plugin::BuiltSink;
use dispatch_api::routes::NamedSink;
use tokio::time::sleep;

use super::model::{ANY, Endpoint, Excess, Model, Spread};
use crate::support::{
    SECOND, block_on_paused, declaring, default_services, default_settings, hook, in_parallel,
    start_with, table, with_files,
};
use crate::test_size::{first_or_all, sized};

/// More than a dispatcher claims in a second.
const BACKLOG: usize = 3_000;

/// Runs `senders` dispatchers for this many seconds. They start `gap` seconds apart.
fn run(model: Model, senders: u64, gap: u64, seconds: u64) -> Endpoint {
    block_on_paused(async {
        let endpoint = Endpoint::start(model);
        let (mut outboxes, mut numbers) = (Vec::new(), 0..);
        for second in 0..seconds {
            while (outboxes.len() as u64) < senders && outboxes.len() as u64 * gap <= second {
                let sink = BuiltSink::new(declaring(endpoint.sink(), &with_files(8_192)));
                let routes = table([NamedSink::new("main", sink)]);
                let (services, outbox) = (default_services(), MemoryOutbox::new());
                outboxes.push(start_with(services, outbox, default_settings(), routes).outbox);
            }
            for outbox in &outboxes {
                for number in numbers.by_ref().take(BACKLOG.saturating_sub(outbox.len())) {
                    outbox.push(&hook(number, "acme"), ["main"]);
                }
            }
            sleep(SECOND).await;
        }
        endpoint
    })
}

/// The latencies of the successes in these seconds.
fn latencies(endpoint: &Endpoint, seconds: Range<u64>) -> Vec<Duration> {
    let log = endpoint.log();
    let successes = log.responses.iter().filter(|it| it.is_ok);
    let within = successes.filter(|it| seconds.contains(&it.at.as_secs()));
    within.map(|it| it.took).collect()
}

fn rate(endpoint: &Endpoint, seconds: Range<u64>) -> f64 {
    latencies(endpoint, seconds.clone()).len() as f64 / (seconds.end - seconds.start) as f64
}

#[test]
fn several_senders_build_no_queue_at_one_endpoint() {
    let (even, uneven) = (Spread::None, Spread::Exponential);
    // The senders, the seconds between their starts, and the endpoint's spread.
    let rows = [
        (3, 7, even),
        (2, 0, even),
        (2, 7, uneven),
        (3, 0, uneven),
        (10, 0, even),
        (10, 7, even),
        (10, 7, uneven),
    ];
    let minutes = sized(5, 30);

    let missed = in_parallel(first_or_all(1, rows), |row @ (senders, gap, spread)| {
        let endpoint = run(
            Model::new(8, 200).spread(spread),
            senders,
            gap,
            60 * minutes,
        );
        let mean_of = |minute| {
            let all = latencies(&endpoint, 60 * minute..60 * (minute + 1));
            all.iter().sum::<Duration>() / all.len() as u32
        };
        // Ten senders begin with a queue of two seconds, because each begins with a limit of 8.
        let (first, worst) = (mean_of(0), (1..minutes).map(mean_of).max().unwrap());
        let rate = rate(&endpoint, 0..60 * minutes);

        println!(
            "{row:?}: a mean latency of {first:.2?} in the first minute and {worst:.2?} in the worst later one, {rate:.1} a second"
        );
        (worst >= 2 * SECOND || rate < 36.0).then_some(row)
    });
    assert_eq!(Vec::from_iter(missed.into_iter().flatten()), []);
}

/// The opposite input: the latency rises although nobody else sends.
#[test]
fn the_rate_at_an_endpoint_that_becomes_five_times_slower_recovers_within_five_minutes() {
    // Each with the rate of release 0.2.0 in the fifth minute after the change.
    let rows = [
        (Model::new(64, 400), 29.8),
        (Model::new(64, 200), 61.8),
        (Model::new(32, 20), 314.7),
        (Model::new(64, 400).spread(Spread::Exponential), 5.3),
        (Model::new(ANY, 1_000), 204.8),
    ];

    let missed = in_parallel(first_or_all(1, rows), |(model, before)| {
        let rate = rate(&run(model.clone().slowing(5), 1, 0, 320), 260..320);
        println!("{rate:.1} a second at {model:?}");
        (rate < 0.8 * before).then_some(model)
    });
    let missed = Vec::from_iter(missed.into_iter().flatten());
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn a_firewall_bans_a_dispatcher_at_most_once() {
    let seconds = sized(700, 1_500);
    let endpoint = run(
        Model::new(ANY, 500).excess(Excess::IsBanned(200)),
        1,
        0,
        seconds,
    );

    // A fixed limit of 8 sends 16 requests a second, and is never banned.
    let rate = rate(&endpoint, 400..seconds);
    let bans = endpoint.log().bans;
    assert!(
        bans <= 1 && rate > 15.0,
        "{bans} bans, and {rate:.1} a second"
    );
}

/// The opposite input: the pause after a raise has another cause.
#[test]
fn an_outage_just_after_a_raise_does_not_count_as_a_ban() {
    let endpoint = run(Model::new(64, 1_000).outage(20..140), 1, 0, 200);

    // The initial limit would send 8 requests a second.
    let rate = rate(&endpoint, 170..200);
    assert!(rate > 16.0, "{rate:.1} a second");
}
