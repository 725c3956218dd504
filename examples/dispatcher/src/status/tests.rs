//! Draws the true states of the tenants at a sink, and checks what an operator is told about them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::lanes::NodeReports;
use super::problem::{Level, Problem, ProblemKind as Kind};
use super::sink_problems::{of_sinks, shared_sink};
use super::sinks::{Assessed, describe};
use crate::store::report::{
    DOWN_AFTER_MS, History, LimitedBy, Retries, Retry, SinkReport, Trouble, TroubleState,
};
use crate::store::{LastError, SinkState};
use crate::test_size::sized;

const NOW: i64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Truth {
    Healthy,
    /// A hook failed a moment ago, for the first time.
    RoutineRetry,
    /// A hook failed on this node, and another node delivered it.
    Recovered,
    PausedWithRetry,
    PausedAndBlocked,
    Lagging,
    Throttled,
    /// One hook keeps failing, and a later one has succeeded.
    Poisoned,
    Failing,
    Down,
    Blocked,
    /// It is down on a node that delivers nothing.
    OnFailingNode,
}

/// A truth, the condition of its lane, whether its tenant is warned, and the operator's problem.
type Case = (Truth, &'static str, bool, Option<Kind>);

const CASES: [Case; 12] = [
    (Truth::Healthy, "healthy", false, None),
    (Truth::RoutineRetry, "healthy", false, None),
    (Truth::Recovered, "healthy", false, None),
    (Truth::PausedWithRetry, "paused", false, None),
    (Truth::PausedAndBlocked, "paused", false, None),
    (Truth::Lagging, "lagging", true, Some(Kind::SinkLagging)),
    (
        Truth::Throttled,
        "throttled",
        true,
        Some(Kind::SinkThrottled),
    ),
    (Truth::Poisoned, "failing", true, Some(Kind::TenantsFailing)),
    (Truth::Failing, "failing", true, Some(Kind::TenantsFailing)),
    (Truth::Blocked, "failing", true, Some(Kind::BlockedKeys)),
    (Truth::Down, "down", true, Some(Kind::TenantsFailing)),
    (Truth::OnFailingNode, "down", false, Some(Kind::NodeFailing)),
];
/// The number of leading cases that need no circuit breaker, and therefore outlast a restart.
const DURABLE_CASES: usize = 10;

/// What the store and two nodes know about a sink that works on the first node.
struct World {
    sink: SinkState,
    retries: Retries,
    paused: BTreeMap<Arc<str>, i64>,
    nodes: [SinkReport; 2],
}

impl World {
    /// Each tenant is named by its index, and so is its error code.
    fn new(truths: impl IntoIterator<Item = Truth>) -> Self {
        let mut world = Self {
            sink: SinkState {
                name: "main".into(),
                delivered_at: NOW,
                ..SinkState::default()
            },
            retries: Retries::none(NOW),
            paused: BTreeMap::new(),
            nodes: Default::default(),
        };
        let summary = &mut world.nodes[0].summary;
        (summary.succeeded_at, summary.worked_at) = (Some(NOW), Some(NOW));
        for (index, truth) in truths.into_iter().enumerate() {
            world.add(index.to_string().into(), truth);
        }
        world
    }

    fn add(&mut self, tenant: Arc<str>, truth: Truth) {
        let (due_in, has_retry, reported) = match truth {
            Truth::Healthy => (-4_000, false, None),
            Truth::Lagging => (-90_000, false, None),
            Truth::Recovered => (0, false, Some(TroubleState::Failing)),
            Truth::RoutineRetry | Truth::Poisoned | Truth::PausedAndBlocked => (5_000, true, None),
            Truth::Throttled => (5_000, true, Some(TroubleState::Throttled)),
            Truth::Failing | Truth::Blocked => (0, true, Some(TroubleState::Failing)),
            Truth::Down | Truth::PausedWithRetry => (0, true, Some(TroubleState::Down)),
            Truth::OnFailingNode => (0, false, Some(TroubleState::Down)),
        };
        let (class, age) = match truth {
            Truth::Throttled => ("retry_after", 20_000),
            Truth::RoutineRetry => ("transient", 100),
            _ => ("transient", 20_000),
        };
        let error = LastError {
            class: class.to_owned(),
            outcome: "not_stored".to_owned(),
            code: tenant.to_string(),
            reason: String::new(),
            at: NOW - age / 2,
            since: NOW - age,
            hook: String::new(),
        };
        self.sink.lanes.add(&tenant, NOW + due_in);
        self.sink.counts.pending += 1;
        if has_retry {
            let retry = Retry {
                since: error.since,
                is_blocking: matches!(truth, Truth::Blocked | Truth::PausedAndBlocked),
                error: Some(error.clone()),
            };
            self.sink.counts.scheduled += 1;
            self.sink.blocked_keys += i64::from(retry.is_blocking);
            self.retries.add("main".into(), Arc::clone(&tenant), retry);
        }
        if matches!(truth, Truth::PausedWithRetry | Truth::PausedAndBlocked) {
            self.paused.insert(Arc::clone(&tenant), NOW);
        }
        if let Some(state) = reported {
            let is_second = matches!(truth, Truth::OnFailingNode | Truth::PausedWithRetry);
            let trouble = Trouble {
                state,
                next_try_at: None,
                error,
            };
            self.nodes[usize::from(is_second)]
                .lanes
                .insert(tenant, trouble);
        }
    }

    fn assess(self) -> (Assessed, Vec<Problem>) {
        let reports = NodeReports {
            by_node: [Some(1), Some(2)].into_iter().zip(self.nodes).collect(),
            ..NodeReports::default()
        };
        let findings = reports.assess(&self.sink, Some(&self.retries), &self.paused, NOW);
        let status = describe(&self.sink, &findings, NOW);
        let sink = Assessed { status, findings };
        let problems = of_sinks(std::slice::from_ref(&sink), Some(1));
        (sink, problems)
    }
}

fn kinds(problems: &[Problem]) -> BTreeSet<Kind> {
    problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn no_tenant_changes_what_is_reported_about_another() {
    for seed in 0..sized(200, 1_000) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let has_restarted = rng.bool();
        let choices = if has_restarted {
            DURABLE_CASES
        } else {
            CASES.len()
        };
        let cases = Vec::from_iter((0..rng.usize(1..=5)).map(|_| CASES[rng.usize(..choices)]));
        let context = format!("seed {seed}, restarted {has_restarted}: {cases:?}");
        let mut world = World::new(cases.iter().map(|(truth, ..)| *truth));
        if has_restarted {
            (world.nodes, world.sink.delivered_at) = Default::default();
        }
        let (sink, problems) = world.assess();

        // The level is that of the worst tenant, so more trouble never lowers it.
        let expected = BTreeSet::from_iter(cases.iter().filter_map(|(.., kind)| *kind));
        let levels = cases.iter().filter_map(|(truth, .., kind)| {
            kind.map(|_| match truth {
                Truth::Throttled => Level::Info,
                Truth::Down => Level::Critical,
                _ => Level::Warning,
            })
        });
        let level = problems.iter().map(|problem| problem.level).max();
        assert_eq!(level, levels.max(), "{context}");
        // Until the first success, failures are attributed to the whole sink.
        if !has_restarted {
            assert_eq!(kinds(&problems), expected, "{context}");
        }

        // The problems name exactly the tenants that are affected.
        let named = BTreeSet::from_iter(problems.iter().flat_map(|it| it.tenants.iter().cloned()));
        let warned = cases.iter().enumerate().filter(|(_, case)| case.2);
        if !has_restarted {
            assert_eq!(
                named,
                warned
                    .map(|(index, _)| index.to_string())
                    .collect::<BTreeSet<_>>(),
                "{context}"
            );
        }

        let mut failing = 0;
        for (index, &(_, condition, is_warned, _)) in cases.iter().enumerate() {
            let (tenant, mut lanes) = (index.to_string(), sink.findings.lanes.iter());
            let lane = lanes.find(|lane| lane.tenant_id == tenant).unwrap();
            assert_eq!(lane.state.condition(lane.lagging), condition, "{context}");
            assert_eq!(
                shared_sink(&sink, &tenant).is_some(),
                is_warned,
                "{context}"
            );
            if matches!(condition, "down" | "failing" | "throttled") {
                let code = lane.last_error.as_ref().map(|error| &error.code);
                assert_eq!(
                    (code, lane.oldest_due_ms),
                    (Some(&tenant), 20_000),
                    "{context}"
                );
                failing += usize::from(is_warned && condition != "throttled");
            }
        }
        assert_eq!(sink.status.tenants_failing, failing, "{context}");
    }
}

#[test]
fn a_retry_does_not_hide_the_limit_that_its_tenant_waits_for() {
    let mut world = World::new([Truth::Poisoned]);
    world.sink.lanes.add(&"0".into(), NOW - 10_000);
    world.nodes[0].summary.limited_by = Some(LimitedBy::Concurrency);
    assert_eq!(
        kinds(&world.assess().1),
        [Kind::TenantsFailing, Kind::SinkLimited].into()
    );
}

#[test]
fn a_report_stands_if_the_retry_may_not_have_been_read() {
    let [mut earlier, mut partial] = [(); 2].map(|()| World::new([Truth::Recovered]));
    earlier.retries.read_at = NOW - 15_000;
    partial.retries.partial.insert("main".into());
    for world in [earlier, partial] {
        assert_eq!(kinds(&world.assess().1), [Kind::TenantsFailing].into());
    }
}

#[test]
fn the_advice_says_why_a_sink_that_is_down_should_be_resumed() {
    let mut world = World::new([Truth::Down]);
    (world.nodes[0].summary, world.sink.delivered_at) = Default::default();

    let problem = world.assess().1.remove(0);

    assert_eq!(problem.command.as_deref(), Some("dispatcher resume main"));
    assert_eq!(
        problem.advice,
        "main: 0: . Pending hooks are retried automatically; once the cause is fixed, you can \
         retry them without waiting for their backoff."
    );
}

#[test]
fn a_sink_that_is_down_points_to_its_blocked_keys() {
    for blocked_keys in [0, 1] {
        let mut world = World::new([Truth::Down]);
        (world.nodes[0].summary, world.sink.delivered_at) = Default::default();
        world.sink.blocked_keys = blocked_keys;

        let problem = world.assess().1.remove(0);
        assert_eq!(problem.kind, Kind::SinkDown);
        assert_eq!(
            problem.advice.contains("`dispatcher blocked`"),
            blocked_keys > 0,
            "{problem:?}"
        );
        assert!(problem.summary.ends_with("due or failing for 20 s."));
    }
}

#[test]
fn a_sink_that_is_down_only_for_a_blocked_key_keeps_saying_so() {
    // The node's report: errors that may concern one hook, refused connections, or throttles.
    for (state, command) in [
        (TroubleState::Failing, "dispatcher blocked"),
        (TroubleState::Down, "dispatcher resume main"),
        (TroubleState::Throttled, "dispatcher resume main"),
    ] {
        let mut world = World::new([Truth::Blocked]);
        (world.nodes[0].summary, world.sink.delivered_at) = Default::default();
        let trouble = world.nodes[0].lanes.get_mut("0").unwrap();
        trouble.state = state;
        let history = History {
            retrying_since: Some(NOW - DOWN_AFTER_MS),
            pending: 3,
            error: Some(trouble.error.clone()),
            ..History::default()
        };
        let histories = world.retries.histories.entry("main".into());
        histories.or_default().insert("0".into(), history);

        let problem = world.assess().1.remove(0);

        assert_eq!(
            (problem.kind, problem.command.as_deref()),
            (Kind::SinkDown, Some(command))
        );
        let names_keys = problem.summary.contains("block 1 ordering key");
        assert_eq!(names_keys, state == TroubleState::Failing, "{problem:?}");
    }
}
