//! Cases for deliveries that are cancelled or exceed their deadline.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dispatch_api::{Envelope, ErrorClass, Outcome};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::helpers::{all_succeeded, check_error, ends_by, few, start, unrelated};
use super::histories::{self, End, Held, Limits, Step, Target};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::{ERROR, Observer, SENT};
use crate::conformance::producer::failed;
use crate::conformance::{
    Capability, Case, Checked, Fault, FaultKind, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        a_dropped_delivery_leaves_the_sink_usable,
        "a delivery cancelled at any point is stored at most once, and the next delivery succeeds"
    ),
    case!(
        a_delivery_dropped_on_its_way_is_no_failure,
        "a delivery cancelled in flight affects no other delivery and is not counted as failed; \
         dropping the sink afterwards does not panic"
    )
    .needs_faults(
        Operation::Send,
        &[FaultKind::HoldRequest, FaultKind::HoldReply],
    ),
    case!(
        callers_that_leave_a_batch_take_nobody_along,
        "cancelling or timing out one entry of a batch does not affect the others"
    )
    .needs(&[Capability::Batching])
    .needs_faults(Operation::Send, &[FaultKind::HoldRequest]),
    case!(
        a_dropped_delivery_makes_room_for_another,
        "a delivery cancelled while queued frees its slot"
    )
    .needs(&[Capability::Batching, Capability::Ceilings]),
    case!(
        a_deadline_that_is_over_sends_nothing,
        "a delivery past its deadline fails immediately and is not sent"
    ),
];

async fn a_dropped_delivery_leaves_the_sink_usable(context: &Context<'_>) -> Checked {
    let steps = (0..32).map(|polls| {
        [
            Step::Cancel(Target::Main, polls),
            Step::Deliver(Target::Main),
        ]
    });
    let limits = Limits::recovering_in(Duration::ZERO);
    histories::run(context, limits, &Vec::from_iter(steps.flatten())).await
}

async fn a_delivery_dropped_on_its_way_is_no_failure(context: &Context<'_>) -> Checked {
    let observer = Observer::default();
    let _metrics = metrics::set_default_local_recorder(observer.metrics());
    let steps = [Held::Request, Held::Response, Held::Response].map(|held| {
        [
            Step::Abandon(Target::Main, held, End::Cancelled),
            Step::Deliver(Target::Main),
        ]
    });
    histories::run(
        context,
        Limits::recovering_in(Duration::ZERO),
        &steps.concat(),
    )
    .await?;

    let sink = context.producer().await?;
    let hold = Hold::new();
    sink.inject(Fault::HoldReply(hold.gate()))?;
    let envelope = context.envelope();
    let mut delivery = Box::pin(sink.deliver(&envelope));
    context.arrivals(&hold, 1, &mut delivery.as_mut()).await?;
    drop(delivery);

    let other = sink.another()?;
    let dropped = catch_unwind(AssertUnwindSafe(move || drop(sink)));
    check(dropped.is_ok(), "dropping the sink", "no panic", "a panic")?;
    hold.release();
    other.all_once().await?;

    let mut counted = observer.counter_by(SENT, ERROR);
    counted.remove("");
    check_eq("counted as failed", &0, &counted.len())
}

async fn callers_that_leave_a_batch_take_nobody_along(context: &Context<'_>) -> Checked {
    const LIMIT: Duration = Duration::from_millis(300);
    let sink = context.producer().await?;
    for (is_sent, step) in [
        (
            false,
            "the neighbours of deliveries cancelled before sending",
        ),
        (true, "the neighbours of cancelled deliveries"),
    ] {
        let hold = sink.hold_all()?;
        let envelopes = few(context);
        let calls = envelopes.iter();
        let mut calls: Vec<_> = calls
            .map(|envelope| Box::pin(sink.deliver(envelope)))
            .collect();
        start("the first poll", &mut calls).await?;
        if is_sent {
            context
                .ended("wait for the request", hold.arrivals(1))
                .await?;
        }

        let mut index = 0;
        calls.retain(|_| {
            index += 1;
            index % 3 != 1
        });

        hold.release();
        context.faults()?.clear();
        all_succeeded(step, context.ended(step, join_all(calls)).await?)?;
    }

    let hold = sink.hold_all()?;
    let others = unrelated(context, "quay-7", 3);
    let mut neighbours = [Box::pin(sink.deliver_all(&others))];
    start("the first poll", &mut neighbours).await?;

    let hasty = context.envelope_from(Some("quay-7"), "berth-hasty", "x");
    let ctx = context
        .first_attempt()
        .with_deadline(Instant::now() + LIMIT);
    let step = "the caller with a short deadline";
    let answer = ends_by(context, step, LIMIT, sink.deliver_in(&hasty, &ctx)).await?;
    let error = failed(step, answer)?;
    check_error(step, ErrorClass::Transient, error.outcome(), &error)?;

    context.faults()?.clear();
    hold.release();
    let step = "the neighbours of a caller with a short deadline";
    let [neighbours] = neighbours;
    all_succeeded(step, context.ended(step, neighbours).await?)?;
    sink.all_once().await
}

async fn a_dropped_delivery_makes_room_for_another(context: &Context<'_>) -> Checked {
    const ROOM: usize = 2;
    let sink = context.producer().await?;
    let mut options = sink.options();
    options["batch_queue_max"] = ROOM.into();
    // A long linger time keeps the deliveries queued until they are dropped.
    options["batch_linger_ms"] = 2_000.into();
    let sink = sink.with_options(&options)?;
    let envelopes: Vec<Envelope> = (0..ROOM).map(|_| context.envelope()).collect();
    for round in 0..3 {
        let calls = envelopes.iter();
        let mut calls: Vec<_> = calls
            .map(|envelope| Box::pin(sink.deliver(envelope)))
            .collect();
        start(&format!("round {round}, with room for {ROOM}"), &mut calls).await?;
    }
    Ok(())
}

async fn a_deadline_that_is_over_sends_nothing(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let step = "an expired deadline";
    sink.in_each_context(async |sink| {
        // The context has a claim-check reference, as if the deadline had passed while a dispatcher
        // was checking in the body.
        let ctx = sink.call.checked_in().with_deadline(Instant::now());
        let envelope = sink.envelope();
        let delivery = sink.deliver_in(&envelope, &ctx);
        let answer = ends_by(context, step, Duration::ZERO, delivery).await?;
        let error = failed(step, answer)?;
        check_error(step, ErrorClass::Transient, Outcome::NotStored, &error)
    })
    .await?;
    sink.all_once().await
}
