//! The order of deliveries to sinks that preserve order.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::dispatch::{Dispatcher, MemoryOutbox};
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::plugin::Ordering;
use dispatch_api::routes::DeliveryOptions;
use dispatch_api::{Envelope, SinkError};
use tokio::time::sleep;

use crate::support::{
    FailingOutbox, NEVER, SECOND, Scripted, named, outbox, services, settings, start, start_with,
    stored, table,
};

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
    sleep(SECOND + SECOND / 10).await;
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
