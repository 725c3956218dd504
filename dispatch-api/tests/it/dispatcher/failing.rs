//! The dispatcher's handling of failed deliveries and failing sinks.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU32};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::dispatch::{End, MemoryOutbox};
use dispatch_api::message::EnvelopeId;
use dispatch_api::routes::{DeliveryOptions, RouteTable};
use dispatch_api::{Envelope, ErrorClass, Outcome, SinkError};
use tokio::time::sleep;

use crate::support::{
    NEVER, SECOND, Scripted, access_denied, busy, hook, named, outbox, services, settings, start,
    start_with, stored, table,
};
use crate::test_size::first_or_all;

const MILLI: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(start_paused = true)]
async fn a_failed_delivery_is_retried_by_the_retry_policy_until_it_is_stored() {
    let sink = Scripted::new(|call| match call.attempt {
        1 => panic!("contained"),
        2 | 3 => (Duration::ZERO, busy()),
        _ => (Duration::ZERO, stored()),
    });
    let outbox = outbox([7], "acme", "main");
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(SECOND).await;
    let calls = sink.calls();
    let calls = calls.iter().map(|call| (call.attempt, call.at.as_millis()));
    assert_eq!(calls.collect::<Vec<_>>(), [(2, 100), (3, 300), (4, 700)]);
    assert!(running.outbox.is_empty());
    assert_eq!(running.outbox.take_dead().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_last_attempt_comes_a_day_after_the_first() {
    let sink = Scripted::new(|_| {
        let throttled = SinkError::retry_after(HOUR, Outcome::Unknown, "Throttled", "");
        (Duration::ZERO, Err(throttled))
    });
    let outbox = outbox([7], "acme", "main");
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(48 * HOUR).await;
    let last = sink.calls().last().cloned().unwrap();
    assert_eq!((last.attempt, last.at), (25, 24 * HOUR));
    let dead = running.outbox.take_dead();
    assert_eq!(dead.len(), 1);
    let tries = dead[0].delivery.tries;
    assert_eq!((tries.attempts, tries.maybe_stored), (25, true));
}

#[tokio::test(start_paused = true)]
async fn config_errors_are_dead_lettered_until_the_breaker_opens_and_the_rest_stay_pending() {
    let sink = Scripted::new(|call| match call.at.as_secs() {
        0..60 => (MILLI, access_denied()),
        _ => (MILLI, stored()),
    });
    let outbox = outbox(0..100, "acme", "main");
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(59 * SECOND).await;
    let dead = running.outbox.take_dead();
    assert_eq!(dead.len(), 4);
    for ended in dead {
        let End::Dead(error) = ended.end else {
            panic!("{ended:?}");
        };
        assert_eq!(error.class(), ErrorClass::Config);
    }
    assert_eq!(running.outbox.len(), 96);
    sleep(300 * SECOND).await;
    assert!(running.outbox.is_empty());
    assert_eq!(running.outbox.take_dead().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn permanent_errors_are_dead_lettered_at_once_and_do_not_open_the_breaker() {
    let sink = Scripted::new(|_| (MILLI, Err(SinkError::permanent("TooLarge", ""))));
    let outbox = outbox(0..100, "acme", "main");
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(SECOND).await;
    assert_eq!(running.outbox.take_dead().len(), 100);
    assert_eq!(sink.calls().len(), 100);
}

/// A claim check whose first ten check-ins panic.
#[derive(Debug, Default)]
struct PanickingClaimCheck(AtomicU32);

#[async_trait]
impl ClaimCheck for PanickingClaimCheck {
    async fn check_in(&self, _: &Envelope) -> Result<ClaimRef, SinkError> {
        let calls = self.0.fetch_add(1, atomic::Ordering::Relaxed);
        assert!(calls >= 10, "contained");
        Ok(ClaimRef::new("acme", ClaimId::new(0, 0, 0)).unwrap())
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_store_that_panics_is_not_the_sinks_fault_and_loses_nothing() {
    let sink = Scripted::new(|_| (MILLI, stored()));
    let services = services().with_claim_check(Arc::new(PanickingClaimCheck::default()));
    let outbox = MemoryOutbox::new();
    let large = Envelope::new(EnvelopeId::v7(1, &[0; 10]), "github", 1, vec![b' '; 101]);
    outbox.push(&large, ["main"]);
    let running = start_with(services, outbox, settings(), table([named("main", &sink)]));
    sleep(10 * SECOND).await;
    running.outbox.push(&hook(2, "acme"), ["main"]);
    sleep(SECOND).await;
    assert_eq!(sink.numbers(), [2]);
    sleep(200 * SECOND).await;
    let last = sink.calls().last().cloned().unwrap();
    assert_eq!((last.number, last.attempt), (1, 11));
    assert!(running.outbox.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_config_error_with_a_grace_period_is_retried_for_five_minutes() {
    let sink = Scripted::new(|_| {
        (
            Duration::ZERO,
            access_denied().map_err(SinkError::with_grace_period),
        )
    });
    let running = start(
        outbox([1], "acme", "main"),
        settings(),
        table([named("main", &sink)]),
    );
    sleep(299 * SECOND).await;
    assert_eq!(running.outbox.len(), 1);
    sleep(2 * SECOND).await;
    assert_eq!(running.outbox.take_dead().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_grace_period_starts_at_the_first_error_that_has_one() {
    let sink = Scripted::new(|call| match call.at.as_secs() {
        ..600 => (MILLI, busy()),
        _ => (MILLI, access_denied().map_err(SinkError::with_grace_period)),
    });
    let sinks = table([named("main", &sink)]);
    let running = start(outbox([1], "acme", "main"), settings(), sinks);
    sleep(HOUR).await;
    assert_eq!(running.outbox.take_dead().len(), 1);
    let calls = sink.calls();
    let first = calls.iter().find(|call| call.at >= 600 * SECOND).unwrap();
    assert_eq!((calls.last().unwrap().at - first.at).as_secs(), 300);
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_gets_no_response_times_out() {
    let sink = Scripted::new(|_| (HOUR, stored()));
    start(
        outbox([1], "acme", "main"),
        settings(),
        table([named("main", &sink)]),
    );
    sleep(31 * SECOND).await;
    assert_eq!(sink.calls()[1].at, 30 * SECOND + 100 * MILLI);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_with_quick_errors_does_not_wait_for_the_claims_of_slow_tenants() {
    const SLOW: Duration = Duration::from_secs(5);
    for (tenants, body_bytes) in first_or_all(1, [(60, 1_000_000), (300, 2)]) {
        let sink = Scripted::new(|call| match (call.number, call.attempt) {
            (0, ..=3) => (MILLI, busy()),
            (..100, _) => (MILLI, stored()),
            _ => (SLOW, stored()),
        });
        let (outbox, body) = (MemoryOutbox::new(), Bytes::from(vec![b' '; body_bytes]));
        for number in 100..100 + 20 * tenants {
            let id = EnvelopeId::v7(number, &[0; 10]);
            let envelope = Envelope::new(id, "github", number.cast_signed(), body.clone());
            let tenant = (number % tenants).to_string();
            outbox.push(&envelope.with_tenant(tenant), ["main"]);
        }
        let running = start(outbox, settings(), table([named("main", &sink)]));
        // The dispatcher classes tenants as slow only in comparison with a faster tenant.
        for number in 1..=60 {
            running.outbox.push(&hook(number, "globex"), ["main"]);
            sleep(11 * SECOND).await;
        }
        running.outbox.push(&hook(0, "acme"), ["main"]);
        // Each attempt may wait for the slot of one slow request.
        sleep(4 * SLOW).await;
        let attempts = sink.numbers().into_iter().filter(|number| *number == 0);
        assert_eq!(attempts.count(), 4, "beside {tenants} tenants");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_tenants_with_their_own_sinks_leave_memory_to_the_others() {
    let slow = Scripted::new(|_| (3 * SECOND, stored()));
    let fast = Scripted::new(|_| (MILLI, stored()));
    let (outbox, body) = (MemoryOutbox::new(), Bytes::from(vec![b' '; 1_000_000]));
    let mut sinks = vec![named("fast", &fast)];
    for tenant in 0..200 {
        let name = format!("slow-{tenant}");
        for number in 20 * tenant..20 * (tenant + 1) {
            let id = EnvelopeId::v7(1_000 + number, &[0; 10]);
            let envelope = Envelope::new(id, "github", 0, body.clone());
            outbox.push(&envelope.with_tenant(tenant.to_string()), [&*name]);
        }
        sinks.push(named(&name, &slow));
    }
    let running = start(outbox, settings(), table(sinks));
    sleep(30 * SECOND).await;
    for number in 0..20 {
        running.outbox.push(&hook(number, "acme"), ["fast"]);
        sleep(100 * MILLI).await;
        assert_eq!(fast.calls().len() as u64, number + 1);
    }
}

fn eight_slots(sink: &Arc<Scripted>) -> RouteTable {
    let mut options = DeliveryOptions::default();
    options.concurrency = NonZeroUsize::new(8);
    table([named("main", sink).with_options(options)])
}

#[tokio::test(start_paused = true)]
async fn the_only_tenant_gets_every_slot_again_after_its_requests_have_hung() {
    let outage = Scripted::new(|call| match call.at.as_secs() {
        ..60 => (NEVER, stored()),
        _ => (SECOND / 2, stored()),
    });
    let one_timeout = Scripted::new(|call| match (call.number, call.attempt) {
        (20, 1) => (NEVER, stored()),
        _ => (SECOND / 2, stored()),
    });

    for sink in [outage, one_timeout] {
        let outbox = outbox(0..5_000, "acme", "main");
        let running = start(outbox, settings(), eight_slots(&sink));
        sleep(150 * SECOND).await;
        let before = sink.calls().len();
        sleep(10 * SECOND).await;
        let calls = sink.calls().len() - before;
        assert!(calls > 140, "{calls}");
        running.run.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn tenants_whose_errors_come_late_delay_another_only_the_first_time() {
    const BACKLOG: u64 = 6_000;
    let sink = Scripted::new(|call| match call.at.as_secs() % 20 {
        10..14 if call.number < BACKLOG => (3 * SECOND, busy()),
        _ => (SECOND / 10, stored()),
    });
    let outbox = outbox(0..BACKLOG / 2, "acme", "main");
    (BACKLOG / 2..BACKLOG).for_each(|number| outbox.push(&hook(number, "globex"), ["main"]));
    let running = start(outbox, settings(), eight_slots(&sink));

    sleep(20 * SECOND).await;
    for number in BACKLOG..BACKLOG + 40 {
        running.outbox.push(&hook(number, "healthy"), ["main"]);
        sleep(SECOND).await;
        assert!(sink.numbers().contains(&number), "{number}");
    }
}
