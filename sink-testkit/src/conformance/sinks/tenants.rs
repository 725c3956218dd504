//! Cases for isolation: no tenant or destination may block, starve or crowd out another.

use std::pin::pin;
use std::time::Duration;

use dispatch_api::{Envelope, ErrorClass, Outcome};
use tokio::time::timeout;

use super::helpers::{all_succeeded, check_error, full_batch_len, ids, unrelated};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::{failed, succeeded};
use crate::conformance::{
    Capability, Case, Checked, Failure, FaultKind, Operation, check, check_eq,
};

const QUEUE: &[Capability] = &[Capability::Batching, Capability::Ceilings];

pub(super) const CASES: &[Case] = &[
    case!(
        a_held_delivery_holds_up_nothing_unrelated,
        "a stalled request does not block a sink that has separate connections; if requests run in \
         parallel, it also blocks no other destination or tenant"
    )
    .needs_faults(Operation::Send, &[FaultKind::HoldRequest]),
    case!(
        no_more_requests_at_once_than_configured,
        "requests beyond batch_max_inflight wait and are sent later"
    )
    .needs(QUEUE)
    .needs_faults(
        Operation::Send,
        &[FaultKind::HoldRequest, FaultKind::Requests],
    ),
    case!(
        a_flood_of_one_tenant_starves_no_other,
        "a tenant that floods the sink does not push another tenant's messages to the end of the \
         queue"
    )
    .needs(QUEUE)
    .needs_faults(
        Operation::Send,
        &[FaultKind::HoldRequest, FaultKind::Requests],
    ),
    case!(
        a_full_queue_asks_to_wait,
        "a full queue returns RetryAfter immediately, and a tenant at its limit does not block \
         other tenants"
    )
    .needs(QUEUE)
    .needs_faults(Operation::Send, &[FaultKind::HoldRequest]),
];

async fn a_held_delivery_holds_up_nothing_unrelated(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let elsewhere = context.named_destination("hooks-other").await?;
    let to_other = context.producer_to(elsewhere)?;
    let isolated = to_other.isolated()?;

    let hold = sink.hold_one()?;
    let envelope = context.envelope();
    let mut held = pin!(sink.deliver(&envelope));
    context.arrivals(&hold, 1, &mut held).await?;

    let other_step = "a delivery beside a slow destination";
    isolated.control(other_step).await?;
    let others = unrelated(context, "quay-8", 3);
    let mut beside = Box::pin(sink.deliver_all(&others));
    let step = "deliveries beside one that is held";
    if context.profile.has(Capability::ParallelRequests) {
        for _ in 0..3 {
            to_other.control(other_step).await?;
        }
        all_succeeded(step, context.ended(step, beside).await?)?;
        beside = Box::pin(sink.deliver_all(&[]));
    } else {
        // Requests on a shared connection wait behind the held request, whatever their destination.
        context.unchecked("progress beside a stalled request (no Capability::ParallelRequests)");
        context.stays_open(step, &mut beside.as_mut()).await?;
    }

    let release = async { hold.release() };
    let all = async { tokio::join!(biased; held, beside, to_other.control(other_step), release) };
    let (answer, answers, other, ()) = context.ended("the held one", all).await?;
    succeeded("the held one", answer)?;
    all_succeeded(step, answers)?;
    other?;

    let stored = sink.quiet().await?;
    check_eq("stored messages", &4, &stored.len())
}

async fn no_more_requests_at_once_than_configured(context: &Context<'_>) -> Checked {
    const BOUND: usize = 2;
    let sink = context
        .producer()
        .await?
        .with_option("batch_max_inflight", BOUND)?;

    let hold = sink.hold_all()?;
    let envelopes = unrelated(context, "quay-7", full_batch_len(context) * (BOUND + 2));
    let mut all = pin!(sink.deliver_all(&envelopes));
    context.arrivals(&hold, BOUND, &mut all).await?;
    context.stays_open("while all is held", &mut all).await?;
    let requests = sink.requests()?.len();
    check_eq("open requests", &BOUND, &requests)?;

    hold.release();
    all_succeeded(
        "the queued deliveries",
        context.ended("the queued deliveries", all).await?,
    )?;
    sink.all_once().await
}

async fn a_flood_of_one_tenant_starves_no_other(context: &Context<'_>) -> Checked {
    const SMALL: usize = 3;
    // With one request in flight at a time, queued messages are sent in the order that the sink
    // chooses.
    let sink = context
        .producer()
        .await?
        .with_option("batch_max_inflight", 1)?;

    let hold = sink.hold_one()?;
    let opener = context.envelope_from(Some("quay-0"), "opener", "x");
    let small = unrelated(context, "quay-small", SMALL);
    let mut waiting: Vec<Envelope> = unrelated(context, "quay-flood", full_batch_len(context) * 3);
    waiting.extend(small.iter().cloned());

    let mut first = pin!(sink.deliver(&opener));
    context.arrivals(&hold, 1, &mut first).await?;
    let rest = sink.deliver_all(&waiting);
    // All other deliveries are queued by the time the first request is released.
    let all = async { tokio::join!(first, rest, async { hold.release() }) };
    let (answer, answers, ()) = context.ended("the results", all).await?;
    succeeded("the opener", answer)?;
    all_succeeded("the flood and the small tenant", answers)?;

    let requests = sink.requests()?.into_iter();
    let sent: Vec<String> = requests.flat_map(|it| it.envelopes).skip(1).collect();
    let ids = ids(&small);
    let last = sent.iter().rposition(|id| ids.contains(id));
    // Without the flood, the small tenant's last message would be at position `SMALL`. Allow three
    // times that, plus one full request.
    let bound = 3 * SMALL + full_batch_len(context);
    check(
        last.is_some_and(|last| last < bound),
        "the small tenant's last message",
        format!("among the first {bound} messages sent"),
        format!("{last:?} of {}", sent.len()),
    )?;
    sink.all_once().await
}

async fn a_full_queue_asks_to_wait(context: &Context<'_>) -> Checked {
    const ROOM: usize = 4;
    for (name, option) in [
        ("all", "batch_queue_max"),
        ("one", "batch_queue_tenant_max"),
    ] {
        let sink = context.producer_to(context.named_destination(name).await?)?;
        let mut options = sink.options();
        options[option] = ROOM.into();
        // The timeout must be longer than any wait in this case.
        options["timeout_ms"] = 60_000.into();
        let sink = sink.with_options(&options)?;

        let hold = sink.hold_all()?;
        let fitting = unrelated(context, "quay-7", ROOM);
        let mut fitting = Box::pin(sink.deliver_all(&fitting));
        context.arrivals(&hold, 1, &mut fitting.as_mut()).await?;

        let over = unrelated(context, "quay-7", 3);
        let step = format!("a delivery over {option}");
        for envelope in &over {
            let margin = context.profile.margin();
            let answer = timeout(margin, sink.deliver(envelope)).await;
            let answer = answer.map_err(|_| {
                Failure::new(
                    &*step,
                    "an immediate rejection",
                    "a delivery that is still pending",
                )
                .timing()
            });
            let error = failed(&step, answer?)?;
            let pause = ErrorClass::RetryAfter(Duration::ZERO);
            check_error(&step, pause, Outcome::NotStored, &error)?;
        }

        let others = match name {
            "one" => unrelated(context, "quay-8", ROOM),
            _ => Vec::new(),
        };
        let others = sink.deliver_all(&others);
        context.faults()?.clear();
        // The other deliveries are queued by the time the first request is released.
        let all = async { tokio::join!(fitting, others, async { hold.release() }) };
        let (fitting, others, ()) = context
            .ended("the deliveries within the limit", all)
            .await?;
        all_succeeded("the deliveries within the limit", fitting)?;
        all_succeeded("a tenant beside one at its limit", others)?;

        let again = sink.deliver_together(&over).await?;
        all_succeeded("a retry of the rejected deliveries", again)?;
    }
    Ok(())
}
