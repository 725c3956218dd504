//! Histories of transport faults, which need only the fixture's proxy.
//!
//! Each case runs all its steps, in random order and at random byte offsets. They are separate
//! cases so that they wait concurrently, and count only their own connections and tasks.

mod burst;
mod client;
mod exposure;
mod resources;
mod step;

use std::time::Duration;

use self::burst::Burst;
use self::burst::Start::{Disconnected, NewSink};
use self::burst::Until::{Cancelled, Deadline, Finished, Hit, Paused};
use self::client::{Client, Timeout};
use self::resources::{Baseline, Retirement, a_rejection_leaks_no_connection};
use self::step::Step;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::proxy::Break::{BlackHole, Close, HalfClose, Reset};
use crate::conformance::proxy::Direction::{self, Request, Response};
use crate::conformance::proxy::TransportFault::{
    Cut, Drip, DropSyn, Latency, Limit, OnAccept, Refuse, SlowRead, Split, Stall,
};
use crate::conformance::{Capability, Case, Checked, Failure};

/// A sink that is not durable may lose messages to any fault.
const NEEDS: &[Capability] = &[Capability::Proxy, Capability::Durable];

pub(in crate::conformance::sinks) const CASES: &[Case] = &[
    case!(
        a_silent_connection_is_replaced,
        "a connection that never responds again is closed and replaced"
    )
    .needs(NEEDS),
    case!(
        a_stalled_connection_times_out,
        "the timeout covers connecting, writing and reading, and a late response is not \
         attributed to another delivery"
    )
    .needs(NEEDS),
    case!(
        a_failed_connect_is_survived,
        "after any number of failures to connect the same sink recovers, without a reconnect storm"
    )
    .needs(NEEDS),
    case!(
        a_cut_request_is_reported_truthfully,
        "a connection that ends at any byte of a request yields a prompt and true result"
    )
    .needs(NEEDS),
    case!(
        a_cut_response_is_reported_truthfully,
        "a connection that ends at any byte of a response yields a prompt and true result"
    )
    .needs(NEEDS),
    case!(
        a_cancellation_at_any_byte_harms_no_other_delivery,
        "a delivery that is dropped while it connects, writes or reads does not affect later ones"
    )
    .needs(NEEDS),
    case!(
        a_slow_network_causes_no_error,
        "deliveries succeed, and do not block their runtime, when bytes are split, coalesced, \
         paused or read slowly, including those of a handshake"
    )
    .needs(NEEDS),
    case!(
        a_retired_sink_leaves_nothing_behind,
        "connections and tasks end with their sink, also without a drain and during an outage"
    )
    .needs(NEEDS),
    case!(
        a_rejection_leaks_no_connection,
        "no connection outlives a sink whose credentials or destination the server rejects"
    )
    .needs(NEEDS),
];

async fn a_silent_connection_is_replaced(context: &Context<'_>) -> Checked {
    let steps = vec![
        Step::BreakIdle(BlackHole),
        Burst::of(OnAccept(BlackHole), Hit)
            .on(Disconnected)
            .times(1),
        Burst::of(Cut(Response, 0, BlackHole), Hit).times(1),
    ];
    run(context, Timeout::Short, steps).await
}

async fn a_stalled_connection_times_out(context: &Context<'_>) -> Checked {
    // Each byte arrives before a timeout on a single read would expire.
    let drip = Drip(Timeout::Short.of(context.profile) * 4 / 5);
    let steps = vec![
        Burst::of(Refuse, Finished).on(Disconnected).times(1),
        Burst::of(DropSyn, Finished).on(Disconnected).times(1),
        Burst::of(Stall(Request, 0), Finished).large().times(1),
        Burst::of(Stall(Response, 0), Finished).times(1),
        Burst::of(Stall(Response, 0), Deadline).times(4),
        Burst::of(drip, Finished).times(1),
    ];
    run(context, Timeout::Short, steps).await
}

async fn a_failed_connect_is_survived(context: &Context<'_>) -> Checked {
    let steps = vec![
        Burst::of(Refuse, Hit).on(NewSink).times(1),
        Burst::of(Refuse, Hit).on(Disconnected).times(40),
        Burst::of(OnAccept(Reset), Hit).on(Disconnected).times(8),
        Burst::of(OnAccept(HalfClose), Hit)
            .on(Disconnected)
            .times(8),
        Burst::of(Cut(Response, 0, Close), Hit)
            .on(Disconnected)
            .times(12),
        Burst::of(Limit(1), Hit).on(Disconnected).times(1),
        Step::Outage,
    ];
    run(context, Timeout::Long, steps).await
}

fn cuts(direction: Direction) -> Vec<Step> {
    let cut = |how| Burst::of(Cut(direction, 0, how), Hit).times(12);
    [Close, Reset, HalfClose].map(cut).to_vec()
}

async fn a_cut_request_is_reported_truthfully(context: &Context<'_>) -> Checked {
    let mut steps = cuts(Request);
    steps.push(Burst::of(Cut(Request, 0, Reset), Hit).large().times(2));
    run(context, Timeout::Long, steps).await
}

async fn a_cut_response_is_reported_truthfully(context: &Context<'_>) -> Checked {
    let mut steps = cuts(Response);
    steps.extend([Close, Reset, HalfClose].map(Step::BreakIdle));
    run(context, Timeout::Long, steps).await
}

async fn a_cancellation_at_any_byte_harms_no_other_delivery(context: &Context<'_>) -> Checked {
    let steps = vec![
        Burst::of(Stall(Response, 0), Cancelled)
            .on(NewSink)
            .times(1),
        Burst::of(Stall(Response, 0), Cancelled)
            .on(Disconnected)
            .times(2),
        Burst::of(Refuse, Cancelled).on(Disconnected).times(1),
        Burst::of(DropSyn, Cancelled).on(Disconnected).times(1),
        Burst::of(Stall(Request, 0), Cancelled).large().times(2),
        Burst::of(Stall(Response, 0), Cancelled).times(6),
    ];
    run(context, Timeout::Long, steps).await
}

async fn a_slow_network_causes_no_error(context: &Context<'_>) -> Checked {
    let latency = Latency(Duration::from_millis(20));
    let steps = vec![
        Burst::of(Split, Finished).on(NewSink).times(3),
        Burst::of(latency, Finished).on(NewSink).times(2),
        Burst::of(SlowRead, Finished).large().times(1),
        Burst::of(Stall(Request, 0), Paused).large().times(1),
        Burst::of(Stall(Response, 0), Paused).times(3),
        Burst::of(Stall(Request, 0), Paused).on(NewSink).times(1),
        Burst::of(Stall(Response, 0), Paused).on(NewSink).times(4),
    ];
    run(context, Timeout::Long, steps).await
}

async fn a_retired_sink_leaves_nothing_behind(context: &Context<'_>) -> Checked {
    let client = Client::connect(context, Timeout::Long).await?;
    Retirement::check_all(&client).await?;
    client.recover_fully().await?;
    client.verify().await
}

async fn run(context: &Context<'_>, timeout: Timeout, mut steps: Vec<Step>) -> Checked {
    let client = Client::connect(context, timeout).await?;
    let baseline = Baseline::measure(&client).await?;
    let mut done = String::from("history:");
    let history = async {
        while !steps.is_empty() {
            let step = steps.swap_remove(context.random(steps.len()));
            done += &format!("\n  {step}");
            step.run(&client).await?;
        }
        baseline.check(&client).await?;
        client.verify().await
    };
    let mut result = history.await;
    // The runner repeats a case that missed a time limit, which must not hide a lost message.
    if result.as_ref().is_err_and(Failure::is_timing) {
        result = client.verify().await.and(result);
    }
    result.map_err(|failure| failure.with_note(&done))
}
