//! Distinguishes rejected hooks from the stray requests that every public address receives.
//!
//! Rejections are reported for an hour. Five of them become critical if the source has accepted no
//! hook since, and are then reported for up to 24 hours. Unsigned requests at a source that worked
//! within 24 hours cause at most a brief warning, unless the source quarantines them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::REJECTION_WINDOW_MS;
use super::advice::{Advice, CHECK_SIGNATURE, advise, explain};
use super::problem::{Level, Problem, ProblemKind, set_of};
use super::snapshot::{NotFound, NotesByNode, Quarantine};
use super::text::{counted, duration, is_or_are, names};
use crate::ingest::Sources;
use crate::model::{RejectionSample, Rejections};
use crate::routing::Rollout;

pub(super) const DAY_MS: i64 = 24 * 3_600_000;
/// A source that worked is considered broken after this many quarantined requests in a row.
pub(super) const CRITICAL_STREAK: i64 = 20;
const COMMAND: &str = "dispatcher rejections --since 24h";
const MAX_PROBLEMS: usize = 5;
/// Fewer rejections may be probes or broken connections.
const REPEATED: i64 = 5;
/// One accepted hook does not prove a recovery: a source may reject only some of its hooks.
const QUIET_MS: i64 = 5 * 60_000;
/// The rejections of a store outage end with it, so a shorter time proves the recovery.
const OUTAGE_QUIET_MS: i64 = 10_000;
const UNREGISTER: &str = "They end when the webhook is removed at the sender.";
const REDELIVER: &str = "Request a redelivery from senders that do not retry.";

/// One problem per source and reason, and one for the whole quarantine.
pub(super) fn problems(all: &[Rejections], quarantine: &Quarantine, now: i64) -> Vec<Problem> {
    let mut groups: BTreeMap<_, Vec<&Rejections>> = BTreeMap::new();
    let mut strays = Vec::new();
    for rejected in all.iter().filter(|it| !is_by_store(it)) {
        match rejected.source_id.as_deref() {
            _ if is_stray(rejected, now) => strays.push(rejected),
            source => {
                let key = (source, &rejected.reason, rejected.quarantined);
                groups.entry(key).or_default().push(rejected);
            }
        }
    }

    let (mut found, mut held) = (Vec::new(), Vec::new());
    for ((source, _, quarantined), group) in groups {
        let level = match quarantined {
            true if source.is_some_and(|id| quarantine.sources.contains(id)) => {
                held.push(group);
                continue;
            }
            true => Level::Info,
            false => group
                .iter()
                .map(|rejected| level(rejected, now))
                .fold(Level::Info, Level::max),
        };
        found.push(describe(&group, level, now));
    }

    found.sort_by_key(|problem| Reverse((problem.level, problem.count)));
    let rest = found.split_off(found.len().min(MAX_PROBLEMS));
    found.extend(describe_rest(&rest));
    found.extend(describe_strays(&strays));
    found.extend(describe_quarantine(quarantine, &held));
    found
}

/// Whether a source rejected hooks repeatedly, and has accepted none since.
pub(super) fn is_unresolved(rejected: &Rejections, now: i64) -> bool {
    let is_of_source = !rejected.quarantined && !is_by_store(rejected) && !is_stray(rejected, now);
    is_of_source && level(rejected, now) == Level::Critical
}

pub(super) fn is_by_store(rejected: &Rejections) -> bool {
    rejected.reason == "store_unavailable"
}

/// One problem for the hooks that the store could not take, whatever their sources and tenants.
pub(super) fn by_store(all: &[Rejections], notes: &NotesByNode, now: i64) -> Option<Problem> {
    let group = Vec::from_iter(all.iter().filter(|it| is_by_store(it)));
    let (age, count) = (
        now - group.iter().map(|it| it.last_at).max()?,
        total(&group),
    );
    let (requests, ago) = (counted(count, "request"), duration(age));
    let summary = format!("The store could not take {requests}, most recently {ago} ago.");
    let mut partial = notes
        .values()
        .filter_map(|it| it.rejected_while_writable_at);
    let level = Level::warning_if(age < OUTAGE_QUIET_MS || partial.any(|at| now - at < QUIET_MS));
    Some(Problem {
        command: Some(COMMAND.to_owned()),
        count,
        ..Problem::new(ProblemKind::Rejections, level, summary, REDELIVER)
            .with_sources(group.iter().filter_map(|it| it.source_id.as_ref()))
            .with_tenants(group.iter().filter_map(|it| it.tenant_id.as_ref()))
    })
}

impl NotFound {
    pub(super) fn of(
        rejected: &Rejections,
        sources: &Sources,
        rollout: &Rollout,
        is_deleted: impl Fn(&str) -> bool,
    ) -> Option<Self> {
        let path = rejected.source_id.as_deref()?;
        if rejected.reason != "unknown_source" || path.starts_with('/') {
            return None;
        }
        let (tenant, name) = path
            .split_once('/')
            .map_or((None, path), |(tenant, name)| (Some(tenant), name));
        if tenant_of(path).is_some_and(is_deleted) {
            return Some(Self::Deleted);
        }

        let lacks_url = |tenant| {
            sources
                .find(tenant, name)
                .is_ok_and(|it| !it.source.has_url())
        };
        if lacks_url(tenant) || sources.find(tenant, name).is_err() && lacks_url(None) {
            return None;
        }

        // While the nodes differ, one with the active file knows the newer file only by its effects.
        let is_active = rollout
            .nodes
            .first()
            .is_some_and(|own| own.presence.is_active);
        let mut nodes = rollout.nodes.iter().map(|node| &node.presence);
        let has_canary = nodes.any(|node| node.has_vote && !node.is_active);
        let behind_since = rollout.differs_since.filter(|_| is_active && has_canary);
        if sources.find(tenant, name).is_ok() {
            let is_over = behind_since.is_none_or(|since| rejected.last_at < since);
            return is_over.then_some(Self::ConfiguredLater);
        }
        if behind_since.is_some() && rejected.last_hook_at >= behind_since {
            return Some(Self::ConfiguredLater);
        }

        let shared = sources.find(None, name).ok().filter(|_| tenant.is_some())?;
        shared.source.tenant().is_none().then_some(Self::Undeclared)
    }

    pub(super) fn describe(self, group: &[Rejections], now: i64) -> Problem {
        let group = Vec::from_iter(group);
        let is_of_tenants = matches!(self, Self::Undeclared | Self::Deleted);
        let named = set_of(group.iter().filter_map(|it| {
            let path = it.source_id.as_deref()?;
            match is_of_tenants {
                true => tenant_of(path).or(it.tenant_id.as_deref()),
                false => Some(path),
            }
        }));

        let (kind, what, advice) = match self {
            Self::Undeclared => (
                ProblemKind::UnknownTenant,
                "an unknown tenant",
                format!(
                    "Add [tenants.{}] to the file, create it through the API, or set \
                     trust_url_tenant in the source. {REDELIVER}",
                    named.first().map_or("", String::as_str)
                ),
            ),
            Self::Deleted => (
                ProblemKind::UnknownTenant,
                "a deleted tenant",
                UNREGISTER.to_owned(),
            ),
            Self::SourceDeleted => (
                ProblemKind::Rejections,
                "a deleted source",
                UNREGISTER.to_owned(),
            ),
            Self::Repaired => (
                ProblemKind::Rejections,
                "a source that has been repaired since",
                REDELIVER.to_owned(),
            ),
            Self::ConfiguredLater => (
                ProblemKind::UnknownSource,
                "a source or tenant that the node did not have yet",
                REDELIVER.to_owned(),
            ),
        };

        let is_recent = group
            .iter()
            .any(|it| now - it.last_at < REJECTION_WINDOW_MS);
        let needs_action = self == Self::Undeclared || self == Self::SourceDeleted && is_recent;
        let (count, level) = (total(&group), Level::warning_if(needs_action));
        let (requests, period) = (counted(count, "rejected request"), period(&group, now));
        let list = names(&named, named.len());
        let summary = format!("{requests} in the last {period} named {what}: {list}.");
        Problem {
            command: Some(COMMAND.to_owned()),
            count,
            ..Problem::new(kind, level, summary, advice)
                .with_tenants(named.iter().filter(|_| is_of_tenants))
        }
    }
}

/// The tenant of `TENANT/SOURCE`, or of the id `TENANT.NAME`.
pub(super) fn tenant_of(path: &str) -> Option<&str> {
    Some(path.split_once('/').or(path.split_once('.'))?.0)
}

fn period(group: &[&Rejections], now: i64) -> &'static str {
    let is_recent = group
        .iter()
        .all(|it| now - it.last_at < REJECTION_WINDOW_MS);
    if is_recent { "hour" } else { "24 hours" }
}

pub(super) fn is_stray(rejected: &Rejections, now: i64) -> bool {
    match &*rejected.reason {
        // A source that worked until recently may have been removed by mistake.
        "unknown_source" => rejected.last_hook_at.is_none_or(|at| now - at > DAY_MS),
        "method_not_allowed" => true,
        "malformed_request" | "headers_too_large" => rejected.source_id.is_none(),
        _ => false,
    }
}

fn level(rejected: &Rejections, now: i64) -> Level {
    let has_accepted_since = rejected
        .last_hook_at
        .is_some_and(|at| at >= rejected.last_at);
    let is_repeated = rejected.count >= REPEATED;
    let hit_a_limit = matches!(rejected.status, 413 | 429 | 503);
    let is_recent = now - rejected.last_at < QUIET_MS;
    // Anyone can post to a URL. Its sender signs, or the source would not have accepted a hook.
    let is_unsigned_stranger = rejected.reason == "missing_signature"
        && rejected
            .last_hook_at
            .is_some_and(|at| rejected.last_at - at < DAY_MS);
    match has_accepted_since {
        false if is_unsigned_stranger && is_recent && is_repeated => Level::Warning,
        _ if is_unsigned_stranger => Level::Info,
        false if is_repeated => Level::Critical,
        false => Level::Warning,
        true if is_recent && (is_repeated || hit_a_limit) => Level::Warning,
        true => Level::Info,
    }
}

fn describe(group: &[&Rejections], level: Level, now: i64) -> Problem {
    let first = group[0];
    let (count, subject, senders) = (total(group), subject(group), of_tenants(group));
    let verb = if first.quarantined {
        "quarantined"
    } else {
        "rejected"
    };
    let (requests, reason) = (counted(count, "request"), &first.reason);
    let Advice { cause, remedy } = advice(group);
    let period = period(group, now);
    let summary =
        format!("{subject} {verb} {requests}{senders} in the last {period}: {cause} ({reason}).");

    let is_misdirected = last_sample(group).is_some_and(|sample| !sample.resembles.is_empty());
    let advice = match (level, first.quarantined) {
        (_, true) => "None of them is still in the quarantine.".to_owned(),
        (Level::Info, false) if is_misdirected => remedy,
        (Level::Info, false) if reason == "missing_signature" => {
            "It accepts signed hooks, so these are probably not from its sender.".to_owned()
        }
        (Level::Info, false) => "It has accepted hooks since.".to_owned(),
        (_, false) => format!("{remedy} Then request a redelivery if the sender does not retry."),
    };

    Problem {
        command: Some(COMMAND.to_owned()),
        count,
        tenant_id: only_tenant(group),
        tenants: set_of(
            group
                .iter()
                .filter_map(|rejected| rejected.tenant_id.as_ref()),
        ),
        ..Problem::new(ProblemKind::Rejections, level, summary, advice)
            .with_sources(&first.source_id)
    }
}

/// `held` has the recent rejections of the sources that still have requests in the quarantine.
fn describe_quarantine(quarantine: &Quarantine, held: &[Vec<&Rejections>]) -> Option<Problem> {
    let count = quarantine.size;
    let (requests, verb) = (counted(count, "request"), is_or_are(count));
    let summary = format!("{requests} failed verification and {verb} quarantined.");

    let mut advice = match held.iter().max_by_key(|group| total(group)) {
        None => "If a secret is wrong, correct it and release them. Otherwise discard them.".into(),
        Some(group) => {
            let Advice { cause, remedy } = advice(group);
            let (subject, reason) = (subject(group), &group[0].reason);
            let requests = counted(total(group), "request") + &of_tenants(group);
            let others = match held.len() {
                1 => "",
                _ => " Others have another source or reason.",
            };
            format!(
                "{subject} quarantined {requests} in the last hour: {cause} ({reason}). {remedy} \
                 Then release them, or discard them if they are not genuine.{others}"
            )
        }
    };
    if !quarantine.deleted.is_empty() {
        advice += &format!(
            " The requests to {} cannot be released unless you restore their source.",
            names(&quarantine.deleted, quarantine.deleted.len())
        );
    }

    // Older requests in the quarantine may have another source or tenant.
    let only = held
        .first()
        .filter(|group| held.len() == 1 && total(group) >= count);
    (count > 0).then(|| Problem {
        command: Some("dispatcher quarantine list".to_owned()),
        count,
        source_id: only.and_then(|group| group[0].source_id.clone()),
        tenant_id: only.and_then(|group| only_tenant(group)),
        sources: quarantine.sources.clone(),
        ..Problem::new(ProblemKind::Quarantine, Level::Warning, summary, advice)
    })
}

/// The sources that worked, and now quarantine every request, as after a change of their secret.
pub(super) fn only_quarantining(
    streaks: &BTreeMap<String, i64>,
    rejected: &[Rejections],
) -> Option<Problem> {
    let broken = BTreeMap::from_iter(
        streaks
            .iter()
            .filter(|(_, count)| **count >= CRITICAL_STREAK),
    );
    let (first, count) = (
        *broken.keys().next()?,
        broken.values().copied().sum::<i64>(),
    );

    let summary = format!(
        "Every request to {} is quarantined: {} since the last accepted hook.",
        names(broken.keys(), broken.len()),
        counted(count, "request")
    );

    let of_first = rejected
        .iter()
        .filter(|it| it.quarantined && it.source_id.as_ref() == Some(first));
    let explanation = match of_first.max_by_key(|it| it.last_at) {
        Some(last) => advise(last),
        None => CHECK_SIGNATURE.to_owned(),
    };
    let advice =
        format!("{explanation} Then release them before they expire: the sender will not retry.");

    Some(Problem {
        command: Some("dispatcher quarantine list".to_owned()),
        count,
        ..Problem::new(ProblemKind::Quarantine, Level::Critical, summary, advice)
            .with_sources(broken.keys())
    })
}

fn total(group: &[&Rejections]) -> i64 {
    group.iter().map(|rejected| rejected.count).sum()
}

fn last_sample<'a>(group: &[&'a Rejections]) -> Option<&'a RejectionSample> {
    let samples = group.iter().filter_map(|rejected| rejected.sample.as_ref());
    samples.max_by_key(|sample| sample.at)
}

fn advice(group: &[&Rejections]) -> Advice {
    explain(group[0], last_sample(group))
}

fn subject(group: &[&Rejections]) -> String {
    match &group[0].source_id {
        Some(source) => format!("Source {source}"),
        None => "Other sources".to_owned(),
    }
}

/// `None` if some requests were counted without their tenant.
fn tenants<'a>(group: &[&'a Rejections]) -> Option<BTreeSet<&'a str>> {
    let tenants = group.iter().map(|rejected| rejected.tenant_id.as_deref());
    tenants.collect()
}

fn only_tenant(group: &[&Rejections]) -> Option<String> {
    let tenants = tenants(group).filter(|tenants| tenants.len() == 1)?;
    tenants.first().map(|tenant| (*tenant).to_owned())
}

/// ` of tenant acme`, or nothing if that would not tell which requests are meant.
fn of_tenants(group: &[&Rejections]) -> String {
    let tenants = Vec::from_iter(tenants(group).unwrap_or_default());
    match tenants[..] {
        [] | ["default"] => String::new(),
        [tenant] => format!(" of tenant {tenant}"),
        _ => format!(" of tenants {}", names(&tenants, tenants.len())),
    }
}

fn describe_rest(rest: &[Problem]) -> Option<Problem> {
    let level = rest.first()?.level;
    let count = rest.iter().map(|problem| problem.count).sum();
    let summary = format!("{}.", counted(count, "more rejected request"));
    let advice = "They have other sources or reasons.";
    let mut problem = Problem {
        command: Some(COMMAND.to_owned()),
        count,
        ..Problem::new(ProblemKind::Rejections, level, summary, advice)
    };
    for other in rest
        .iter()
        .filter(|it| it.level >= level.min(Level::Warning))
    {
        problem.include(other);
    }
    Some(problem)
}

fn describe_strays(strays: &[&Rejections]) -> Option<Problem> {
    let count = strays.iter().map(|rejected| rejected.count).sum();
    let label = |rejected: &&Rejections| match &rejected.source_id {
        Some(name) => format!("{name} ({})", rejected.reason),
        None => rejected.reason.clone(),
    };
    let mut seen = BTreeSet::new();
    let mut labels: Vec<String> = strays.iter().map(label).collect();
    labels.retain(|label| seen.insert(label.clone()));

    let summary = format!(
        "{} in the last hour: {}.",
        counted(count, "stray request"),
        names(&labels, labels.len())
    );
    let advice =
        "If one is from your sender, correct its URL; `dispatcher sources` lists the right ones.";
    (count > 0).then(|| Problem {
        command: Some(COMMAND.to_owned()),
        count,
        ..Problem::new(ProblemKind::UnknownSource, Level::Info, summary, advice)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;

    /// The ages are in minutes.
    fn rejected(
        reason: &str,
        status: i64,
        count: i64,
        age: i64,
        hook_age: Option<i64>,
    ) -> Rejections {
        Rejections {
            source_id: Some("shop".to_owned()),
            tenant_id: None,
            reason: reason.to_owned(),
            status,
            quarantined: false,
            count,
            first_at: NOW - age * 60_000,
            last_at: NOW - age * 60_000,
            last_hook_at: hook_age.map(|age| NOW - age * 60_000),
            advice: String::new(),
            sample: None,
        }
    }

    #[test]
    fn only_probable_losses_need_action() {
        for (reason, status, count, age, hook_age, expected) in [
            ("no_match", 401, 137, 50, None, Level::Critical),
            ("no_match", 401, 1, 1, Some(2), Level::Warning),
            ("no_match", 401, 137, 1, Some(0), Level::Warning),
            ("no_match", 401, 137, 6, Some(0), Level::Info),
            ("no_match", 401, 1, 1, Some(0), Level::Info),
            ("missing_signature", 401, 5, 1, None, Level::Critical),
            ("missing_signature", 401, 5, 1, Some(60), Level::Warning),
            ("missing_signature", 401, 5, 6, Some(60), Level::Info),
            ("missing_signature", 401, 5, 1, Some(0), Level::Info),
            ("payload_too_large", 413, 1, 1, Some(0), Level::Warning),
            ("method_not_allowed", 405, 999, 0, None, Level::Info),
            ("unknown_source", 404, 999, 0, None, Level::Info),
            ("unknown_source", 404, 999, 0, Some(9), Level::Critical),
            ("unknown_source", 404, 999, 0, Some(2_000), Level::Info),
        ] {
            let all = [rejected(reason, status, count, age, hook_age)];
            assert_eq!(
                problems(&all, &Quarantine::default(), NOW)[0].level,
                expected,
                "{all:?}"
            );
        }
    }

    #[test]
    fn a_store_that_rejects_hooks_is_a_warning_only_while_it_does() {
        for (age, was_writable, expected) in [
            (0, false, Level::Warning),
            (1, false, Level::Info),
            (1, true, Level::Warning),
            (6, true, Level::Info),
        ] {
            let all = [rejected("store_unavailable", 503, 9, age, None)];
            let mut notes = NotesByNode::new();
            notes.entry(None).or_default().rejected_while_writable_at =
                was_writable.then_some(all[0].last_at);
            assert_eq!(by_store(&all, &notes, NOW).unwrap().level, expected);
            assert!(!is_unresolved(&all[0], NOW));
        }
    }

    #[test]
    fn the_affected_tenants_are_named() {
        for (tenants, expected) in [
            (&[Some("globex")][..], "1 request of tenant globex in"),
            (&[Some("a"), Some("b")], "2 requests of tenants a and b in"),
            (&[Some("globex"), None], "2 requests in"),
            (&[Some("default")], "1 request in"),
        ] {
            let all = Vec::from_iter(tenants.iter().map(|tenant| Rejections {
                tenant_id: tenant.map(str::to_owned),
                ..rejected("no_match", 401, 1, 0, None)
            }));
            let summary = &problems(&all, &Quarantine::default(), NOW)[0].summary;
            assert!(summary.contains(expected), "{summary}");
        }
    }

    #[test]
    fn many_sources_are_summarized() {
        let of_source = |index: usize| Rejections {
            source_id: Some(index.to_string()),
            ..rejected("no_match", 401, 2, 0, None)
        };
        let all: Vec<_> = (0..MAX_PROBLEMS + 501).map(of_source).collect();
        let found = problems(&all, &Quarantine::default(), NOW);
        assert_eq!(found.len(), MAX_PROBLEMS + 1);
        assert!(found[MAX_PROBLEMS].summary.starts_with("1,002 more"));
    }
}
