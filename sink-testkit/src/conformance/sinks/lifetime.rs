//! Cases for draining a sink, and for recovery after the server closes its connections.

use std::pin::pin;
use std::time::Duration;

use dispatch_api::{Envelope, ErrorClass, Outcome};
use tokio::time::Instant;

use super::helpers::{all_succeeded, check_error};
use super::histories::Step::{Attempt, CloseIdle, Deliver, Restart};
use super::histories::Target::Main;
use super::histories::{self, Limits};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::failed;
use crate::conformance::{
    Capability, Case, Checked, Fault, FaultKind, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        a_drain_ends_one_sink_and_no_other,
        "a drain finishes in-flight deliveries, rejects later deliveries with SinkClosed, can be \
         repeated, and affects no other sink"
    ),
    case!(
        a_drain_waits_for_replies_until_its_deadline,
        "a drain reports the deliveries that finished and those still in flight at its deadline"
    )
    .needs_faults(Operation::Send, &[FaultKind::HoldReply]),
    case!(
        a_restart_of_the_destination_needs_no_rebuild,
        "the same sink delivers again after the destination restarts"
    )
    .needs(&[Capability::Restart]),
    case!(
        an_idle_connection_that_was_closed_is_replaced,
        "after the server closes an idle connection, the next delivery or its retry succeeds"
    )
    .needs(&[Capability::IdleClose]),
    case!(
        tasks_do_not_pile_up,
        "building, using, draining and dropping a sink twenty times leaves no task behind"
    ),
];

async fn a_drain_ends_one_sink_and_no_other(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let other = sink.another()?;
    let idle = sink.another()?;
    let idle = idle.sink.drain(Instant::now() + Duration::from_secs(5));
    let report = context
        .within(Duration::from_secs(1), "the drain of an idle sink", idle)
        .await?;
    let found = (report.answered, report.unanswered);
    check_eq("the report of an idle sink", &(0, 0), &found)?;

    let envelopes: Vec<Envelope> = (0..12).map(|_| context.envelope()).collect();
    let deliveries = sink.deliver_all(&envelopes);
    let drained = async {
        // Yield first, so that the sink accepts the deliveries before the drain starts.
        tokio::task::yield_now().await;
        tokio::join!(sink.drain(), sink.drain())
    };
    let both = async { tokio::join!(deliveries, drained) };
    let (answers, (first, second)) = context
        .ended("drain with deliveries in flight", both)
        .await?;
    all_succeeded("deliveries in flight when the drain began", answers)?;
    for report in [first?, second?, sink.drain().await?] {
        check_eq("unanswered, by the report", &0, &report.unanswered)?;
    }

    let step = "a delivery after the drain";
    let late = context.envelope();
    let answer = context.within(Duration::from_secs(1), step, sink.deliver(&late));
    let error = failed(step, answer.await?)?;
    check_error(step, ErrorClass::Transient, Outcome::NotStored, &error)?;
    check_eq("its code", &"SinkClosed", &error.code())?;

    other.control("another sink after the drain").await?;
    drop(sink);
    let anew = other.another()?;
    for sink in [&other, &anew] {
        sink.control("a sink beside another").await?;
    }
    anew.all_once().await
}

async fn a_drain_waits_for_replies_until_its_deadline(context: &Context<'_>) -> Checked {
    const LIMIT: Duration = Duration::from_millis(300);
    let sink = context.producer().await?;
    let hold = Hold::new();
    sink.inject_always(Fault::HoldReply(hold.gate()))?;
    let envelopes: Vec<Envelope> = (0..3).map(|_| context.envelope()).collect();
    let mut deliveries = pin!(sink.deliver_all(&envelopes));
    context.arrivals(&hold, 1, &mut deliveries).await?;

    let drained = async {
        let short = sink.sink.drain(Instant::now() + LIMIT);
        let limit = LIMIT + Duration::from_secs(2);
        let short = context
            .within(limit, "a drain with a deadline", short)
            .await?;
        let mut long = pin!(sink.drain());
        context
            .stays_open("the drain while replies are held", &mut long)
            .await?;
        hold.release();
        Ok((short, long.await?))
    };

    let both = async { tokio::join!(deliveries, drained) };
    let limit = context.profile.patience() * 3;
    let (answers, reports) = context
        .within(limit, "drain with deliveries in flight", both)
        .await?;

    let (short, long) = reports?;
    let step = "unanswered, by the report at the deadline";
    check_eq(step, &3, &short.unanswered)?;
    let report = (long.answered, long.unanswered);
    let step = "answered and not, by the report at the end";
    check_eq(step, &(3, 0), &report)?;
    all_succeeded("the open deliveries", answers)
}

async fn a_restart_of_the_destination_needs_no_rebuild(context: &Context<'_>) -> Checked {
    let limits = Limits::recovering_in(context.profile.patience());
    histories::run(
        context,
        limits,
        &[Deliver(Main), Restart(Main), Deliver(Main)],
    )
    .await
}

async fn an_idle_connection_that_was_closed_is_replaced(context: &Context<'_>) -> Checked {
    let steps = [[Deliver(Main), CloseIdle(Main), Attempt(Main)]; 2].concat();
    histories::run(context, Limits::recovering_in(Duration::ZERO), &steps).await
}

async fn tasks_do_not_pile_up(context: &Context<'_>) -> Checked {
    const SLACK: usize = 6;
    let warm = context.producer().await?;
    let tasks = || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    warm.deliver_ok(&context.envelope()).await?;
    let before = tasks();

    for _ in 0..20 {
        // Tasks can leak per client or per sink, so test both a sink with its own client and a sink
        // with a shared client.
        for sink in [warm.isolated()?, warm.another()?] {
            sink.deliver_ok(&context.envelope()).await?;
            sink.drain().await?;
        }
    }

    let began = Instant::now();
    while tasks() > before + SLACK && began.elapsed() < context.profile.patience() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let expected = format!("at most {SLACK} more than {before}");
    let step = "tasks after forty sinks";
    let holds = tasks() <= before + SLACK;
    check(holds, step, expected, tasks().to_string())
}
