//! The rules that every run must keep. They share no decision with the product.
//!
//! `versions` checks the routes that the store held against the files and the admin API. `hooks`
//! and `order` then check what became of each hook against those routes, and `admission` when a node
//! may decide about a hook that has no active sinks. `secrets` checks which requests were accepted.

mod admission;
mod hooks;
mod order;
mod secrets;
mod versions;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use super::history::{
    Accepted, Deletion, History, Lane, Load, NodeId, Reroute, RerouteEnd, Skips, Span, Version,
};
use super::model::{DEFAULT_TENANT, File, Order, Routes, Sink, Time, followed_tenant};
use super::scenario::Scenario;

/// How long a delivery may take while nothing fails.
const MAX_DELAY: Time = 8_000;
/// How long backoffs, circuit breakers and leases may outlast a fault.
const RECOVERY: Time = 60_000;

#[derive(Default)]
pub(super) struct Verdict {
    pub(super) violations: Vec<Violation>,
    /// The checks that did not apply.
    pub(super) skips: Skips,
}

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

pub(super) fn check(scenario: &Scenario, history: &History) -> Verdict {
    let files = match versions::check(scenario, history) {
        Ok(files) => files,
        Err(violation) => {
            return Verdict {
                violations: vec![violation],
                ..Verdict::default()
            };
        }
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
        skips: RefCell::default(),
    };
    let cases = history.hooks.iter();
    let cases = Vec::from_iter(cases.map(|(number, accepted)| Case::new(&run, *number, accepted)));
    violations.extend(cases.iter().flat_map(secrets::check));
    violations.extend(secrets::check_rejections(history));
    violations.extend(cases.iter().flat_map(hooks::check));
    violations.extend(cases.iter().flat_map(admission::check));
    violations.extend(order::check(&cases));
    let skips = run.skips.take();
    Verdict { violations, skips }
}

struct Run<'a> {
    scenario: &'a Scenario,
    history: &'a History,
    /// The file of each version.
    files: Vec<Arc<File>>,
    skips: RefCell<Skips>,
}

/// A hook with the routes that existed during its life.
struct Case<'a> {
    run: &'a Run<'a>,
    number: i64,
    accepted: &'a Accepted,
    /// The node that first chose its sinks, and when. Absent if none ever did.
    placement: Option<Placement>,
    /// The load by which a request chose them, if that is known.
    placing_load: Option<usize>,
    /// From the one that the store had at the placement.
    versions: Vec<&'a Version>,
    loads: Vec<&'a Load>,
    /// Those of the loads that differ from one of the versions only in options.
    variants: Vec<&'a Load>,
}

#[derive(Clone, Copy)]
struct Placement {
    node: NodeId,
    span: Span,
}

impl Reroute {
    fn placement(&self) -> Placement {
        Placement {
            node: self.node,
            span: self.span,
        }
    }
}

impl<'a> Case<'a> {
    fn new(run: &'a Run<'a>, number: i64, accepted: &'a Accepted) -> Self {
        let history = run.history;
        let is_routing =
            |it: &&Reroute| it.lane == Lane::Unrouted && !matches!(it.end, RerouteEnd::Dead(_));
        // A received hook is stored unrouted too, if its node cannot load its route.
        let routing = accepted.reroutes.iter().find(is_routing);
        let request = accepted.request.filter(|_| routing.is_none());
        let placement = match request {
            Some(request) => Some(Placement {
                node: request.node,
                span: Span {
                    from: request.arrived_at,
                    until: accepted.at,
                },
            }),
            None => routing.map(Reroute::placement),
        };
        let life = Span {
            from: placement.map_or(accepted.at, |it| it.span.from),
            until: accepted.ended_at,
        };
        let versions = history.versions.iter().zip(&run.files);
        let versions = versions
            .skip(accepted.version)
            .skip_while(|(it, _)| it.span.until < life.from);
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
            placement,
            placing_load: request.and_then(|request| request.load),
            variants: loads.iter().copied().filter(is_variant).collect(),
            versions,
            loads,
        }
    }

    fn sinks(&self, routes: &'a Routes) -> &'a [Sink] {
        sinks_in(routes, self.accepted)
    }

    /// Counts the first of these reasons that keeps a check from applying. Returns whether none does.
    fn applies(&self, exceptions: &[(bool, &'static str)]) -> bool {
        let exception = exceptions.iter().find(|(is_met, _)| *is_met);
        exception
            .inspect(|(_, reason)| self.run.skips.borrow_mut().add(reason))
            .is_none()
    }

    fn versions_in(&self, span: Span) -> impl Iterator<Item = &'a Version> + Clone {
        let versions = self.run.history.versions.iter();
        versions.filter(move |version| version.span.overlaps(span))
    }

    fn loads_of(
        &self,
        Placement { node, span }: Placement,
    ) -> impl Iterator<Item = &'a Load> + Clone {
        let loads = self.run.history.loads.iter();
        loads.filter(move |load| load.node == node && load.span.overlaps(span))
    }

    /// The loads of the node that first chose its sinks.
    fn placing_loads(&self) -> impl Iterator<Item = &'a Load> + Clone {
        let known = self.placing_load.map(|it| &self.run.history.loads[it]);
        let placement = self.placement.filter(|_| known.is_none());
        let possible = placement.into_iter().flat_map(|it| self.loads_of(it));
        possible.chain(known)
    }

    /// Whether this version lacks the hook's source or tenant. A tenant that it has removed together
    /// with its own sinks counts as lacking even at a source that admits any.
    fn is_new_to(&self, version: &Version) -> bool {
        let hook = self.accepted.hook;
        !version.routes.admits(hook.source, hook.tenant) || self.is_lost_in(version)
    }

    fn follows_tenant(&self) -> bool {
        followed_tenant(self.accepted.hook.source).is_some()
    }

    fn is_lost_in(&self, version: &Version) -> bool {
        let tenant = self.accepted.hook.tenant;
        let earlier = self.run.history.versions.iter();
        let mut earlier = earlier.take_while(|it| it.epoch < version.epoch);
        tenant != DEFAULT_TENANT
            && !(self.follows_tenant() && version.routes.admits(self.accepted.hook.source, tenant))
            && !version.routes.tenants.contains_key(tenant)
            && earlier.any(|it| it.routes.own_sinks(tenant).is_some())
    }

    /// Whether a node with this file decides alone about the hook while this version is active.
    fn is_decided_by(&self, file: &File, version: &Version) -> bool {
        let hook = self.accepted.hook;
        file.sources.contains_key(hook.source)
            && (!version.routes.sources.contains_key(hook.source)
                || self.is_lost_in(version) && file.tenants.contains_key(hook.tenant)
                || self.is_new_to(version) && file.overrides(hook.tenant))
    }

    /// Whether a node placed it by a route that was not active.
    fn is_on_new_route(&self) -> bool {
        let mut versions = self
            .placement
            .into_iter()
            .flat_map(|it| self.versions_in(it.span));
        versions.any(|version| {
            self.placing_loads()
                .any(|load| self.is_decided_by(&load.file, version))
        })
    }

    fn has_node_fault(&self, span: Span) -> bool {
        let mut faults = self.run.history.faults.iter();
        faults.any(|it| it.destination.is_none() && it.span.overlaps(span))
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

    /// The deletions of its tenant after it arrived. A request belongs to the tenant that admitted
    /// it, even if it is stored only after the deletion.
    fn deletions(&self) -> impl Iterator<Item = &Deletion> {
        self.run.history.deletions.iter().filter(|it| {
            it.tenant == self.accepted.hook.tenant
                && (self.number <= it.last_hook || self.arrived_at() < it.at)
        })
    }

    /// The deletions of tenants with the name of the hook's tenant.
    fn deletions_before(&self, time: Time) -> impl Iterator<Item = &Deletion> {
        let deletions = self.run.history.deletions.iter();
        deletions.filter(move |it| it.tenant == self.accepted.hook.tenant && it.at < time)
    }

    /// Whether this version lacks the hook's tenant, and the name was deleted earlier.
    fn may_be_vacant_in(&self, version: &Version) -> bool {
        !version
            .routes
            .tenants
            .contains_key(self.accepted.hook.tenant)
            && self.deletions_before(version.span.until).next().is_some()
    }

    fn is_deleted_by(&self, time: Time) -> bool {
        self.deletions().any(|it| it.at <= time)
    }

    fn arrived_at(&self) -> Time {
        let request = self.accepted.request;
        request.map_or(self.accepted.at, |it| it.arrived_at)
    }

    /// Whether a node with other options may have sent what was meant for one destination to another.
    /// At a sink that keeps order, only an embedder does that.
    fn may_be_diverted(&self, destination: u8) -> bool {
        let stored = self.active().flatten();
        self.variants.iter().any(|load| {
            self.sinks(&load.routes).iter().any(|own| {
                stored.clone().any(|stored| {
                    own.name == stored.name
                        && (stored.order == Order::None || load.is_embedder)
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
