//! The dispatcher over an outbox in memory and scripted sinks, on a paused clock.

mod absence;
mod breakers;
mod containment;
mod deduplication;
mod exhaustion;
mod failing;
mod limits;
mod namesakes;
mod open_files;
mod order;
mod outcomes;
mod pausing;
mod poison;
mod routing;
mod routing_outbox;
mod settling;
mod simulation;
mod stopping;
mod swapping;
mod throttling;

use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Ordering;
use tokio::time::sleep;

use crate::support::{
    FailingOutbox, NEVER, SECOND, Scripted, busy, hook, named, outbox, settings, start, stored,
    table,
};

#[tokio::test(start_paused = true)]
async fn a_hanging_sink_holds_at_most_half_of_the_capacity_and_delays_no_other_sink() {
    let dead = Scripted::self_limited(Ordering::None, |_| (NEVER, stored()));
    let healthy = Scripted::new(|_| (Duration::from_millis(20), stored()));
    let outbox = outbox(0..10_000, "acme", "dead");
    for number in 10_000..20_000 {
        outbox.push(&hook(number, &format!("tenant-{number}")), ["dead"]);
    }
    for number in 0..200 {
        outbox.push(&hook(number, "globex"), ["healthy"]);
    }
    let sinks = [named("dead", &dead), named("healthy", &healthy)];
    let running = start(outbox, settings(), table(sinks));
    sleep(2 * SECOND).await;
    assert_eq!(healthy.calls().len(), 200);
    assert_eq!(dead.calls().len(), 2_048);
    assert_eq!(running.outbox.len(), 20_000);
}

#[tokio::test(start_paused = true)]
async fn the_bodies_of_one_tenant_fill_a_quarter_of_the_memory_at_most() {
    let sink = Scripted::self_limited(Ordering::None, |_| (NEVER, stored()));
    let outbox = MemoryOutbox::new();
    for number in 0..100 {
        let (id, body) = (EnvelopeId::v7(number, &[0; 10]), vec![b' '; 1 << 20]);
        outbox.push(&Envelope::new(id, "github", 0, body), ["main"]);
    }
    start(outbox, settings(), table([named("main", &sink)]));
    sleep(SECOND).await;
    assert_eq!(sink.calls().len(), 32);
}

#[tokio::test(start_paused = true)]
async fn a_polled_outbox_that_fails_for_a_while_causes_no_loss_or_duplicates() {
    let sink = Scripted::new(|call| match (call.number, call.attempt) {
        (0, 1) => (SECOND, busy()),
        _ => (SECOND, stored()),
    });
    let outbox = FailingOutbox::new(outbox(0..100, "acme", "main"), 0..10, 5..60);
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(30 * SECOND).await;
    running.outbox.inner.push(&hook(100, "acme"), ["main"]);
    sleep(60 * SECOND).await;
    assert_eq!(running.outbox.inner.len(), 0);
    let mut numbers = sink.numbers();
    numbers.sort_unstable();
    let expected = std::iter::once(0).chain(0..=100);
    assert_eq!(numbers, expected.collect::<Vec<_>>());
}
