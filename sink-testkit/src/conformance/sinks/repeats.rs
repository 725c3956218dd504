//! Cases for deduplication: which deliveries count as duplicates, and for how long.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use dispatch_api::message::Redelivery;
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, Receipt};
use futures_util::future::try_join_all;

use super::helpers::{check_error, check_receipt};
use crate::backlog::Backlog;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::{Producer, succeeded};
use crate::conformance::{
    Capability, Case, Checked, Duplicates, Fault, FaultKind, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        repeats_are_recognised_as_declared,
        "with deduplication, each message, replay and retry copy is stored once across attempts \
         and instances; without deduplication, each is stored once per attempt"
    ),
    case!(
        each_sink_of_a_route_stores_its_copy,
        "two sinks of one route with the same destination each store a copy of a hook; a sink that \
         deduplicates needs `Guarantees::dedup_scope` to keep both copies"
    ),
    case!(
        each_destination_stores_its_copy,
        "two sinks with different destinations never suppress each other's messages"
    ),
    case!(
        the_receipt_of_a_repeat_names_the_first,
        "the receipt of a duplicate identifies the message that was stored first"
    )
    .needs(&[Capability::Dedup, Capability::Receipt]),
    case!(
        a_repeat_after_the_window_is_stored_again,
        "deduplication lasts exactly as long as the declared window"
    )
    .needs(&[Capability::Dedup, Capability::MovableClock]),
    case!(
        a_lost_connection_loses_no_message,
        "a lost connection is Transient, its outcome is Unknown if the message was stored, and \
         the next attempt succeeds"
    )
    .needs_faults(
        Operation::Send,
        &[FaultKind::LoseRequest, FaultKind::LoseReply],
    ),
];

/// The context of a third attempt.
pub(super) fn later_attempt() -> DeliveryContext {
    DeliveryContext::attempt(NonZeroU32::MIN.saturating_add(2))
}

/// The number of deliveries that [`deliver_duplicates`] makes.
const ATTEMPTS: usize = 18;
/// The number of distinct messages among those deliveries: the original, two replays and two retry
/// copies.
const DISTINCT: usize = 5;

/// Delivers the same envelope repeatedly through two instances of a sink, in one call context.
async fn deliver_duplicates(instances: [&Producer<'_>; 2], envelope: &Envelope) -> Checked {
    let call = instances[0].call;
    let replay = |id| call.attempt().with_replay_id(id);
    let copy = |count| {
        let count = NonZeroU32::MIN.saturating_add(count);
        call.attempt().with_redelivery(Redelivery::new(count))
    };
    let attempts = [
        call.attempt(),
        later_attempt(),
        DeliveryContext::direct(),
        replay("rp-1"),
        replay("rp-1"),
        replay("rp-2"),
        copy(1),
        copy(1),
        copy(2),
    ];

    for ctx in attempts {
        for sink in instances {
            sink.named(succeeded(
                "a duplicate",
                sink.deliver_in(envelope, &ctx).await,
            ))?;
        }
    }
    Ok(())
}

async fn repeats_are_recognised_as_declared(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let (first, second) = (
        sink.per_call_context()?,
        sink.another()?.per_call_context()?,
    );
    let envelopes = first
        .each_ref()
        .map(|sink| sink.envelope_of(&context.unique_name("acme")));
    let deliveries = envelopes
        .iter()
        .enumerate()
        .map(|(index, envelope)| deliver_duplicates([&first[index], &second[index]], envelope));
    try_join_all(deliveries).await?;

    let expected = match context.profile.has(Capability::Dedup) {
        true => DISTINCT,
        false => ATTEMPTS,
    };
    // Ignore a wrong count here, because the checks below name the call context that lacks
    // messages.
    let _ = sink.wait_for(expected * envelopes.len()).await;
    let stored = sink.quiet().await?;
    let owners = Vec::from_iter(
        stored
            .iter()
            .map(|message| (message.envelope_id(), message)),
    );

    for (sink, envelope) in first.iter().zip(&envelopes) {
        let id = envelope.id().to_string();
        let copies = owners.iter().filter(|(owner, _)| *owner == id);
        let step = format!("copies of {ATTEMPTS} attempts");
        let count = copies.clone().count();
        sink.named(
            check_eq(&step, &expected, &count).map_err(|failure| match count {
                DISTINCT => failure.unless_declared("Guarantees::dedup_window"),
                _ => failure,
            }),
        )?;
        // Check the ids even if the destination does not deduplicate, because its consumers may
        // deduplicate by them.
        let ids = copies.filter_map(|(_, message)| message.dedup_id.as_ref());
        let ids = ids.collect::<BTreeSet<_>>().len();
        let rule = format!("{DISTINCT}, or none at all");
        sink.named(check(
            [0, DISTINCT].contains(&ids),
            "deduplication ids",
            rule,
            ids.to_string(),
        ))?;
    }

    check_eq(
        "all stored messages",
        &(expected * envelopes.len()),
        &stored.len(),
    )
}

async fn each_sink_of_a_route_stores_its_copy(context: &Context<'_>) -> Checked {
    let producer = context.producer().await?;
    let first = context.built(&producer.options())?;
    let second = context.built(&producer.options())?;
    // Compare the scopes directly. Routes merge sinks with equal options, so the deliveries below
    // would not reveal a scope that differs between instances.
    let [one, other] = [&first, &second].map(|built| built.sink.guarantees().dedup_scope);
    check_eq("the deduplication scope of a second sink", &one, &other)?;

    let envelope = context.envelope();
    let sinks = vec![
        NamedSink::new("first", first),
        NamedSink::new("second", second),
    ];
    let backlog = Backlog::fan_out(envelope.source_id(), sinks);
    backlog.push(&[envelope]);
    producer.wait_for(2).await.map(drop)
}

async fn each_destination_stores_its_copy(context: &Context<'_>) -> Checked {
    let envelope = context.envelope();
    for producer in &[context.producer().await?, context.producer().await?] {
        producer.deliver_ok(&envelope).await?;
        producer.wait_for(1).await?;

        if let Some(options) = context.fixture.sibling(&producer.destination) {
            let sibling = producer.with_options(&options)?;
            sibling.deliver_ok(&envelope).await?;
            producer.wait_for(2).await?;
        }
    }
    Ok(())
}

/// Delivers each envelope through the producer at its index, concurrently.
async fn deliver_each(sinks: &[Producer<'_>], envelopes: &[Envelope]) -> Checked<Vec<Receipt>> {
    let pairs = sinks.iter().zip(envelopes);
    try_join_all(pairs.map(async |(sink, envelope)| sink.named(sink.deliver_ok(envelope).await)))
        .await
}

async fn the_receipt_of_a_repeat_names_the_first(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let sinks = sink.per_call_context()?;
    let envelopes = sinks.each_ref().map(Producer::envelope);
    deliver_each(&sinks, &envelopes).await?;
    let receipts = deliver_each(&sinks, &envelopes).await?;
    let stored = sink.wait_for(sinks.len()).await?;
    for ((sink, envelope), receipt) in sinks.iter().zip(&envelopes).zip(receipts) {
        let step = "the id in the receipt of the duplicate";
        sink.named(check_receipt(step, &stored, envelope, &receipt))?;
    }
    Ok(())
}

async fn a_repeat_after_the_window_is_stored_again(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let Some(window) = sink.sink.guarantees().dedup_window else {
        return check(false, "guarantees", "a window of deduplication", "none");
    };
    let sinks = sink.per_call_context()?;
    let envelopes = sinks.each_ref().map(Producer::envelope);
    deliver_each(&sinks, &envelopes).await?;

    // The deliveries themselves take far less than a third of the window.
    context.fixture.advance(window * 2 / 3);
    deliver_each(&sinks, &envelopes).await?;
    let within = sink.stored().await?;
    check_eq("messages within the window", &sinks.len(), &within.len())?;

    context.fixture.advance(window + Duration::from_secs(1));
    deliver_each(&sinks, &envelopes).await?;
    let after = sink.quiet().await?;
    check_eq(
        "messages after the window",
        &(2 * sinks.len()),
        &after.len(),
    )
}

async fn a_lost_connection_loses_no_message(context: &Context<'_>) -> Checked {
    let sink = context.producer_for_faults().await?;
    for (step, fault) in [
        ("a reply is lost", Fault::LoseReply),
        ("a request is lost", Fault::LoseRequest),
    ] {
        let is_stored = matches!(fault, Fault::LoseReply);
        sink.inject(fault)?;
        let envelope = context.envelope();
        let error = sink.deliver_err(&envelope).await?;
        // The sink may not know whether a lost request was sent, so any outcome is accepted.
        let outcome = match is_stored {
            true => Outcome::Unknown,
            false => error.outcome(),
        };
        check_error(step, ErrorClass::Transient, outcome, &error)?;
        sink.deliver_recovered("the next attempt", &envelope)
            .await?;
    }

    let duplicates = match context.profile.has(Capability::Dedup) {
        true => Duplicates::Forbidden,
        false => Duplicates::OnePerAttempt,
    };
    sink.judge(duplicates).await
}
