//! The problems of the status, without merging the sinks and sources of the file.

use std::collections::{BTreeMap, BTreeSet};

use super::assess::{Assessment, assess};
use super::problem::{Level, Problem, ProblemKind as Kind};
use super::snapshot::{Quarantine, Snapshot};
use super::{rejections, sink_problems};
use crate::ingest::Sources;
use crate::model::Rejections;

/// Omits the rejections that the store's failure caused, because that is a problem of its own.
pub(super) fn problems(
    snapshot: &Snapshot,
    separate_sinks: &BTreeSet<String>,
    is_file_source: impl Fn(&str) -> bool,
) -> Vec<Problem> {
    let Assessment { status, sinks } = assess(snapshot);
    let mut found = status.problems;
    found.retain(|problem| !is_derived_by_scope(problem));
    for problem in found
        .iter_mut()
        .filter(|it| it.kind == Kind::NotificationFailing)
    {
        problem.scope.clone_from(&problem.sink);
    }

    let total = sinks.len();
    found.extend(by_scope(
        sinks,
        |sink| separate_sinks.get(&sink.status.name).cloned(),
        |sinks| sink_problems::of_sinks(&sinks, total),
    ));

    if let Some(records) = &snapshot.records {
        found.extend(of_sources(&records.rejected, &is_file_source, status.at));
        found.extend(by_scope(
            records.quarantine.streaks.clone(),
            |(id, _)| is_file_source(id).then(|| id.clone()),
            |streaks| {
                rejections::only_quarantining(&streaks.into_iter().collect(), &records.rejected)
            },
        ));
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

/// Derives the problems of each scope from its own items.
fn by_scope<T, P: IntoIterator<Item = Problem>>(
    items: impl IntoIterator<Item = T>,
    scope_of: impl Fn(&T) -> Option<String>,
    derive: impl Fn(Vec<T>) -> P,
) -> Vec<Problem> {
    let mut scopes = BTreeMap::<_, Vec<T>>::new();
    for item in items {
        scopes.entry(scope_of(&item)).or_default().push(item);
    }
    let mut found = Vec::new();
    for (scope, items) in scopes {
        found.extend(derive(items).into_iter().map(|problem| Problem {
            scope: scope.clone(),
            ..problem
        }));
    }
    found
}

/// The id of an API-managed source is `TENANT.NAME`.
pub(super) fn is_file_source(id: &str, sources: &Sources) -> bool {
    sources.find(None, id).is_ok_and(|found| {
        let prefix = id.split_once('.').map(|(prefix, _)| prefix);
        prefix.is_none() || prefix != found.source.tenant()
    })
}

fn of_sources(all: &[Rejections], is_of_file: impl Fn(&str) -> bool, now: i64) -> Vec<Problem> {
    let mut found = by_scope(
        all.iter().filter(|it| !it.quarantined).cloned(),
        |rejected| rejected.source_id.clone().filter(|id| is_of_file(id)),
        |rejected| rejections::problems(&rejected, &Quarantine::default(), now),
    );
    found.retain(|problem| problem.kind == Kind::Rejections);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_scoped_by_file_source_and_omit_those_of_the_store() {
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
        let found = of_sources(&all, |id| !id.contains('.'), 0);
        let scopes = Vec::from_iter(found.iter().map(|it| it.scope.as_deref()));
        assert_eq!(scopes, [None, Some("github"), Some("stripe")]);
    }
}
