//! What keeps an incident open besides its own problem, and why it ends if not by a recovery.

use std::collections::BTreeSet;

use super::notice::Notice;
use super::roles::{Name, Role, names_in};
use super::spread::Affected;
use crate::status::text::names;
use crate::status::{Level, Problem, ProblemKind as Kind};

/// The sinks and tenants that are paused, so that nothing shows whether they have recovered.
pub(super) fn paused(problems: &[Problem]) -> BTreeSet<String> {
    let paused = problems.iter().flat_map(|problem| {
        names_in(problem).filter(|name| {
            matches!(
                (problem.kind, name),
                (Kind::SinkPaused | Kind::DeliveryPaused, Name::Sink(_))
                    | (Kind::TenantPaused, Name::Tenant(_))
            )
        })
    });
    paused.map(|name| name.to_string()).collect()
}

/// The tenants whose hooks wait at a paused sink that this incident has reported. If the incident's
/// own sink is deleted, any paused sink may have taken over its backlog.
fn held_tenants(notice: &Notice, problems: &[Problem], is_deleted: bool) -> BTreeSet<String> {
    let is_reported = |sink: Name<'_>| {
        let (level, name) = (Level::Warning, sink.to_string());
        (notice.reported.as_ref()).is_some_and(|it| it.contains(&Affected { level, name }))
    };
    let paused = problems.iter().filter(|it| it.kind == Kind::SinkPaused);
    let paused = paused.filter(|it| is_deleted || it.owner().is_some_and(is_reported));
    let tenants = paused.flat_map(|it| &it.tenants);
    tenants.map(|it| Name::Tenant(it).to_string()).collect()
}

/// The part of an incident that has not recovered.
#[derive(Default)]
pub(super) struct Remainder {
    /// The reported names that still fail, at any level, or are paused.
    pub(super) affected: BTreeSet<Affected>,
    pub(super) keeps_open: bool,
}

impl Remainder {
    /// `problems` are those of the single sinks and sources.
    pub(super) fn of(
        notice: &Notice,
        problems: &[Problem],
        paused: &BTreeSet<String>,
        role_of: &dyn Fn(Name<'_>) -> Role,
    ) -> Self {
        let (subject, owner) = (&notice.subject, notice.subject.owner());
        if !subject.is_failure() {
            return Self::default();
        }

        let failing = problems.iter().filter(|it| match owner {
            _ if it.level < Level::Warning => false,
            Some(_) => it.topic() == subject.topic(),
            None => it.topic().kind == subject.topic().kind && notice.covers(it),
        });
        let failing = BTreeSet::from_iter(failing.flat_map(names_in).map(|it| it.to_string()));
        let role = owner.map(role_of);
        let held = held_tenants(notice, problems, role == Some(Role::Deleted));
        let is_paused = |name: &String| {
            subject.is_of_delivery() && (paused.contains(name) || held.contains(name))
        };
        let is_sink_paused = owner.is_some_and(|it| is_paused(&it.to_string()));

        let reported = notice.reported.iter().flatten();
        let affected = reported.filter(|it| {
            is_sink_paused
                || is_paused(&it.name)
                || it.level == Level::Warning && failing.contains(&it.name)
        });
        let affected = BTreeSet::from_iter(affected.cloned());

        // One tenant must not hide that a destination which it shares has recovered.
        let is_whole = matches!(subject.kind, Kind::SinkDown | Kind::SinkFailing)
            && role == Some(Role::Shared);
        let mut tenants = subject
            .tenants
            .iter()
            .map(|it| Name::Tenant(it).to_string());
        let remains = !affected.is_empty() && (!is_whole || tenants.all(|it| is_paused(&it)));
        Self {
            affected,
            keeps_open: is_sink_paused || remains,
        }
    }
}

/// A sentence for the resolution, unless a recovery is the only explanation.
pub(super) fn explain(
    subject: &Problem,
    problems: &[Problem],
    role_of: &dyn Fn(Name<'_>) -> Role,
) -> Option<String> {
    let deleted = Vec::from_iter(names_in(subject).filter(|it| role_of(*it) == Role::Deleted));
    if subject.is_failure() && !deleted.is_empty() {
        return Some(format!(
            " No longer configured: {}.",
            names(&deleted, deleted.len())
        ));
    }

    let dead = problems.iter().find(|it| it.kind == Kind::DeadLetters)?;
    let is_affected =
        !dead.sinks.is_disjoint(&subject.sinks) && !dead.tenants.is_disjoint(&subject.tenants);
    let text =
        " No hook is failing now, but dead letters remain: replay them once the destination works.";
    (subject.is_of_delivery() && is_affected).then(|| text.to_owned())
}
