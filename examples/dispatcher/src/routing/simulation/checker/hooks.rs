//! The rules about a single hook.

use super::{Case, LAG, Violation, count_at};
use crate::routing::simulation::history::{
    Lane, Load, Receipt, Reroute, RerouteEnd, Span, Version,
};
use crate::routing::simulation::model::{Routes, Sink, Time};
use crate::routing::simulation::scenario::DESTINATIONS;

/// How long a delivery may take while nothing fails.
const MAX_DELAY: Time = 8_000;
/// How long backoffs, circuit breakers and leases may outlast a fault.
const RECOVERY: Time = 60_000;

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
        let rule = "no hook of a deleted tenant reaches its successor";
        require(!case.reaches_successor(receipt), rule, receipt);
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
    fn selects(&self, sinks: &[Sink], destination: u8) -> bool {
        let mut sinks = sinks.iter();
        sinks.any(|sink| sink.destination == destination && sink.takes(self.accepted.hook.kind))
    }

    fn has_reached(&self, destination: u8) -> bool {
        let mut receipts = self.accepted.receipts.iter();
        receipts.any(|receipt| receipt.destination == destination)
            || self.accepted.rejections.contains(&destination)
    }

    /// The versions that a node may have acted on at this time.
    fn versions_at(&self, time: Time) -> impl Iterator<Item = &'a Version> + Clone {
        let mut span = Span {
            from: time - LAG,
            until: time,
        };
        // A decision is stored when the database is back.
        for fault in self.run.history.faults.iter().rev() {
            if fault.destination.is_none() && fault.span.overlaps(span) {
                span.from = span.from.min(fault.span.from - LAG);
            }
        }
        let versions = self.versions.iter().copied();
        versions.filter(move |version| version.span.overlaps(span))
    }

    /// A hook without any trace must have been rejected by all filters of a route.
    fn is_accounted_for(&self) -> bool {
        let accepted = self.accepted;
        let is_recorded = |it: &Reroute| match it.end {
            RerouteEnd::Moved(_) => false,
            RerouteEnd::Filtered => it.has_ledger_entry,
            RerouteEnd::Dead(_) => true,
        };
        let rejects = |sinks: &[Sink]| {
            !sinks.is_empty() && !sinks.iter().any(|sink| sink.takes(accepted.hook.kind))
        };
        !accepted.receipts.is_empty()
            || !accepted.rejections.is_empty()
            || accepted.reroutes.iter().any(is_recorded)
            || self.all().any(rejects)
    }

    fn is_allowed(&self, receipt: &Receipt) -> bool {
        let selects = |sinks| self.selects(sinks, receipt.destination);
        let mut versions = self.versions.iter().filter(|it| it.span.from <= receipt.at);
        // A pending version only has a say about the hooks that it routes itself.
        let routed = |load: &&&Load| match self.accepting_load() {
            Some(accepting) => std::ptr::eq(accepting, **load),
            None => true,
        };
        let mut own = self.variants.iter().filter(|it| it.node == receipt.node);
        versions.any(|it| selects(self.sinks(&it.routes)))
            || (self.loads.iter().filter(routed)).any(|it| selects(self.sinks(&it.routes)))
            || self.may_be_diverted(receipt.destination)
                && own.any(|it| count_at(self.sinks(&it.routes), receipt.destination) > 0)
    }

    fn reaches_successor(&self, receipt: &Receipt) -> bool {
        self.run.history.deletions.iter().any(|it| {
            it.tenant == self.accepted.hook.tenant
                && self.number <= it.last_hook
                && receipt.revision > it.revision
        })
    }

    fn may_leave(&self, reroute: &Reroute) -> bool {
        let Lane::Sink(id) = &reroute.lane else {
            return true;
        };
        let has_lane = |version: &Version| {
            let mut sinks = self.sinks(&version.routes).iter();
            sinks.any(|sink| version.ids[&(sink.name.clone(), sink.destination)] == *id)
        };
        self.is_deleted_by(reroute.at) || !self.versions_at(reroute.at).all(has_lane)
    }

    fn has_reason(&self, reroute: &Reroute) -> bool {
        let hook = self.accepted.hook;
        let mut versions = self.versions_at(reroute.at);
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
            RerouteEnd::Filtered if !is_of_sink => true,
            RerouteEnd::Filtered => {
                let mut sinks = versions.flat_map(|version| self.sinks(&version.routes));
                reroute.has_ledger_entry && sinks.any(|sink| !sink.takes(hook.kind))
            }
            RerouteEnd::Dead(code) => match &**code {
                "TenantRemoved" => self.is_deleted_by(reroute.at) || self.has_lost_tenant(reroute),
                "NoRoute" => {
                    versions.any(|version| self.sinks(&version.routes).is_empty())
                        && (is_of_sink || self.has_waited(reroute))
                }
                "RouteRemoved" => self.has_shrunk(),
                _ => false,
            },
        }
    }

    fn has_lost_tenant(&self, reroute: &Reroute) -> bool {
        let hook = self.accepted.hook;
        let earlier = self.run.history.versions.iter();
        let mut earlier = earlier.take_while(|version| version.span.from <= reroute.at);
        let had_sinks = earlier.any(|version| version.routes.own_sinks(hook.tenant).is_some());
        self.versions_at(reroute.at).any(|Version { routes, .. }| {
            let is_refused =
                reroute.lane == Lane::Trial && !routes.admits(hook.source, hook.tenant);
            is_refused || had_sinks && !routes.tenants.contains_key(hook.tenant)
        })
    }

    /// Whether a hook without an active route has had its time, and no node still has its route.
    fn has_waited(&self, reroute: &Reroute) -> bool {
        let (from, until) = (self.accepted.at, reroute.at);
        let waited = Span { from, until };
        if reroute.lane == Lane::Unrouted && until - from < self.run.scenario.patience {
            return false;
        }
        let mut faults = self.run.history.faults.iter();
        let may_be_absent = faults.any(|it| it.destination.is_none() && it.span.from <= until);
        let load = self.accepting_load().filter(|load| !load.is_embedder);
        may_be_absent || load.is_none_or(|load| !load.span.contains(waited))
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

    fn is_owed_to(&self, destination: u8) -> bool {
        let accepted = self.accepted;
        let is_lost =
            |it: &Reroute| matches!(&it.end, RerouteEnd::Dead(code) if code == "TenantRemoved");
        let is_admitted =
            |it: &&Version| it.routes.admits(accepted.hook.source, accepted.hook.tenant);
        // These nodes route by their own routes alone.
        let mut independent = self
            .loads
            .iter()
            .filter(|load| match self.accepting_load() {
                Some(own) => {
                    std::ptr::eq(own, **load)
                        && (own.is_embedder || !self.versions.iter().all(is_admitted))
                }
                None => load.is_embedder,
            });
        let twins = |sinks| count_at(sinks, destination);
        let twins = self.active().map(twins);
        self.active().all(|sinks| self.selects(sinks, destination))
            && independent.all(|load| self.selects(self.sinks(&load.routes), destination))
            && twins.max() == Some(1)
            && !accepted.reroutes.iter().any(is_lost)
            && !self.is_only_routed_by_canary()
            && !self.may_be_diverted(destination)
    }

    /// The active version has no route for the enqueued hooks of a tenant that it removed with its
    /// own sinks. A node that has the tenant again delivers them.
    fn is_only_routed_by_canary(&self) -> bool {
        let (accepted, tenant) = (self.accepted, self.accepted.hook.tenant);
        let has_own_sinks = |routes: &Routes| routes.own_sinks(tenant).is_some();
        let mut earlier = self.run.history.versions[..accepted.version].iter();
        accepted.load.is_none()
            && self
                .versions
                .iter()
                .any(|it| !it.routes.tenants.contains_key(tenant))
            && earlier.any(|it| has_own_sinks(&it.routes))
            && self.loads.iter().any(|it| has_own_sinks(&it.routes))
    }

    fn is_late_at(&self, destination: u8) -> bool {
        let (accepted, history) = (self.accepted, self.run.history);
        let mut receipts = accepted.receipts.iter();
        let Some(first) = receipts.find(|it| it.destination == destination) else {
            return false;
        };
        let before = Span {
            from: accepted.at - RECOVERY,
            until: accepted.at + MAX_DELAY,
        };
        let is_burst = history.hooks.len() >= 300;
        first.at > before.until
            && !is_burst
            && !accepted.is_replayed
            && !history.faults.iter().any(|it| it.span.overlaps(before))
            && self.has_same_destinations()
    }

    /// Whether all versions and nodes have the same destinations for it, under whatever names.
    fn has_same_destinations(&self) -> bool {
        let mut counts = self.all().map(|sinks| {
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
        let mut faults = self.run.history.faults.iter();
        let has_fault = faults.any(|it| it.destination.is_none() && it.span.overlaps(life));
        copies > 1 + if has_fault { unconfirmed } else { 0 }
            && self.all().all(|sinks| count_at(sinks, destination) == 1)
            && self.has_same_destinations()
            && !self.may_be_diverted(destination)
    }
}
