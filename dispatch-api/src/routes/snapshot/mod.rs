//! An immutable version of the routes, and its lookups. `change` derives the next version.

mod change;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catalog::{Catalog, Entry};
use super::fallbacks::Fallbacks;
use super::history::{RouteHistory, RouteId, find};
use super::naming::Namesakes;
use super::shards::ShardedMap;
use super::sink::{NamedSink, SinkRef};
use super::table::{RouteTable, SourceRoute, TenantRoute};
use crate::plugin::registry::SinkKey;

/// The placeholder sink name of a delivery whose real sinks have not been selected yet. A
/// dispatcher selects them, and [moves](crate::dispatch::End::Moved) the delivery to them.
pub const UNROUTED: &str = "(unrouted)";

/// The placeholder sink name that stands in for the sinks whose filters cannot read a hook's body.
/// A dispatcher dead-letters such a delivery as `UnreadableBody`. If you requeue it after correcting
/// the filters, it moves to the filtered sinks that select the hook.
pub const UNREADABLE: &str = "(unreadable)";

pub(crate) fn is_placeholder(sink: &str) -> bool {
    [UNROUTED, UNREADABLE].contains(&sink)
}

/// The routes at one moment.
#[derive(Clone, Debug, Default)]
pub struct RouteSnapshot {
    pub(super) sources: ShardedMap<String, SourceRoute>,
    pub(super) tenants: ShardedMap<String, TenantRoute>,
    pub(super) histories: ShardedMap<RouteId, RouteHistory>,
    /// The routes that this process has seen removed. Draining the routes removes none.
    pub(super) removed: ShardedMap<RouteId, ()>,
    /// When each tenant's history was last known to be complete, in unix milliseconds, if the tenant
    /// has no sinks of its own.
    pub(super) complete_at: ShardedMap<String, i64>,
    pub(super) fallbacks: Fallbacks,
    /// The ids of the sources that are restricted to each tenant. Sources that serve any tenant are
    /// under `None`.
    source_ids: ShardedMap<Option<String>, BTreeSet<String>>,
    namesakes: Namesakes,
    pub(super) catalog: Catalog,
    /// The routed instances, by key. Instances with the same key differ in their `Identity`.
    instances: ShardedMap<SinkKey, Vec<Instance>>,
    suspended_routes: usize,
    /// The number of changes that replaced all routes.
    pub(crate) reloads: u64,
    pub(super) serial: u64,
    pub(super) is_drained: bool,
    /// The snapshot belongs to a `RoutePlan` and is not in use, so it records no metrics.
    pub(super) is_planned: bool,
}

#[derive(Clone, Debug)]
struct Instance {
    sink: NamedSink,
    uses: usize,
}

/// The route of one source and tenant.
pub(super) struct Route<'a> {
    pub(super) source: &'a SourceRoute,
    pub(super) sinks: &'a [NamedSink],
    pub(super) is_of_tenant: bool,
    pub(super) is_suspended: bool,
}

impl RouteSnapshot {
    /// Whether any route has a sink of this name, as in [`Routed::sinks`](super::Routed::sinks).
    #[must_use]
    pub fn has_sink(&self, name: &str) -> bool {
        self.catalog.has(name)
    }

    /// Whether this snapshot is the result of [`TenantRoutes::drain`](super::TenantRoutes::drain).
    /// If so, a missing route says nothing about where a delivery belongs.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_drained
    }

    pub(crate) fn entry(&self, sink: &SinkRef) -> Option<&Entry> {
        self.catalog.get(sink)
    }

    /// The sink with this stored name, unless tenants have different ones.
    pub(crate) fn only(&self, stored: &str) -> Option<&Entry> {
        self.catalog.only(stored)
    }

    /// The sink with this stored name: the tenant's own, or else the only one on any route.
    pub(crate) fn named(&self, stored: &str, tenant: &str) -> Option<&Entry> {
        self.only(stored).or_else(|| {
            let own = find(self.tenants.get(tenant)?.sinks(), stored)?;
            self.entry(&own.id)
        })
    }

    /// Like [`RouteSnapshot::named`], but only if one of the tenant's routes may lead to the sink.
    pub(crate) fn reached(&self, stored: &str, tenant: &str) -> Option<&Entry> {
        let own = self.tenants.get(tenant).and_then(|route| match route {
            TenantRoute::Own(sinks) => Some(&**sinks),
            TenantRoute::Shared | TenantRoute::Suspended => None,
        });
        match own.and_then(|sinks| find(sinks, stored)) {
            Some(sink) => self.entry(&sink.id),
            None => self.only(stored).filter(|it| it.serves(own.is_some())),
        }
    }

    /// The own name of the sinks with this stored name.
    pub(crate) fn name_of<'a>(&'a self, stored: &'a Arc<str>) -> &'a Arc<str> {
        self.catalog.name(stored).unwrap_or(stored)
    }

    /// The sinks that a caller means by this name: the tenant's own, or else all that have it.
    pub(crate) fn meant_by(&self, name: &str, tenant: &str) -> Vec<&NamedSink> {
        let is_named = |sink: &&NamedSink| sink.name() == name || **sink.stored_name() == *name;
        let own = self.tenants.get(tenant).map_or(&[][..], TenantRoute::sinks);
        let only = self.only(name).map(|entry| &entry.sink);
        match own.iter().find(is_named).or(only) {
            Some(sink) => vec![sink],
            None => self.catalog.iter().filter(is_named).collect(),
        }
    }

    /// The running sink with this key, unless there are several.
    pub(super) fn running(&self, key: &SinkKey) -> Option<&NamedSink> {
        match &**self.instances.get(key)? {
            [Instance { sink, .. }] if !sink.slot.lifetime.is_closed() => Some(sink),
            _ => None,
        }
    }

    /// The sinks that were added, removed or reconfigured since an earlier snapshot.
    pub(crate) fn changed_sinks(&self, earlier: &Self) -> BTreeSet<SinkRef> {
        self.catalog.changed_since(&earlier.catalog)
    }

    /// Whether the tenant has a suspended route, and none of the tenant's other routes leads to
    /// this sink.
    pub(crate) fn is_suspended(&self, sink: &str, tenant: &str) -> bool {
        let routes = || {
            self.sources_of(tenant)
                .filter_map(|source| self.find_route(source, Some(tenant)))
        };
        let leads_to_sink = |route: Route<'_>| match sink {
            // Unrouted hooks may belong to any of the tenant's sources.
            UNROUTED => !route.is_suspended,
            _ => find(route.sinks, sink).is_some(),
        };

        self.suspended_routes > 0
            && routes().any(|route| route.is_suspended)
            && !routes().any(leads_to_sink)
    }

    pub(super) fn find_route(&self, source_id: &str, tenant_id: Option<&str>) -> Option<Route<'_>> {
        let source = self.sources.get(source_id)?;
        if let (Some(only), Some(tenant)) = (&source.tenant, tenant_id)
            && only != tenant
        {
            return None;
        }

        let own = tenant_id
            .or(source.tenant.as_deref().filter(|_| source.follows_tenant))
            .filter(|_| !source.keeps_sinks)
            .and_then(|tenant| self.tenants.get(tenant))
            .filter(|own| !matches!(own, TenantRoute::Shared));

        Some(Route {
            source,
            sinks: own.map_or(&*source.sinks, TenantRoute::sinks),
            is_of_tenant: own.is_some(),
            is_suspended: source.is_suspended
                || matches!(own, Some(TenantRoute::Suspended))
                || source.follows_tenant && own.is_none(),
        })
    }

    /// The ids of the sources that serve a tenant.
    pub(super) fn sources_of(&self, tenant: &str) -> impl Iterator<Item = &String> {
        [None, Some(tenant.to_owned())]
            .into_iter()
            .filter_map(|owner| self.source_ids.get(&owner))
            .flatten()
    }

    pub(super) fn sinks_of(&self, id: &RouteId) -> &[NamedSink] {
        let sinks = match id {
            RouteId::Source(id) => self.sources.get(id).map(|source| &*source.sinks),
            RouteId::Tenant(id) => self.tenants.get(id).map(TenantRoute::sinks),
        };
        sinks.unwrap_or_default()
    }

    /// Copies a route into a table, if the snapshot has it.
    pub(super) fn copy_route(&self, id: &RouteId, table: &mut RouteTable) {
        match id {
            RouteId::Source(id) => {
                let route = self.sources.get(id).cloned();
                table.sources.extend(route.map(|route| (id.clone(), route)));
            }
            RouteId::Tenant(id) => {
                let route = self.tenants.get(id).cloned();
                table.tenants.extend(route.map(|route| (id.clone(), route)));
            }
        }
    }
}
