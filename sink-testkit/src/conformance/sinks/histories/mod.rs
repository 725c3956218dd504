//! Histories: sequences of deliveries and faults, on several sinks of one host.

mod disruptions;
mod host;
mod ledger;
pub(super) mod network;
mod step;

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use self::host::Host;
pub(super) use self::host::Limits;
use self::step::Outage;
pub(super) use self::step::{End, Held, Step, Target};
pub(in crate::conformance) use self::step::{Need, not_offered};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::{
    Capability, Case, Checked, Clock, Failure, FailureKind, FaultKind, FaultProxy, Operation,
};

pub(super) const CASES: &[Case] = &[
    case!(
        no_history_loses_a_message_or_breaks_a_sink,
        "in a random sequence of deliveries and faults, Ok means that this message is at this \
         sink's destination, and every sink works again once a fault has ended"
    ),
    // On a real clock, the random history may end before it reaches these steps.
    case!(
        concurrent_deliveries_get_their_own_results,
        "when some deliveries fail while others succeed, each result is true of its own message"
    )
    .needs(&[Capability::Durable]),
    case!(
        a_write_that_the_broker_rejects_is_not_acknowledged,
        "while the broker itself rejects writes, Ok still means stored and no error is permanent, \
         and the same sink delivers again afterwards"
    )
    .optional()
    .needs(&[Capability::Durable]),
    case!(
        a_failover_needs_no_rebuild,
        "a failover loses no acknowledged message, and the same sink delivers again afterwards"
    )
    .optional()
    .needs(&[Capability::Durable]),
];

async fn concurrent_deliveries_get_their_own_results(context: &Context<'_>) -> Checked {
    let profile = context.profile;
    let mut steps = vec![Step::Burst, Step::Misroute];
    if profile.plays(Operation::Send, FaultKind::Throttle) {
        steps.push(Step::Outage(Target::Main, Outage::Throttling));
    }
    let result = run_described(context, &steps).await;
    result.map_err(|failure| match may_be_overtaken(context, &failure) {
        true => failure.with_note(
            "if the server responds in order, check that the fixture's Wire::ORDER is Both",
        ),
        false => failure,
    })
}

/// Whether an injected response that overtook one of the server's could explain this failure.
fn may_be_overtaken(context: &Context<'_>, failure: &Failure) -> bool {
    let is_mismatch = matches!(failure.step(), "lost" | "leaked rejection" | "a receipt");
    let has_injected = context.faults().is_ok_and(|faults| faults.played() > 0);
    // A fixture with a `Wire` need not expose its proxy.
    let can_reorder = context.fixture.proxy().is_none_or(FaultProxy::can_reorder);
    is_mismatch && has_injected && can_reorder
}

async fn a_write_that_the_broker_rejects_is_not_acknowledged(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    context.set_writable(&destination, true).await?;
    // The first rejection affects a new sink, and the second affects a connected one.
    run_described(context, &[Step::RejectWrites(Target::Main); 2]).await
}

async fn a_failover_needs_no_rebuild(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let probe = context.fixture.fail_over(&destination);
    if !context.of_fixture("fail over", probe).await? {
        return Err(Failure::not_applicable("no Fixture::fail_over"));
    }
    let steps = [Step::Burst, Step::FailOver(Target::Main)];
    run_described(context, &[steps; 2].concat()).await
}

/// Runs a fixed history under the rules of a random one, and lists its steps in a failure.
async fn run_described(context: &Context<'_>, steps: &[Step]) -> Checked {
    let result = run(context, Limits::overlapping(context.profile), steps).await;
    result.map_err(|failure| failure.with_note(&describe("history", steps)))
}

fn describe(label: &str, steps: &[Step]) -> String {
    let lines = steps.iter().map(|step| format!("\n  {step}"));
    format!("{label}:{}", lines.collect::<String>())
}

/// Runs a fixed history, for cases that specify their own steps.
pub(super) async fn run(context: &Context<'_>, limits: Limits, steps: &[Step]) -> Checked {
    let mut host = Host::start(context, limits, steps).await?;
    let mut watches = Vec::new();
    for step in steps {
        watches.extend(step.method_that_disconnects().map(|it| context.watch(it)));
        host.run(*step).await?;
    }

    host.finish().await?;
    watches.into_iter().for_each(|it| context.expect_effect(it));
    Ok(())
}

async fn no_history_loses_a_message_or_breaks_a_sink(context: &Context<'_>) -> Checked {
    let profile = context.profile;
    // On a real clock, the history and its shrinking are cut short, to keep the suite quick.
    let (histories, run_for, shrink_for) = match profile.clock {
        Clock::Paused => (
            3,
            Duration::from_secs(3_600),
            Duration::from_secs(12 * 3_600),
        ),
        Clock::Real => (1, Duration::from_secs(8), Duration::from_secs(55)),
    };
    let began = Instant::now();
    let limits = Limits::overlapping(profile);

    for _ in 0..histories {
        let steps = step::generate(context);
        let mut host = Host::start(context, limits, &steps).await?;
        let (planned, mut done) = (steps.len(), Vec::new());
        let history = async {
            for step in steps {
                done.push(step);
                host.run(step).await?;
                if began.elapsed() > run_for {
                    break;
                }
            }
            host.finish().await
        };

        match history.await {
            Ok(()) => context.count_rounds(done.len(), planned),
            Err(failure) if failure.kind() == FailureKind::Subject => {
                drop(host);
                return Err(shrink(context, limits, done, failure, began + shrink_for).await);
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Removes steps, in halves and then singly, as long as the same rule fails and time remains.
async fn shrink(
    context: &Context<'_>,
    mut limits: Limits,
    mut steps: Vec<Step>,
    failure: Failure,
    deadline: Instant,
) -> Failure {
    // The full history has shown that the sink does not recover, so these runs can use a shorter
    // recovery limit.
    limits.recovery = context.profile.recovery + context.profile.margin() * 10;
    let shrinking = async {
        let mut size = steps.len();
        while size > 1 {
            size = size.div_ceil(2);
            let mut at = 0;
            while at < steps.len() {
                let mut fewer = steps.clone();
                fewer.drain(at..steps.len().min(at + size));
                match run(context, limits, &fewer).await {
                    Err(other) if other.step() == failure.step() => steps = fewer,
                    _ => at += size,
                }
            }
        }
    };

    let label = match timeout_at(deadline, shrinking).await {
        Ok(()) => "shortest failing history",
        Err(_) => "shortest failing history found in time",
    };
    failure.with_note(&describe(label, &steps))
}
