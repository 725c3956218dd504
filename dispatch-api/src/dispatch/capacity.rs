//! How much more may be claimed: the memory bounds, narrowed by the scheduler's windows.

use std::collections::HashMap;
use std::sync::Arc;

use super::budget::{Budget, Load};
use super::scheduler::{Class, End, PREFETCH, Window, Windows};
use super::settings::DispatchSettings;
use crate::routes::RouteSnapshot;

/// The maximum number of claimed deliveries per sink and tenant.
const TENANT_DELIVERIES: usize = 1_024;
/// One sink and tenant may hold all bytes divided by this.
const TENANT_BYTES: usize = 4;
/// A tenant leaves its own number of deliveries, divided by this, to the other tenants.
const TENANT_HEADROOM: usize = 4;
/// The quarters of all claims that slow and hanging lanes may hold, and hanging lanes alone.
const SLOW_QUARTERS: usize = 3;
const HANGING_QUARTERS: usize = 1;
/// Lanes that fail quickly may hold all claims divided by this, even if the slow share is full.
const QUICK_DIVISOR: usize = 16;

/// Capacity only shrinks during a claim. An outbox that skips a delivery for lack of it therefore
/// skips the later ones too, and keeps their order.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    max: Load,
    held: Load,
    sinks: HashMap<Arc<str>, SinkLoad>,
    slow: Budget,
    hanging: Budget,
    quick: Budget,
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
        let max = Load {
            deliveries: settings.max_inflight.get(),
            bytes: settings.max_inflight_bytes.get(),
        };
        Self {
            max,
            slow: Budget::new(max, SLOW_QUARTERS),
            hanging: Budget::new(max, HANGING_QUARTERS),
            quick: Budget::fraction(max, QUICK_DIVISOR),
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
        self.slow.begin_claim();
        self.hanging.begin_claim();
        self.quick.begin_claim();
        for (name, sink) in &self.sinks {
            let Some(windows) = self.windows.get(name) else {
                continue;
            };
            for (tenant, held) in &sink.tenants {
                let window = windows.of(tenant);
                if window.class >= Class::Slow {
                    self.slow.hold(name, *held);
                }
                if window.class == Class::Hanging {
                    self.hanging.hold(name, *held);
                }
                if window.fails_quickly {
                    self.quick.hold(name, *held);
                }
            }
        }
    }

    /// Returns whether the next claim may find more at once.
    pub(super) fn end_claim(&mut self) -> bool {
        self.slow.end_claim()
            | self.hanging.end_claim()
            | self.quick.end_claim()
            | self.has_filled_window
    }

    /// Whether slow or hanging lanes are waiting for each other's claims.
    pub(super) fn is_scarce(&self) -> bool {
        self.slow.is_exhausted() || self.hanging.is_exhausted()
    }

    /// Whether a shared limit is nearly reached, or that of a lane with deliveries to settle.
    pub(super) fn needs_settlement(&self, has_ended: impl Fn(&str, &str) -> bool) -> bool {
        let is_near = |held: Load, limit: Load| {
            held.deliveries >= limit.deliveries - limit.deliveries / 4
                || held.bytes >= limit.bytes - limit.bytes / 4
        };
        let lane_limit = Load {
            deliveries: TENANT_DELIVERIES,
            bytes: self.max.bytes / TENANT_BYTES,
        };
        self.is_scarce()
            || self.sinks.iter().any(|(name, sink)| {
                // As in `left_at`, a sink's own deliveries count twice.
                let mut counted = self.held;
                counted.add(sink.held);
                let mut lanes = sink.tenants.iter();
                is_near(counted, self.max)
                    || lanes
                        .any(|(tenant, held)| is_near(*held, lane_limit) && has_ended(name, tenant))
            })
    }

    pub(super) fn routes(&self) -> Option<&Arc<RouteSnapshot>> {
        self.routes.as_ref()
    }

    /// A sink holds no more than is left for all other sinks, so that something always is.
    pub(super) fn left_at(&self, sink: &str) -> usize {
        let held = self
            .sinks
            .get(sink)
            .map(|sink| sink.held)
            .unwrap_or_default();
        let mut room = Load::room(self.max, self.held, held);
        if self.routes.is_none() {
            let left = PREFETCH.saturating_sub(held.deliveries);
            room.deliveries = room.deliveries.min(left);
        }
        let is_closed = self
            .windows
            .get(sink)
            .is_some_and(|windows| windows.default.size == 0);
        let profile = self.routes.as_ref().and_then(|routes| routes.profile(sink));
        if profile.is_some_and(|profile| self.is_paused || is_closed || !profile.is_available) {
            return 0;
        }
        room.fitting()
    }

    fn window(&self, sink: &str, tenant: &str) -> Window {
        let windows = self.windows.get(sink);
        windows.map_or(Window::of(PREFETCH), |windows| windows.of(tenant))
    }

    pub(super) fn end(&self, sink: &str, tenant: &str) -> End {
        self.window(sink, tenant).end
    }

    /// What the lane may claim together with others like it, if it is slow, hanging or a probe.
    pub(super) fn restricted_room(&self, sink: &str, tenant: &str) -> Option<Load> {
        let windows = self.windows.get(sink)?;
        let window = windows.of(tenant);
        let probes = windows.probes_left(window).map(|deliveries| Load {
            deliveries,
            bytes: usize::MAX,
        });
        let slow = (window.class >= Class::Slow).then(|| {
            let quick = window.fails_quickly.then(|| self.quick.room(sink, tenant));
            let quick = quick.filter(|room| room.fitting() > 0).unwrap_or_default();
            self.slow.room(sink, tenant).max(quick)
        });
        let hanging = (window.class == Class::Hanging).then(|| self.hanging.room(sink, tenant));
        [probes, slow, hanging]
            .into_iter()
            .flatten()
            .reduce(Load::min)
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
        let mut window = self.window(sink, tenant);
        if window.fails_quickly {
            // Beyond the slow share it gets one delivery, so that it keeps none if it turns slow.
            let room = self.slow.room(sink, tenant).fitting();
            window.size = window.size.min(room.max(usize::from(held == 0)));
        }
        let restricted = self.restricted_room(sink, tenant);
        at_sink
            .saturating_sub(held / TENANT_HEADROOM)
            .min(own)
            .min(window.size)
            .min(restricted.map_or(usize::MAX, Load::fitting))
    }

    /// The size of the bodies after which [`Capacity::left`] is 0.
    pub(super) fn bytes_left(&self, sink: &str, tenant: &str) -> usize {
        let sink = self.sinks.get(sink);
        let at_sink = sink.map(|sink| sink.held).unwrap_or_default();
        let own = sink.and_then(|sink| sink.tenants.get(tenant));
        let own = (self.max.bytes / TENANT_BYTES).saturating_sub(own.map_or(0, |held| held.bytes));
        // Each delivery takes its own room, and as much again for the other sinks.
        own.min(Load::room(self.max, self.held, at_sink).bytes.div_ceil(2))
    }

    /// Counts a claimed delivery with a body of this size.
    pub(super) fn take(&mut self, sink: &Arc<str>, tenant: Option<&str>, body: usize) {
        let (load, tenant) = (Load::of(body), Arc::from(tenant.unwrap_or_default()));
        let windows = self
            .windows
            .entry(Arc::clone(sink))
            .or_insert_with(|| Windows::uniform(PREFETCH));
        let window = windows.take(&tenant);
        self.has_filled_window |= window.size == 0;
        if window.class >= Class::Slow {
            self.slow.take(sink, &tenant, load);
        }
        if window.class == Class::Hanging {
            self.hanging.take(sink, &tenant, load);
        }
        if window.fails_quickly {
            self.quick.take(sink, &tenant, load);
        }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_that_fail_quickly_leave_a_reserve_beside_a_full_slow_share() {
        let (mut capacity, sink) = (Capacity::new(&DispatchSettings::default()), "main".into());
        let mut fill = |fails_quickly| {
            let mut windows = Windows::uniform(PREFETCH);
            windows.default.class = Class::Slow;
            windows.default.fails_quickly = fails_quickly;
            capacity.windows.insert(Arc::clone(&sink), windows);
            for tenant in (0..4_096).map(|number| format!("{fails_quickly}-{number}")) {
                if capacity.restricted_room(&sink, &tenant).unwrap().fitting() > 0 {
                    capacity.take(&sink, Some(&tenant), 0);
                }
            }
            capacity.in_flight()
        };
        // One sink may hold 2,048.
        assert_eq!(fill(false), 1_536);
        assert_eq!(fill(true), 1_536 + 128);
    }
}
