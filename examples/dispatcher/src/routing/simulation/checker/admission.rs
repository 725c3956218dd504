//! When a node may route an enqueued hook, and end a delivery in a trial lane.

use super::{Case, MAX_DELAY, RECOVERY, Violation, count_at};
use crate::routing::simulation::database::LEASE;
use crate::routing::simulation::history::{Lane, Load, Reroute, RerouteEnd, Span, Vote};
use crate::routing::simulation::model::{File, Routes, Sink, Time};

pub(super) fn check(case: &Case<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for reroute in &case.accepted.reroutes {
        let mut forbid = |is_found: bool, rule| {
            violations.extend(is_found.then(|| case.violation(rule, format!("{reroute:?}"))));
        };
        if matches!(reroute.lane, Lane::Sink(_)) || case.is_deleted_by(reroute.span.until) {
            continue;
        }
        if let RerouteEnd::Dead(_) = reroute.end {
            forbid(
                case.expires_early(reroute),
                "a hook waits for its route, also between canaries",
            );
        } else if reroute.lane == Lane::Unrouted {
            forbid(
                case.passes_over_canary(reroute),
                "only a node that has a new tenant routes its hooks",
            );
            forbid(
                case.accepted.request.is_none() && !case.is_known(reroute),
                "no node routes an enqueued hook of an unknown or deleted tenant",
            );
            forbid(
                case.waits_for_nothing(reroute),
                "an enqueued hook waits only for its route",
            );
            forbid(
                case.follows_dead_node(reroute),
                "a long-dead node decides no route",
            );
        }
        if let Lane::Trial {
            destination,
            is_added,
        } = reroute.lane
        {
            forbid(
                case.leaves_live_lane(reroute, destination),
                "a trial lane stays while a node has it",
            );
            forbid(
                !is_added && case.follows_late(reroute, destination),
                "a trial lane follows a swap",
            );
        }
    }
    violations
}

impl<'a> Case<'a> {
    fn votes(&self, span: Span) -> impl Iterator<Item = &'a Vote> + Clone {
        let votes = self.run.history.votes.iter();
        votes.filter(move |vote| vote.span.overlaps(span))
    }

    /// The votes that were cast before the decision began, and outlasted it.
    fn standing_votes(&self, reroute: &Reroute) -> impl Iterator<Item = &'a Vote> {
        let span = reroute.span;
        self.votes(span)
            .filter(move |it| it.span.from < span.from && span.until < it.span.until)
    }

    /// Whether the deciding node knew a file that has the hook's source or tenant, which the active
    /// version lacks. A file counts for the patience after the node last saw it.
    fn knows_route(&self, reroute: &Reroute) -> bool {
        let (history, span) = (self.run.history, reroute.span);
        let recent = history.sightings.iter().filter(|it| {
            it.node == reroute.node
                && it.span.from < span.from
                && it.span.until > span.until - self.run.scenario.patience
        });
        let recent = recent.map(|it| (&history.votes[it.vote], it.span.until));
        let standing = self.standing_votes(reroute).map(|vote| (vote, span.from));
        recent.chain(standing).any(|(vote, from)| {
            let mut versions = self.versions_in(Span {
                from: from.min(span.from),
                ..span
            });
            versions.all(|version| self.is_decided_by(&vote.file, version))
        })
    }

    fn expires_early(&self, reroute: &Reroute) -> bool {
        reroute.span.until - self.arrived_at() < self.run.scenario.patience
            || self.knows_route(reroute) && !self.is_lost_to_all(reroute)
    }

    /// Whether its tenant was removed with its own sinks, and no file has it again.
    fn is_lost_to_all(&self, reroute: &Reroute) -> bool {
        let has_tenant = |vote: &Vote| vote.file.tenants.contains_key(self.accepted.hook.tenant);
        self.versions_in(reroute.span)
            .any(|version| self.is_lost_in(version))
            && !self.run.history.votes.iter().any(has_tenant)
    }

    fn passes_over_canary(&self, reroute: &Reroute) -> bool {
        let decides = |load: &Load| {
            let mut versions = self.versions_in(reroute.span);
            versions.any(|version| self.is_decided_by(&load.file, version))
        };
        self.knows_route(reroute) && !self.loads_of(reroute.placement()).any(decides)
    }

    /// Whether the active version or the deciding node admitted the hook's tenant.
    fn is_known(&self, reroute: &Reroute) -> bool {
        let hook = self.accepted.hook;
        let active = self.versions_in(reroute.span).map(|it| &it.routes);
        let own = self.loads_of(reroute.placement()).map(|it| &*it.routes);
        let admits = |routes: &Routes| {
            routes.admits(hook.source, hook.tenant)
                && (routes.has_tenant(hook.tenant) || !self.is_vacant_at(reroute.span.from))
        };
        active.chain(own).any(admits)
    }

    /// Whether the hook's tenant was deleted before this time, and no version has had it since.
    fn is_vacant_at(&self, until: Time) -> bool {
        let tenant = self.accepted.hook.tenant;
        self.deletions_before(until).any(|deletion| {
            let from = deletion.at + 1;
            let mut versions = self.versions_in(Span { from, until });
            !versions.any(|it| it.routes.has_tenant(tenant))
        })
    }

    /// Whether a hook stayed unrouted long after the active version had its route.
    fn waits_for_nothing(&self, reroute: &Reroute) -> bool {
        let (history, tenant) = (self.run.history, self.accepted.hook.tenant);
        let earlier = history.loads.iter();
        let earlier = earlier.filter(|it| it.span.from <= reroute.span.until);
        let with_tenant = earlier.clone();
        let with_tenant = with_tenant.filter(|it| it.routes.tenants.contains_key(tenant));
        let started = earlier.filter(|it| it.node == reroute.node).take(1);
        let since = with_tenant
            .map(|it| it.span.until)
            .chain(started.map(|it| it.span.from))
            .fold(self.accepted.at, Time::max);
        let wait = Span {
            from: since,
            until: reroute.span.from,
        };
        wait.until - wait.from > self.run.scenario.patience * 11 / 10 + MAX_DELAY
            && self.versions_in(wait).all(|version| {
                !self.sinks(&version.routes).is_empty()
                    && !self.is_new_to(version)
                    && !self.may_be_vacant_in(version)
            })
            && self.applies(&[
                (
                    self.has_node_fault(Span {
                        from: since - RECOVERY,
                        ..wait
                    }),
                    "checks of delay: after a fault",
                ),
                (self.accepted.is_replayed, "checks of delay: replayed"),
            ])
    }

    /// Whether it got the sinks of the active version, although all nodes that were still alive had
    /// a file with other sinks.
    fn follows_dead_node(&self, reroute: &Reroute) -> bool {
        let (history, hook, span) = (self.run.history, self.accepted.hook, reroute.span);
        let Some(own) = self
            .standing_votes(reroute)
            .find(|it| it.node == reroute.node)
        else {
            return false;
        };
        let is_long_dead = |vote: &Vote| {
            history
                .crashes
                .get(&vote.node)
                .is_some_and(|at| at + LEASE < span.from)
        };
        let mut routes = own.file.routes();
        if self.follows_tenant() {
            routes.sources.insert(hook.source.into(), Vec::new());
        }
        let mut versions = history.versions.iter().zip(&self.run.files);
        self.votes(span)
            .all(|vote| is_long_dead(vote) || vote.file.agrees_with(&own.file))
            && !versions.any(|(version, file)| {
                version.span.overlaps(span)
                    && (file.agrees_with(&own.file)
                        || version.managed.contains(hook.tenant)
                        || self.is_decided_by(&own.file, version)
                        || self.sinks_in(&routes) == self.sinks(&version.routes))
            })
    }

    fn sinks_in<'b>(&self, routes: &'b Routes) -> &'b [Sink] {
        super::sinks_in(routes, self.accepted)
    }

    fn leaves_live_lane(&self, reroute: &Reroute, destination: u8) -> bool {
        let hook = self.accepted.hook;
        let has_lane = |file: &File| {
            let routes = file.routes();
            let sinks = self.sinks_in(&routes);
            // A file that has removed a tenant adds nothing to its hooks.
            let is_removed = !routes.tenants.contains_key(hook.tenant)
                && self
                    .versions_in(reroute.span)
                    .any(|it| it.routes.tenants.contains_key(hook.tenant) || self.is_lost_in(it));
            routes.admits(hook.source, hook.tenant)
                && !is_removed
                && count_at(sinks, destination) == 1
                && self.selects(sinks, destination)
        };
        // A second sink with the destination has a lane of its own.
        let has_twins = self.all().any(|sinks| count_at(sinks, destination) > 1);
        let is_managed = self
            .versions_in(reroute.span)
            .any(|it| it.managed.contains(hook.tenant));
        !reroute.to.contains(&destination)
            && !is_managed
            && self
                .standing_votes(reroute)
                .any(|vote| has_lane(&vote.file))
            && self.applies(&[(
                has_twins,
                "checks of trial lanes: two sinks share the destination",
            )])
    }

    /// Whether the delivery stayed in its lane while the only version with its route had other sinks.
    fn follows_late(&self, reroute: &Reroute, destination: u8) -> bool {
        let hook = self.accepted.hook;
        let since = self.placement.map_or(self.accepted.at, |it| it.span.until);
        self.loads.iter().any(|load| {
            let from = load.span.from.max(since);
            let stall = Span {
                from,
                until: from + MAX_DELAY,
            };
            let mut others = self
                .loads
                .iter()
                .filter(|it| it.span.overlaps(stall) && it.file != load.file);
            !load.is_embedder
                && load.span.contains(stall)
                && stall.until < reroute.span.from
                && count_at(self.sinks(&load.routes), destination) == 0
                && !self.sinks(&load.routes).is_empty()
                && self.is_in_lane_throughout(reroute, stall)
                && self
                    .versions_in(stall)
                    .all(|version| self.is_decided_by(&load.file, version))
                && self.applies(&[
                    (
                        others.any(|it| {
                            it.is_embedder
                                || it.routes.sources.contains_key(hook.source)
                                    && self
                                        .versions_in(stall)
                                        .any(|version| self.is_decided_by(&it.file, version))
                        }),
                        "checks of delay: another version has the trial lane",
                    ),
                    (
                        self.has_node_fault(Span {
                            from: from - RECOVERY,
                            ..stall
                        }),
                        "checks of delay: after a fault",
                    ),
                    (self.accepted.is_replayed, "checks of delay: replayed"),
                ])
        })
    }

    fn is_in_lane_throughout(&self, reroute: &Reroute, span: Span) -> bool {
        let mut moves = self.accepted.reroutes.iter();
        !moves.any(|it| (span.from..reroute.span.from).contains(&it.span.until))
    }
}
