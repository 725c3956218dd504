//! An immutable version of the routes. The cost of deriving the next version is proportional to the
//! size of the change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::fallbacks::Fallbacks;
use super::history::{RouteHistory, RouteId, find};
use super::shards::ShardedMap;
use super::sink::{NamedSink, Profile};
use super::slot::Slot;
use super::table::{RouteChange, SourceRoute, TenantRoute};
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
    /// The sinks that each tenant once had, from
    /// [`TenantRoutes::remember`](super::TenantRoutes::remember).
    pub(super) remembered: ShardedMap<String, BTreeSet<String>>,
    pub(super) fallbacks: Fallbacks,
    /// The ids of the sources that are restricted to each tenant. Sources that serve any tenant are
    /// under `None`.
    source_ids: ShardedMap<Option<String>, BTreeSet<String>>,
    names: ShardedMap<Arc<str>, Name>,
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
struct Name {
    /// The sink that was last routed under this name.
    sink: NamedSink,
    profile: Profile,
    /// The tenant, if only one tenant's routes have used the name.
    owner: Option<String>,
    uses: usize,
}

#[derive(Clone, Debug)]
struct Instance {
    sink: NamedSink,
    uses: usize,
}

/// Called with each sink that a change starts to use. It may replace the sink's instance.
pub(super) type Start<'a> = dyn FnMut(&mut NamedSink) + 'a;

/// The route of one source and tenant.
pub(super) struct Route<'a> {
    pub(super) source: &'a SourceRoute,
    pub(super) sinks: &'a [NamedSink],
    pub(super) is_of_tenant: bool,
    pub(super) is_suspended: bool,
}

impl RouteSnapshot {
    /// Whether any route has a sink of this name.
    #[must_use]
    pub fn has_sink(&self, name: &str) -> bool {
        self.profile(name).is_some()
    }

    /// Whether this snapshot is the result of [`TenantRoutes::drain`](super::TenantRoutes::drain).
    /// If so, a missing route says nothing about where a delivery belongs.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_drained
    }

    pub(crate) fn profile(&self, sink: &str) -> Option<&Profile> {
        Some(&self.names.get(sink)?.profile)
    }

    /// The sink of this name, on any route.
    pub(crate) fn named(&self, name: &str) -> Option<&NamedSink> {
        let last = &self.names.get(name)?.sink;
        match self.instance(&last.slot) {
            Some(instance) if Arc::ptr_eq(&instance.sink.slot, &last.slot) => Some(last),
            // The sink last routed under this name was retired, but another route uses the name for
            // a different sink.
            _ => self.sinks().find(|sink| sink.name() == name),
        }
    }

    /// The running sink with this key, unless there are several.
    pub(super) fn running(&self, key: &SinkKey) -> Option<&NamedSink> {
        match &**self.instances.get(key)? {
            [Instance { sink, .. }] if !sink.slot.lifetime.is_closed() => Some(sink),
            _ => None,
        }
    }

    /// The routed instance that is interchangeable with this one.
    fn instance(&self, slot: &Slot) -> Option<&Instance> {
        let mut of_key = self.instances.get(&slot.key)?.iter();
        of_key.find(|it| it.sink.slot.identity == slot.identity)
    }

    fn set_instance(&mut self, slot: &Slot, instance: Option<Instance>) {
        let mut of_key = self.instances.get(&slot.key).cloned().unwrap_or_default();
        of_key.retain(|it| it.sink.slot.identity != slot.identity);
        of_key.extend(instance);
        let of_key = (!of_key.is_empty()).then_some(of_key);
        self.instances.set(slot.key.clone(), of_key);
    }

    pub(crate) fn owner(&self, sink: &str) -> Option<&str> {
        self.names.get(sink)?.owner.as_deref()
    }

    /// The sinks that were added, removed or reconfigured since an earlier snapshot.
    pub(crate) fn changed_sinks(&self, earlier: &Self) -> BTreeSet<Arc<str>> {
        let written = self.names.written_keys(&earlier.names).into_iter();
        written
            .filter(|sink| self.profile(sink) != earlier.profile(sink))
            .cloned()
            .collect()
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

    /// Iterates over the sinks of all routes. A sink appears once for each time that a route lists
    /// it.
    pub(super) fn sinks(&self) -> impl Iterator<Item = &NamedSink> {
        let of_sources = self
            .sources
            .iter()
            .flat_map(|(_, route)| route.sinks.iter());
        of_sources.chain(self.tenants.iter().flat_map(|(_, route)| route.sinks()))
    }

    /// The routes that a change sets or removes.
    pub(super) fn affected_by(&self, change: &RouteChange) -> BTreeSet<RouteId> {
        let mut ids: BTreeSet<_> = change.ids().collect();
        if change.replaces_all() {
            ids.extend(
                self.sources
                    .iter()
                    .map(|(id, _)| RouteId::Source(id.clone())),
            );
            ids.extend(
                self.tenants
                    .iter()
                    .map(|(id, _)| RouteId::Tenant(id.clone())),
            );

            let active = self
                .histories
                .iter()
                .filter(|(_, history)| history.is_active);
            ids.extend(active.map(|(id, _)| id.clone()));
        }
        ids
    }

    /// Applies a change, and returns the sinks that no route uses any more.
    pub(super) fn apply(&mut self, change: &RouteChange, start: &mut Start<'_>) -> Vec<NamedSink> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        self.serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        self.reloads += u64::from(change.replaces_all());
        self.is_drained &= !change.replaces_all();

        let mut replaced = Vec::new();
        for id in self.affected_by(change) {
            replaced.extend(match &id {
                RouteId::Source(id) => {
                    self.set_source(id, change.table().sources.get(id).cloned(), start)
                }
                RouteId::Tenant(id) => {
                    self.set_tenant(id, change.table().tenants.get(id).cloned(), start)
                }
            });
        }

        // Release the old sinks last, so that a sink which moves to another route is not retired.
        replaced
            .iter()
            .filter_map(|sink| self.release(sink))
            .collect()
    }

    /// Sets or removes the route of a source, and returns its previous sinks.
    fn set_source(
        &mut self,
        id: &str,
        mut new: Option<SourceRoute>,
        start: &mut Start<'_>,
    ) -> Vec<NamedSink> {
        let old = self.sources.get(id).cloned();
        if let Some(old) = &old {
            self.suspended_routes -= usize::from(old.is_suspended);
            self.source_ids
                .update(old.tenant.clone(), |ids| _ = ids.remove(id));
        }
        if let Some(new) = &new {
            self.source_ids
                .update(new.tenant.clone(), |ids| _ = ids.insert(id.to_owned()));
        }

        let route = RouteId::Source(id.to_owned());
        match &mut new {
            Some(new) if new.is_suspended => self.suspended_routes += 1,
            Some(new) => new.sinks = self.activate(route, &new.sinks, new.tenant.as_deref(), start),
            None => self.deactivate(route),
        }

        self.sources.set(id.to_owned(), new);
        old.map_or_else(Vec::new, |old| old.sinks.to_vec())
    }

    /// Sets or removes the route of a tenant, and returns its previous sinks.
    fn set_tenant(
        &mut self,
        id: &str,
        mut new: Option<TenantRoute>,
        start: &mut Start<'_>,
    ) -> Vec<NamedSink> {
        let old = self.tenants.get(id).cloned();
        self.suspended_routes -= usize::from(matches!(old, Some(TenantRoute::Suspended)));

        let route = RouteId::Tenant(id.to_owned());
        match &mut new {
            Some(TenantRoute::Suspended) => self.suspended_routes += 1,
            Some(TenantRoute::Own(sinks)) => *sinks = self.activate(route, sinks, Some(id), start),
            Some(TenantRoute::Shared) | None => self.deactivate(route),
        }

        self.tenants.set(id.to_owned(), new);
        old.map_or_else(Vec::new, |old| old.sinks().to_vec())
    }

    fn activate(
        &mut self,
        id: RouteId,
        sinks: &[NamedSink],
        tenant: Option<&str>,
        start: &mut Start<'_>,
    ) -> Arc<[NamedSink]> {
        self.histories
            .update(id, |history| *history = history.advance(sinks, tenant));
        sinks
            .iter()
            .map(|sink| self.retain(sink.clone(), tenant, start))
            .collect()
    }

    fn deactivate(&mut self, id: RouteId) {
        if self.histories.get(&id).is_some() {
            self.histories
                .update(id, |history| history.is_active = false);
        }
    }

    /// Counts a use of a sink, and returns the sink. If an interchangeable instance is running, the
    /// result uses that instance.
    fn retain(
        &mut self,
        mut sink: NamedSink,
        tenant: Option<&str>,
        start: &mut Start<'_>,
    ) -> NamedSink {
        let known = self.instance(&sink.slot);
        match known.filter(|known| !known.sink.slot.lifetime.is_closed()) {
            Some(running) => sink.slot = Arc::clone(&running.sink.slot),
            None => start(&mut sink),
        }

        let instance = Instance {
            sink: sink.clone(),
            uses: known.map_or(0, |known| known.uses) + 1,
        };
        self.set_instance(&sink.slot, Some(instance));

        let known = self.names.get(sink.name());
        let owner = tenant.filter(|_| known.is_none_or(|known| known.owner.as_deref() == tenant));
        let name = Name {
            sink: sink.clone(),
            profile: sink.profile(),
            owner: owner.map(str::to_owned),
            uses: known.map_or(0, |known| known.uses) + 1,
        };
        self.names.set(Arc::clone(&sink.name), Some(name));
        sink
    }

    /// Ends a use of a sink. Returns its instance if that was the last use.
    fn release(&mut self, sink: &NamedSink) -> Option<NamedSink> {
        let mut name = self.names.get(sink.name())?.clone();
        name.uses -= 1;
        self.names
            .set(Arc::clone(&sink.name), (name.uses > 0).then_some(name));

        let mut instance = self.instance(&sink.slot)?.clone();
        instance.uses -= 1;
        let retired = (instance.uses == 0).then(|| instance.sink.clone());
        self.set_instance(&sink.slot, retired.is_none().then_some(instance));
        retired
    }
}
