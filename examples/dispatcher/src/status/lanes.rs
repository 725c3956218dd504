//! Derives the state of each tenant at a sink from its stored retries and what all nodes have seen.
//!
//! A lane is failing while any pending hook has been failing for 3 seconds, even if later hooks
//! succeed or the node restarts. The retries of a paused lane do not count against its sink. With
//! thousands of failing tenants, the states can be up to 15 seconds old.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::types::{Lane, SinkHealth};
use super::{LAGGING_AFTER_MS, down};
use crate::store::report::{
    DOWN_AFTER_MS, FAILING_AFTER_MS, LimitedBy, Retries, Retry, SinkReport, Summary, Trouble,
    TroubleState, tenant_name,
};
use crate::store::{LastError, SinkState};

/// A success shows for this long that the sink works.
const WORKING_MS: i64 = 60_000;
/// How late a node may notice its own delivery in the counts of all nodes.
const NOTICE_MS: i64 = 2_000;

/// The reports of the nodes about one sink: their circuit breakers, last errors and limits.
#[derive(Clone, Default)]
pub(super) struct NodeReports {
    /// By the id of the node, which is absent on SQLite. This node's is first, if it has one.
    pub(super) by_node: Vec<(Option<i64>, SinkReport)>,
    /// This node's limit on requests in flight.
    pub(super) concurrency: Option<usize>,
    /// In this node's file, each tenant has a destination of its own.
    pub(super) is_template: bool,
}

/// The conclusions about a sink, from the reports of the nodes and the stored failures.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The most urgent first.
    pub(super) lanes: Vec<Lane>,
    /// Some tenant's hooks are being delivered.
    pub(super) is_working: bool,
    /// The circuit breaker of the whole sink is open on some node.
    pub(super) is_open: bool,
    /// The nodes on which it fails while other nodes deliver.
    pub(super) failing_nodes: Vec<String>,
    pub(super) limited_by: Option<LimitedBy>,
    pub(super) is_adaptive: bool,
    /// It has blocked keys, and not only those of paused tenants.
    pub(super) is_blocked: bool,
    /// Some node has errors that single hooks cannot explain, such as refused connections or throttles.
    pub(super) is_unavailable: bool,
    /// The tenants whose oldest retry blocks its ordering key.
    pub(super) blocked: BTreeSet<Arc<str>>,
    /// The last attempt of some tenant has failed. Otherwise only stored retries show failures, as
    /// after a recovery or a restart.
    pub(super) is_failing_now: bool,
    /// How long the oldest delivery that no failure or pause holds back has been due.
    pub(super) backlog_ms: i64,
    /// The stored retries or the reports of the other nodes could not be read.
    pub(super) is_incomplete: bool,
}

impl NodeReports {
    fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.by_node.iter().map(|(_, report)| &report.summary)
    }

    fn troubles(&self) -> impl Iterator<Item = &Trouble> {
        let reports = self.by_node.iter();
        reports.flat_map(|(_, report)| report.lanes.values())
    }

    /// The due times of the tenants' first deliveries. A tenant may have several.
    fn due<'a>(&'a self, sink: &'a SinkState) -> impl Iterator<Item = (Arc<str>, i64)> {
        let claimed = self.summaries().flat_map(|node| &node.oldest_claimed);
        let claimed = claimed.map(|oldest| (&oldest.tenant, &oldest.due));
        let all = sink.lanes.due.iter().chain(claimed);
        all.map(|(tenant, due)| (tenant_name(tenant), *due))
    }

    fn has_trouble(&self, tenant: &str) -> bool {
        let mut reports = self.by_node.iter();
        reports.any(|(_, report)| report.lanes.contains_key(tenant))
    }

    /// The active tenants that are down by their histories, with their last errors.
    fn down_tenants(
        &self,
        sink: &SinkState,
        retries: &Retries,
        is_active: impl Fn(&str) -> bool,
    ) -> BTreeMap<Arc<str>, LastError> {
        let mut lanes = retries
            .histories
            .get(&sink.name)
            .cloned()
            .unwrap_or_default();
        lanes.retain(|tenant, _| is_active(tenant));

        // A node may have tried another hook since the oldest one.
        for (tenant, history) in &mut lanes {
            let troubles = self
                .by_node
                .iter()
                .filter_map(|(_, it)| it.lanes.get(tenant));
            let errors = troubles
                .map(|it| it.error.clone())
                .chain(history.error.take());
            history.error = errors.max_by_key(|error| error.at);
        }

        // A destination that throttles but delivers is not down, whichever tenants get its capacity.
        let now = retries.read_at;
        let is_delivering = !self.is_template && now - sink.delivered_at < DOWN_AFTER_MS;
        let stored = retries.delivered_at.get(&sink.name).copied().unwrap_or(0);
        let mut down = down::tenants(&lanes, sink.delivered_at.max(stored), now);
        down.retain(|_, error| !(is_delivering && error.is_throttle()));
        down
    }

    pub(super) fn assess(
        mut self,
        sink: &SinkState,
        retries: Option<&Retries>,
        paused_tenants: &BTreeMap<Arc<str>, i64>,
        now: i64,
    ) -> Findings {
        for (_, report) in &mut self.by_node {
            report.lanes.retain(|tenant, trouble| {
                !retries.is_some_and(|retries| retries.has_ended(&sink.name, tenant, trouble))
            });
        }
        let is_active =
            |tenant: &str| sink.paused_at.is_none() && !paused_tenants.contains_key(tenant);
        let down = retries.map_or_else(BTreeMap::new, |it| self.down_tenants(sink, it, is_active));

        let stored = retries.and_then(|retries| retries.sinks.get(&sink.name));
        // The counts may be newer.
        let stored = stored
            .filter(|_| sink.counts.scheduled > 0)
            .into_iter()
            .flatten();
        let blocking = stored.clone().filter(|(_, retry)| retry.is_blocking);
        let (blocked, blocked_and_paused): (BTreeSet<_>, BTreeSet<_>) = blocking
            .map(|(tenant, _)| Arc::clone(tenant))
            .partition(|tenant| is_active(tenant));
        let stored = stored.filter(|(tenant, _)| is_active(tenant));

        let works = |summary: &Summary| {
            summary.open_until.is_none()
                && summary.worked_at.is_some_and(|at| now - at < WORKING_MS)
        };
        // A node with nothing to report shows only in the counts.
        let known_success = self.summaries().filter_map(|node| node.succeeded_at).max();
        let first_failure = self.troubles().map(|trouble| trouble.error.since).min();
        let has_silent_peer = now - sink.delivered_at < WORKING_MS
            && Some(sink.delivered_at - NOTICE_MS) > known_success.max(first_failure);
        let is_delivering = has_silent_peer || self.summaries().any(works);
        let is_open = self.summaries().any(|node| node.open_until.is_some());
        // Tenants that were already failing at the last delivery say nothing new about the sink,
        // however long the others stay quiet.
        let errors = self.troubles().map(|it| &it.error).chain(down.values());
        let last_onset = errors.map(|error| error.since).max();
        let has_outlasted = last_onset.is_some_and(|at| at < sink.delivered_at - NOTICE_MS);

        let is_alone = |tenant: &Arc<str>| {
            let reports = self.by_node.iter();
            let nodes = reports.filter(|(_, other)| other.lanes.contains_key(tenant));
            nodes.count() == 1 && !down.contains_key(tenant)
        };
        let failing_nodes = self.by_node.iter().filter_map(|(node, report)| {
            let mut lanes = report.lanes.iter().filter(|(tenant, _)| is_active(tenant));
            let is_down = lanes
                .any(|(tenant, trouble)| trouble.state == TroubleState::Down && is_alone(tenant));
            node.filter(|_| is_delivering && is_down && !works(&report.summary))
        });

        let mut troubled = self.by_node.iter().flat_map(|(_, it)| it.lanes.keys());
        let unhindered = self
            .due(sink)
            .filter(|(tenant, _)| is_active(tenant) && !self.has_trouble(tenant));
        Findings {
            lanes: self.lanes(sink, stored, &down, is_active, now),
            is_working: is_delivering || (has_outlasted && !is_open),
            is_open,
            failing_nodes: failing_nodes.map(|node| node.to_string()).collect(),
            limited_by: self.summaries().find_map(|node| node.limited_by),
            is_adaptive: self.summaries().any(|node| node.is_adaptive),
            is_blocked: sink.blocked_keys > 0
                && (!blocked.is_empty() || blocked_and_paused.is_empty()),
            is_unavailable: self.troubles().any(|it| it.state != TroubleState::Failing),
            blocked,
            is_failing_now: !down.is_empty() || troubled.any(|tenant| is_active(tenant)),
            backlog_ms: unhindered.map(|(_, due)| now - due).fold(0, i64::max),
            is_incomplete: retries.is_none(),
        }
    }

    fn lanes<'a>(
        &self,
        sink: &SinkState,
        retries: impl Iterator<Item = (&'a Arc<str>, &'a Retry)>,
        down: &BTreeMap<Arc<str>, LastError>,
        is_active: impl Fn(&str) -> bool,
        now: i64,
    ) -> Vec<Lane> {
        let mut lanes = BTreeMap::<Arc<str>, Lane>::new();
        for (tenant, due) in self.due(sink) {
            let lane = lane_of(&mut lanes, sink, tenant);
            lane.oldest_due_ms = lane.oldest_due_ms.max(now - due);
            lane.next_try_at = Some(due).filter(|due| now < *due);
        }
        for (node, report) in &self.by_node {
            for (tenant, trouble) in &report.lanes {
                let lane = lane_of(&mut lanes, sink, Arc::clone(tenant));
                add_trouble(lane, *node, trouble, now);
            }
        }
        for (tenant, retry) in retries {
            add_retry(lane_of(&mut lanes, sink, Arc::clone(tenant)), retry, now);
        }
        for (tenant, error) in down {
            let lane = lane_of(&mut lanes, sink, Arc::clone(tenant));
            (lane.state, lane.last_error) = (SinkHealth::Down, Some(error.clone()));
        }

        for (tenant, lane) in &mut lanes {
            if !is_active(tenant) {
                lane.state = SinkHealth::Paused;
            }
            lane.lagging = lane.state.is_delivering() && lane.oldest_due_ms > LAGGING_AFTER_MS;
        }
        let mut lanes = Vec::from_iter(lanes.into_values());
        lanes.sort_by_key(|lane| (lane.state, Reverse(lane.lagging)));
        lanes
    }
}

fn lane_of<'a>(
    lanes: &'a mut BTreeMap<Arc<str>, Lane>,
    sink: &SinkState,
    tenant: Arc<str>,
) -> &'a mut Lane {
    lanes.entry(tenant).or_insert_with_key(|tenant| Lane {
        sink: sink.name.to_string(),
        tenant_id: tenant.to_string(),
        state: SinkHealth::Healthy,
        lagging: false,
        oldest_due_ms: 0,
        next_try_at: None,
        last_error: None,
        nodes: Vec::new(),
    })
}

fn add_trouble(lane: &mut Lane, node: Option<i64>, trouble: &Trouble, now: i64) {
    let state = match trouble.state {
        TroubleState::Down => SinkHealth::Down,
        TroubleState::Failing => SinkHealth::Failing,
        TroubleState::Throttled => SinkHealth::Throttled,
    };
    lane.state = lane.state.min(state);
    lane.oldest_due_ms = lane.oldest_due_ms.max(now - trouble.error.since);
    let next_probe = trouble.next_try_at.filter(|at| now < *at);
    lane.next_try_at = lane.next_try_at.max(next_probe);
    lane.nodes.extend(node.map(|node| node.to_string()));
    if lane.last_error.as_ref().map(|last| last.at) < Some(trouble.error.at) {
        lane.last_error = Some(trouble.error.clone());
    }
}

/// A node's report of the same or a worse state has the more recent error.
fn add_retry(lane: &mut Lane, retry: &Retry, now: i64) {
    let age = now - retry.since;
    lane.oldest_due_ms = lane.oldest_due_ms.max(age);
    let state = if retry.error.as_ref().is_some_and(LastError::is_throttle) {
        SinkHealth::Throttled
    } else if age >= FAILING_AFTER_MS {
        SinkHealth::Failing
    } else {
        return;
    };
    if state < lane.state {
        lane.state = state;
        lane.last_error.clone_from(&retry.error);
    }
}

impl Findings {
    /// The lanes in one of these states, except those that fail only on a failing node.
    pub(super) fn in_state<'a>(
        &'a self,
        states: &'a [SinkHealth],
    ) -> impl Iterator<Item = &'a Lane> {
        let failing_nodes = BTreeSet::from_iter(&self.failing_nodes);
        self.lanes.iter().filter(move |lane| {
            let is_of_node = !lane.nodes.is_empty()
                && lane.nodes.iter().all(|node| failing_nodes.contains(node));
            states.contains(&lane.state) && !is_of_node
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000;

    /// The report of a node on which these tenants have been down for 100 seconds.
    fn node(id: i64, worked_ago: Option<i64>, down: &[&str]) -> (Option<i64>, SinkReport) {
        let trouble = Trouble {
            state: TroubleState::Down,
            next_try_at: None,
            error: LastError {
                class: "transient".to_owned(),
                outcome: "not_stored".to_owned(),
                code: "Busy".to_owned(),
                reason: String::new(),
                at: NOW,
                since: NOW - 100_000,
                hook: String::new(),
            },
        };
        let worked_at = worked_ago.map(|seconds| NOW - seconds * 1_000);
        let report = SinkReport {
            summary: Summary {
                succeeded_at: worked_at,
                worked_at,
                ..Summary::default()
            },
            lanes: down
                .iter()
                .map(|name| ((*name).into(), trouble.clone()))
                .collect(),
        };
        (Some(id), report)
    }

    #[test]
    fn a_failure_is_attributed_to_the_tenant_the_node_or_the_sink() {
        for (case, reports, delivered_ago, is_working, nodes, tenants) in [
            ("one tenant", vec![node(1, Some(0), &["a"])], 0, true, "", 1),
            (
                "all that were tried",
                vec![node(1, Some(110), &["a"])],
                110,
                false,
                "",
                1,
            ),
            (
                "beside quiet tenants",
                vec![node(1, Some(90), &["a"])],
                90,
                true,
                "",
                1,
            ),
            (
                "every node",
                vec![node(1, None, &["a"]), node(2, None, &["a"])],
                100,
                false,
                "",
                1,
            ),
            (
                "beside a silent node",
                vec![node(1, None, &["a"])],
                1,
                true,
                "1",
                0,
            ),
            (
                "seen by a working node",
                vec![node(1, Some(0), &[]), node(2, None, &["a"])],
                0,
                true,
                "2",
                0,
            ),
            (
                "a tenant on both",
                vec![node(1, Some(0), &["a"]), node(2, None, &["a"])],
                0,
                true,
                "",
                1,
            ),
        ] {
            let reports = NodeReports {
                by_node: reports,
                ..NodeReports::default()
            };
            let sink = SinkState {
                delivered_at: NOW - delivered_ago * 1_000,
                ..SinkState::default()
            };
            let found = reports.assess(&sink, None, &BTreeMap::new(), NOW);
            assert_eq!(found.is_working, is_working, "{case}");
            assert_eq!(found.failing_nodes.concat(), nodes, "{case}");
            assert_eq!(
                found.in_state(&[SinkHealth::Down]).count(),
                tenants,
                "{case}"
            );
        }
    }
}
