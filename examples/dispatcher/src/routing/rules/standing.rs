//! How a node's own routes differ from the active ones, and which differences it may store.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use dispatch_api::routes::RouteId;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::agreement::{Mandate, Role, Trials, Version};
use super::plan::Wanted;
use crate::model::SinkId;
use crate::routing::table::active::Active;
use crate::routing::table::lookup::{CATALOG, Routes, catalog_id};
use crate::routing::table::pairing::Pairing;
use crate::routing::table::route::{Addresses, Member, Route, State};
use crate::routing::table::trial;

/// A node's own routes beside the active ones.
#[derive(Clone, Copy)]
pub(crate) struct Comparison<'a> {
    pub(crate) active: &'a Active,
    pub(crate) own: &'a dyn Routes,
    pub(crate) role: Role,
    /// How far the node has applied the stored configuration.
    pub(crate) revision: i64,
}

#[derive(Debug, Default)]
pub(crate) struct Standing {
    pub(crate) differing: BTreeSet<RouteId>,
    /// The node's file has the active shape.
    pub(crate) is_active: bool,
    /// The active sinks that the node has under another name.
    pub(crate) renamed: HashMap<SinkId, Arc<str>>,
    pub(crate) trials: Trials,
    /// See [`Presence::abstentions`](super::agreement::Presence::abstentions).
    pub(crate) abstentions: BTreeSet<Arc<str>>,
}

impl<'a> Comparison<'a> {
    /// Compares the routes that may differ.
    pub(crate) fn standing(self, candidates: impl IntoIterator<Item = RouteId>) -> Standing {
        let differing = candidates.into_iter().filter(|id| self.differs(id));
        let mut standing = Standing {
            differing: differing.collect(),
            is_active: self.active.exists(),
            ..Standing::default()
        };

        let catalog = self.own.source(CATALOG);
        for id in standing.differing.iter().filter(|id| !self.follows_api(id)) {
            let (own, stored) = (self.own.get(id), self.active.table.get(id));
            let has_same_owner = own.is_managed == stored.is_managed || !own.exists();
            standing.is_active &= has_same_owner && own.shape() == stored.shape();

            for (old, new) in Pairing::by_definition(stored.sinks(), own.sinks()).pairs() {
                let is_kept = catalog.sinks().iter().any(|sink| sink.is_same_sink(old));
                if let Some(new) = new.filter(|new| !is_kept && new.has_destination_of(old))
                    && new.name != old.name
                {
                    let name = standing.renamed.entry(old.id.clone());
                    name.or_insert_with(|| Arc::clone(&new.name));
                }
            }

            let has_destination = |old| own.sinks().iter().any(|new| new.has_destination_of(old));
            let lost = stored.sinks().iter();
            let lost = lost.filter(|old| old.keeps_order && !has_destination(old));
            standing
                .abstentions
                .extend(lost.map(|old| Arc::clone(&old.name)));

            match id {
                RouteId::Source(source) if source == CATALOG => continue,
                RouteId::Source(source)
                    if own.exists() && own.source != stored.source || !stored.exists() =>
                {
                    standing.trials.sources.insert(source.clone());
                }
                RouteId::Tenant(tenant) if own.is_in_use() => {
                    standing.trials.tenants.insert(tenant.clone());
                }
                RouteId::Tenant(tenant) if own.exists() && stored.is_in_use() => {
                    for source in self.active.table.replaceable_sources(tenant) {
                        standing.trials.add_sinks(self.own.source(source).sinks());
                    }
                }
                _ => {}
            }
            standing.trials.add_sinks(own.sinks());
        }

        if standing.is_active && standing.differing.contains(&catalog_id()) {
            standing.abstentions = self.other_addresses();
        } else if standing.is_active {
            // An embedder has no catalog, and sends to its own destinations.
            standing.abstentions.clear();
        }
        standing
    }

    /// The active sinks that keep order, and to which the node's file gives another address.
    fn other_addresses(self) -> BTreeSet<Arc<str>> {
        let (own, stored) = (self.own.source(CATALOG), self.active.table.source(CATALOG));
        let differs = |sink: &&Member| {
            let addresses = own
                .addresses
                .get(&*sink.name)
                .zip(stored.addresses.get(&*sink.name));
            sink.keeps_order && addresses.is_some_and(|(own, stored)| own != stored)
        };
        let sinks = stored.sinks().iter().filter(differs);
        sinks.map(|sink| Arc::clone(&sink.name)).collect()
    }

    fn differs(self, id: &RouteId) -> bool {
        let (own, stored) = (self.own.get(id), self.active.table.get(id));
        // Only `serve` has the catalog and the routes of the admin API.
        let is_foreign = self.role != Role::Serve && (stored.is_managed || *id == catalog_id());
        match own.state {
            // The stored route stands in for a broken one. If it is broken because the file has
            // dropped a tenant of the API, the stored route must pass to the API.
            State::Suspended => {
                self.role == Role::Serve && !own.is_managed && stored.exists() && !stored.is_managed
            }
            _ => !is_foreign && !own.is_defined_as(stored),
        }
    }

    /// Whether the admin API decides about this route, and not the file.
    fn follows_api(self, id: &RouteId) -> bool {
        let (own, stored) = (self.own.get(id), self.active.table.get(id));
        match stored.is_managed {
            // A file that sets the sinks overrides even a definition that the node has yet to read.
            true => {
                own.is_managed
                    || !own.exists()
                    || !own.is_in_use() && stored.revision > self.revision
            }
            false => own.is_managed && !stored.is_in_use(),
        }
    }

    /// The definitions that the node should store now.
    pub(crate) fn wanted(self, standing: &Standing, mandate: Mandate) -> Wanted {
        let changes_catalog = mandate == Mandate::All && standing.differing.contains(&catalog_id());
        let active_sinks = LazyCell::new(|| self.active_sinks());
        let mut wanted = Wanted::new();
        for id in &standing.differing {
            let (own, stored) = (self.own.get(id), self.active.table.get(id));
            let is_wanted = match (mandate, self.follows_api(id)) {
                (Mandate::None, _) | (Mandate::Managed, false) => false,
                (Mandate::All, false) => true,
                (_, true) if changes_catalog => stored.revision <= self.revision,
                (Mandate::All, true) if self.has_missed_file(own, stored) => true,
                // An earlier release has stored the same definition with other defaults.
                (_, true) if own.exists() && stored.exists() && own.source != stored.source => {
                    stored.revision <= self.revision
                }
                // Its definition is as new as the node's, and any difference comes from the file.
                (_, true) => stored.revision < self.revision,
            };
            if !is_wanted {
                continue;
            }

            let route = match changes_catalog {
                _ if own.state == State::Suspended => Some(Arc::new(Route {
                    is_managed: true,
                    ..Route::clone(stored)
                })),
                true => Some(Arc::clone(own)),
                false => with_active_sinks(own, &active_sinks).map(Arc::new),
            };
            if let Some(route) =
                route.filter(|it| !self.follows_api(id) || !it.is_defined_as(stored))
            {
                wanted.insert(id.clone(), route);
            }
        }
        wanted
    }

    /// Gives these sinks of the file their active definitions, in every wanted route.
    pub(crate) fn without_changes_to(self, names: &BTreeSet<Arc<str>>, wanted: Wanted) -> Wanted {
        let catalog = self.active.table.source(CATALOG);
        let kept = ActiveSinks::from_iter(names.iter().map(|name| (&**name, catalog.named(name))));
        let routes = wanted.into_iter().filter_map(|(id, route)| {
            let mut route = with_active_sinks(&route, &kept)?;
            if id == catalog_id() {
                let addresses = catalog.addresses.clone().into_iter();
                route
                    .addresses
                    .extend(addresses.filter(|(name, _)| names.contains(&**name)));
            }
            Some((id, Arc::new(route)))
        });
        routes.collect()
    }

    /// Whether a stored route lacks a sink as the active file defines it. That happens if it was
    /// stored during a rollout, and the node that ended the rollout had not applied it yet.
    fn has_missed_file(self, own: &Route, stored: &Route) -> bool {
        let catalog = self.active.table.source(CATALOG).sinks();
        let is_missed = |sink: &Member| {
            catalog.iter().any(|other| sink.is_same_sink(other))
                && !stored.sinks().iter().any(|other| sink.is_defined_as(other))
        };
        stored.revision <= self.revision && own.sinks().iter().any(is_missed)
    }

    /// The active version of each sink in the node's file, by the node's name for it. That is `None` if
    /// the file renames one sink to the name of another that it removes, as a reference may mean either.
    fn active_sinks(self) -> ActiveSinks<'a> {
        let (stored, own) = (self.active.table.source(CATALOG), self.own.source(CATALOG));
        let mut sinks = ActiveSinks::new();
        for (stored, own) in Pairing::by_definition(stored.sinks(), own.sinks()).pairs() {
            let entry = sinks.entry(&own.unwrap_or(stored).name);
            entry.and_modify(|it| *it = None).or_insert(Some(stored));
        }
        sinks
    }
}

type ActiveSinks<'a> = HashMap<&'a str, Option<&'a Member>>;

/// Defines the sinks that a route takes from the node's file as the active version does, if the node
/// can tell how.
fn with_active_sinks(route: &Route, active: &ActiveSinks<'_>) -> Option<Route> {
    let mut route = route.clone();
    for sink in route.members.iter_mut() {
        if let Some(&stored) = active.get(&*sink.name) {
            *sink = Member {
                filter: sink.filter.take(),
                instance: sink.instance.take(),
                ..stored?.clone()
            };
        }
    }
    Some(route)
}

impl Trials {
    fn add_sinks(&mut self, sinks: &[Member]) {
        let entry = |sink: &Member| (trial::key(sinks, sink), Arc::clone(&sink.name));
        self.sinks.extend(sinks.iter().map(entry));
    }
}

impl Version {
    /// Accounts for a change of one of the node's routes.
    pub(crate) fn replace(&mut self, id: &RouteId, old: &Route, new: &Route) {
        let (old, new) = (Self::of(id, old), Self::of(id, new));
        self.shape = self.shape.wrapping_sub(old.shape).wrapping_add(new.shape);
        self.exact = self.exact.wrapping_sub(old.exact).wrapping_add(new.exact);
    }

    fn of(id: &RouteId, route: &Route) -> Self {
        if route.is_managed || matches!(route.state, State::Removed | State::Suspended) {
            return Self::default();
        }

        let id = match id {
            RouteId::Source(id) => json!(["source", id]),
            RouteId::Tenant(id) => json!(["tenant", id]),
        };
        let digest = |definition| {
            let digest = Sha256::digest(json!([id, definition]).to_string());
            digest[..8]
                .iter()
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        Self {
            shape: digest(route.shape()),
            // The destinations cover the addresses, and earlier releases must get the same digest.
            exact: digest(json!(Route {
                addresses: Addresses::new(),
                ..route.clone()
            })),
        }
    }
}
