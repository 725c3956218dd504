//! Derives the next version of the routes. The cost is proportional to the size of the change, unless
//! a source takes or gives up a sink name that other routes use.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use super::{Instance, RouteSnapshot};
use crate::plugin::services::{Clock as _, SystemClock};
use crate::routes::catalog::{Lister, Listing, Relisting};
use crate::routes::history::RouteId;
use crate::routes::naming::Revision;
use crate::routes::sink::{NamedSink, SinkRef};
use crate::routes::slot::Slot;
use crate::routes::table::{RouteChange, RouteTable, SourceRoute, TenantRoute};

/// Called with each sink that a change starts to use. It may replace the sink's instance.
pub(in crate::routes) type Start<'a> = dyn FnMut(&mut NamedSink) + 'a;

impl RouteSnapshot {
    /// The routes that a change sets or removes.
    pub(in crate::routes) fn affected_by(&self, change: &RouteChange) -> BTreeSet<RouteId> {
        let mut ids: BTreeSet<_> = change.ids().collect();
        if change.replaces_all() {
            ids.extend(self.route_ids());

            let active = self
                .histories
                .iter()
                .filter(|(_, history)| history.is_active);
            ids.extend(active.map(|(id, _)| id.clone()));
        }
        ids
    }

    fn route_ids(&self) -> impl Iterator<Item = RouteId> {
        let sources = self.sources.iter().map(|(id, _)| id.clone());
        let tenants = self.tenants.iter().map(|(id, _)| id.clone());
        sources
            .map(RouteId::Source)
            .chain(tenants.map(RouteId::Tenant))
    }

    /// Applies a change, and returns the sinks that no route uses any more.
    pub(in crate::routes) fn apply(
        &mut self,
        change: &RouteChange,
        start: &mut Start<'_>,
    ) -> Vec<NamedSink> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        self.serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        self.reloads += u64::from(change.replaces_all());
        self.is_drained &= !change.replaces_all();

        let (mut ids, mut table) = (self.affected_by(change), change.table().clone());
        for id in self.name_sinks(&ids, &table) {
            self.copy_route(&id, &mut table);
            ids.insert(id);
        }

        let relist = |id| self.relist(id, &table, start);
        let mut routes = Vec::from_iter(ids.iter().map(relist));
        self.catalog.apply(&mut routes);

        // Release the old instances last, so that a sink which moves to another route is not retired.
        let mut retired = Vec::new();
        for (id, Relisting { old, new }) in ids.into_iter().zip(routes) {
            self.set_route(id, &mut table, new);
            retired.extend(old.sinks.iter().filter_map(|sink| self.release(sink)));
        }
        retired
    }

    /// Records the names of the sinks that these routes get. Returns the other routes whose stored
    /// names change as a result.
    fn name_sinks(&mut self, ids: &BTreeSet<RouteId>, table: &RouteTable) -> Vec<RouteId> {
        let mut namesakes = std::mem::take(&mut self.namesakes);
        let revisions = ids.iter().map(|id| Revision {
            id,
            old: self.sinks_of(id),
            new: table.sinks_of(id),
        });
        let may_rename_others = namesakes.apply(&Vec::from_iter(revisions));
        self.namesakes = namesakes;
        if !may_rename_others {
            return Vec::new();
        }

        let is_renamed = |id: &RouteId| {
            let sinks = self.sinks_of(id);
            let names = self.namesakes.stored_names(id, sinks);
            !names.iter().eq(sinks.iter().map(NamedSink::stored_name))
        };
        let others = self.route_ids().filter(|id| !ids.contains(id));
        others.filter(is_renamed).collect()
    }

    /// Returns a route's old sinks, and its new ones with their stored names and running instances.
    fn relist(&mut self, id: &RouteId, table: &RouteTable, start: &mut Start<'_>) -> Relisting {
        let listing = |sinks: &[NamedSink], source: Option<&SourceRoute>| Listing {
            sinks: sinks.to_vec(),
            lister: match source {
                Some(source) if source.keeps_sinks => Lister::KeepingSource,
                Some(_) => Lister::Source,
                None => Lister::Tenant,
            },
            tenant: match id {
                RouteId::Source(_) => source.and_then(|source| source.tenant.clone()),
                RouteId::Tenant(tenant) => Some(tenant.clone()),
            },
        };
        let (old_source, new_source) = match id {
            RouteId::Source(id) => (self.sources.get(id), table.sources.get(id)),
            RouteId::Tenant(_) => (None, None),
        };
        let old = listing(self.sinks_of(id), old_source);
        let mut new = listing(table.sinks_of(id), new_source);

        let names = self.namesakes.stored_names(id, &new.sinks);
        for (sink, stored) in new.sinks.iter_mut().zip(names) {
            sink.id = SinkRef::new(Arc::clone(&sink.name), stored);
            self.retain(sink, start);
        }
        Relisting { old, new }
    }

    /// Sets a route as the table defines it, with these sinks, or removes it.
    fn set_route(&mut self, id: RouteId, table: &mut RouteTable, new: Listing) {
        let sinks = Arc::<[NamedSink]>::from(new.sinks);
        let (before, after) = match &id {
            RouteId::Source(id) => {
                let route = table.sources.remove(id).map(|route| SourceRoute {
                    sinks: Arc::clone(&sinks),
                    ..route
                });
                let (after, old) = (State::of_source(route.as_ref()), self.sources.get(id));
                let before = State::of_source(old);
                self.set_source(id, route);
                (before, after)
            }
            RouteId::Tenant(id) => {
                let route = table.tenants.remove(id).map(|route| match route {
                    TenantRoute::Own(_) => TenantRoute::Own(Arc::clone(&sinks)),
                    other => other,
                });
                let (after, old) = (State::of_tenant(route.as_ref()), self.tenants.get(id));
                let before = State::of_tenant(old);
                self.tenants.set(id.clone(), route);
                (before, after)
            }
        };

        self.suspended_routes -= usize::from(before == State::Suspended);
        self.suspended_routes += usize::from(after == State::Suspended);
        if (before == State::Absent) != (after == State::Absent) {
            let mark = (after == State::Absent).then_some(());
            self.removed.set(id.clone(), mark);
        }
        if before != after && after != State::Listed {
            self.mark_complete(&id);
        }

        match after {
            State::Listed => self.histories.update(id, |history| {
                *history = history.advance(&sinks, new.tenant.as_deref());
            }),
            State::Shared | State::Absent if self.histories.get(&id).is_some() => {
                self.histories
                    .update(id, |history| history.is_active = false);
            }
            _ => {}
        }
    }

    /// Records that a tenant's history, if it has one, explains the hooks that were received so far.
    pub(in crate::routes) fn mark_complete(&mut self, id: &RouteId) {
        if let (RouteId::Tenant(tenant), Some(_)) = (id, self.histories.get(id)) {
            let now = SystemClock.now().duration_since(UNIX_EPOCH);
            let now = now.map_or(0, |since| since.as_millis() as i64);
            self.complete_at.set(tenant.clone(), Some(now));
        }
    }

    fn set_source(&mut self, id: &str, new: Option<SourceRoute>) {
        if let Some(old) = self.sources.get(id) {
            self.source_ids
                .update(old.tenant.clone(), |ids| _ = ids.remove(id));
        }
        if let Some(new) = &new {
            self.source_ids
                .update(new.tenant.clone(), |ids| _ = ids.insert(id.to_owned()));
        }
        self.sources.set(id.to_owned(), new);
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

    /// Counts a use of a sink's instance. If an interchangeable instance is running, the sink uses
    /// that one.
    fn retain(&mut self, sink: &mut NamedSink, start: &mut Start<'_>) {
        let known = self.instance(&sink.slot);
        match known.filter(|known| !known.sink.slot.lifetime.is_closed()) {
            Some(running) => sink.slot = Arc::clone(&running.sink.slot),
            None => start(sink),
        }

        let instance = Instance {
            sink: sink.clone(),
            uses: known.map_or(0, |known| known.uses) + 1,
        };
        self.set_instance(&sink.slot, Some(instance));
    }

    /// Ends a use of a sink. Returns its instance if that was the last use.
    fn release(&mut self, sink: &NamedSink) -> Option<NamedSink> {
        let mut instance = self.instance(&sink.slot)?.clone();
        instance.uses -= 1;
        let retired = (instance.uses == 0).then(|| instance.sink.clone());
        self.set_instance(&sink.slot, retired.is_none().then_some(instance));
        retired
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    /// The route has a list of sinks.
    Listed,
    Shared,
    Suspended,
}

impl State {
    fn of_source(route: Option<&SourceRoute>) -> Self {
        match route {
            None => Self::Absent,
            Some(route) if route.is_suspended => Self::Suspended,
            Some(_) => Self::Listed,
        }
    }

    fn of_tenant(route: Option<&TenantRoute>) -> Self {
        match route {
            None => Self::Absent,
            Some(TenantRoute::Own(_)) => Self::Listed,
            Some(TenantRoute::Shared) => Self::Shared,
            Some(TenantRoute::Suspended) => Self::Suspended,
        }
    }
}
