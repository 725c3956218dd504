//! The rules that every run must keep. They share no decision with the product.
//!
//! `versions` checks the routes that the store held against the files and the admin API. `hooks`
//! and `order` then check what became of each hook against those routes.

mod hooks;
mod order;
mod versions;

use std::fmt;
use std::sync::Arc;

use super::history::{Accepted, History, Load, Span, Version};
use super::model::{File, Routes, Sink, Time};
use super::scenario::Scenario;

/// How far a node that reaches the database may lag behind it.
const LAG: Time = 2_500;

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: &'static str,
    pub(super) hooks: Vec<i64>,
    text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: hooks {:?}: {}", self.rule, self.hooks, self.text)
    }
}

pub(super) fn check(scenario: &Scenario, history: &History) -> Vec<Violation> {
    let files = match versions::check(scenario, history) {
        Ok(files) => files,
        Err(violation) => return vec![violation],
    };
    let stuck = history.stuck.iter().map(|stuck| Violation {
        rule: "nothing stays pending",
        hooks: Vec::from_iter(stuck.hook),
        text: stuck.text.clone(),
    });
    let mut violations = Vec::from_iter(stuck);
    let run = Run {
        scenario,
        history,
        files,
    };
    let cases = history.hooks.iter();
    let cases = Vec::from_iter(cases.map(|(number, accepted)| Case::new(&run, *number, accepted)));
    violations.extend(cases.iter().flat_map(hooks::check));
    violations.extend(order::check(&cases));
    violations
}

struct Run<'a> {
    scenario: &'a Scenario,
    history: &'a History,
    /// The file of each version.
    files: Vec<Arc<File>>,
}

/// A hook with the routes that existed during its life.
struct Case<'a> {
    run: &'a Run<'a>,
    number: i64,
    accepted: &'a Accepted,
    versions: Vec<&'a Version>,
    loads: Vec<&'a Load>,
    /// Those of the loads that differ from one of the versions only in options.
    variants: Vec<&'a Load>,
}

impl<'a> Case<'a> {
    fn new(run: &'a Run<'a>, number: i64, accepted: &'a Accepted) -> Self {
        let history = run.history;
        let life = Span {
            from: accepted.at - LAG,
            until: accepted.ended_at,
        };
        let versions = history.versions.iter().zip(&run.files);
        let versions = versions.skip(accepted.version);
        let (versions, files): (Vec<_>, Vec<_>) = versions
            .take_while(|(it, _)| it.span.from <= life.until)
            .unzip();
        let loads = Vec::from_iter(history.loads.iter().filter(|it| it.span.overlaps(life)));
        let sinks = |routes: &'a Routes| sinks_in(routes, accepted);
        let is_variant = |load: &&'a Load| {
            versions.iter().zip(&files).any(|(version, file)| {
                load.file.sinks != file.sinks
                    && sinks(&version.routes) != sinks(&load.routes)
                    && agrees(load, version, file)
            })
        };
        Self {
            run,
            number,
            accepted,
            variants: loads.iter().copied().filter(is_variant).collect(),
            versions,
            loads,
        }
    }

    fn sinks(&self, routes: &'a Routes) -> &'a [Sink] {
        sinks_in(routes, self.accepted)
    }

    fn accepting_load(&self) -> Option<&'a Load> {
        Some(&self.run.history.loads[self.accepted.load?])
    }

    /// The hook's route in each version.
    fn active(&self) -> impl Iterator<Item = &'a [Sink]> + Clone {
        self.versions.iter().map(|it| self.sinks(&it.routes))
    }

    /// The hook's route in each version and on each node.
    fn all(&self) -> impl Iterator<Item = &'a [Sink]> + Clone {
        let loads = self.loads.iter().map(|it| self.sinks(&it.routes));
        self.active().chain(loads)
    }

    /// Whether its tenant was deleted after it was accepted, and before this time.
    fn is_deleted_by(&self, time: Time) -> bool {
        self.run.history.deletions.iter().any(|it| {
            it.tenant == self.accepted.hook.tenant && self.number <= it.last_hook && it.at <= time
        })
    }

    /// Whether a node with other options may have sent what was meant for one destination to another.
    fn may_be_diverted(&self, destination: u8) -> bool {
        let stored = self.active().flatten();
        self.variants.iter().any(|load| {
            self.sinks(&load.routes).iter().any(|own| {
                stored.clone().any(|stored| {
                    own.name == stored.name
                        && (own.destination == destination) != (stored.destination == destination)
                })
            })
        })
    }

    fn violation(&self, rule: &'static str, text: String) -> Violation {
        let hooks = vec![self.number];
        Violation { rule, hooks, text }
    }
}

/// An embedder has no say about the tenants of the admin API.
fn agrees(load: &Load, version: &Version, file: &File) -> bool {
    let mut own = File::clone(&load.file);
    own.tenants
        .retain(|tenant, _| !(load.is_embedder && version.managed.contains(*tenant)));
    own.agrees_with(file)
}

fn sinks_in<'a>(routes: &'a Routes, accepted: &Accepted) -> &'a [Sink] {
    routes.sinks(accepted.hook.source, accepted.hook.tenant)
}

fn count_at(sinks: &[Sink], destination: u8) -> usize {
    let sinks = sinks.iter();
    sinks.filter(|sink| sink.destination == destination).count()
}
