//! Cases that check that deliveries with the same key arrive in order.
//!
//! A `Producer` (named `sink` below) is a sink with its destination and its *call context*. There
//! are four call contexts: batched or direct, each with or without a claim check. They are distinct
//! from `context`, which holds the fixture and profile of the running case.
//!
//! Each `Sequence` gets its own ordering key by using a new tenant. Keys may interleave: for keys
//! `a` and `b`, the arrival order `a0 b0 b1 a1` passes, and `a1 b0 b1 a0` fails.

use std::pin::pin;

use dispatch_api::{DeliveryContext, Envelope};
use futures_util::future::{join_all, try_join_all};

use super::helpers::{all_succeeded, full_batch_len, ids};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::Producer;
use crate::conformance::{
    Capability, Case, Checked, Fault, FaultKind, Hold, Operation, StoredMessage, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        awaited_messages_of_a_key_keep_their_order,
        "sequential deliveries of one key arrive in order while other keys are delivered \
         concurrently"
    )
    .needs(&[Capability::Order]),
    case!(
        pipelined_messages_of_a_key_keep_their_order,
        "deliveries of one key arrive in the order in which their futures were first polled"
    )
    .needs(&[Capability::PipelinedOrder]),
    case!(
        direct_messages_of_a_key_keep_their_order,
        "direct deliveries of one key overtake neither each other nor batched deliveries"
    )
    .needs(&[Capability::PipelinedOrder]),
    case!(
        one_request_of_a_key_at_a_time,
        "at most one request per key is in flight"
    )
    .needs(&[Capability::PipelinedOrder, Capability::Batching])
    .needs_faults(
        Operation::Send,
        &[FaultKind::HoldReply, FaultKind::Requests],
    ),
];

/// Envelopes of one key, and the producer that delivers them.
struct Sequence<'p> {
    sink: &'p Producer<'p>,
    envelopes: Vec<Envelope>,
}

impl<'p> Sequence<'p> {
    /// Creates up to `count` envelopes of a new key. With a claim check, every third body stays
    /// inline, so its message could overtake the messages whose bodies are being checked in.
    fn new(context: &Context<'_>, sink: &'p Producer<'p>, count: usize) -> Self {
        // Limit the number of direct deliveries, because each needs its own round trip and all must
        // finish within one timeout.
        let count = match sink.call.attempt().is_direct() {
            true => count.min(6),
            false => count,
        };
        let tenant = context.unique_name("acme");
        let envelopes = (0..count).map(|index| match index % 3 {
            2 => context.envelope_from(Some(&tenant), "harbor", "{}"),
            _ => sink.envelope_of(&tenant),
        });
        Self {
            sink,
            envelopes: envelopes.collect(),
        }
    }
}

/// Waits for all envelopes, and checks that the destination stores each sequence in its order.
async fn arrived_in_order(sink: &Producer<'_>, keys: &[Sequence<'_>]) -> Checked {
    let count = keys.iter().map(|key| key.envelopes.len()).sum();
    let stored = sink.wait_for(count).await?;
    let arrived = Vec::from_iter(stored.iter().map(StoredMessage::envelope_id));
    for key in keys {
        let sent = ids(&key.envelopes);
        let places = arrived
            .iter()
            .filter_map(|id| sent.iter().position(|it| it == id));
        let expected = Vec::from_iter(0..sent.len());
        key.sink.named(check_eq(
            "the order of one key",
            &expected,
            &places.collect(),
        ))?;
    }
    Ok(())
}

/// Delivers up to `count` envelopes in each call context, and checks their order. The call contexts
/// run concurrently, each with its own key.
async fn keeps_order(
    context: &Context<'_>,
    count: usize,
    deliver: impl AsyncFn(&Producer<'_>, &[Envelope]) -> Checked,
) -> Checked {
    let sink = context.producer().await?;
    // The four producers share one destination, so `sink` can read back all their messages.
    let sinks = sink.per_call_context()?;
    let keys = sinks
        .each_ref()
        .map(|sink| Sequence::new(context, sink, count));
    let deliveries = keys
        .iter()
        .map(async |key| key.sink.named(deliver(key.sink, &key.envelopes).await));
    try_join_all(deliveries).await?;
    arrived_in_order(&sink, &keys).await
}

async fn awaited_messages_of_a_key_keep_their_order(context: &Context<'_>) -> Checked {
    keeps_order(context, 6, async |sink, envelopes| {
        for envelope in envelopes {
            for _ in 0..context.random(4) {
                tokio::task::yield_now().await;
            }
            sink.deliver_ok(envelope).await?;
        }
        Ok(())
    })
    .await
}

async fn pipelined_messages_of_a_key_keep_their_order(context: &Context<'_>) -> Checked {
    keeps_order(context, 25, async |sink, envelopes| {
        all_succeeded(
            "deliver concurrently",
            sink.deliver_together(envelopes).await?,
        )
    })
    .await
}

async fn direct_messages_of_a_key_keep_their_order(context: &Context<'_>) -> Checked {
    keeps_order(context, 8, async |sink, envelopes| {
        let own = sink.call.attempt();
        let other = match own.is_direct() {
            true => context.first_attempt(),
            false => DeliveryContext::direct(),
        };
        // Every fourth delivery takes the other path, so each key mixes direct and batched calls.
        let deliveries = envelopes
            .iter()
            .zip([&other, &own, &own, &own].into_iter().cycle());
        let all = join_all(deliveries.map(|(envelope, ctx)| sink.deliver_in(envelope, ctx)));
        let step = "deliver concurrently";
        all_succeeded(step, context.ended(step, all).await?)
    })
    .await
}

async fn one_request_of_a_key_at_a_time(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let hold = Hold::new();
    sink.inject(Fault::HoldReply(hold.gate()))?;
    let keys = [Sequence::new(context, &sink, 2 * full_batch_len(context))];
    let mut all = pin!(sink.deliver_all(&keys[0].envelopes));
    context.arrivals(&hold, 1, &mut all).await?;
    let step = "while the first request is held";
    context.stays_open(step, &mut all).await?;
    let requests = sink.requests()?.len();
    check_eq("requests while the first is held", &1, &requests)?;
    hold.release();
    context.ended("after the release", all).await?;
    arrived_in_order(&sink, &keys).await
}
