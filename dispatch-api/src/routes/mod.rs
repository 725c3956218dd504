//! Routes hooks to sinks by source and tenant; sinks are swapped while in use.

mod options;
mod per_tenant;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::options::{DeliveryOptions, OrderingKey, RateLimit};
use self::per_tenant::{Held, PerTenant};
use crate::drain::{DrainReport, InFlight, InFlightGuard};
use crate::error::SinkError;
use crate::message::headers::HeaderForwarding;
use crate::plugin::registry::{BuildError, BuiltSink, SinkKey};
use crate::plugin::shown;
use crate::retry::RetryPolicy;
use crate::sink::Sink;

/// A sink under the name that a configuration gives it.
#[derive(Clone, Debug)]
pub struct NamedSink {
    name: Arc<str>,
    slot: Arc<Slot>,
    options: Arc<DeliveryOptions>,
}

/// One sink in use. Shared by every route that leads to it.
#[derive(Debug)]
struct Slot {
    key: SinkKey,
    sink: Arc<dyn Sink>,
    /// The same as `sink`, where each tenant has its own.
    per_tenant: Option<Arc<PerTenant>>,
    in_flight: InFlight,
}

impl NamedSink {
    /// Names a sink. Clone it to put the same sink into several routes.
    pub fn new(name: impl Into<Arc<str>>, built: BuiltSink) -> Self {
        Self::in_slot(name.into(), built, None)
    }

    /// Names a template: each tenant has a sink of its own, built at its first hook and drained
    /// when it was idle for ten minutes. Hooks without a tenant count as those of `default`.
    ///
    /// `key` identifies the template: over a swap to one of the same key the sinks stay. `build` is
    /// given the tenant; what it refuses is the error of that delivery, of class `Config`.
    ///
    /// Use it within a tokio runtime.
    pub fn per_tenant(
        name: impl Into<Arc<str>>,
        key: SinkKey,
        build: impl Fn(&str) -> Result<BuiltSink, BuildError> + Send + Sync + 'static,
    ) -> Self {
        let template = PerTenant::new(Box::new(build));
        let sink: Arc<dyn Sink> = Arc::<PerTenant>::clone(&template);
        let key = key.per_tenant();
        Self::in_slot(name.into(), BuiltSink { key, sink }, Some(template))
    }

    fn in_slot(name: Arc<str>, built: BuiltSink, per_tenant: Option<Arc<PerTenant>>) -> Self {
        let slot = Arc::new(Slot {
            key: built.key,
            sink: built.sink,
            per_tenant,
            in_flight: InFlight::new(),
        });
        Self {
            name,
            slot,
            options: Arc::default(),
        }
    }

    /// Sets how deliveries are ordered and limited. Use the same options wherever the name is routed.
    #[must_use]
    pub fn with_options(mut self, options: DeliveryOptions) -> Self {
        self.options = Arc::new(options);
        self
    }

    /// How deliveries are ordered and limited.
    #[must_use]
    pub fn options(&self) -> &DeliveryOptions {
        &self.options
    }

    pub(crate) fn key(&self) -> &SinkKey {
        &self.slot.key
    }

    pub(crate) fn is_per_tenant(&self) -> bool {
        self.slot.per_tenant.is_some()
    }

    /// The name used in routes, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Deref for NamedSink {
    type Target = dyn Sink;

    fn deref(&self) -> &Self::Target {
        &*self.slot.sink
    }
}

/// A sink that a tenant has, or once had, in place of its sources' sinks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct TenantSink {
    /// The tenant's id.
    pub tenant: String,
    /// The sink's name.
    pub sink: String,
}

impl TenantSink {
    /// Pairs a tenant with a sink.
    pub fn new(tenant: impl Into<String>, sink: impl Into<String>) -> Self {
        Self {
            tenant: tenant.into(),
            sink: sink.into(),
        }
    }
}

/// Who receives what: sinks by source, replaced for a tenant that has its own.
#[derive(Clone, Debug, Default)]
pub struct RouteTable {
    sources: HashMap<String, SourceRoute>,
    tenants: HashMap<String, Arc<[NamedSink]>>,
    /// Tenants that deliberately use their sources' sinks.
    shared_tenants: HashSet<String>,
    /// Left by [`TenantRoutes::drain`]: that there is no route says nothing.
    is_drained: bool,
}

#[derive(Clone, Debug)]
struct SourceRoute {
    sinks: Arc<[NamedSink]>,
    forward_headers: Arc<HeaderForwarding>,
    retry: Option<RetryPolicy>,
    keeps_sinks: bool,
    tenant: Option<String>,
}

impl RouteTable {
    /// No routes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Routes the hooks of a source, and says which of their headers travel.
    #[must_use]
    pub fn with_source(
        mut self,
        source_id: impl Into<String>,
        sinks: impl IntoIterator<Item = NamedSink>,
        forward_headers: HeaderForwarding,
    ) -> Self {
        let route = SourceRoute {
            sinks: sinks.into_iter().collect(),
            forward_headers: Arc::new(forward_headers),
            retry: None,
            keeps_sinks: false,
            tenant: None,
        };
        self.sources.insert(source_id.into(), route);
        self
    }

    /// Gives a source that is routed a retry policy of its own.
    #[must_use]
    pub fn with_retry(mut self, source_id: &str, retry: RetryPolicy) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.retry = Some(retry);
        }
        self
    }

    /// Lets a source that is routed keep its sinks for every tenant.
    #[must_use]
    pub fn with_own_sinks(mut self, source_id: &str) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.keeps_sinks = true;
        }
        self
    }

    /// Gives the hooks of a source that is routed no route where they are of another tenant.
    #[must_use]
    pub fn with_only_tenant(mut self, source_id: &str, tenant_id: impl Into<String>) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.tenant = Some(tenant_id.into());
        }
        self
    }

    /// Replaces the sinks of every source for one tenant, but for
    /// [those that keep theirs](RouteTable::with_own_sinks).
    #[must_use]
    pub fn with_tenant(
        mut self,
        tenant_id: impl Into<String>,
        sinks: impl IntoIterator<Item = NamedSink>,
    ) -> Self {
        self.tenants
            .insert(tenant_id.into(), sinks.into_iter().collect());
        self
    }

    /// Declares a tenant that uses its sources' sinks. If it had sinks of its own, their backlog
    /// moves there; the backlog of a tenant that the table omits is dead-lettered instead.
    #[must_use]
    pub fn with_shared_tenant(mut self, tenant_id: impl Into<String>) -> Self {
        self.shared_tenants.insert(tenant_id.into());
        self
    }

    /// The tenants' own sinks, for [`TenantRoutes::remember`] after a restart.
    #[must_use]
    pub fn tenant_sinks(&self) -> BTreeSet<TenantSink> {
        self.tenants
            .iter()
            .flat_map(|(tenant, sinks)| {
                sinks
                    .iter()
                    .map(move |sink| TenantSink::new(tenant, sink.name()))
            })
            .collect()
    }

    /// The names of the routed sinks that require [strict order](DeliveryOptions::ordered).
    #[must_use]
    pub fn strict_sinks(&self) -> BTreeSet<&str> {
        self.lists()
            .flat_map(|list| list.iter())
            .filter(|sink| sink.options.ordered)
            .map(NamedSink::name)
            .collect()
    }

    fn has_tenant(&self, tenant_id: &str) -> bool {
        self.tenants.contains_key(tenant_id) || self.shared_tenants.contains(tenant_id)
    }

    fn sinks_of(
        &self,
        source_id: &str,
        tenant_id: Option<&str>,
    ) -> Option<(&SourceRoute, &Arc<[NamedSink]>)> {
        let route = self.sources.get(source_id)?;
        if let (Some(only), Some(tenant)) = (&route.tenant, tenant_id)
            && only != tenant
        {
            return None;
        }
        let tenant_id = tenant_id.filter(|_| !route.keeps_sinks);
        let own = tenant_id.and_then(|tenant| self.tenants.get(tenant));
        Some((route, own.unwrap_or(&route.sinks)))
    }

    /// The tables' lists of sinks, each once per place.
    fn lists_mut(&mut self) -> impl Iterator<Item = &mut Arc<[NamedSink]>> {
        let sources = self.sources.values_mut().map(|route| &mut route.sinks);
        sources.chain(self.tenants.values_mut())
    }

    fn lists(&self) -> impl Iterator<Item = &Arc<[NamedSink]>> {
        let sources = self.sources.values().map(|route| &route.sinks);
        sources.chain(self.tenants.values())
    }

    /// The sinks in use, each once, under the first name that leads to it.
    fn sinks(&self) -> HashMap<SinkKey, NamedSink> {
        let mut sinks = HashMap::new();
        for named in self.lists().flat_map(|list| list.iter()) {
            sinks
                .entry(named.slot.key.clone())
                .or_insert_with(|| named.clone());
        }
        sinks
    }

    /// Puts the sinks of `known` in the place of those with the same key.
    fn reuse(&mut self, known: &HashMap<SinkKey, NamedSink>) {
        for list in self.lists_mut() {
            *list = list
                .iter()
                .map(|named| NamedSink {
                    name: Arc::clone(&named.name),
                    options: Arc::clone(&named.options),
                    slot: match known.get(&named.slot.key) {
                        Some(reused) => Arc::clone(&reused.slot),
                        None => Arc::clone(&named.slot),
                    },
                })
                .collect();
        }
    }
}

/// The routes of a host, in use.
///
/// [`TenantRoutes::select`] takes no lock. A swap takes effect at once for later
/// look-ups; deliveries that hold a [`SinkGuard`] finish on the sink they chose.
#[derive(Debug)]
pub struct TenantRoutes {
    table: ArcSwap<RouteTable>,
    /// Held while a new table is made from the one in use.
    swapping: Mutex<()>,
    swapped: watch::Sender<()>,
    /// The tenants' own sinks in earlier tables.
    history: Mutex<BTreeSet<TenantSink>>,
}

impl TenantRoutes {
    /// Routes by this table. Sinks of equal key become one.
    #[must_use]
    pub fn new(mut table: RouteTable) -> Self {
        table.reuse(&table.sinks());
        Self {
            table: ArcSwap::from_pointee(table),
            swapping: Mutex::new(()),
            swapped: watch::Sender::new(()),
            history: Mutex::default(),
        }
    }

    /// Records sinks that tenants had in earlier tables, so that a removed tenant's backlog is
    /// dead-lettered and not moved to a shared sink.
    ///
    /// Swaps record this themselves. To cover restarts, persist [`RouteTable::tenant_sinks`] of
    /// every table, and pass all of them here before the dispatcher runs.
    pub fn remember(&self, sinks: impl IntoIterator<Item = TenantSink>) {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.extend(sinks);
    }

    /// Whether `sink` was this tenant's own and the tenant has since been removed.
    #[must_use]
    pub fn is_of_removed_tenant(&self, tenant_id: &str, sink: &str) -> bool {
        let table = self.table.load();
        if table.has_tenant(tenant_id) {
            return false;
        }
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.contains(&TenantSink::new(tenant_id, sink))
    }

    /// Whether this hook would have gone to its tenant's own sinks, had the tenant not been removed.
    pub(crate) fn has_lost_tenant(&self, source_id: &str, tenant_id: &str) -> bool {
        let table = self.table.load();
        let is_shared = table
            .sources
            .get(source_id)
            .is_some_and(|route| !route.keeps_sinks && route.tenant.is_none());
        // Every shared source serves the default tenant, declared or not.
        if !is_shared || tenant_id == "default" || table.has_tenant(tenant_id) {
            return false;
        }
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        let first = history.range(TenantSink::new(tenant_id, "")..).next();
        first.is_some_and(|known| known.tenant == tenant_id)
    }

    /// Changes with every swap.
    pub(crate) fn swaps(&self) -> watch::Receiver<()> {
        self.swapped.subscribe()
    }

    /// The retry policy of a source's own.
    pub(crate) fn retry(&self, source_id: &str) -> Option<RetryPolicy> {
        self.table.load().sources.get(source_id)?.retry
    }

    /// Whether there are no routes because of [`TenantRoutes::drain`].
    pub(crate) fn is_drained(&self) -> bool {
        self.table.load().is_drained
    }

    /// The sinks for a hook of this source and tenant, held until the selection is
    /// dropped. `None` when nobody receives this source's hooks.
    ///
    /// Hold it for one attempt, not over the pause to the next: a swap waits
    /// for it.
    #[must_use]
    pub fn select(&self, source_id: &str, tenant_id: Option<&str>) -> Option<Selection> {
        self.take(source_id, tenant_id, |_| true)
    }

    /// As [`TenantRoutes::select`], for the one sink of this name: the others are not
    /// held. The selection is empty when no route leads to it (any more).
    #[must_use]
    pub fn select_one(
        &self,
        source_id: &str,
        tenant_id: Option<&str>,
        sink: &str,
    ) -> Option<Selection> {
        self.take(source_id, tenant_id, |named| named.name() == sink)
    }

    /// The names of the sinks for a hook of this source and tenant. `None` when nobody receives
    /// this source's hooks.
    #[must_use]
    pub fn names(&self, source_id: &str, tenant_id: Option<&str>) -> Option<Vec<Arc<str>>> {
        let table = self.table.load();
        let sinks = table.sinks_of(source_id, tenant_id)?.1;
        Some(sinks.iter().map(|named| Arc::clone(&named.name)).collect())
    }

    /// The sinks that any route leads to, each name once, in their order.
    #[must_use]
    pub fn sinks(&self) -> Vec<NamedSink> {
        let table = self.table.load();
        let sinks = table.lists().flat_map(|list| list.iter());
        let sinks: BTreeMap<&str, &NamedSink> = sinks.map(|sink| (sink.name(), sink)).collect();
        sinks.into_values().cloned().collect()
    }

    fn take(
        &self,
        source_id: &str,
        tenant_id: Option<&str>,
        wanted: impl Fn(&NamedSink) -> bool,
    ) -> Option<Selection> {
        loop {
            let table = self.table.load();
            let (route, sinks) = table.sinks_of(source_id, tenant_id)?;
            let guards: Vec<SinkGuard> = sinks
                .iter()
                .filter(|named| wanted(named))
                .map(|named| SinkGuard::take(named, tenant_id))
                .collect();
            // A sink that lets nobody in was swapped out after the table was loaded: the
            // new one is there already. Where the table is still the same, it leads back to
            // a drained sink, which answers for itself: `SinkClosed`.
            let is_whole = guards.iter().all(|sink| sink.guard.is_some());
            if is_whole || Arc::ptr_eq(&table, &self.table.load()) {
                return Some(Selection {
                    sinks: guards,
                    forward_headers: Arc::clone(&route.forward_headers),
                });
            }
        }
    }

    /// Replaces all routes. See [`TenantRoutes::swap_tenant`].
    pub async fn swap(&self, table: RouteTable, deadline: Instant) -> SwapReport {
        self.swap_with(deadline, |_| table).await
    }

    /// Replaces one tenant's sinks, or with `None` lets the sources' sinks serve it
    /// again.
    ///
    /// Deliveries in flight finish on the sink they hold, later ones use the new. Those
    /// that wait for others in a batch wait no longer ([`Sink::flush`]).
    /// A sink whose key is in the new routes is kept as it is; one that no route
    /// leads to any more is drained, until the deadline at the latest. A drained sink
    /// takes nothing any more: routed to again, it answers every delivery `SinkClosed` until
    /// it is built anew. Dropping the future leaves the new routes in place and the drain undone.
    pub async fn swap_tenant(
        &self,
        tenant_id: &str,
        sinks: Option<Vec<NamedSink>>,
        deadline: Instant,
    ) -> SwapReport {
        self.swap_with(deadline, |current| {
            let mut table = current.clone();
            match sinks {
                Some(sinks) => {
                    table.tenants.insert(tenant_id.to_owned(), sinks.into());
                }
                None => {
                    table.tenants.remove(tenant_id);
                    table.shared_tenants.insert(tenant_id.to_owned());
                }
            }
            table
        })
        .await
    }

    /// Drains every sink in use, and leaves no routes.
    pub async fn drain(&self, deadline: Instant) -> SwapReport {
        let table = RouteTable {
            is_drained: true,
            ..RouteTable::default()
        };
        self.swap(table, deadline).await
    }

    async fn swap_with(
        &self,
        deadline: Instant,
        make: impl FnOnce(&RouteTable) -> RouteTable,
    ) -> SwapReport {
        let replaced = {
            // The table is stored whole: a panic while it is made changes nothing.
            let _guard = self.swapping.lock().unwrap_or_else(PoisonError::into_inner);
            let current = self.table.load_full();
            self.remember(current.tenant_sinks());
            let mut replaced = current.sinks();
            let mut table = make(&current);
            let mut known = table.sinks();
            for (key, sink) in &mut known {
                // One that is drained already gives way to a new one of the same key.
                if let Some(kept) = replaced.remove(key)
                    && !kept.slot.in_flight.is_closed()
                {
                    *sink = kept;
                }
            }
            table.reuse(&known);
            self.table.store(Arc::new(table));
            self.swapped.send_replace(());
            replaced
        };
        let mut replaced: Vec<_> = replaced.into_values().collect();
        replaced.sort_by(|one, other| one.name.cmp(&other.name));
        let drained = join_all(replaced.into_iter().map(|named| async move {
            let Slot {
                in_flight, sink, ..
            } = &*named.slot;
            let routed = in_flight.drain_hurrying(deadline, || sink.flush()).await;
            let rest = sink.drain(deadline).await;
            // Both count the same deliveries; the sink may have more callers.
            let report = DrainReport::new(
                routed.answered.max(rest.answered),
                routed.unanswered.max(rest.unanswered),
            );
            (named.name.to_string(), report)
        }))
        .await;
        SwapReport { drained }
    }
}

/// The error of a hook whose source and tenant no sink receives.
#[must_use]
pub fn no_route(source: &str) -> SinkError {
    let source = shown(source, 64);
    SinkError::config(
        "NoRoute",
        format!(
            "no sink receives the hooks of source `{source}` for this tenant: add [sources.{source}], or correct the tenant"
        ),
    )
}

/// What a swap drained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SwapReport {
    /// The sinks that no route leads to any more, by name.
    pub drained: Vec<(String, DrainReport)>,
}

impl SwapReport {
    /// The reports of all drained sinks together.
    #[must_use]
    pub fn total(&self) -> DrainReport {
        self.drained
            .iter()
            .fold(DrainReport::default(), |total, (_, report)| {
                total.and(*report)
            })
    }
}

/// The sinks of one hook.
#[derive(Debug)]
#[non_exhaustive]
pub struct Selection {
    /// The sinks, in the order of the configuration.
    pub sinks: Vec<SinkGuard>,
    /// Which headers travel.
    pub forward_headers: Arc<HeaderForwarding>,
}

/// A sink held for a delivery: a swap waits until it is dropped.
pub struct SinkGuard {
    named: NamedSink,
    /// The tenant's own, of a template.
    own: Option<Held>,
    /// `None`: the sink is drained already.
    guard: Option<InFlightGuard>,
}

impl SinkGuard {
    fn take(named: &NamedSink, tenant_id: Option<&str>) -> Self {
        let guard = named.slot.in_flight.try_enter();
        let template = named.slot.per_tenant.as_ref();
        Self {
            // A drained template answers for itself.
            own: template
                .filter(|_| guard.is_some())
                .map(|all| all.of(tenant_id)),
            guard,
            named: named.clone(),
        }
    }

    /// The name used in routes, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &str {
        self.named.name()
    }

    /// Whether each tenant has a sink of its own under this name.
    #[must_use]
    pub fn is_per_tenant(&self) -> bool {
        self.named.is_per_tenant()
    }

    pub(crate) fn options(&self) -> &DeliveryOptions {
        self.named.options()
    }
}

impl Deref for SinkGuard {
    type Target = dyn Sink;

    fn deref(&self) -> &Self::Target {
        match &self.own {
            Some(own) => &***own,
            None => &*self.named,
        }
    }
}

impl fmt::Debug for SinkGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SinkGuard").field(&self.named.name).finish()
    }
}
