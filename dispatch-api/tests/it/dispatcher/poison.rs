//! Tests how the hooks of a tenant get past a run of its poison hooks, which always fail.

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{DispatchSettings, MemoryOutbox};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::routes::DeliveryOptions;
use dispatch_api::{Envelope, Outcome, Receipt, SinkError};
use tokio::time::sleep;

use crate::support::{
    Call, Running, SECOND, Scripted, busy, hook, named, outbox, settings, start, stored, table,
};

const MILLI: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(15);
/// The length of the run. The later hooks have higher numbers.
const RUN: u64 = 1_000;

/// Starts a dispatcher on a run of poison hooks.
fn start_on_a_run(sink: &Arc<Scripted>, settings: DispatchSettings) -> Running {
    let mut options = DeliveryOptions::default();
    options.concurrency = NonZeroUsize::new(4);
    let sinks = table([named("main", sink).with_options(options)]);
    start(outbox(0..RUN, "acme", "main"), settings, sinks)
}

#[tokio::test(start_paused = true)]
async fn the_retry_of_a_new_hook_passes_the_run() {
    // The duration of a failure of the poison hooks and of the new hook, and its number of failures.
    let cases = [
        (MILLI, MILLI, 1),
        (MILLI, MILLI, 4),
        (TIMEOUT, MILLI, 1),
        (TIMEOUT, TIMEOUT, 1),
        (TIMEOUT, TIMEOUT, 4),
    ];

    for case @ (poison_takes, failure_takes, failures) in cases {
        let sink = Scripted::new(move |call| match call.number {
            ..RUN => (poison_takes, busy()),
            _ if call.attempt <= failures => (failure_takes, busy()),
            _ => (MILLI, stored()),
        });
        let running = start_on_a_run(&sink, settings());
        sleep(600 * SECOND).await;

        running.outbox.push(&hook(RUN, "acme"), ["main"]);
        sleep((30 * SECOND + 6 * poison_takes) * (failures + 1)).await;
        assert_eq!(running.outbox.len() as u64, RUN, "{case:?}");
    }
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Error,
    Hang,
    Throttle,
}

impl Failure {
    fn response(self) -> (Duration, Result<Receipt, SinkError>) {
        let throttle = SinkError::retry_after(SECOND, Outcome::NotStored, "Throttled", "");
        match self {
            Self::Error => (MILLI, busy()),
            Self::Hang => (TIMEOUT, busy()),
            Self::Throttle => (MILLI, Err(throttle)),
        }
    }
}

/// A good hook that arrives after the run.
#[derive(Clone, Copy, Debug)]
struct Latecomer {
    poison: Failure,
    /// The number of poison hooks that arrive after it.
    newer: u64,
    failure: Failure,
    failures: u32,
}

impl Latecomer {
    /// Returns the number of requests from its arrival to its delivery, or `None` past `limit`.
    async fn requests_until_delivered(self, limit: usize) -> Option<usize> {
        let sink = Scripted::new(move |call| match call.number {
            RUN if call.attempt <= self.failures => self.failure.response(),
            RUN => (MILLI, stored()),
            _ => self.poison.response(),
        });
        let mut options = DeliveryOptions::default();
        options.adaptive_concurrency = true;
        let sinks = table([named("main", &sink).with_options(options)]);
        let running = start(outbox(0..RUN, "acme", "main"), settings(), sinks);
        sleep(600 * SECOND).await;

        let before = sink.calls().len();
        for number in RUN..=RUN + self.newer {
            running.outbox.push(&hook(number, "acme"), ["main"]);
        }
        while running.outbox.len() as u64 > RUN + self.newer && sink.calls().len() <= before + limit
        {
            sleep(10 * SECOND).await;
        }
        running.run.abort();

        let is_last = |call: &Call| call.number == RUN && call.attempt > self.failures;
        sink.calls()[before..].iter().take(limit).position(is_last)
    }
}

#[tokio::test(start_paused = true)]
async fn a_few_newer_poison_hooks_do_not_leave_a_hook_behind_the_run() {
    let mut missed = Vec::new();
    for poison in [Failure::Error, Failure::Hang, Failure::Throttle] {
        for failure in [Failure::Error, Failure::Hang, Failure::Throttle] {
            for (newer, failures) in [(20, 0), (1, 1), (5, 1), (20, 1), (5, 2), (1, 4), (0, 8)] {
                let hook = Latecomer {
                    poison,
                    newer,
                    failure,
                    failures,
                };
                // One request in four admits a retry, and fewer retries than its score precede it.
                let score = (newer as usize + 1) * (failures as usize + 1).pow(2);
                let limit = 4 * score;

                let requests = hook.requests_until_delivered(limit).await;
                println!("{hook:?}: {requests:?} requests");
                missed.extend(requests.is_none().then_some(hook));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_retries_of_new_poison_hooks_do_not_crowd_out_good_hooks() {
    let sink = Scripted::new(|call| match call.number {
        number if number < RUN || number % 2 == 1 => (TIMEOUT, busy()),
        _ => (MILLI, stored()),
    });
    let running = start_on_a_run(&sink, settings());
    sleep(600 * SECOND).await;

    // Each good hook has a newer poison hook behind it.
    for good in (RUN..RUN + 100).step_by(2) {
        running.outbox.push(&hook(good, "acme"), ["main"]);
        running.outbox.push(&hook(good + 1, "acme"), ["main"]);
        sleep(8 * TIMEOUT).await;
    }
    sleep(8 * TIMEOUT).await;
    assert_eq!(running.outbox.len() as u64, RUN + 50);
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_use_up_the_limited_attempts_of_the_newest_hooks() {
    let mut limited = settings();
    limited.retry.max_attempts = NonZeroU32::new(3);

    // The limit applies to every source, or only to the source of every second hook.
    let cases = [
        (limited.clone(), 1, NonZeroUsize::new(4)),
        (settings(), 2, None),
    ];
    for (settings, limited_every, concurrency) in cases {
        let is_limited = |number: u64| number.is_multiple_of(limited_every);
        let backlog = MemoryOutbox::new();
        for number in 0..RUN {
            let source = ["stripe", "github"][number as usize % 2];
            let id = hook(number, "acme").id();
            let hook = Envelope::new(id, source, number.cast_signed(), "{}");
            backlog.push(&hook.with_tenant("acme"), ["main"]);
        }

        let sink = Scripted::new(|_| (MILLI, busy()));
        let mut options = DeliveryOptions::default();
        options.concurrency = concurrency;
        let main = || named("main", &sink).with_options(options.clone());
        let routes = table([main()])
            .with_source("stripe", [main()], HeaderForwarding::Default)
            .with_retry("stripe", limited.retry);
        let running = start(backlog, settings, routes);
        sleep(600 * SECOND).await;
        running.run.abort();

        let mut calls = sink.calls().clone();
        calls.retain(|call| is_limited(call.number));
        assert!(calls.iter().any(|call| call.number >= RUN - 2));
        assert!(calls.iter().all(|call| call.attempt < 3));
    }
}
