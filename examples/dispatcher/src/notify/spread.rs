//! Finds the sinks, sources and tenants that a notified problem newly affects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::status::{Level, Problem};

/// A sink, source or tenant that has a problem of at least this level.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Affected {
    pub(super) level: Level,
    /// Such as `tenant acme`.
    pub(super) name: String,
}

/// A critical problem counts at both levels, so that a rise is new and a fall is not.
pub(super) fn affected_by(problem: &Problem) -> BTreeSet<Affected> {
    // The level of the topic itself covers the sink or source that it is about.
    let is_other = |name: &&String| problem.scope.as_ref() != Some(*name);
    let sinks = problem.sinks.iter().filter(is_other);
    let sources = problem.sources.iter().filter(is_other);

    let names = problem.tenants.iter().map(|it| format!("tenant {it}"));
    let names = names.chain(sinks.map(|it| format!("sink {it}")));
    let names = names.chain(sources.map(|it| format!("source {it}")));
    let levels = names.flat_map(|name| [(Level::Warning, name.clone()), (problem.level, name)]);
    levels
        .map(|(level, name)| Affected { level, name })
        .collect()
}

/// Since when each one has been affected without being reported, or the reverse.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<Affected, Duration>);

impl Changes {
    pub(super) fn record(
        &mut self,
        now: Duration,
        reported: &BTreeSet<Affected>,
        current: &BTreeSet<Affected>,
    ) {
        let timed = |it: &Affected| (it.clone(), self.0.get(it).copied().unwrap_or(now));
        self.0 = reported.symmetric_difference(current).map(timed).collect();
    }

    pub(super) fn has_lasted(&self, affected: &Affected, now: Duration, time: Duration) -> bool {
        self.0.get(affected).is_some_and(|at| now - *at >= time)
    }
}
