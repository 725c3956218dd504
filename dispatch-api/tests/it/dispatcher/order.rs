//! The order of deliveries to sinks that preserve order.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::dispatch::{
    Claim, Dispatcher, DueDelivery, End, Ended, MemoryOutbox, Outbox, OutboxError,
};
use dispatch_api::message::{EnvelopeId, HeaderField, HeaderForwarding};
use dispatch_api::plugin::Ordering;
use dispatch_api::routes::{DeliveryOptions, OrderingKey, RouteTable};
use dispatch_api::{Envelope, SinkError};
use tokio::time::{Instant, sleep};

use crate::support::{
    FailingOutbox, NEVER, SECOND, Scripted, access_denied, busy, hook, named, outbox, services,
    settings, start, start_with, stored, table,
};

const ORDERINGS: [Ordering; 2] = [Ordering::PerKey, Ordering::PerKeyWhenAwaited];

/// Hooks whose ordering key is their number modulo `keys`.
fn keyed(count: u64, keys: u64) -> impl Iterator<Item = Envelope> {
    (0..count).map(move |number| {
        hook(number, "acme").with_headers([HeaderField::new("key", (number % keys).to_string())])
    })
}

fn keyed_outbox(count: u64, keys: u64) -> MemoryOutbox {
    let outbox = MemoryOutbox::new();
    keyed(count, keys).for_each(|hook| outbox.push(&hook, ["main"]));
    outbox
}

fn keyed_table(sink: &Arc<Scripted>) -> RouteTable {
    let mut options = DeliveryOptions::default();
    options.ordering_key = Some(OrderingKey::header("key"));
    table([named("main", sink).with_options(options)])
}

#[tokio::test(start_paused = true)]
async fn a_key_that_fails_delays_no_other_key_and_recovers_in_order_at_its_old_rate() {
    // Each key's backlog is released in three portions.
    const COUNT: u64 = 7_500;
    const RECOVERY: u32 = 3_600;
    let latency = SECOND / 50;

    for ordering in ORDERINGS {
        let mut spans = Vec::new();
        for has_outage in [false, true] {
            let fails = move |number, at| has_outage && number % 3 == 0 && at < RECOVERY * SECOND;
            let sink =
                Scripted::self_limited(ordering, move |call| match fails(call.number, call.at) {
                    true => (latency, busy()),
                    false => (latency, stored()),
                });
            let running = start(keyed_outbox(COUNT, 3), settings(), keyed_table(&sink));
            sleep(2 * RECOVERY * SECOND).await;

            assert!(running.outbox.is_empty(), "{ordering:?}");
            let calls = sink.calls();
            spans.push([0, 1, 2].map(|key| {
                let of_key = calls.iter().filter(|it| it.number % 3 == key);
                let stored = Vec::from_iter(of_key.filter(|it| !fails(it.number, it.at)));
                let numbers = stored.iter().map(|it| it.number);
                assert!(numbers.eq((key..COUNT).step_by(3)), "{ordering:?}");
                stored[0].at..stored[stored.len() - 1].at
            }));
        }

        // Simulated time. The failures of the first wave may open the breaker for a second.
        let (healthy, outage) = (&spans[0], &spans[1]);
        let limit = healthy[0].end * 10 / 9;
        assert!(outage[1].end <= limit + 2 * SECOND, "{spans:?}");
        assert!(outage[0].end - outage[0].start <= limit, "{spans:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hook_that_blocks_others_is_retried_every_15_seconds_unless_its_attempts_are_limited() {
    // The hooks, the limit on attempts, and the range of the longest backoff in seconds.
    let cases = [
        (100, None, 14..16),
        (1, None, 45..46),
        (100, NonZeroU32::new(20), 240..301),
    ];
    for (hooks, max_attempts, backoff) in cases {
        let sink = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |_| (SECOND / 50, busy()));
        let mut settings = settings();
        settings.retry.max_attempts = max_attempts;
        let _running = start(keyed_outbox(hooks, 1), settings, keyed_table(&sink));
        sleep(1_500 * SECOND).await;

        let calls = sink.calls();
        let gaps = calls.windows(2).map(|pair| pair[1].at - pair[0].at);
        let longest = gaps.max().unwrap().as_secs();
        assert!(backoff.contains(&longest), "{hooks} hooks: {longest} s");
        assert!(calls.len() < 150, "{hooks} hooks: {} calls", calls.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_or_configuration_error_dead_letters_its_hook_and_the_key_continues() {
    let errors = [Err(SinkError::permanent("Rejected", "")), access_denied()];
    for (ordering, error) in ORDERINGS
        .into_iter()
        .flat_map(|it| errors.clone().map(|error| (it, error)))
    {
        let sink = Scripted::self_limited(ordering, move |call| match call.number {
            1 => (SECOND, error.clone()),
            _ => (SECOND, stored()),
        });
        let running = start(keyed_outbox(20, 1), settings(), keyed_table(&sink));
        sleep(30 * SECOND).await;

        assert_eq!(sink.numbers(), Vec::from_iter(0..20));
        assert_eq!(
            (running.outbox.len(), running.outbox.take_dead().len()),
            (0, 1)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_destination_dead_letters_a_lone_hook_but_not_the_backlog_of_a_key() {
    let missing = SinkError::config("UnknownTopic", "").with_grace_period();
    for ordering in ORDERINGS {
        for (hooks, dead) in [(1, 1), (100, 0)] {
            let missing = missing.clone();
            let sink =
                Scripted::self_limited(ordering, move |call| match call.at < 3_600 * SECOND {
                    true => (SECOND / 50, Err(missing.clone())),
                    false => (SECOND / 50, stored()),
                });
            let running = start(MemoryOutbox::new(), settings(), keyed_table(&sink));
            for hook in keyed(hooks, 1) {
                running.outbox.push(&hook, ["main"]);
                sleep(SECOND).await;
            }
            sleep((3_600 + 65 - hooks as u32) * SECOND).await;

            let left = (running.outbox.len(), running.outbox.take_dead().len());
            assert_eq!(left, (0, dead), "{ordering:?}, {hooks} hooks");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_without_breakers_spends_its_retries_once_on_an_outage_and_again_after_a_success() {
    let mut settings = settings();
    (settings.breaker, settings.retry.max_elapsed) = (false, 60 * SECOND);
    for ordering in ORDERINGS {
        for (is_down, dead) in [(true, 1_000), (false, 1)] {
            // Otherwise the first hook is poison, and a much later one fails once.
            let sink =
                Scripted::self_limited(ordering, move |call| match (call.number, call.attempt) {
                    _ if is_down => (SECOND / 50, busy()),
                    (0, _) | (500, 1) => (SECOND / 50, busy()),
                    _ => (SECOND / 50, stored()),
                });
            let running = start(keyed_outbox(1_000, 1), settings.clone(), keyed_table(&sink));
            sleep(120 * SECOND).await;

            let left = (running.outbox.len(), running.outbox.take_dead().len());
            assert_eq!(left, (0, dead), "{ordering:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_backlog_follows_its_tenant_from_a_shared_sink_at_once_and_in_order() {
    for is_strict in [false, true] {
        let mut options = DeliveryOptions::default();
        options.ordered = is_strict;
        let shared = Scripted::self_limited(Ordering::PerKey, |_| (SECOND / 50, busy()));
        let own = Scripted::self_limited(Ordering::PerKey, |_| (SECOND / 50, stored()));
        let routes = table([named("main", &shared).with_options(options.clone())]);
        let running = start(keyed_outbox(100, 1), settings(), routes);
        sleep(3_600 * SECOND).await;

        let successor = named("own", &own).with_options(options);
        let deadline = Instant::now() + SECOND;
        running
            .routes
            .swap_tenant("acme", Some(vec![successor]), deadline)
            .await;
        running.outbox.push(&hook(100, "acme"), ["own"]);
        sleep(5 * SECOND).await;
        assert_eq!(
            own.numbers(),
            Vec::from_iter(0..=100),
            "strict: {is_strict}"
        );
    }
}

/// An outbox like that of the manual, which knows nothing of keys.
struct JobsTable(Mutex<BTreeMap<usize, (Instant, DueDelivery<usize>)>>);

impl Outbox for JobsTable {
    type Key = usize;

    async fn claim(&self, claim: &mut Claim<usize>) -> Result<(), OutboxError> {
        self.0.lock().unwrap().retain(|_, (due_at, due)| {
            let is_taken = *due_at <= Instant::now() && claim.left("main", Some("acme")) > 0;
            if is_taken {
                claim.push(due.clone());
            }
            !is_taken
        });
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<usize>]) -> Result<(), OutboxError> {
        for Ended { delivery, end, .. } in ended {
            let due_at = match end {
                End::Retry(backoff, _) => Instant::now() + *backoff,
                End::NotTried => Instant::now(),
                _ => continue,
            };
            let mut rows = self.0.lock().unwrap();
            rows.insert(delivery.key, (due_at, delivery.clone()));
        }
        Ok(())
    }

    async fn wait(&self) {
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outbox_that_cannot_block_a_key_keeps_the_order_and_the_backoff_of_an_outage() {
    let outage = SECOND / 100..20 * SECOND;
    for ordering in ORDERINGS {
        let during = outage.clone();
        let sink = Scripted::self_limited(ordering, move |call| match during.contains(&call.at) {
            true => (SECOND / 50, busy()),
            false => (SECOND / 50, stored()),
        });
        let rows = keyed(60, 2)
            .enumerate()
            .map(|(id, hook)| (id, (Instant::now(), DueDelivery::new(id, hook, "main"))));
        let _running = start(
            JobsTable(Mutex::new(rows.collect())),
            settings(),
            keyed_table(&sink),
        );
        sleep(120 * SECOND).await;

        let calls = sink.calls();
        for key in [0, 1] {
            let stored = calls.iter().filter(|it| !outage.contains(&it.at));
            let numbers = stored.map(|it| it.number).filter(|it| it % 2 == key);
            assert!(numbers.eq((key..60).step_by(2)), "{ordering:?}: {calls:?}");
        }
        let attempts = calls.iter().map(|it| it.attempt).max();
        assert!((2..=10).contains(&attempts.unwrap()), "{attempts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_end_the_backoff_that_holds_a_tenant() {
    let sink = Scripted::self_limited(Ordering::PerKey, |call| match call.at < 3_600 * SECOND {
        true => (SECOND / 50, busy()),
        false => (SECOND / 50, stored()),
    });
    let row = (Instant::now(), DueDelivery::new(0, hook(0, "acme"), "main"));
    let outbox = JobsTable(Mutex::new([(0, row)].into()));
    let running = start(outbox, settings(), keyed_table(&sink));
    sleep(3_600 * SECOND).await;

    let before = sink.calls().len();
    running
        .dispatcher
        .retry_at("main", "acme", Some(Instant::now()));
    sleep(2 * SECOND).await;
    assert_eq!(sink.calls().len(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_source_whose_hook_hangs_delays_no_other_source_of_its_tenant() {
    let sink = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |call| match call.number {
        1 => (NEVER, stored()),
        _ => (SECOND, stored()),
    });
    let outbox = outbox([1, 2], "acme", "main");
    let sinks = [named("main", &sink)];
    let table = table(sinks.clone()).with_source("stripe", sinks, HeaderForwarding::Default);
    let running = start(outbox, settings(), table);
    sleep(SECOND).await;
    for number in [3, 4] {
        let id = EnvelopeId::v7(number, &[0; 10]);
        let hook = Envelope::new(id, "stripe", number.cast_signed(), "{}").with_tenant("acme");
        running.outbox.push(&hook, ["main"]);
    }
    sleep(5 * SECOND).await;
    assert_eq!(sink.numbers(), [1, 3, 4]);
}

/// A claim check that takes longer for earlier hooks, up to one second.
#[derive(Debug)]
struct SlowClaimCheck;

#[async_trait]
impl ClaimCheck for SlowClaimCheck {
    async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
        sleep(SECOND / (hook.received_at() as u32 + 1)).await;
        Ok(ClaimRef::new("acme", ClaimId::new(0, 0, 0)).unwrap())
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

#[tokio::test(start_paused = true)]
async fn large_bodies_of_one_key_are_stored_concurrently_and_sent_in_order() {
    let sink = Scripted::self_limited(Ordering::PerKey, |_| (SECOND, stored()));
    let outbox = MemoryOutbox::new();
    for number in 0..20 {
        let id = EnvelopeId::v7(number, &[0; 10]);
        outbox.push(
            &Envelope::new(id, "github", number.cast_signed(), vec![b' '; 101]),
            ["main"],
        );
    }
    let services = services().with_claim_check(Arc::new(SlowClaimCheck));
    start_with(services, outbox, settings(), table([named("main", &sink)]));
    // The first claim and the rest are two waves. Storing one body at a time would take 3.6 s.
    sleep(2 * SECOND + SECOND / 5).await;
    assert_eq!(sink.numbers(), Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn under_strict_order_a_configuration_error_dead_letters_only_the_hook_that_it_concerns() {
    for (code, expected) in [
        ("QueueDoesNotExist", vec![1, 2, 3]),
        ("ClaimCheckMissing", vec![]),
    ] {
        let sink = Scripted::new(move |call| match call.at < 3_600 * SECOND {
            true => (SECOND, Err(SinkError::config(code, ""))),
            false => (SECOND, stored()),
        });
        let mut options = DeliveryOptions::default();
        options.ordered = true;
        let routes = table([named("main", &sink).with_options(options)]);
        let _running = start(outbox([1, 2, 3], "acme", "main"), settings(), routes);
        sleep(7_200 * SECOND).await;
        let calls = sink.calls();
        let delivered = calls.iter().filter(|call| call.at >= 3_600 * SECOND);
        let delivered = Vec::from_iter(delivered.map(|call| call.number));
        assert_eq!(delivered, expected, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn strict_order_needs_an_outbox_that_supports_it() {
    let sink = Scripted::new(|_| (SECOND, stored()));
    let mut options = DeliveryOptions::default();
    options.ordered = true;
    let outbox = FailingOutbox::new(outbox([1], "acme", "main"), 0..0, 0..0);
    let running = start(
        outbox,
        settings(),
        table([named("main", &sink).with_options(options)]),
    );
    sleep(10 * SECOND).await;
    assert_eq!((sink.calls().len(), running.outbox.inner.len()), (0, 1));
    let checked = Dispatcher::try_new(running.outbox, running.routes, services(), settings());
    assert_eq!(checked.unwrap_err().sink, "main");
}
