//! Chooses the lanes of a new hook.
//!
//! A version that is not active can only add. Its node gives a hook to the sinks that the active
//! route selects, and to trial lanes for its own sinks that those do not stand for. A rollback
//! therefore finds every hook where the active version would have put it, and an ordered route
//! keeps one lane throughout a rollout.

use std::borrow::Cow;
use std::sync::Arc;

use dispatch_api::__private::Denial;
use dispatch_api::__private::prelude::*;
use dispatch_api::Envelope;
use dispatch_api::dispatch::UNROUTED;
use dispatch_api::routes::{RouteId, RouteSnapshot, Routed, UNREADABLE};

use super::view::View;
use crate::model::{Origin, Selection, SinkId, Target};
use crate::routing::table::lookup::{Resolved, Routes as _, Table};
use crate::routing::table::pairing::Pairing;
use crate::routing::table::route::{Member, Route};
use crate::routing::table::trial;

pub(crate) struct Placement {
    pub(crate) targets: Vec<Target>,
    /// The ids of the sinks whose filter rejects the hook, as the hook stores them.
    pub(crate) skipped: Vec<Arc<str>>,
}

/// A sink that a source's filters have selected.
pub(crate) fn target(source: &Route, sink: SinkId, is_undecided: bool) -> Target {
    let origin = match is_undecided && source.source.dead_letters_unreadable {
        true => Origin::Unreadable,
        false => Origin::Routed,
    };
    Target { sink, origin }
}

impl View {
    /// Places a hook for which the node selected the sinks with these names. Without a selection,
    /// the caller chose them, and the hook gets no others.
    ///
    /// Returns `None` if the route is gone, or the node [is behind](View::is_behind) and needs it.
    pub(crate) fn place(
        &self,
        hook: &Envelope,
        names: &[Arc<str>],
        selection: Option<&Selection>,
    ) -> Option<Placement> {
        let (source, tenant) = (hook.source_id(), hook.tenant_id().unwrap_or_default());
        let outdated = selection.filter(|selection| selection.routes.serial() != self.serial);
        let outdated = outdated.map(|selection| routes_of(&selection.routes, source, tenant));
        let (stored, current) = self.both(source, tenant);
        let own = outdated
            .as_ref()
            .map_or(current, |routes| routes.resolve(source, tenant));
        let undecided = undecided(hook, names, own);
        let mut names = Cow::from(names);
        if !undecided.is_empty() {
            names.to_mut().retain(|name| **name != *UNREADABLE);
            names.to_mut().extend_from_slice(&undecided);
        }
        let chosen = Chosen {
            hook,
            own,
            stored,
            names: &names,
            undecided: &undecided,
        };

        if selection.is_none()
            || self.is_by_name()
            || stored.is_suspended()
            || self.is_guest() && !stored.is_managed()
        {
            return Some(self.place_by_own(&chosen));
        }
        if own.is_suspended() || own.awaits_sinks() {
            // An unrouted hook would be overtaken by those that a working node receives later.
            return Some(match stored.stands_in_for(own) {
                true => self.route(hook).0,
                false => self.place_by_own(&chosen),
            });
        }

        let is_active = stored.admits(tenant) || stored.route().is_some() && !own.admits(tenant);
        let is_served = current.admits(tenant) && !current.is_suspended();
        if self.check_tenant(own, tenant) == Err(Denial::Deleted)
            || !is_active && !is_served && !self.is_new_route(source, tenant)
        {
            return None;
        }
        if (!is_active || self.is_new_route(source, tenant)) && self.is_behind(source, tenant) {
            return None;
        }

        // The selection stands if the hook would get the same sinks again.
        if own.selects_as(stored) && (self.standing.is_active || outdated.is_none()) {
            return Some(self.place_by_own(&chosen));
        }
        Some(self.route(hook).0)
    }

    /// Chooses the sinks of a new hook, whether it was received or enqueued.
    pub(crate) fn route(&self, hook: &Envelope) -> (Placement, Routed) {
        let (source, tenant) = (hook.source_id(), hook.tenant_id().unwrap_or_default());
        let (stored, own) = self.both(source, tenant);
        if self.is_new_route(source, tenant) {
            return self.route_by_own(hook);
        }

        let routed = stored.source.select(hook, &Vec::from_iter(stored.sinks()));
        let mut targets = targets_of(stored.source, &routed);

        // A version without the tenant would add the shared sinks.
        let has_tenant = own.tenant.exists() || !stored.tenant.is_in_use();
        if !self.standing.is_active
            && !self.is_guest()
            && has_tenant
            && !own.is_suspended()
            && !stored.is_managed()
            && !self.is_behind(source, tenant)
        {
            let selected = own.source.select(hook, &Vec::from_iter(own.sinks()));
            targets.extend(Chosen::new(hook, own, stored, &selected).additions(&routed));
        }

        let skipped = routed.skipped.clone();
        (Placement { targets, skipped }, routed)
    }

    /// Routes a hook by the node's own routes alone.
    pub(crate) fn route_by_own(&self, hook: &Envelope) -> (Placement, Routed) {
        let (stored, own) = self.both(hook.source_id(), hook.tenant_id().unwrap_or_default());
        let routed = own.source.select(hook, &Vec::from_iter(own.sinks()));
        let hook = hook.clone().with_skipped_sinks(routed.skipped.clone());
        let placement = self.place_by_own(&Chosen::new(&hook, own, stored, &routed));
        (placement, routed)
    }

    /// The active sink in whose lane the node stores the hooks for a sink of its route `own`.
    ///
    /// The ordered sinks of a tenant that the active version rejects have trial lanes, because only
    /// those wait for a backlog that a corrected file moves to them.
    pub(super) fn active_lane<'a>(
        &self,
        sink: &Member,
        own: Resolved<'_>,
        stored: Resolved<'a>,
        tenant: &str,
    ) -> Option<&'a Member> {
        let is_apart = sink.keeps_order && own.tenant.is_in_use() && !stored.admits(tenant);
        let route = stored.route().filter(|_| !is_apart)?;

        // Unless the node has renamed sinks, the active sink nearly always has the same name.
        let namesake = route
            .named(&sink.name)
            .filter(|_| self.standing.renamed.is_empty());
        let mut sinks = namesake.into_iter().chain(route.members.iter());
        sinks.find(|stored| self.shares_lane(sink, stored))
    }

    /// The lane of a sink that the node's own route lacks. A program has no routes in the store until
    /// its dispatcher runs, so its caller's name may mean any sink.
    fn lane_by_name(&self, name: &Arc<str>, chosen: &Chosen<'_>) -> SinkId {
        if let Some(sink) = chosen.stored.route().and_then(|route| route.named(name)) {
            return sink.id.clone();
        }

        let id = self.ids(name).into_iter().next();
        let id = id.unwrap_or_else(|| SinkId::first_named(name));
        let may_be_own = self.serial == 0 && !self.is_guest() && chosen.hook.tenant_id().is_some();
        match may_be_own && self.active.name(&id).is_some() {
            true => SinkId::unrecorded(name),
            false => id,
        }
    }

    fn place_by_own(&self, chosen: &Chosen<'_>) -> Placement {
        let lane = |name: &Arc<str>| {
            if self.is_by_name() || **name == *UNROUTED {
                return SinkId::first_named(name);
            }
            let Some(own) = chosen.own.route().and_then(|route| route.named(name)) else {
                return self.lane_by_name(name, chosen);
            };
            let tenant = chosen.hook.tenant_id().unwrap_or_default();
            match self.active_lane(own, chosen.own, chosen.stored, tenant) {
                Some(stored) => stored.id.clone(),
                None => chosen.trial_lane(own),
            }
        };

        let targets = chosen.names.iter().map(|name| {
            let mut target = chosen.target(name, lane(name));
            let is_own = chosen.own.tenant.is_in_use() && target.sink.as_trial().is_some();
            if is_own && target.origin == Origin::Routed {
                target.origin = Origin::RoutedToOwn;
            }
            target
        });
        Placement {
            targets: targets.collect(),
            skipped: chosen
                .hook
                .skipped_sinks()
                .iter()
                .map(|name| Arc::clone(lane(name).text()))
                .collect(),
        }
    }
}

pub(crate) fn targets_of(source: &Route, routed: &Routed) -> Vec<Target> {
    let sinks = routed.sinks.iter();
    let targets = sinks.map(|sink| {
        target(
            source,
            SinkId::from_text(Arc::clone(sink)),
            routed.undecided.contains(sink),
        )
    });
    targets.collect()
}

/// The sinks for which [`UNREADABLE`] stands among these names. Each gets a dead letter of its own.
fn undecided(hook: &Envelope, names: &[Arc<str>], own: Resolved<'_>) -> Vec<Arc<str>> {
    if names.iter().all(|name| **name != *UNREADABLE) {
        return Vec::new();
    }
    let sinks = Vec::from_iter(own.sinks());
    own.source.select(hook, &sinks).undecided
}

/// The two routes of a hook in a snapshot.
fn routes_of(snapshot: &RouteSnapshot, source: &str, tenant: &str) -> Table {
    let mut table = Table::default();
    for id in [
        RouteId::Source(source.to_owned()),
        RouteId::Tenant(tenant.to_owned()),
    ] {
        if let Some(outline) = snapshot.outline(&id) {
            table.set(&id, Arc::new(Route::new(outline, false)));
        }
    }
    table
}

/// A hook with the sinks that the node's own route selects.
struct Chosen<'a> {
    hook: &'a Envelope,
    own: Resolved<'a>,
    stored: Resolved<'a>,
    names: &'a [Arc<str>],
    undecided: &'a [Arc<str>],
}

impl<'a> Chosen<'a> {
    fn new(
        hook: &'a Envelope,
        own: Resolved<'a>,
        stored: Resolved<'a>,
        selected: &'a Routed,
    ) -> Self {
        Self {
            hook,
            own,
            stored,
            names: &selected.sinks,
            undecided: &selected.undecided,
        }
    }

    fn target(&self, name: &Arc<str>, lane: SinkId) -> Target {
        target(self.own.source, lane, self.undecided.contains(name))
    }

    fn trial_lane(&self, sink: &Member) -> SinkId {
        trial::lane(self.hook.source_id(), self.own.sinks(), sink)
    }

    /// The chosen sinks that would not get the hook if it were moved from the active route now.
    fn additions(&self, active: &Routed) -> Vec<Target> {
        let pairing = Pairing::by_definition(self.stored.sinks(), self.own.sinks());
        let is_chosen = |sink: &Member| self.names.contains(&sink.name);
        let mut additions = Vec::new();
        let mut is_offered_to_joined = false;
        for (stored, own) in pairing.pairs() {
            let is_selected = active.sinks.contains(stored.id.text());
            match own {
                Some(own) if is_chosen(own) && !is_selected => {
                    // A second lane to the same destination would break its order.
                    let keeps_order = own.keeps_order || stored.keeps_order;
                    let lane = match keeps_order && own.has_destination_of(stored) {
                        true => stored.id.clone(),
                        false => self.trial_lane(own),
                    };
                    additions.push(self.target(&own.name, lane));
                }
                Some(own) if is_chosen(own) || own.has_destination_of(stored) => {}
                _ => is_offered_to_joined |= is_selected,
            }
        }

        let joined = pairing
            .joined()
            .filter(|sink| is_chosen(sink) && !is_offered_to_joined);
        additions.extend(joined.map(|sink| self.target(&sink.name, self.trial_lane(sink))));

        for target in &mut additions {
            if target.origin == Origin::Routed && target.sink.as_trial().is_some() {
                target.origin = Origin::Added;
            }
        }
        additions
    }
}
