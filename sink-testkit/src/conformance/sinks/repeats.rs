//! Repeats: what is recognised as the same message, and for how long.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use dispatch_api::message::Redelivery;
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, ErrorClass, Outcome};

use super::helpers::check_error;
use crate::backlog::Backlog;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::succeeded;
use crate::conformance::{
    Capability, Case, Checked, Duplicates, Fault, FaultKind, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        repeats_are_recognised_as_declared,
        "with deduplication, each message, replay and retry copy is stored once across attempts \
         and instances; without it, once per attempt"
    ),
    case!(
        each_sink_of_a_route_stores_its_copy,
        "two sinks of one route with the same destination store a hook twice; a sink that \
         deduplicates needs `Guarantees::dedup_scope` for that"
    ),
    case!(
        the_receipt_of_a_repeat_names_the_first,
        "the receipt of a deduplicated message names the stored one"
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
    .plays(
        Operation::Send,
        &[FaultKind::LoseRequest, FaultKind::LoseReply],
    ),
];

/// The context of a third attempt.
pub(super) fn later_attempt() -> DeliveryContext {
    DeliveryContext::attempt(NonZeroU32::MIN.saturating_add(2))
}

async fn repeats_are_recognised_as_declared(context: &Context<'_>) -> Checked {
    let first = context.producer().await?;
    let second = first.another()?;
    let envelope = context.envelope();
    let replay = |id| context.first_attempt().with_replay_id(id);
    let copy = |count| {
        let count = NonZeroU32::MIN.saturating_add(count);
        DeliveryContext::direct().with_redelivery(Redelivery::new(count))
    };
    let mut distinct = 0;
    for (attempts, is_new) in [
        (context.first_attempt(), true),
        (later_attempt(), false),
        (DeliveryContext::direct(), false),
        (replay("rp-1"), true),
        (replay("rp-1"), false),
        (replay("rp-2"), true),
        (copy(1), true),
        (copy(1), false),
        (copy(2), true),
    ] {
        distinct += usize::from(is_new);
        for sink in [&first, &second] {
            let answer = sink.deliver_in(&envelope, &attempts).await;
            succeeded("a duplicate", answer)?;
        }
    }
    let expected = match context.profile.has(Capability::Dedup) {
        true => distinct,
        false => 18,
    };
    first.wait_for(expected).await?;
    let stored = first.quiet().await?;
    check_eq("copies of 18 attempts", &expected, &stored.len())?;
    // Where the destination recognises none, whoever reads from it may.
    let ids = stored.iter().filter_map(|it| it.dedup_id.as_ref());
    let ids = ids.collect::<BTreeSet<_>>().len();
    let expected = format!("{distinct}, or none at all");
    check(
        [0, distinct].contains(&ids),
        "deduplication ids",
        expected,
        ids.to_string(),
    )
}

async fn each_sink_of_a_route_stores_its_copy(context: &Context<'_>) -> Checked {
    let producer = context.producer().await?;
    let first = context.built(&producer.options())?;
    let second = context.built(&producer.options())?;
    // Routes merge sinks with equal options, so the deliveries alone would not show this.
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

async fn the_receipt_of_a_repeat_names_the_first(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let envelope = context.envelope();
    sink.deliver_ok(&envelope).await?;
    let repeated = sink.deliver_ok(&envelope).await?;
    let stored = sink.wait_for(1).await?;
    let step = "the id in the receipt of the duplicate";
    check_eq(step, &stored[0].provider_id, &repeated.provider_id)
}

async fn a_repeat_after_the_window_is_stored_again(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let Some(window) = sink.sink.guarantees().dedup_window else {
        return check(false, "guarantees", "a window of deduplication", "none");
    };
    let envelope = context.envelope();
    sink.deliver_ok(&envelope).await?;
    // What the deliveries themselves take is far below a third.
    context.fixture.advance(window * 2 / 3);
    sink.deliver_ok(&envelope).await?;
    let within = sink.stored().await?;
    check_eq("messages within the window", &1, &within.len())?;
    context.fixture.advance(window + Duration::from_secs(1));
    sink.deliver_ok(&envelope).await?;
    let after = sink.quiet().await?;
    check_eq("messages after the window", &2, &after.len())
}

async fn a_lost_connection_loses_no_message(context: &Context<'_>) -> Checked {
    let sink = context.producer_for_faults().await?;
    for (step, fault) in [
        ("a reply is lost", Fault::LoseReply),
        ("a request is lost", Fault::LoseRequest),
    ] {
        let is_stored = matches!(fault, Fault::LoseReply);
        sink.play(fault)?;
        let envelope = context.envelope();
        let error = sink.deliver_err(&envelope).await?;
        // Whether a request has left is for the sink to say.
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
