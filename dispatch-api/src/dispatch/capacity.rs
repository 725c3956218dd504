//! Computes how many more deliveries an outbox may add to a claim.
//!
//! Three kinds of limit apply: the memory limits in the settings, the budgets that slow or failing
//! lanes share, and each lane's window. A *lane* is the deliveries of one tenant at one sink, and
//! its *window* is the number of deliveries that the scheduler lets one claim add to it.
//!
//! A lane counts as fast until its requests are overdue, and by then it may have claimed its whole
//! backlog. The budgets cannot take that back, so the last quarter of the capacity is a *reserve*
//! for lanes that hold little, whatever their class is.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use super::awaited::AwaitedLanes;
use super::budget::{Budget, Load};
use super::scheduler::{Class, End, PREFETCH, Window, Windows};
use super::settings::DispatchSettings;
use crate::routes::{RouteSnapshot, SinkRef};

/// The maximum number of claimed deliveries per sink and tenant.
const MAX_TENANT_DELIVERIES: usize = 1_024;
/// One lane may hold at most `max_inflight_bytes` divided by this.
const TENANT_BYTES_DIVISOR: usize = 4;
/// The reserve is the capacity divided by this.
const RESERVE_DIVISOR: usize = 4;
/// A lane may claim from the reserve while it holds less than its sink's room divided by this.
/// Bytes are divided more finely, because one large hook can far exceed a share.
const RESERVE_SHARES: Load = Load {
    deliveries: 64,
    bytes: 128,
};
/// With few open files, those shares are too small for a lane's first requests. A lane that holds more
/// than `SMALL_LANE` under a raised limit therefore leaves this much room, or half of the capacity.
const ROOM_FOR_SMALL_LANES: usize = 256;
const SMALL_LANE: usize = 2 * PREFETCH;
/// The share of the capacity, in eighths, that the lanes of each group of classes may hold
/// together. The fast lanes keep an eighth besides the reserve, and a hanging or slow lane cannot
/// take the share of a faster class (the Containment invariant in `scheduler`).
const SHARES: [(&[Class], usize); 3] = [
    (&[Class::Failing], 1),
    (&[Class::Slow, Class::Hanging], 4),
    (&[Class::Hanging], 2),
];

/// The claimed deliveries of a dispatcher, and the limits on claiming more.
///
/// Capacity only shrinks during a claim. An outbox that skips a delivery for lack of capacity
/// therefore skips the later ones too, which preserves their order.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    max: Load,
    held: Load,
    sinks: HashMap<SinkRef, SinkLoad>,
    /// One budget for each entry of [`SHARES`].
    budgets: [Budget; SHARES.len()],
    /// The routes of the current claim. This is `None` outside a dispatcher, where each sink gets
    /// [`PREFETCH`] deliveries in total.
    routes: Option<Arc<RouteSnapshot>>,
    windows: HashMap<SinkRef, Windows>,
    has_filled_window: bool,
    stops: Stops,
    pub(super) awaited: AwaitedLanes,
    /// Whether the outbox moves backlogs itself, and so hands out only deliveries that belong at
    /// their sink.
    pub(super) moves_backlogs: bool,
}

/// The sinks for which the host wants nothing claimed.
#[derive(Debug, Default)]
pub(super) struct Stops {
    pub(super) is_paused: bool,
    /// The names of the held sinks.
    pub(super) held: Vec<Arc<str>>,
}

#[derive(Debug, Default)]
struct SinkLoad {
    held: Load,
    tenants: HashMap<Arc<str>, Load>,
}

/// Returns the indexes of the budgets that limit a class.
fn budgets_of(class: Class) -> impl Iterator<Item = usize> {
    (0..SHARES.len()).filter(move |index| SHARES[*index].0.contains(&class))
}

impl Capacity {
    pub(super) fn new(settings: &DispatchSettings) -> Self {
        let max = Load {
            deliveries: settings.max_inflight.get(),
            bytes: settings.max_inflight_bytes.get(),
        };
        Self {
            max,
            budgets: SHARES.map(|(_, eighths)| Budget::new(max, eighths)),
            ..Self::default()
        }
    }

    pub(super) fn begin_claim(
        &mut self,
        routes: Arc<RouteSnapshot>,
        windows: HashMap<SinkRef, Windows>,
        stops: Stops,
    ) {
        self.stops = stops;
        self.routes = Some(routes);
        self.windows = windows;
        self.has_filled_window = false;
        self.budgets.iter_mut().for_each(Budget::begin_claim);
        for (name, sink) in &self.sinks {
            let Some(windows) = self.windows.get(name) else {
                continue;
            };
            for (tenant, held) in &sink.tenants {
                for index in budgets_of(windows.of(tenant).class) {
                    self.budgets[index].hold(name, *held);
                }
            }
        }
    }

    /// Ends a claim. Returns whether another claim should follow at once, because this one has
    /// filled a window or a waiting lane may now be served.
    pub(super) fn end_claim(&mut self) -> bool {
        let budgets = self.budgets.iter_mut();
        budgets.fold(self.has_filled_window, |has_more, budget| {
            budget.end_claim() | has_more
        })
    }

    /// Whether a budget is exhausted, so that its lanes are waiting for each other.
    pub(super) fn is_scarce(&self) -> bool {
        self.budgets.iter().any(Budget::is_exhausted)
    }

    /// Whether the deliveries that have ended should be settled now to free capacity. This is the
    /// case if a shared limit is nearly reached, or if a lane is near its own limit and `has_ended`
    /// returns true for that lane's sink and tenant.
    pub(super) fn needs_settlement(&self, has_ended: impl Fn(&str, &str) -> bool) -> bool {
        let is_near = |held: Load, limit: Load| {
            held.deliveries >= limit.deliveries - limit.deliveries / 4
                || held.bytes >= limit.bytes - limit.bytes / 4
        };
        let lane_limit = self.lane_limit();

        self.is_scarce()
            || self.sinks.iter().any(|(name, sink)| {
                // As in `Load::room`, a sink's own deliveries count twice.
                let mut counted = self.held;
                counted.add(sink.held);
                let mut lanes = sink.tenants.iter();
                is_near(counted, self.max)
                    || lanes.any(|(tenant, held)| {
                        is_near(*held, lane_limit) && has_ended(&name.stored, tenant)
                    })
            })
    }

    pub(super) fn routes(&self) -> Option<&Arc<RouteSnapshot>> {
        self.routes.as_ref()
    }

    /// Returns the sink that gets the deliveries which an outbox stores under this name and tenant.
    pub(super) fn sink(&self, stored: &str, tenant: &str) -> Cow<'_, SinkRef> {
        let entry = self
            .routes
            .as_ref()
            .and_then(|it| match self.moves_backlogs {
                true => it.named(stored, tenant),
                false => it.reached(stored, tenant),
            });
        match entry {
            Some(entry) => Cow::Borrowed(&entry.sink.id),
            None => Cow::Owned(SinkRef::unrouted(stored.into())),
        }
    }

    /// Returns the sink that has this stored name for all tenants, or else an unrouted one.
    pub(super) fn only_sink(&self, stored: &str) -> Cow<'_, SinkRef> {
        match self.routes.as_ref().and_then(|it| it.only(stored)) {
            Some(entry) => Cow::Borrowed(&entry.sink.id),
            None => Cow::Owned(SinkRef::unrouted(stored.into())),
        }
    }

    fn held_at(&self, sink: &SinkRef) -> Load {
        self.sinks
            .get(sink)
            .map(|sink| sink.held)
            .unwrap_or_default()
    }

    fn held_by(&self, sink: &SinkRef, tenant: &str) -> Load {
        let held = self
            .sinks
            .get(sink)
            .and_then(|sink| sink.tenants.get(tenant));
        held.copied().unwrap_or_default()
    }

    fn lane_limit(&self) -> Load {
        Load {
            deliveries: MAX_TENANT_DELIVERIES,
            bytes: (self.max.bytes / TENANT_BYTES_DIVISOR).max(1),
        }
    }

    /// Returns the part of the shared capacity that is open to a lane that holds `lane`.
    fn shared_room(&self, sink: &SinkRef, lane: Load) -> Load {
        let at_sink = self.held_at(sink);
        let room = Load::room(self.max, self.held, at_sink);
        let measure = |amount: fn(Load) -> usize| {
            let (max, room) = (amount(self.max), amount(room));
            let reserve = max / RESERVE_DIVISOR;
            // Each delivery counts twice against its sink's room.
            let unreserved = room.saturating_sub(reserve).div_ceil(2);

            // Other sinks can use up this sink's room. Its idle lanes then still get one delivery
            // each, from the first half of the node's reserve.
            let admits_one = amount(at_sink) < max / 2 && amount(self.held) < max - reserve / 2;
            let share = room.div_ceil(amount(RESERVE_SHARES)).max(admits_one.into());

            unreserved.max(share.saturating_sub(amount(lane)))
        };

        Load {
            deliveries: measure(|load| load.deliveries),
            bytes: measure(|load| load.bytes),
        }
    }

    /// Returns what the memory limits still let a lane claim.
    fn room(&self, sink: &SinkRef, tenant: &str) -> Load {
        let (held, mut own) = (self.held_by(sink, tenant), self.lane_limit());
        if self.window(sink, tenant).is_raised {
            let room = Load::room(self.max, self.held, self.held_at(sink)).deliveries;
            let spare = room.saturating_sub(ROOM_FOR_SMALL_LANES.min(self.max.deliveries / 2)) / 2;
            own.deliveries = own.deliveries.min(SMALL_LANE.max(held.deliveries + spare));
        }
        own.subtract(held);
        own.min(self.shared_room(sink, held))
    }

    /// Returns how many more deliveries may be claimed for a sink. The reserve is offered one share
    /// at a time, so that an outbox cannot exhaust it by reading several lanes at once.
    pub(super) fn left_at(&self, sink: &SinkRef) -> usize {
        let mut room = self.shared_room(sink, Load::default());
        if self.routes.is_none() {
            let left = PREFETCH.saturating_sub(self.held_at(sink).deliveries);
            room.deliveries = room.deliveries.min(left);
        }

        match self.is_closed(sink) {
            true => 0,
            false => room.fitting(),
        }
    }

    fn is_closed(&self, sink: &SinkRef) -> bool {
        let Some(routes) = &self.routes else {
            return false;
        };
        let is_held = |name: &Arc<str>| *name == sink.name || *name == sink.stored;
        if self.stops.held.iter().any(is_held) && routes.has_sink(&sink.stored) {
            return true;
        }

        let windows = self.windows.get(sink);
        routes.entry(sink).is_some_and(|entry| {
            self.stops.is_paused
                || !entry.profile.is_available
                || windows.is_some_and(|windows| windows.default.size == 0)
        })
    }

    fn window(&self, sink: &SinkRef, tenant: &str) -> Window {
        let windows = self.windows.get(sink);
        windows.map_or(Window::of(PREFETCH), |windows| windows.of(tenant))
    }

    /// Returns the end of the lane's backlog from which the outbox should claim.
    pub(super) fn end(&self, sink: &SinkRef, tenant: &str) -> End {
        self.window(sink, tenant).end
    }

    /// Returns the capacity that the lane shares with other slow, failing or probing lanes. Returns
    /// `None` for a fast lane that is not probing.
    pub(super) fn restricted_room(&self, sink: &SinkRef, tenant: &str) -> Option<Load> {
        let windows = self.windows.get(sink)?;
        let window = windows.of(tenant);
        let probes = windows.probes_left(window).map(|deliveries| Load {
            deliveries,
            bytes: usize::MAX,
        });
        let rooms = budgets_of(window.class).map(|index| self.budgets[index].room(sink, tenant));
        rooms.chain(probes).reduce(Load::min)
    }

    pub(super) fn left(&self, sink: &SinkRef, tenant: Option<&str>) -> usize {
        let at_sink = self.left_at(sink);
        if at_sink == 0 {
            return 0;
        }

        let tenant = tenant.unwrap_or_default();
        let is_suspended = self
            .routes
            .as_ref()
            .is_some_and(|routes| routes.is_suspended(&sink.stored, tenant));
        if is_suspended {
            return 0;
        }

        let left = at_sink.min(self.room(sink, tenant).fitting());
        // Deliveries without a route are only moved or dead-lettered, and need no window.
        if !sink.is_routed() {
            return match self.awaited.contains(&sink.stored, tenant) {
                true => 0,
                false => left,
            };
        }

        let window = self.window(sink, tenant);
        let restricted = self.restricted_room(sink, tenant);
        left.min(window.size)
            .min(restricted.map_or(usize::MAX, Load::fitting))
    }

    /// Returns the total size of the bodies that the lane may claim before [`Capacity::left`] is 0.
    pub(super) fn bytes_left(&self, sink: &SinkRef, tenant: &str) -> usize {
        self.room(sink, tenant).bytes
    }

    /// Counts a claimed delivery with a body of this size.
    pub(super) fn take(&mut self, sink: &SinkRef, tenant: Option<&str>, body: usize) {
        let (load, tenant) = (Load::of(body), Arc::from(tenant.unwrap_or_default()));
        let windows = self
            .windows
            .entry(sink.clone())
            .or_insert_with(|| Windows::uniform(PREFETCH));
        let window = windows.take(&tenant);
        self.has_filled_window |= window.size == 0;
        for index in budgets_of(window.class) {
            self.budgets[index].take(sink, &tenant, load);
        }

        self.held.add(load);
        let sink = self.sinks.entry(sink.clone()).or_default();
        sink.held.add(load);
        sink.tenants.entry(tenant).or_default().add(load);
    }

    /// Frees the capacity of a settled delivery with a body of this size.
    pub(super) fn release(&mut self, name: &SinkRef, tenant: Option<&str>, body: usize) {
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

    /// The sink and tenant of each lane that has claimed deliveries, although the routes no longer
    /// lead there.
    pub(super) fn stray_lanes(&self) -> impl Iterator<Item = (&SinkRef, &Arc<str>)> {
        let sinks = self.sinks.iter();
        let lanes = sinks.flat_map(|(sink, load)| load.tenants.keys().map(move |it| (sink, it)));
        lanes.filter(|(sink, tenant)| {
            !sink.is_routed() || *self.sink(&sink.stored, tenant) != **sink
        })
    }

    pub(super) fn is_routed(&self, stored: &str) -> bool {
        self.routes
            .as_ref()
            .is_some_and(|routes| routes.has_sink(stored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default capacity of a process with enough files.
    fn usual() -> Capacity {
        Capacity::new(&DispatchSettings {
            max_inflight: 4_096.try_into().unwrap(),
            ..DispatchSettings::default()
        })
    }

    #[test]
    fn each_class_leaves_claims_to_the_quicker_ones() {
        let (mut capacity, sink) = (usual(), SinkRef::unrouted("main".into()));
        let mut fill = |class| {
            let mut windows = Windows::uniform(PREFETCH);
            windows.default.class = class;
            capacity.windows.insert(sink.clone(), windows);
            for tenant in (0..4_096).map(|number| format!("{class:?}-{number}")) {
                if capacity.restricted_room(&sink, &tenant).unwrap().fitting() > 0 {
                    capacity.take(&sink, Some(&tenant), 0);
                }
            }
            capacity.in_flight()
        };
        // With the default settings, one sink may hold 2,048 deliveries.
        let held = [Class::Hanging, Class::Slow, Class::Failing].map(&mut fill);
        assert_eq!(held, [512, 1_024, 1_280]);
    }

    #[test]
    fn full_budgets_leave_a_fast_lane_more_than_a_share_of_the_reserve() {
        let mut capacity = usual();
        let [(_, failing), (_, slow), _] = SHARES;
        capacity.held.deliveries = capacity.max.deliveries * (failing + slow) / 8;
        let healthy = SinkRef::unrouted("healthy".into());
        assert_eq!(capacity.room(&healthy, "").deliveries, 256);
    }

    #[test]
    fn the_reserve_stays_within_the_limits_of_the_sink_and_the_node() {
        let mut capacity = usual();
        let mebibytes = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| {
            let sink = &SinkRef::unrouted(name.into());
            for tenant in (0..200).map(|number| number.to_string()) {
                while capacity.room(sink, &tenant).fitting() > 0 {
                    capacity.take(sink, Some(&tenant), 1_023 << 10);
                }
            }
            capacity.held_at(sink).bytes >> 20
        });
        assert_eq!(mebibytes, [64, 48, 8, 4, 2, 1, 1, 0]);
    }
}
