//! The table of alarms: what an operator receives for each kind of outage.
//!
//! A real dispatcher delivers from a real store on a paused clock, and its status feeds the notifier.
//! The tenants `acme` and `globex` send a hook every 20 seconds. The node restarts in mid-outage.

use std::ops::Range;
use std::time::Duration;

use tokio::time::advance;

use super::faulty::Fault;
use super::node::{Node, Site};
use super::world::World;
use crate::notify::notice::Event;
use crate::status::{Level, Problem, ProblemKind as Kind};
use crate::test_size::sized;

/// This and the following times are in seconds.
const OUTAGE: Range<u64> = 30..500;
/// The next hook, three minutes of failures, `notify.after`, and two observations.
const REPORTED_BY: u64 = OUTAGE.start + 10 + 180 + 60 + 2 * OBSERVATION_INTERVAL;
const RESTART_AT: u64 = 340;
const END: u64 = 700;
const HOOK_INTERVAL: u64 = 20;
const OBSERVATION_INTERVAL: u64 = 10;
const STEP: u64 = 2;

/// Where the fault is. Only the first affects `globex`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    SharedSink,
    TenantAtSharedSink,
    Template,
    OwnSink,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    place: Place,
    is_ordered: bool,
}

#[tokio::test(start_paused = true)]
async fn every_outage_is_reported_once_and_ends_with_its_cause() {
    check_table(|case| !case.is_ordered).await;
}

#[tokio::test(start_paused = true)]
async fn every_outage_of_an_ordered_sink_is_reported_once_and_ends_with_its_cause() {
    check_table(|case| case.is_ordered).await;
}

async fn check_table(is_selected: fn(&Case) -> bool) {
    let mut wrong = Vec::new();
    for case in Case::all()
        .into_iter()
        .filter(is_selected)
        .step_by(sized(5, 1))
    {
        let observed = case.observe().await;
        for level in [Level::Critical, Level::Warning] {
            if let Err(messages) = case.check(&observed, level) {
                wrong.push(format!("{case:?} at {level:?}: {messages}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

impl Case {
    fn all() -> Vec<Self> {
        let faults = [
            Fault::InternalError,
            Fault::Unavailable,
            Fault::Throttle,
            Fault::MissingQueue,
            Fault::DeniedKey,
            Fault::Rejection,
            Fault::ThrottleButDeliver,
        ];
        let places = [
            Place::SharedSink,
            Place::TenantAtSharedSink,
            Place::Template,
            Place::OwnSink,
        ];

        let mut cases = Vec::new();
        for fault in faults {
            for place in places {
                cases.extend([false, true].map(|is_ordered| Self {
                    fault,
                    place,
                    is_ordered,
                }));
            }
        }
        cases
    }

    fn config(self) -> String {
        let Self {
            fault,
            place,
            is_ordered,
        } = self;
        let (queue, shared, of_acme) = match place {
            Place::SharedSink | Place::TenantAtSharedSink => ("hooks", "main", ""),
            Place::Template => ("{tenant_id}", "main", ""),
            Place::OwnSink => ("acme", "ops", "sinks = ['main']"),
        };
        format!(
            "sources.shop = {{ verify.type = 'none', sinks = ['{shared}'] }}
             tenants = {{ acme = {{ {of_acme} }}, globex = {{}} }}
             dispatch.retry = {{ max_ms = 60000, jitter = false }}
             notify.sinks = ['ops']
             sinks.ops.kind = 'log'
             [sinks.main]
             kind = 'faulty'
             ordered = {is_ordered}
             queue = '{queue}'
             fault = '{fault:?}'
             from = {}
             until = {}
             is_total = {}",
            OUTAGE.start,
            OUTAGE.end,
            place == Place::SharedSink
        )
    }

    /// The problems at each observation.
    async fn observe(self) -> Vec<Vec<Problem>> {
        let site = Site::new(&self.config()).await;
        let mut node = Node::start(&site).await;
        let mut observed = Vec::new();
        for second in (0..END).step_by(STEP as usize) {
            if second == RESTART_AT {
                node.stop().await;
                node = Node::start(&site).await;
            }
            if second.is_multiple_of(HOOK_INTERVAL) {
                node.accept("shop", "acme").await;
                node.accept("shop", "globex").await;
            }
            node.work().await;
            if second.is_multiple_of(OBSERVATION_INTERVAL) {
                observed.push(node.problems().await);
            }
            advance(Duration::from_secs(STEP)).await;
        }

        node.stop().await;
        site.store.close().await.unwrap();
        observed
    }

    /// Returns the messages at this `notify.level` if they are wrong.
    fn check(self, observed: &[Vec<Problem>], level: Level) -> Result<(), String> {
        let mut world = World::new(1);
        world.rules.level = level;
        for problems in observed {
            if world.history.len() as u64 == RESTART_AT {
                world.stop_node(0);
                world.start_node();
            }
            world.problems.clone_from(problems);
            world.run(OBSERVATION_INTERVAL);
        }

        // Dead letters need an action of their own.
        let notices = world.received.iter().map(|it| &it.notice);
        let notices = Vec::from_iter(notices.filter(|it| it.subject.kind != Kind::DeadLetters));
        let is_right = match notices.as_slice() {
            _ if self.fault == Fault::ThrottleButDeliver => observed
                .iter()
                .flatten()
                .all(|it| it.level < Level::Critical),
            // This destination also delivers, but only for `globex`.
            all if (self.fault, self.place) == (Fault::Throttle, Place::TenantAtSharedSink) => {
                let expected: &[Event] = match level {
                    Level::Critical => &[],
                    _ => &[Event::Opened, Event::Resolved],
                };
                all.iter().map(|it| &it.event).eq(expected)
            }
            [warnings @ .., opened, resolved] => {
                let problem = &opened.subject;
                warnings.len() <= 1
                    && warnings.iter().all(|it| it.subject.level == Level::Warning)
                    && notices.iter().all(|it| it.problem_id == opened.problem_id)
                    && (opened.event, resolved.event) == (Event::Opened, Event::Resolved)
                    && opened.at as u64 / 1_000 <= REPORTED_BY
                    && resolved.at as u64 / 1_000 >= OUTAGE.end
                    && problem.level == Level::Critical
                    && problem.advice.contains(&format!("{:?}", self.fault))
                    && problem.tenants.contains("acme")
                    && problem.tenants.contains("globex") == (self.place == Place::SharedSink)
            }
            _ => false,
        };

        let lines = notices.iter().map(|it| {
            let Problem { level, summary, .. } = &it.subject;
            format!(
                "\n  {} s: {:?}, {level:?}: {summary}",
                it.at / 1_000,
                it.event
            )
        });
        is_right.then_some(()).ok_or_else(|| lines.collect())
    }
}
