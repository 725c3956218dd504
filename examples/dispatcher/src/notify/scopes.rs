//! Decides which customers' sinks and sources have an incident of their own. The others share one per
//! topic, so that a broad outage sends few messages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use super::notice::{Notice, Topic};
use super::roles::{Name, Role};
use crate::status::text::counted;
use crate::status::{Level, Problem, ProblemKind as Kind};

/// Of sinks, and likewise of sources.
const MAX_OWN_INCIDENTS: usize = 3;

/// Removes the scope of the problems that share an incident, and combines them. `open` has the stored
/// notices, and `is_timed` tells whether a topic is already waiting for `after`.
pub(super) fn assign(
    problems: &[Problem],
    open: &[&Notice],
    level: Level,
    role_of: &dyn Fn(Name<'_>) -> Role,
    is_timed: impl Fn(&Topic) -> bool,
) -> Vec<Problem> {
    let is_limited = |name: &Name<'_>| matches!(role_of(*name), Role::Customer | Role::Deleted);
    let topics = BTreeSet::from_iter(open.iter().map(|it| it.subject.topic()));
    let failures = open.iter().filter(|it| it.subject.is_failure());
    let shared = Vec::from_iter(failures.clone().filter(|it| it.subject.scope.is_none()));
    let owners = failures.filter_map(|it| it.subject.owner());
    let mut owners = BTreeSet::from_iter(owners.filter(is_limited));

    let mut problems = Vec::from_iter(problems.iter().filter(|it| it.level >= Level::Warning));
    problems.sort_by_cached_key(|it| (!is_timed(&it.topic()), Reverse(it.level)));

    let (mut found, mut others) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for problem in problems {
        let owner = problem.owner().filter(is_limited);
        let Some(owner) = owner.filter(|_| !topics.contains(&problem.topic())) else {
            found.push(problem.clone());
            continue;
        };

        let alike = owners
            .iter()
            .filter(|it| discriminant(*it) == discriminant(&owner));
        let has_room =
            owners.contains(&owner) || problem.level >= level && alike.count() < MAX_OWN_INCIDENTS;
        if has_room && problem.is_failure() && !shared.iter().any(|it| it.covers(problem)) {
            owners.insert(owner);
            found.push(problem.clone());
        } else {
            others
                .entry((problem.kind, problem.level))
                .or_default()
                .push(problem);
        }
    }

    for mut all in others.into_values() {
        // The first member supplies the text, which should be about a newly affected one.
        all.sort_by_cached_key(|problem| open.iter().any(|it| it.has_reported(problem)));
        found.push(Problem {
            scope: None,
            ..combine(&all)
        });
    }
    found
}

/// The first of these problems of one kind, with the names and counts of all.
pub(super) fn combine(all: &[&Problem]) -> Problem {
    let mut whole = all[0].clone();
    for other in &all[1..] {
        whole.include(other);
        whole.count += other.count;
    }

    let noun = match whole.kind {
        Kind::Rejections | Kind::Quarantine => "source",
        _ => "sink",
    };
    let members = match BTreeSet::from_iter(all.iter().map(|it| &it.scope)).len() {
        1 => return whole,
        count => counted(count as i64, noun),
    };

    // Others may have an incident of their own.
    whole.summary = format!("At least {members} are affected. {}", whole.summary);
    (whole.sink, whole.source_id, whole.tenant_id) = (None, None, None);
    whole
}
