//! The steps of a history, and the generator of random step sequences.

use std::fmt;

use crate::conformance::context::Context;
use crate::conformance::{Capability, Fault, FaultKind, Operation, Profile};

/// One of the host's sinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::conformance::sinks) enum Target {
    Main,
    /// A sink with the same options as `Main`.
    Twin,
    /// A sink for another destination, whose name starts with the name of `Main`'s destination.
    Neighbour,
    /// A sink for a destination with the same name as `Main`'s, on another server if there is one.
    Remote,
}

impl Target {
    pub(super) const ALL: [Self; 4] = [Self::Main, Self::Twin, Self::Neighbour, Self::Remote];
}

/// One step of a history. Each step ends the fault that it starts, so any part of a history is
/// itself a valid history.
#[derive(Clone, Copy, Debug)]
pub(in crate::conformance::sinks) enum Step {
    /// Delivers a message, with retries.
    Deliver(Target),
    /// Makes one attempt, which may fail.
    Attempt(Target),
    /// Delivers to all sinks concurrently.
    Burst,
    /// Drops a delivery after this number of polls.
    Cancel(Target, usize),
    /// Abandons a held delivery, and starts the next one before the first is released.
    Abandon(Target, Held, End),
    /// Fails several concurrent deliveries, and retries them afterwards.
    Outage(Target, Outage),
    /// Deletes the destination, delivers to it and to the other destinations, and creates it again.
    Recreate(Target),
    /// Drains the sink and builds a new one, as a swap does.
    Rebuild(Target),
    Restart(Target),
    CloseIdle(Target),
    /// Delivers to a missing destination through another sink.
    Misroute,
    /// Makes the broker itself reject writes for a while, if the fixture can.
    RejectWrites(Target),
    /// Moves the destination to another server, if the fixture can.
    FailOver(Target),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Main => "the main sink",
            Self::Twin => "the main sink's twin",
            Self::Neighbour => "the sink of another destination",
            Self::Remote => "the sink of another server",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver(at) => write!(f, "deliver through {at}"),
            Self::Attempt(at) => write!(f, "make one attempt through {at}"),
            Self::Burst => f.write_str("deliver through all sinks at once"),
            Self::Cancel(at, polls) => write!(f, "cancel a delivery of {at} after {polls} polls"),
            Self::Abandon(at, held, end) => {
                let held = match held {
                    Held::Request => "request",
                    Held::Response => "response",
                };
                let end = match end {
                    End::Cancelled => "is cancelled",
                    End::TimedOut => "times out",
                };
                write!(f, "hold a {held} of {at} until its delivery {end}")
            }
            Self::Outage(at, outage) => write!(f, "{} of {at}", outage.description()),
            Self::Recreate(at) => write!(f, "delete and recreate the destination of {at}"),
            Self::Rebuild(at) => write!(f, "drain and rebuild {at}"),
            Self::Restart(at) => write!(f, "restart the server of {at}"),
            Self::CloseIdle(at) => write!(f, "close the idle connections of {at}"),
            Self::Misroute => f.write_str("deliver to a missing destination beside the others"),
            Self::RejectWrites(at) => write!(f, "make the broker reject the writes of {at}"),
            Self::FailOver(at) => write!(f, "fail over the destination of {at}"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(in crate::conformance::sinks) enum Held {
    Request,
    Response,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::conformance::sinks) enum End {
    Cancelled,
    TimedOut,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::conformance::sinks) enum Outage {
    LostRequests,
    LostResponses,
    Silence,
    Throttling,
}

impl Outage {
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::LostRequests => "lose the requests",
            Self::LostResponses => "lose the responses",
            Self::Silence => "ignore the requests",
            Self::Throttling => "throttle the requests",
        }
    }

    pub(super) fn fault(self) -> Fault {
        match self {
            Self::LostRequests => Fault::LoseRequest,
            Self::LostResponses => Fault::LoseReply,
            Self::Silence => Fault::Silence,
            Self::Throttling => Fault::Throttle(None),
        }
    }
}

/// A fault or capability that a step requires from the fixture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::conformance) enum Need {
    Fault(FaultKind),
    Capability(Capability),
}

impl Need {
    fn is_met_by(self, profile: &Profile) -> bool {
        // A sink that is not durable may lose messages to any fault.
        profile.has(Capability::Durable)
            && match self {
                Self::Fault(kind) => profile.plays(Operation::Send, kind),
                Self::Capability(capability) => profile.has(capability),
            }
    }
}

/// Makes a step for a sink.
type StepAt = fn(Target) -> Step;

#[rustfmt::skip]
const DISRUPTIONS: [(Need, StepAt); 15] = [
    (Need::Fault(FaultKind::HoldRequest), |at| Step::Abandon(at, Held::Request, End::Cancelled)),
    (Need::Fault(FaultKind::HoldRequest), |at| Step::Abandon(at, Held::Request, End::TimedOut)),
    (Need::Fault(FaultKind::HoldReply), |at| Step::Abandon(at, Held::Response, End::Cancelled)),
    (Need::Fault(FaultKind::HoldReply), |at| Step::Abandon(at, Held::Response, End::TimedOut)),
    (Need::Fault(FaultKind::LoseRequest), |at| Step::Outage(at, Outage::LostRequests)),
    (Need::Fault(FaultKind::LoseReply), |at| Step::Outage(at, Outage::LostResponses)),
    (Need::Fault(FaultKind::Silence), |at| Step::Outage(at, Outage::Silence)),
    (Need::Fault(FaultKind::Throttle), |at| Step::Outage(at, Outage::Throttling)),
    (Need::Capability(Capability::Restart), Step::Restart),
    (Need::Capability(Capability::IdleClose), Step::CloseIdle),
    (Need::Capability(Capability::Deletion), Step::Recreate),
    (Need::Capability(Capability::OtherServer), |_| Step::Burst),
    (Need::Capability(Capability::Durable), |_| Step::Misroute),
    (Need::Capability(Capability::Durable), Step::RejectWrites),
    (Need::Capability(Capability::Durable), Step::FailOver),
];

/// Generates a random history. It contains every disruption that the fixture offers, once for a new
/// sink and once for a used one, in random order and with random steps between them.
pub(super) fn generate(context: &Context<'_>) -> Vec<Step> {
    let target = || Target::ALL[context.random(Target::ALL.len())];
    let mut groups = vec![vec![Step::Burst]];
    for (need, disrupt) in DISRUPTIONS {
        for prepare in [Step::Rebuild as StepAt, Step::Deliver] {
            let at = target();
            let mut group = vec![prepare(at)];
            group.extend(need.is_met_by(context.profile).then(|| disrupt(at)));
            group.push(match context.random(4) {
                0 => Step::Burst,
                1 => Step::Cancel(target(), 1 + context.random(4)),
                _ => Step::Deliver(target()),
            });
            groups.insert(context.random(groups.len() + 1), group);
        }
    }
    groups.concat()
}

/// Returns the faults and capabilities that no sink mode offers, and that histories therefore lack.
pub(in crate::conformance) fn not_offered(profiles: &[Profile]) -> Vec<Need> {
    let of_sinks = || profiles.iter().filter(|profile| profile.plugin.is_some());
    let mut missing = DISRUPTIONS.map(|(need, _)| need).to_vec();
    missing.retain(|need| of_sinks().count() > 0 && !of_sinks().any(|it| need.is_met_by(it)));
    missing.dedup();
    missing
}

impl Step {
    /// Returns the fixture's method, if the step calls one whose only effect is on connections.
    pub(super) const fn method_that_disconnects(self) -> Option<&'static str> {
        match self {
            Self::Restart(_) => Some("restart"),
            Self::CloseIdle(_) => Some("close_idle"),
            Self::FailOver(_) => Some("fail_over"),
            _ => None,
        }
    }
}
