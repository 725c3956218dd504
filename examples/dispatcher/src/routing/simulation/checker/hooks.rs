//! The rules about a single hook.

use super::{Case, MAX_DELAY, RECOVERY, Violation, count_at};
use crate::routing::simulation::history::{
    Lane, Load, Receipt, Reroute, RerouteEnd, Span, Version,
};
use crate::routing::simulation::model::Sink;
use crate::routing::simulation::scenario::DESTINATIONS;

pub(super) fn check(case: &Case<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut require = |is_met: bool, rule, detail: &dyn std::fmt::Debug| {
        violations.extend((!is_met).then(|| case.violation(rule, format!("{detail:?}"))));
    };
    let accepted = case.accepted;
    let rule = "what is recorded as delivered was received";
    require(accepted.confirmed <= accepted.receipts.len(), rule, &"");
    require(case.is_accounted_for(), "no hook vanishes", &"");
    for receipt in &accepted.receipts {
        let rule = "a destination only gets what its route and filter allow";
        require(case.is_allowed(receipt), rule, receipt);
        let rule = "no hook of a tenant with its own sinks reaches another sink";
        require(!case.falls_back(receipt), rule, receipt);
        let rule = "no hook of a deleted tenant reaches its successor";
        require(!case.reaches_successor(receipt), rule, receipt);
        let rule = "a source delivers nothing while the tenant that it follows has no sinks";
        require(!case.should_wait(receipt), rule, receipt);
    }
    for reroute in &accepted.reroutes {
        let rule = "a delivery only leaves a sink that has left the active route";
        require(case.may_leave(reroute), rule, reroute);
        let rule = "routing ends a delivery only for its stated reason";
        require(case.has_reason(reroute), rule, reroute);
    }
    for destination in 0..DESTINATIONS {
        let is_owed = case.is_owed_to(destination);
        let rule = "a destination that stays on the route gets every hook";
        require(
            !is_owed || case.has_reached(destination),
            rule,
            &destination,
        );
        let rule = "routes on which all agree keep delivering";
        require(
            !is_owed || !case.is_late_at(destination),
            rule,
            &destination,
        );
        let rule = "no duplicate without a cause";
        require(!case.is_repeated_at(destination), rule, &destination);
    }
    violations
}

impl<'a> Case<'a> {
    pub(super) fn selects(&self, sinks: &[Sink], destination: u8) -> bool {
        let mut sinks = sinks.iter();
        sinks.any(|sink| sink.destination == destination && sink.takes(self.accepted.hook.kind))
    }

    fn has_reached(&self, destination: u8) -> bool {
        let mut receipts = self.accepted.receipts.iter();
        receipts.any(|receipt| receipt.destination == destination)
            || self.accepted.rejections.contains(&destination)
    }

    /// A hook without any trace must have been rejected by all filters of a route.
    fn is_accounted_for(&self) -> bool {
        let accepted = self.accepted;
        let is_recorded = |it: &Reroute| match it.end {
            RerouteEnd::Moved(_) => false,
            RerouteEnd::Filtered => it.has_ledger_entry,
            RerouteEnd::Dead(_) => true,
        };
        !accepted.receipts.is_empty()
            || !accepted.rejections.is_empty()
            || accepted.reroutes.iter().any(is_recorded)
            || self.all().any(|sinks| self.is_rejected_by(sinks))
    }

    fn is_rejected_by(&self, sinks: &[Sink]) -> bool {
        !sinks.is_empty() && !sinks.iter().any(|sink| sink.takes(self.accepted.hook.kind))
    }

    fn is_allowed(&self, receipt: &Receipt) -> bool {
        let selects = |sinks| self.selects(sinks, receipt.destination);
        let mut versions = self.versions.iter().filter(|it| it.span.from <= receipt.at);
        // A pending version only has a say about the hooks that it routes itself, and none about
        // the sinks that the admin API has set.
        let from_trials = self
            .accepted
            .reroutes
            .iter()
            .filter(|it| matches!(it.lane, Lane::Trial { .. }));
        let mut placements = self
            .placement
            .into_iter()
            .chain(from_trials.map(Reroute::placement));
        let is_chosen = placements.any(|placement| {
            let mut loads = self
                .loads_of(placement)
                .filter(|it| selects(self.sinks(&it.routes)));
            loads.any(|load| {
                load.is_embedder
                    || self.versions_in(placement.span).any(|version| {
                        let tenant = self.accepted.hook.tenant;
                        !(version.managed.contains(tenant)
                            && version.routes.own_sinks(tenant).is_some())
                            || self.is_decided_by(&load.file, version)
                    })
            })
        });
        let mut own = self.variants.iter().filter(|it| it.node == receipt.node);
        versions.any(|it| selects(self.sinks(&it.routes)))
            || is_chosen
            || self.may_be_diverted(receipt.destination)
                && own.any(|it| count_at(self.sinks(&it.routes), receipt.destination) > 0)
    }

    /// Whether a hook that was routed to its tenant's own sinks reached a destination that only
    /// routes without the tenant have for it.
    fn falls_back(&self, receipt: &Receipt) -> bool {
        let hook = self.accepted.hook;
        let Some(placement) = self.placement else {
            return false;
        };
        let active = self.versions_in(placement.span);
        let active = active.filter(|it| !self.is_new_to(it)).map(|it| &it.routes);
        let mut placing = active.chain(self.placing_loads().map(|it| &*it.routes));

        let versions = self.versions.iter().map(|it| &it.routes);
        let all = versions.chain(self.loads.iter().map(|it| &*it.routes));
        let shared = all.clone().filter_map(|it| it.sources.get(hook.source));
        let shared = Vec::from_iter(shared.flatten());
        let is_shared = |own: &Sink| shared.iter().any(|it| it.destination == own.destination);
        let mut with_tenant = all.filter(|it| it.tenants.contains_key(hook.tenant));
        let mut own = with_tenant.clone().flat_map(|it| self.sinks(it));

        placing.all(|it| it.own_sinks(hook.tenant).is_some())
            && !self.follows_tenant()
            && !with_tenant.any(|it| count_at(self.sinks(it), receipt.destination) > 0)
            && self.applies(&[
                (
                    own.any(is_shared),
                    "checks of privacy: the tenant uses a destination of its source",
                ),
                (
                    self.may_be_diverted(receipt.destination),
                    "checks of privacy: nodes differ in the sink's options",
                ),
            ])
    }

    fn should_wait(&self, receipt: &Receipt) -> bool {
        let mut versions = self.versions.iter().filter(|it| it.span.from <= receipt.at);
        self.follows_tenant()
            && versions.all(|it| it.routes.own_sinks(self.accepted.hook.tenant).is_none())
    }

    fn reaches_successor(&self, receipt: &Receipt) -> bool {
        self.deletions().any(|it| receipt.revision > it.revision)
    }

    fn may_leave(&self, reroute: &Reroute) -> bool {
        let Lane::Sink(id) = &reroute.lane else {
            return true;
        };
        let has_lane = |version: &Version| {
            let mut sinks = self.sinks(&version.routes).iter();
            sinks.any(|sink| version.ids[&(sink.name.clone(), sink.destination)] == *id)
        };
        self.is_deleted_by(reroute.span.until) || !self.versions_in(reroute.span).all(has_lane)
    }

    fn has_reason(&self, reroute: &Reroute) -> bool {
        let hook = self.accepted.hook;
        let mut versions = self.versions_in(reroute.span);
        let is_of_sink = matches!(reroute.lane, Lane::Sink(_));
        match &reroute.end {
            RerouteEnd::Moved(merged) => {
                let has_arrived = |id| {
                    let mut sinks = versions.clone().flat_map(|version| &version.ids);
                    sinks.any(|(&(_, at), known)| {
                        known == id && (self.has_reached(at) || self.may_be_diverted(at))
                    })
                };
                (reroute.has_ledger_entry || !is_of_sink) && merged.iter().all(has_arrived)
            }
            RerouteEnd::Filtered if reroute.lane == Lane::Unrouted => {
                let own = self.loads_of(reroute.placement()).map(|load| &*load.routes);
                let mut routes = versions.map(|version| &version.routes).chain(own);
                routes.any(|routes| self.is_rejected_by(self.sinks(routes)))
            }
            // `admission` checks that no node has the lane, and `is_owed_to` that no sink misses it.
            RerouteEnd::Filtered if !is_of_sink => reroute.has_ledger_entry,
            RerouteEnd::Filtered => {
                let mut sinks = versions.flat_map(|version| self.sinks(&version.routes));
                reroute.has_ledger_entry && sinks.any(|sink| !sink.takes(hook.kind))
            }
            RerouteEnd::Dead(code) => match &**code {
                "TenantRemoved" => {
                    let is_trial = matches!(reroute.lane, Lane::Trial { .. });
                    self.is_deleted_by(reroute.span.until)
                        || versions.any(|it| {
                            self.is_lost_in(it)
                                || is_trial && self.is_new_to(it)
                                || is_trial && self.has_no_own_sinks_left(it)
                                || !is_of_sink && self.may_be_vacant_in(it)
                        })
                }
                "UnknownTenant" => {
                    reroute.lane == Lane::Unrouted
                        && versions.any(|it| !it.routes.admits(hook.source, hook.tenant))
                }
                "NoRoute" => versions.any(|version| self.sinks(&version.routes).is_empty()),
                "RouteRemoved" => self.has_shrunk(),
                _ => false,
            },
        }
    }

    /// Whether some node had sinks of the tenant's own for the hook, and this version has none.
    fn has_no_own_sinks_left(&self, version: &Version) -> bool {
        let (tenant, mut loads) = (self.accepted.hook.tenant, self.loads.iter());
        version.routes.own_sinks(tenant).is_none()
            && loads.any(|load| load.routes.own_sinks(tenant).is_some())
    }

    /// Whether a sink can have been left without a successor.
    fn has_shrunk(&self) -> bool {
        let tenant = self.accepted.hook.tenant;
        self.versions.windows(2).any(|pair| {
            let (old, new) = (&pair[0].routes, &pair[1].routes);
            self.sinks(new).len() < self.sinks(old).len()
                || old.own_sinks(tenant).is_some() != new.own_sinks(tenant).is_some()
        })
    }

    /// The routes that decide about it in the course of its life.
    fn deciding_routes(&self) -> Vec<&'a [Sink]> {
        let is_new = self.is_on_new_route();
        // During a reload, a node may still route an enqueued hook without its new tenant.
        let may_decide = |version: &'a Version| {
            let mut loads = self.placing_loads();
            self.accepted.request.is_none()
                && !self.sinks(&version.routes).is_empty()
                && loads.any(|load| !self.is_decided_by(&load.file, version))
        };
        let versions = self.versions.iter();
        let versions = versions.filter(|it| !is_new || !self.is_new_to(it) || may_decide(it));
        let decides = |load: &&&Load| {
            is_new
                && self
                    .versions
                    .iter()
                    .any(|it| self.is_decided_by(&load.file, it))
        };
        // An embedder routes by its own routes alone.
        let embedders = self.placing_loads().filter(|load| load.is_embedder);
        let loads = self.loads.iter().filter(decides).copied().chain(embedders);
        let routes = versions
            .map(|it| &it.routes)
            .chain(loads.map(|it| &*it.routes));
        routes.map(|routes| self.sinks(routes)).collect()
    }

    fn is_owed_to(&self, destination: u8) -> bool {
        let routes = self.deciding_routes();
        // `has_reason` judges these.
        let has_no_route =
            |it: &Reroute| matches!(&it.end, RerouteEnd::Dead(code) if code != "RouteRemoved");
        routes.iter().all(|sinks| self.selects(sinks, destination))
            && !self.accepted.reroutes.iter().any(has_no_route)
            && self.applies(&[
                (
                    routes.iter().any(|sinks| count_at(sinks, destination) > 1),
                    "checks of loss: two sinks share the destination",
                ),
                (
                    self.may_be_diverted(destination),
                    "checks of loss: nodes differ in the sink's options",
                ),
                (
                    self.has_followed_source(destination),
                    "checks of loss: a new tenant's hook followed a sink of its source",
                ),
            ])
    }

    /// Whether a version that lacks the hook's tenant has dropped this destination, and moved it from there.
    fn has_followed_source(&self, destination: u8) -> bool {
        self.accepted.reroutes.iter().any(|reroute| {
            let mut sinks = self.versions.iter().flat_map(|version| &version.ids);
            sinks.any(|(&(_, at), id)| at == destination && reroute.lane == Lane::Sink(id.clone()))
                && self.versions_in(reroute.span).any(|it| {
                    self.is_new_to(it) && !self.selects(self.sinks(&it.routes), destination)
                })
        })
    }

    fn is_late_at(&self, destination: u8) -> bool {
        let (accepted, history) = (self.accepted, self.run.history);
        let mut receipts = accepted.receipts.iter();
        let Some(first) = receipts.find(|it| it.destination == destination) else {
            return false;
        };
        // Without an active route, the time counts from when a node routes it.
        let has_route = !self.is_new_to(&history.versions[accepted.version]);
        let since = self
            .placement
            .filter(|_| !has_route)
            .map_or(accepted.at, |it| it.span.until);
        let before = Span {
            from: since - RECOVERY,
            until: since + MAX_DELAY,
        };
        let is_agreed = || {
            let mut loads = history.loads.iter().filter(|it| {
                it.span.overlaps(Span {
                    from: since,
                    until: first.at,
                })
            });
            self.has_same_destinations()
                && loads.all(|it| count_at(self.sinks(&it.routes), destination) > 0)
        };
        first.at > before.until
            && self.applies(&[
                (
                    history.faults.iter().any(|it| it.span.overlaps(before)),
                    "checks of delay: after a fault",
                ),
                (accepted.is_replayed, "checks of delay: replayed"),
                (
                    history.hooks.len() >= 300,
                    "checks of delay: beside a burst",
                ),
                (
                    !is_agreed(),
                    "checks of delay: the versions have different destinations",
                ),
            ])
    }

    /// Whether all versions and nodes that have its source have the same destinations for it.
    fn has_same_destinations(&self) -> bool {
        let mut counts = self.all().filter(|sinks| !sinks.is_empty()).map(|sinks| {
            Vec::from_iter((0..DESTINATIONS).map(|destination| count_at(sinks, destination)))
        });
        let first = counts.next();
        counts.all(|other| Some(other) == first)
    }

    fn is_repeated_at(&self, destination: u8) -> bool {
        let (accepted, receipts) = (self.accepted, self.accepted.receipts.iter());
        let copies = receipts.filter(|it| it.destination == destination).count();
        let unconfirmed = accepted.receipts.len().saturating_sub(accepted.confirmed);
        let life = Span {
            from: accepted.at - RECOVERY,
            until: accepted.ended_at,
        };
        copies
            > 1 + if self.has_node_fault(life) {
                unconfirmed
            } else {
                0
            }
            && self.applies(&[
                (
                    self.all().any(|sinks| count_at(sinks, destination) > 1),
                    "checks of duplicates: two sinks share the destination",
                ),
                (
                    self.may_be_diverted(destination),
                    "checks of duplicates: nodes differ in the sink's options",
                ),
                (
                    !self.has_same_destinations(),
                    "checks of duplicates: the versions have different destinations",
                ),
            ])
    }
}
