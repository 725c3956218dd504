//! A node's copy of the routes that the store holds.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use dispatch_api::routes::RouteId;

use super::log::{Author, Epoch, RouteChanges};
use super::lookup::{Routes as _, Table, catalog_id};
use super::route::{Member, Route, State, is_managed_by, may_be_equal};
use crate::model::{Ending, Life, SinkId};
use crate::tenant::{DEFAULT_TENANT, TenantKey};

#[derive(Debug, Default)]
pub(crate) struct Active {
    pub(crate) epoch: Epoch,
    pub(crate) author: Author,
    pub(crate) table: Table,
    /// Every id that was ever given to a sink.
    sinks: HashMap<SinkId, Sink>,
    by_name: HashMap<Arc<str>, Vec<SinkId>>,
    pub(crate) endings: HashMap<Arc<str>, Ending>,
}

#[derive(Debug, Default)]
struct Sink {
    name: Arc<str>,
    destination: Option<Arc<str>>,
    is_strict: bool,
    /// How many routes have it, including the catalog.
    uses: usize,
    /// How many of the others belong to each tenant. `None` stands for the shared sources.
    routes: BTreeMap<Option<String>, usize>,
}

/// The only tenant whose hooks take a route.
pub(crate) fn owner<'a>(id: &'a RouteId, route: &'a Route) -> Option<&'a String> {
    match id {
        RouteId::Source(_) => route.source.tenant.as_ref(),
        RouteId::Tenant(tenant) => Some(tenant),
    }
}

impl Active {
    /// Whether the store holds any routes yet.
    pub(crate) fn exists(&self) -> bool {
        self.author != Author::Nobody
    }

    pub(crate) fn apply(&mut self, changes: RouteChanges) {
        if changes.is_snapshot {
            *self = Self::default();
        }
        (self.epoch, self.author) = (changes.epoch, changes.author);
        self.endings.extend(changes.endings);
        for (id, name) in changes.names {
            self.set_name(id, name);
        }
        for (id, route) in changes.routes {
            self.set_route(&id, Arc::new(route));
        }
    }

    fn set_route(&mut self, id: &RouteId, route: Arc<Route>) {
        let carries_hooks = *id != catalog_id();
        for member in route.sinks() {
            let sink = self.sinks.entry(member.id.clone()).or_default();
            sink.destination.clone_from(&member.destination);
            sink.is_strict = member.is_strict;
            sink.uses += 1;
            if carries_hooks {
                *sink.routes.entry(owner(id, &route).cloned()).or_default() += 1;
            }
        }

        let previous = self.table.set(id, route);
        for member in previous.sinks() {
            let sink = self.sinks.entry(member.id.clone()).or_default();
            sink.uses -= 1;
            if carries_hooks
                && let Entry::Occupied(mut count) = sink.routes.entry(owner(id, &previous).cloned())
            {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }

    fn set_name(&mut self, id: SinkId, name: Arc<str>) {
        let sink = self.sinks.entry(id.clone()).or_default();
        if let Some(ids) = self.by_name.get_mut(&sink.name) {
            ids.retain(|other| *other != id);
        }
        sink.name = Arc::clone(&name);
        self.by_name.entry(name).or_default().push(id);
    }

    pub(crate) fn name(&self, id: &SinkId) -> Option<&Arc<str>> {
        Some(&self.sinks.get(id)?.name)
    }

    pub(crate) fn destination(&self, id: &SinkId) -> Option<&Arc<str>> {
        self.sinks.get(id)?.destination.as_ref()
    }

    /// How many routes have this sink, including the catalog.
    pub(crate) fn uses(&self, id: &SinkId) -> usize {
        self.sinks.get(id).map_or(0, |sink| sink.uses)
    }

    /// How many routes send hooks to this sink.
    pub(crate) fn routes_to(&self, id: &SinkId) -> usize {
        self.sinks
            .get(id)
            .map_or(0, |sink| sink.routes.values().sum())
    }

    /// The tenant to which all routes with this sink belong.
    pub(crate) fn only_tenant(&self, id: &SinkId) -> Option<&str> {
        let routes = &self.sinks.get(id)?.routes;
        routes
            .keys()
            .next()
            .filter(|_| routes.len() == 1)?
            .as_deref()
    }

    /// Whether the sink is in use, and requires no strict order.
    pub(crate) fn is_lenient(&self, id: &SinkId) -> bool {
        self.sinks
            .get(id)
            .is_some_and(|sink| sink.uses > 0 && !sink.is_strict)
    }

    /// The current and former sinks whose last name this is.
    pub(crate) fn ids(&self, name: &str) -> &[SinkId] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// The sink in use that has this one's name and destination.
    pub(crate) fn find(&self, wanted: &Member) -> Option<&SinkId> {
        self.ids(&wanted.name).iter().find(|id| {
            self.uses(id) > 0 && may_be_equal(self.destination(id), wanted.destination.as_ref())
        })
    }

    /// The life of the tenant that has this name now, or will have it next.
    pub(crate) fn life(&self, tenant: &str) -> Life {
        Life::after(self.ending(tenant))
    }

    /// Whether the hook belongs to a tenant that has been deleted since.
    pub(crate) fn has_ended(&self, tenant: &str, hook: i64) -> bool {
        !self.life(tenant).has_hook(hook)
    }

    /// Whether the active file sets the tenant's sinks.
    pub(crate) fn is_owned_by_file(&self, tenant: &str) -> bool {
        let route = self.table.tenant(tenant);
        // Until `serve` has stored its catalog, a route of the API may have been stored by `send`.
        route.state == State::Own && !route.is_managed && self.table.get(&catalog_id()).exists()
    }

    /// Whether the tenant with this name was deleted, and none has been created since.
    pub(crate) fn is_vacant(&self, tenant: &str) -> bool {
        let route = self.table.tenant(tenant);
        // Every shared source serves the default tenant, declared or not.
        if route.exists() || tenant == DEFAULT_TENANT {
            return false;
        }

        let Some(ending) = self.ending(tenant) else {
            // Earlier releases deleted tenants without ending them. If the file set the last sinks,
            // it has taken the tenant over and removed it.
            let is_own = |name: &str| is_managed_by(name, tenant);
            return match route.since {
                0 => route.history().any(|id| is_own(id.as_str())),
                // The file's sink may have kept the id of the one that it replaced.
                _ => route.members.iter().any(|sink| is_own(&sink.name)),
            };
        };

        let mut routes = self.table.sources_of(tenant).chain([route]);
        routes.all(|route| !route.exists() && route.began < ending.epoch)
    }

    pub(crate) fn ending(&self, tenant: &str) -> Option<Ending> {
        self.endings.get(TenantKey::of_lane(tenant).name()).copied()
    }
}
