//! Compares two snapshots, for a dispatcher that must follow the change between them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::{RouteId, find};
use super::outline::RouteSnapshotExt as _;
use super::table::TenantRoute;
use super::{NamedSink, RouteSnapshot, SinkRef};

/// A sink that has joined a route, so that the route's backlog may be moving to it.
pub(crate) struct Joined {
    pub(crate) sink: SinkRef,
    /// `None` if the route is a source's.
    pub(crate) tenant: Option<Arc<str>>,
    /// The different sink that the route had under the same stored name.
    pub(crate) namesake: Option<SinkRef>,
}

impl RouteSnapshot {
    /// The sinks that have joined each route since `earlier`.
    pub(crate) fn joined_since(&self, earlier: &Self) -> Vec<Joined> {
        let mut joined = Vec::new();
        for id in self.written_routes(earlier) {
            let old = earlier.sinks_of(&id);
            let (tenant, new) = match &id {
                RouteId::Source(_) => (None, Vec::from_iter(self.sinks_of(&id))),
                RouteId::Tenant(tenant) => {
                    let new = match self.tenants.get(tenant) {
                        // Only a tenant that has had sinks of its own can bring a backlog along.
                        Some(TenantRoute::Shared) if self.histories.get(&id).is_some() => {
                            self.shared_sinks(tenant)
                        }
                        _ => Vec::from_iter(self.sinks_of(&id)),
                    };
                    (Some(Arc::from(&**tenant)), new)
                }
            };

            let had = BTreeSet::from_iter(old.iter().map(|sink| &sink.id));
            let new = new.into_iter().filter(|sink| !had.contains(&sink.id));
            joined.extend(new.map(|sink| Joined {
                sink: sink.id.clone(),
                tenant: tenant.clone(),
                namesake: find(old, sink.stored_name()).map(|it| it.id.clone()),
            }));
        }
        joined
    }

    fn shared_sinks(&self, tenant: &str) -> Vec<&NamedSink> {
        let sources = self.sources_of(tenant);
        let sources = sources.filter_map(|source| self.sources.get(source));
        sources.flat_map(|source| source.sinks.iter()).collect()
    }

    /// The routes that were set, removed or given another history since `earlier`.
    pub(crate) fn touched_since(&self, earlier: &Self) -> BTreeSet<RouteId> {
        let mut ids = self.written_routes(earlier);
        let histories = self.histories.written_keys(&earlier.histories);
        ids.extend(histories.into_iter().cloned());
        ids
    }

    /// Whether the route of this source and tenant has a sink with that stored name.
    pub(crate) fn leads_to(&self, source: &str, tenant: Option<&str>, sink: &str) -> bool {
        let route = self.find_route(source, tenant);
        route.is_some_and(|route| find(route.sinks, sink).is_some())
    }

    /// Whether a route of the tenant has lost this sink since `earlier`, while other routes keep it.
    pub(crate) fn has_vacated(&self, earlier: &Self, sink: &str, tenant: &str) -> bool {
        let named = Some(tenant).filter(|it| !it.is_empty());
        let has_lost = |source: &String| {
            earlier.leads_to(source, named, sink) && !self.leads_to(source, named, sink)
        };
        self.has_sink(sink) && earlier.sources_of(tenant).any(has_lost)
    }
}
