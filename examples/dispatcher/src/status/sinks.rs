//! Derives the state of each sink from the store, the circuit breakers and the configuration.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use super::lanes::Findings;
use super::snapshot::SinksSnapshot;
use super::types::{SinkGroup, SinkHealth, SinkStatus, Status};
use super::{LAGGING_AFTER_MS, SERIES_MINUTES};
use crate::reload::Broken;
use crate::store::report::{FAILING_AFTER_MS, tenant_name};
use crate::store::{LastError, SinkState};

const MAX_DOWN_TENANTS: usize = 10;
const MAX_EXAMPLES: usize = 3;
/// A limit is not worth reporting for a shorter delay.
const LIMITED_AFTER_MS: i64 = 5_000;

pub(super) const FAILING: &[SinkHealth] = &[SinkHealth::Down, SinkHealth::Failing];
pub(super) const THROTTLED: &[SinkHealth] = &[SinkHealth::Throttled];

/// A sink, and the state of its tenants.
pub(super) struct Assessed {
    pub(super) status: SinkStatus,
    pub(super) findings: Findings,
}

/// The configured sinks, and then the others that still have a backlog or dead letters.
pub(super) fn assess(snapshot: &SinksSnapshot) -> Vec<Assessed> {
    let (overview, retries) = (&snapshot.overview, snapshot.retries.as_deref());
    let mut stored = BTreeMap::from_iter(overview.sinks.iter().map(|sink| (&*sink.name, sink)));
    let assess = |sink: &SinkState| {
        let reports = snapshot.reports.get(&sink.name).cloned();
        let reports = reports.unwrap_or_default();
        let concurrency = reports.concurrency;

        // An API-managed tenant may also use a sink that the file gives to one tenant.
        let is_paused = |tenant| snapshot.paused_tenants.contains_key(&tenant_name(tenant));
        let is_owner_paused = snapshot.sinks_of_paused_tenants.contains(&*sink.name)
            && sink.lanes.due.keys().all(is_paused);
        let (mut sink, paused_at) = (Cow::Borrowed(sink), sink.paused_at);
        if snapshot.are_nodes_paused || is_owner_paused {
            sink.to_mut().paused_at = Some(overview.now);
        }

        let mut findings = reports.assess(&sink, retries, &snapshot.paused_tenants, overview.now);
        findings.is_incomplete |= snapshot.lacks_peers;
        let status = SinkStatus {
            concurrency,
            paused_at,
            ..describe(&sink, &findings, overview.now)
        };
        Assessed { status, findings }
    };

    let mut sinks = Vec::with_capacity(snapshot.configured.len());
    for info in &snapshot.configured {
        let mut sink = match stored.remove(&*info.name) {
            Some(sink) => assess(sink),
            None => assess(&SinkState {
                name: info.name.as_str().into(),
                ..SinkState::default()
            }),
        };
        (sink.status.kind, sink.status.to) = (Some(info.kind.clone()), Some(info.to.clone()));
        sink.status.durable = info.durable;
        sinks.push(sink);
    }

    stored.retain(|_, sink| sink.counts.pending > 0 || sink.counts.dead > 0);
    sinks.extend(stored.into_values().map(assess));
    mark_broken(&mut sinks, &snapshot.broken);
    sinks
}

/// A sink that cannot be built makes no attempts, and would therefore appear healthy.
fn mark_broken(sinks: &mut [Assessed], broken: &[Broken]) {
    // The names of API-managed sinks start with these.
    let prefixes: HashSet<String> = broken
        .iter()
        .map(|owner| match &owner.source {
            Some(source) => format!("{}.{source}.", owner.tenant),
            None => format!("{}:", owner.tenant),
        })
        .collect();
    let tenants: HashSet<&str> = broken.iter().map(|owner| &*owner.tenant).collect();

    for Assessed {
        status: sink,
        findings,
    } in sinks
    {
        let is_own = prefixes.contains(sink.name.trim_end_matches(|c| c != ':' && c != '.'));
        // A source whose tenant has lost its sinks keeps its hooks at the removed ones.
        let owner = sink.name.split_once(':').map(|(tenant, _)| tenant);
        let is_removed = sink.kind.is_none() && owner.is_some_and(|it| tenants.contains(it));

        let mut is_broken = is_own || (is_removed && sink.waiting > 0);
        for lane in &mut findings.lanes {
            let is_missing = sink.kind.is_none() && tenants.contains(&*lane.tenant_id);
            if lane.state != SinkHealth::Paused && (is_own || is_missing) {
                (lane.state, lane.lagging) = (SinkHealth::Broken, false);
                is_broken = true;
            }
        }
        if sink.state != SinkHealth::Paused && is_broken {
            (sink.state, sink.lagging) = (SinkHealth::Broken, false);
        }
    }
}

pub(super) fn describe(sink: &SinkState, findings: &Findings, now: i64) -> SinkStatus {
    let active = findings.lanes.iter();
    let active = active.filter(|lane| lane.state != SinkHealth::Paused);
    let of_lanes = active.clone().filter(|lane| lane.oldest_due_ms > 0);
    let of_lanes = of_lanes.max_by_key(|lane| lane.oldest_due_ms);
    let (age, oldest_tenant) = match (&sink.oldest_due, of_lanes) {
        (Some((age, tenant)), lane) if lane.is_none_or(|lane| lane.oldest_due_ms <= *age) => {
            (*age, Some(tenant.to_string()))
        }
        (_, Some(lane)) => (lane.oldest_due_ms, Some(lane.tenant_id.clone())),
        (_, None) => (0, None),
    };

    let down = Vec::from_iter(findings.in_state(&[SinkHealth::Down]));
    let failing = findings.in_state(FAILING).count();
    let throttled = findings.in_state(THROTTLED).count();
    // Without the state of every lane, the totals of the sink are the best evidence.
    let is_unexplained = findings.is_incomplete && failing + throttled == 0;
    let is_retrying = is_unexplained && sink.counts.scheduled > 0 && age >= FAILING_AFTER_MS;
    let state = if sink.paused_at.is_some() {
        SinkHealth::Paused
    } else if !down.is_empty() && !findings.is_working {
        SinkHealth::Down
    } else if findings.is_blocked {
        SinkHealth::Blocked
    } else if failing > 0 || !findings.failing_nodes.is_empty() {
        SinkHealth::Failing
    } else if throttled > 0 || (is_unexplained && sink.is_throttled(now)) {
        SinkHealth::Throttled
    } else if is_retrying {
        SinkHealth::Failing
    } else if sink.counts.dead > 0 {
        SinkHealth::Degraded
    } else {
        SinkHealth::Healthy
    };

    // If the whole sink is down, naming some tenants would suggest that the others are served.
    let named = match findings.is_open && !findings.is_working {
        true => 0,
        false => MAX_DOWN_TENANTS,
    };
    let down_tenants = down.iter().take(named).map(|lane| lane.tenant_id.clone());

    // The success of other hooks does not end the error of those that still fail.
    let is_current = |error: &LastError| {
        error.at >= sink.delivered_at || !(state.is_delivering() || state == SinkHealth::Paused)
    };
    // After a restart, only the lanes know the error.
    let last_error = sink
        .last_error
        .clone()
        .or_else(|| down.first()?.last_error.clone());

    let mut delivered = sink.delivered.clone();
    delivered.resize(SERIES_MINUTES, 0);
    SinkStatus {
        name: sink.name.to_string(),
        kind: None,
        to: None,
        durable: None,
        state,
        lagging: state.is_delivering() && age > LAGGING_AFTER_MS,
        waiting: sink.counts.pending,
        // A lane that is down may have only dead letters.
        tenants_waiting: findings
            .lanes
            .len()
            .min(sink.counts.pending.max(0) as usize),
        retrying: sink.counts.scheduled,
        blocked_keys: sink.blocked_keys,
        oldest_due_ms: age,
        oldest_tenant,
        dead_letters: sink.counts.dead,
        next_try_at: active.filter_map(|lane| lane.next_try_at).min(),
        paused_at: sink.paused_at,
        down_tenants: down_tenants.collect(),
        tenants_failing: failing,
        tenants_throttled: throttled,
        failing_nodes: findings.failing_nodes.clone(),
        concurrency: None,
        limited_by: findings
            .limited_by
            .filter(|_| findings.backlog_ms >= LIMITED_AFTER_MS),
        delivered,
        last_error: last_error.filter(is_current),
    }
}

/// Sorts the sinks that need attention first.
fn urgency(sink: &SinkStatus) -> impl Ord {
    (sink.state, !sink.lagging, &sink.name)
}

impl Status {
    /// Keeps the sinks whose name or destination contains `search`, and shortens the lists.
    pub(crate) fn select(&mut self, search: Option<&str>, limit: Option<usize>) {
        if let Some(search) = search.map(str::to_lowercase) {
            let matches = |text: &str| text.to_lowercase().contains(&search);
            self.sinks
                .retain(|sink| matches(&sink.name) || sink.to.as_deref().is_some_and(matches));
        }
        self.sinks_total = self.sinks.len();
        if let Some(limit) = limit {
            self.sinks.sort_by(|a, b| urgency(a).cmp(&urgency(b)));
            self.sinks.truncate(limit);
            self.broken.truncate(limit);
            self.paused_tenants.truncate(limit);
        }
    }
}

pub(super) fn summarize<'a>(sinks: impl Iterator<Item = &'a SinkStatus>) -> Vec<SinkGroup> {
    let mut sorted: Vec<&SinkStatus> = sinks.collect();
    sorted.sort_by_key(|&sink| urgency(sink));
    let last_minute = |sink: &&SinkStatus| sink.delivered[SERIES_MINUTES - 2];
    sorted
        .chunk_by(|a, b| a.state == b.state && a.lagging == b.lagging)
        .map(|group| SinkGroup {
            state: group[0].state,
            lagging: group[0].lagging,
            count: group.len(),
            waiting: group.iter().map(|sink| sink.waiting).sum(),
            blocked_keys: group.iter().map(|sink| sink.blocked_keys).sum(),
            oldest_due_ms: group
                .iter()
                .map(|sink| sink.oldest_due_ms)
                .fold(0, i64::max),
            delivered_last_minute: group.iter().map(last_minute).sum(),
            examples: group.iter().copied().take(MAX_EXAMPLES).cloned().collect(),
        })
        .collect()
}
