//! The problems of the status, without merging those of different sinks or sources.

use std::collections::BTreeMap;

use super::assess::{Assessment, assess};
use super::problem::{Level, Problem, ProblemKind as Kind};
use super::snapshot::{Quarantine, Snapshot};
use super::{SinkHealth, rejections, sink_problems};
use crate::model::Rejections;

/// Omits the rejections that the store's failure caused, because that is a problem of its own.
pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let Assessment { status, sinks } = assess(snapshot);
    let mut found = status.problems;
    found.retain(|problem| !is_derived_by_scope(problem));
    for problem in found
        .iter_mut()
        .filter(|it| it.kind == Kind::NotificationFailing)
    {
        problem.scope.clone_from(&problem.sink);
    }

    for sink in &sinks {
        let problems = sink_problems::of_sinks(std::slice::from_ref(sink), None);
        let problems = problems.into_iter().filter(|it| it.level >= Level::Warning);
        found.extend(in_scope(problems, Some(&sink.status.name)));
    }
    sink_problems::heed_shortage(&mut found);

    // An incident stays open while its sink is paused, even if only through its tenant or the nodes.
    let paused = sinks.iter().map(|sink| &sink.status);
    let paused = paused.filter(|it| it.state == SinkHealth::Paused && it.kind.is_some());
    found.push(
        Problem::new(Kind::SinkPaused, Level::Info, "", "").with_sinks(paused.map(|it| &it.name)),
    );

    if let Some(records) = &snapshot.records {
        found.extend(of_sources(&records.rejected, status.at));
        let not_found = records
            .not_found
            .iter()
            .map(|(cause, group)| cause.describe(group, status.at));
        found.extend(not_found.filter(is_derived_by_scope));
        for (id, count) in &records.quarantine.streaks {
            let problem =
                rejections::only_quarantining(&[(id.clone(), *count)].into(), &records.rejected);
            found.extend(in_scope(problem, Some(id)));
        }
    }
    found
}

fn is_derived_by_scope(problem: &Problem) -> bool {
    match problem.kind {
        Kind::Quarantine => problem.level == Level::Critical,
        Kind::Rejections
        | Kind::SinkDown
        | Kind::NodeFailing
        | Kind::TenantsFailing
        | Kind::BlockedKeys
        | Kind::SinkFailing
        | Kind::SinkThrottled
        | Kind::SinkPaused
        | Kind::SinkLagging
        | Kind::SinkLimited => true,
        _ => false,
    }
}

fn in_scope(
    problems: impl IntoIterator<Item = Problem>,
    scope: Option<&String>,
) -> impl Iterator<Item = Problem> {
    problems.into_iter().map(move |problem| Problem {
        scope: scope.cloned(),
        ..problem
    })
}

fn of_sources(all: &[Rejections], now: i64) -> Vec<Problem> {
    let mut by_source = BTreeMap::<_, Vec<_>>::new();
    for rejected in all.iter().filter(|it| !it.quarantined) {
        let group = by_source.entry(rejected.source_id.as_ref()).or_default();
        group.push(rejected.clone());
    }

    let mut found = Vec::new();
    for (source, rejected) in by_source {
        let problems = rejections::problems(&rejected, &Quarantine::default(), now);
        found.extend(in_scope(problems, source));
    }
    found.retain(|problem| problem.kind == Kind::Rejections);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_scoped_by_source_and_omit_those_of_the_store() {
        let all = [
            ("acme.shop", "no_match"),
            ("github", "no_match"),
            ("slack", "store_unavailable"),
            ("stripe", "no_match"),
        ];
        let all = all.map(|(source, reason)| Rejections {
            source_id: Some(source.to_owned()),
            tenant_id: None,
            reason: reason.to_owned(),
            status: 401,
            quarantined: false,
            count: 9,
            first_at: 0,
            last_at: 0,
            last_hook_at: None,
            advice: String::new(),
            sample: None,
        });
        let found = of_sources(&all, 0);
        let scopes = Vec::from_iter(found.iter().map(|it| it.scope.as_deref()));
        assert_eq!(scopes, ["acme.shop", "github", "stripe"].map(Some));
    }
}
