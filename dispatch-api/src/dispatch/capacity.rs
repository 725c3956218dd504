//! How much more may be claimed: the memory bounds, narrowed by the scheduler's windows.

use std::collections::HashMap;
use std::sync::Arc;

use super::scheduler::{PREFETCH, Windows};
use super::settings::DispatchSettings;
use crate::routes::RouteSnapshot;

/// The maximum number of claimed deliveries per sink and tenant.
const TENANT_DELIVERIES: usize = 1_024;
/// One sink and tenant may hold all bytes divided by this.
const TENANT_BYTES: usize = 4;
/// A tenant leaves its own number of deliveries, divided by this, to the other tenants.
const TENANT_HEADROOM: usize = 4;
/// The estimated size of a hook without its body.
const HOOK_BYTES: usize = 1_024;

/// Deliveries and their bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    deliveries: usize,
    bytes: usize,
}

impl Load {
    /// One delivery of a body of so many bytes.
    fn of(body: usize) -> Self {
        Self {
            deliveries: 1,
            bytes: body + HOOK_BYTES,
        }
    }

    fn add(&mut self, other: Self) {
        self.deliveries += other.deliveries;
        self.bytes += other.bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.deliveries = self.deliveries.saturating_sub(other.deliveries);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

/// Capacity only shrinks during a claim. An outbox that skips a delivery for lack of it therefore
/// skips the later ones too, and keeps their order.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    max: Load,
    held: Load,
    sinks: HashMap<Arc<str>, SinkLoad>,
    /// `None` outside a dispatcher, where each sink gets [`PREFETCH`] deliveries in total.
    routes: Option<Arc<RouteSnapshot>>,
    windows: HashMap<Arc<str>, Windows>,
    has_filled_window: bool,
    is_paused: bool,
}

#[derive(Debug, Default)]
struct SinkLoad {
    held: Load,
    tenants: HashMap<Arc<str>, Load>,
}

impl Capacity {
    pub(super) fn new(settings: &DispatchSettings) -> Self {
        Self {
            max: Load {
                deliveries: settings.max_inflight.get(),
                bytes: settings.max_inflight_bytes.get(),
            },
            ..Self::default()
        }
    }

    pub(super) fn begin_claim(
        &mut self,
        routes: Arc<RouteSnapshot>,
        windows: HashMap<Arc<str>, Windows>,
        is_paused: bool,
    ) {
        self.is_paused = is_paused;
        self.routes = Some(routes);
        self.windows = windows;
        self.has_filled_window = false;
    }

    pub(super) fn routes(&self) -> Option<&Arc<RouteSnapshot>> {
        self.routes.as_ref()
    }

    /// Whether the last claim stopped at a window, so that more may be due.
    pub(super) fn has_filled_window(&self) -> bool {
        self.has_filled_window
    }

    /// A sink holds no more than is left for all other sinks, so that something always is.
    pub(super) fn left_at(&self, sink: &str) -> usize {
        let held = self
            .sinks
            .get(sink)
            .map(|sink| sink.held)
            .unwrap_or_default();
        let mut free = self.max;
        free.subtract(self.held);
        if self.routes.is_none() {
            free.deliveries = free.deliveries.min(PREFETCH);
        }
        let is_closed = self
            .windows
            .get(sink)
            .is_some_and(|windows| windows.default == 0);
        let profile = self.routes.as_ref().and_then(|routes| routes.profile(sink));
        if profile.is_some_and(|profile| self.is_paused || is_closed || !profile.is_available)
            || held.bytes >= free.bytes
        {
            return 0;
        }
        free.deliveries.saturating_sub(held.deliveries)
    }

    pub(super) fn left(&self, sink: &str, tenant: Option<&str>) -> usize {
        let tenant = tenant.unwrap_or_default();
        let held = self
            .sinks
            .get(sink)
            .and_then(|sink| sink.tenants.get(tenant));
        let is_suspended = self
            .routes
            .as_ref()
            .is_some_and(|routes| routes.is_suspended(sink, tenant));
        if is_suspended || held.is_some_and(|held| held.bytes >= self.max.bytes / TENANT_BYTES) {
            return 0;
        }
        let held = held.map_or(0, |held| held.deliveries);
        let (at_sink, own) = (self.left_at(sink), TENANT_DELIVERIES.saturating_sub(held));
        // Deliveries without a route are only moved or dead-lettered, and need no window.
        if !self.is_routed(sink) {
            return at_sink.min(own);
        }
        let window = self.windows.get(sink).map_or(PREFETCH, |windows| {
            *windows.tenants.get(tenant).unwrap_or(&windows.default)
        });
        at_sink
            .saturating_sub(held / TENANT_HEADROOM)
            .min(own)
            .min(window)
    }

    /// Counts a claimed delivery with a body of this size.
    pub(super) fn take(&mut self, sink: &Arc<str>, tenant: Option<&str>, body: usize) {
        let (load, tenant) = (Load::of(body), Arc::from(tenant.unwrap_or_default()));
        let windows = self
            .windows
            .entry(Arc::clone(sink))
            .or_insert_with(|| Windows::uniform(PREFETCH));
        let window = windows
            .tenants
            .entry(Arc::clone(&tenant))
            .or_insert(windows.default);
        *window = window.saturating_sub(1);
        self.has_filled_window |= *window == 0;

        self.held.add(load);
        let sink = self.sinks.entry(Arc::clone(sink)).or_default();
        sink.held.add(load);
        sink.tenants.entry(tenant).or_default().add(load);
    }

    /// Counts it as settled.
    pub(super) fn release(&mut self, name: &str, tenant: Option<&str>, body: usize) {
        let (load, tenant) = (Load::of(body), tenant.unwrap_or_default());
        self.held.subtract(load);
        let Some(sink) = self.sinks.get_mut(name) else {
            return;
        };
        sink.held.subtract(load);
        if let Some(held) = sink.tenants.get_mut(tenant) {
            held.subtract(load);
            if held.deliveries == 0 {
                sink.tenants.remove(tenant);
            }
        }
        if sink.tenants.is_empty() {
            self.sinks.remove(name);
        }
    }

    /// The number of claimed deliveries.
    pub(super) fn in_flight(&self) -> usize {
        self.held.deliveries
    }

    /// The sinks that have claimed deliveries and no route.
    pub(super) fn unrouted_sinks(&self) -> impl Iterator<Item = &str> {
        self.sinks
            .keys()
            .map(|sink| &**sink)
            .filter(|sink| !self.is_routed(sink))
    }

    /// The tenants that have claimed deliveries at a sink.
    pub(super) fn tenants_at(&self, sink: &str) -> impl Iterator<Item = &Arc<str>> {
        self.sinks
            .get(sink)
            .into_iter()
            .flat_map(|sink| sink.tenants.keys())
    }

    pub(super) fn is_routed(&self, sink: &str) -> bool {
        self.routes
            .as_ref()
            .is_some_and(|routes| routes.has_sink(sink))
    }
}
