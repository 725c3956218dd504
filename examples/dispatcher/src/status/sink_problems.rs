//! The problems of sinks, each at the smallest scope that explains it: a tenant, a node or the sink.

use std::collections::BTreeSet;

use super::LAGGING_AFTER_MS;
use super::problem::{Level, Problem, ProblemKind as Kind, set_of};
use super::sinks::{Assessed, FAILING, THROTTLED, summarize};
use super::text::{argument, cause, counted, duration, is_or_are, names, number, tenants_are};
use super::types::{Lane, SinkGroup, SinkHealth, SinkStatus};
use crate::store::LastError;
use crate::store::report::LimitedBy;

const THROTTLE_ADVICE: &str = "The destination asked for a delay. If this persists, set the sink's rate_limit, or raise \
     the destination's limit.";
const BACKOFF_ADVICE: &str =
    "Hooks that failed earlier wait for their next attempt, which you can start now.";
const DOWN_ADVICE: &str = "Pending hooks are retried automatically; once the cause is fixed, \
     you can retry them without waiting for their backoff.";
const BLOCKED_ADVICE: &str = "If only some hooks fail, list the blocked keys (`dispatcher blocked`) and abandon their hooks.";

/// `total` is the number of all sinks, or `None` to describe one sink without regard to the others.
pub(super) fn of_sinks(sinks: &[Assessed], total: Option<usize>) -> Vec<Problem> {
    let is_whole = |sink: &&Assessed| !sink.is_partly_affected() && !sink.status.is_held();
    let whole = Vec::from_iter(sinks.iter().filter(is_whole));
    let is_in_backoff = |name: &str| {
        let mut sinks = sinks.iter();
        sinks.any(|sink| sink.status.name == name && sink.is_in_backoff())
    };
    let mut found = Vec::new();
    for group in summarize(whole.iter().map(|sink| &sink.status)) {
        let members = whole.iter().copied();
        let members = members.filter(|sink| sink.status.state == group.state);
        let is_only_blocked = members.clone().all(Assessed::is_only_blocked);
        let problem = of_group(&group, total, is_in_backoff, is_only_blocked);
        found.extend(problem.map(|it| affecting(it, members)));
    }

    // A sink has one state, but each of its tenants may have another problem.
    let partial = Vec::from_iter(sinks.iter().filter(|sink| {
        sink.is_partly_affected() || sink.status.state == SinkHealth::Blocked || sink.status.lagging
    }));
    let [mut down, mut failing, mut throttled, mut lagging] = <[Vec<&Lane>; 4]>::default();
    for sink in &partial {
        let findings = &sink.findings;
        down.extend(findings.in_state(&[SinkHealth::Down]));
        // A blocked key already says that a hook fails.
        let is_free = |lane: &&Lane| !sink.blocks(&lane.tenant_id);
        failing.extend(findings.in_state(&[SinkHealth::Failing]).filter(is_free));
        throttled.extend(findings.in_state(THROTTLED).filter(is_free));
        // A limit is the better explanation.
        if sink.status.limited_by.is_none() {
            lagging.extend(findings.lanes.iter().filter(|lane| lane.lagging));
        }
    }

    found.extend(failing_tenants(&down, is_in_backoff));
    found.extend(failing_tenants(&failing, is_in_backoff));
    found.extend(throttled_tenants(&throttled));
    found.extend(lagging_tenants(&lagging, sinks));
    found.extend(failing_nodes(&partial));
    found.extend(limited(sinks));
    found
}

impl Assessed {
    /// Whether it counts as failing only because of earlier attempts.
    fn is_in_backoff(&self) -> bool {
        self.status.state == SinkHealth::Failing && !self.findings.is_failing_now
    }

    /// Whether the hooks that block its keys can explain all its failures.
    fn is_only_blocked(&self) -> bool {
        self.findings.is_blocked && !self.findings.is_unavailable
    }

    fn blocks(&self, tenant: &str) -> bool {
        self.status.state == SinkHealth::Blocked && self.findings.blocked.contains(tenant)
    }

    /// Whether certain tenants or nodes account for its state, and the others are served.
    fn is_partly_affected(&self) -> bool {
        let sink = &self.status;
        let (failing, throttled) = (sink.tenants_failing, sink.tenants_throttled);
        let is_explained = failing + throttled + sink.failing_nodes.len() > 0;
        let is_mixed = failing > 0 && throttled > 0 && !self.is_in_backoff();
        matches!(sink.state, SinkHealth::Failing | SinkHealth::Throttled)
            && is_explained
            && (self.findings.is_working || is_mixed)
    }
}

/// Names these sinks, and the tenants that the problem holds back at them.
fn affecting<'a>(problem: Problem, sinks: impl Iterator<Item = &'a Assessed> + Clone) -> Problem {
    let kind = problem.kind;
    let lanes = sinks.clone().flat_map(|sink| {
        sink.findings.lanes.iter().filter(move |lane| match kind {
            Kind::SinkPaused => true,
            Kind::SinkDown | Kind::SinkLimited => lane.state != SinkHealth::Paused,
            Kind::SinkLagging => lane.lagging,
            Kind::SinkThrottled => THROTTLED.contains(&lane.state),
            Kind::BlockedKeys => sink.blocks(&lane.tenant_id),
            _ => FAILING.contains(&lane.state),
        })
    });
    Problem {
        tenants: set_of(lanes.map(|lane| &lane.tenant_id)),
        ..problem.with_sinks(sinks.map(|sink| &sink.status.name))
    }
}

fn backoff_advice(name: &str, error: Option<&LastError>) -> String {
    match error {
        Some(error) => format!("{BACKOFF_ADVICE} The last error of {}", cause(name, error)),
        None => BACKOFF_ADVICE.to_owned(),
    }
}

/// `3 tenants are CONDITION at main: a, b and c.` The lanes have the same condition.
fn of_tenants(lanes: &[&Lane], problem: Problem) -> Problem {
    let condition = lanes[0].state.condition(lanes[0].lagging);
    let problem = problem
        .with_sinks(lanes.iter().map(|lane| &lane.sink))
        .with_tenants(lanes.iter().map(|lane| &lane.tenant_id));
    let (sinks, tenants) = (&problem.sinks, &problem.tenants);
    let at = names(sinks, sinks.len());
    let command = match &problem.sink {
        Some(sink) => format!("dispatcher lanes --sink {}", argument(sink)),
        None => "dispatcher lanes".to_owned(),
    };

    Problem {
        summary: tenants_are(&format!("{condition} at {at}"), tenants),
        command: Some(command),
        count: tenants.len() as i64,
        ..problem
    }
}

fn failing_tenants(lanes: &[&Lane], is_in_backoff: impl Fn(&str) -> bool) -> Option<Problem> {
    let first = lanes.first()?;
    let advice = match &first.last_error {
        Some(error) if !is_in_backoff(&first.sink) => cause(&first.tenant_id, error),
        error => backoff_advice(&first.tenant_id, error.as_ref()),
    };
    let problem = Problem::new(Kind::TenantsFailing, level_of(first), "", advice);
    Some(of_tenants(lanes, problem))
}

/// A tenant that is down is as urgent at a shared sink or a template as at a sink of its own.
fn level_of(lane: &Lane) -> Level {
    match lane.state {
        SinkHealth::Down => Level::Critical,
        _ => Level::Warning,
    }
}

/// An outage can look like throttling, so the operator needs the error too.
fn throttle_advice(name: &str, error: Option<&LastError>) -> String {
    match error {
        Some(error) => format!("{} {THROTTLE_ADVICE}", cause(name, error)),
        None => THROTTLE_ADVICE.to_owned(),
    }
}

fn throttled_tenants(lanes: &[&Lane]) -> Option<Problem> {
    let age = lanes.iter().map(|lane| lane.oldest_due_ms).max()?;
    let level = Level::warning_if(age > LAGGING_AFTER_MS);
    let advice = throttle_advice(&lanes[0].tenant_id, lanes[0].last_error.as_ref());
    let problem = Problem::new(Kind::SinkThrottled, level, "", advice);
    Some(of_tenants(lanes, problem))
}

fn lagging_tenants(lanes: &[&Lane], sinks: &[Assessed]) -> Option<Problem> {
    let oldest = lanes.iter().max_by_key(|lane| lane.oldest_due_ms)?;
    let sink = &sinks
        .iter()
        .find(|it| it.status.name == oldest.sink)?
        .status;
    let age = duration(oldest.oldest_due_ms);
    let mut advice = format!("The oldest hook has been due for {age}: check the destination.");
    // In any other state, the sink's error is that of another tenant.
    if let Some(error) = sink.last_error.as_ref().filter(|_| sink.lagging) {
        advice += &format!(" {}", cause(&sink.name, error));
    }

    let problem = Problem::new(Kind::SinkLagging, Level::Warning, "", advice);
    Some(of_tenants(lanes, problem))
}

fn failing_nodes(sinks: &[&Assessed]) -> Option<Problem> {
    let sinks = Vec::from_iter(
        sinks
            .iter()
            .filter(|sink| !sink.status.failing_nodes.is_empty()),
    );
    let first = sinks.first()?;
    let nodes = BTreeSet::from_iter(sinks.iter().flat_map(|sink| &sink.status.failing_nodes));
    let is_of_node = |lane: &&Lane| lane.nodes.iter().any(|node| nodes.contains(node));
    let error = first
        .findings
        .lanes
        .iter()
        .find(is_of_node)?
        .last_error
        .as_ref()?;

    let summary = format!(
        "Delivery to {} fails on {}, while the others deliver: {}.",
        names(sinks.iter().map(|sink| &sink.status.name), sinks.len()),
        counted(nodes.len() as i64, "node"),
        names(&nodes, nodes.len())
    );
    let advice = format!(
        "{} Check that node's network and credentials.",
        cause(&first.status.name, error)
    );
    Some(Problem {
        command: Some("dispatcher nodes".to_owned()),
        count: nodes.len() as i64,
        ..Problem::new(Kind::NodeFailing, Level::Warning, summary, advice)
            .with_sinks(sinks.iter().map(|sink| &sink.status.name))
    })
}

/// Withdraws the advice to send more at once while files are short, which would deepen the shortage.
pub(super) fn heed_shortage(problems: &mut [Problem]) {
    if problems.iter().all(|it| it.kind != Kind::OutOfFiles) {
        return;
    }
    for problem in problems {
        if matches!(problem.kind, Kind::SinkLimited | Kind::SinkLagging) {
            "End the shortage of open files first.".clone_into(&mut problem.advice);
        }
    }
}

/// The sinks whose backlog waits for one of their own limits.
fn limited(sinks: &[Assessed]) -> Option<Problem> {
    let age = |sink: &Assessed| sink.findings.backlog_ms;
    let limited = Vec::from_iter(sinks.iter().filter(|sink| sink.status.limited_by.is_some()));
    let worst = limited.iter().copied().max_by_key(|sink| age(sink))?;
    let (name, count) = (&worst.status.name, limited.len());

    let (option, advice) = match worst.status.limited_by? {
        LimitedBy::RateLimit => ("rate_limit", "Raise it, if the destination allows that."),
        LimitedBy::Concurrency if worst.findings.is_adaptive => (
            "concurrency",
            "The limit adapts to the destination. If it does not rise, speed up the destination.",
        ),
        LimitedBy::Concurrency => (
            "concurrency",
            "Every request slot is busy. Raise it, or remove it to let the limit adapt.",
        ),
    };

    let others = match count {
        1 => String::new(),
        _ => format!(
            " A limit also delays {}.",
            counted(count as i64 - 1, "more sink")
        ),
    };
    let whose = match &worst.status.oldest_tenant {
        Some(tenant) if worst.status.tenants_waiting > 1 => format!(" {tenant} lags the most."),
        _ => String::new(),
    };
    let summary = format!(
        "The backlog of {name} is limited by `{option}`.{}{whose}{others}",
        backlog(&summarize([&worst.status].into_iter())[0])
    );

    let (kind, level) = match age(worst) > LAGGING_AFTER_MS || worst.status.lagging {
        true => (Kind::SinkLagging, Level::Warning),
        false => (Kind::SinkLimited, Level::Info),
    };
    Some(Problem {
        command: Some(format!("dispatcher lanes --sink {}", argument(name))),
        count: count as i64,
        ..affecting(
            Problem::new(kind, level, summary, advice),
            limited.iter().copied(),
        )
    })
}

fn of_group(
    group: &SinkGroup,
    total: Option<usize>,
    is_in_backoff: impl Fn(&str) -> bool,
    is_only_blocked: bool,
) -> Option<Problem> {
    let first = group.examples.first()?;
    let is_in_backoff = is_in_backoff(&first.name);
    let (kind, level) = match group.state {
        SinkHealth::Down => (Kind::SinkDown, Level::Critical),
        SinkHealth::Blocked => (Kind::BlockedKeys, Level::Warning),
        SinkHealth::Failing => (Kind::SinkFailing, Level::Warning),
        SinkHealth::Throttled => (
            Kind::SinkThrottled,
            Level::warning_if(group.oldest_due_ms > LAGGING_AFTER_MS),
        ),
        SinkHealth::Paused => (Kind::SinkPaused, Level::warning_if(group.waiting > 0)),
        // Broken definitions, lagging tenants and dead letters are reported separately.
        SinkHealth::Broken | SinkHealth::Degraded | SinkHealth::Healthy => return None,
    };

    let affected = names(group.examples.iter().map(|sink| &sink.name), group.count);
    let keys = counted(group.blocked_keys, "ordering key");
    let is_down_by_keys = kind == Kind::SinkDown && is_only_blocked;
    let (count, summary) = if kind == Kind::BlockedKeys {
        (
            group.blocked_keys,
            format!("Failing hooks block {keys} at {affected}."),
        )
    } else {
        let count = group.count as i64;
        let (verb, condition) = (is_or_are(count), first.condition());
        let state = match total {
            Some(total) => {
                let share = format!("{} of {}", number(count), counted(total as i64, "sink"));
                format!("{share} {verb} {condition}: {affected}.")
            }
            None => format!("The sink {affected} is {condition}."),
        };
        let cause = is_down_by_keys.then(|| format!(" Failing hooks block {keys}."));
        (count, state + &cause.unwrap_or_default() + &backlog(group))
    };

    let mut advice = sink_advice(first, is_in_backoff);
    if kind == Kind::SinkDown && group.waiting > 0 {
        advice = format!("{advice} {DOWN_ADVICE}");
    }
    // One bad hook at an ordered sink looks like an outage, and `resume` would only retry it.
    if kind == Kind::SinkDown && group.blocked_keys > 0 {
        advice = format!("{advice} {BLOCKED_ADVICE}");
    }

    let name = argument(&first.name);
    let command = match kind {
        Kind::BlockedKeys => "dispatcher blocked".to_owned(),
        Kind::SinkDown if is_down_by_keys => "dispatcher blocked".to_owned(),
        Kind::SinkDown if group.waiting == 0 => "dispatcher dead-letters".to_owned(),
        Kind::SinkDown | Kind::SinkPaused => format!("dispatcher resume {name}"),
        _ if is_in_backoff => format!("dispatcher resume {name}"),
        _ => format!("dispatcher hooks --state waiting --sink {name}"),
    };
    Some(Problem {
        command: Some(command),
        count,
        ..Problem::new(kind, level, summary, advice)
    })
}

fn backlog(group: &SinkGroup) -> String {
    if group.waiting == 0 {
        return String::new();
    }
    let whose = match &group.examples[..] {
        [only] if only.tenants_waiting > 0 => {
            format!(" of {}", counted(only.tenants_waiting as i64, "tenant"))
        }
        _ => String::new(),
    };
    let age = match group.oldest_due_ms {
        ..1_000 => String::new(),
        age => format!(", the oldest due or failing for {}", duration(age)),
    };
    let (hooks, verb) = (counted(group.waiting, "hook"), is_or_are(group.waiting));
    format!(" {hooks}{whose} {verb} pending{age}.")
}

fn sink_advice(first: &SinkStatus, is_in_backoff: bool) -> String {
    match (first.state, &first.last_error) {
        (SinkHealth::Paused, _) => "Hooks stay pending until the sink is resumed.".to_owned(),
        (SinkHealth::Throttled, error) => throttle_advice(&first.name, error.as_ref()),
        (_, error) if is_in_backoff => backoff_advice(&first.name, error.as_ref()),
        (_, Some(error)) => cause(&first.name, error),
        (_, None) => "Check the destination.".to_owned(),
    }
}

/// A shared sink as one tenant may see it: without the counts and errors of the others.
pub(super) fn shared_sink(sink: &Assessed, tenant: &str) -> Option<Problem> {
    let (name, state) = (&sink.status.name, sink.status.state);
    let mut lanes = sink.findings.lanes.iter();
    let lane = lanes.find(|lane| lane.tenant_id == tenant)?;
    let findings = &sink.findings;
    let mut troubled = findings
        .in_state(FAILING)
        .chain(findings.in_state(THROTTLED));
    let is_affected = lane.lagging || troubled.any(|own| own.tenant_id == tenant);

    let summary = match state {
        _ if sink.status.is_held() => return None,
        SinkHealth::Broken | SinkHealth::Down | SinkHealth::Paused => {
            format!("The sink {name} is {}.", sink.status.condition())
        }
        _ if sink.blocks(tenant) => format!("The sink {name} is blocked for this tenant."),
        _ if is_affected => {
            let condition = lane.state.condition(lane.lagging);
            format!("The sink {name} is {condition} for this tenant.")
        }
        _ => return None,
    };

    let level = match state {
        SinkHealth::Down if lane.state != SinkHealth::Paused => Level::Critical,
        _ => level_of(lane),
    };
    let advice = match &lane.last_error {
        Some(error) => cause(name, error),
        None => "This tenant uses it, and has pending hooks that may be delayed.".to_owned(),
    };
    Some(Problem {
        command: Some(format!(
            "dispatcher hooks --state waiting --tenant {} --sink {}",
            argument(tenant),
            argument(name)
        )),
        ..Problem::new(Kind::SharedSink, level, summary, advice).with_sinks([name])
    })
}
