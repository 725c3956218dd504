//! What the store knows without reading: who has deliveries that wait, and from where on to read
//! them; what is handed out; which sinks are paused; and the hooks that were kept last.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use dispatch_api::Envelope;

use super::figures::{Figures, LastError, LastHour, Overview, SinkState, Tally};

/// The most deliveries that a lane hands out before the next lane's turn.
pub(super) const LONGEST_TURN: usize = 64;

/// A sink and a tenant; `""` where the hooks have none.
pub(super) type LaneKey = (Arc<str>, Arc<str>);

/// When a delivery is due, and its hook.
pub(super) type Place = (i64, i64);

/// The tenant of a lane, as hooks have it.
pub(super) fn optional(tenant: &str) -> Option<&str> {
    Some(tenant).filter(|tenant| !tenant.is_empty())
}

#[derive(Debug, Default)]
pub(super) struct Lanes {
    sinks: BTreeMap<Arc<str>, SinkLanes>,
    pub(super) accepted: LastHour,
    died: LastHour,
    /// What is handed out and not settled, by hook and sink.
    pub(super) claimed: HashMap<(i64, Arc<str>), Claimed>,
}

#[derive(Debug, Default)]
struct SinkLanes {
    /// The place of each tenant's first delivery that is not handed out; before it there is none.
    tenants: BTreeMap<Arc<str>, Place>,
    /// The tenant that was served last: the next claim begins behind it.
    last: Arc<str>,
    /// When somebody paused it.
    paused_at: Option<i64>,
    /// So many deliveries go through although it is paused.
    probes: usize,
    figures: Figures,
}

/// A delivery as it was when it was handed out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claimed {
    pub(super) due: i64,
    pub(super) had_failed: bool,
}

impl Lanes {
    /// A delivery waits at this place.
    pub(super) fn wake(&mut self, sink: &Arc<str>, tenant: &str, place: Place) {
        let sink = self.sinks.entry(Arc::clone(sink)).or_default();
        match sink.tenants.get_mut(tenant) {
            Some(first) => *first = place.min(*first),
            None => _ = sink.tenants.insert(Arc::from(tenant), place),
        }
    }

    /// A sink is paused from then on, or no more.
    pub(super) fn pause(&mut self, sink: &Arc<str>, at: Option<i64>) {
        let sink = self.sinks.entry(Arc::clone(sink)).or_default();
        (sink.paused_at, sink.probes) = (at, 0);
    }

    pub(super) fn paused(&self) -> impl Iterator<Item = &Arc<str>> {
        let paused = self
            .sinks
            .iter()
            .filter(|(_, sink)| sink.paused_at.is_some());
        paused.map(|(name, _)| name)
    }

    /// Lets one delivery through, should the sink be paused.
    pub(super) fn probe(&mut self, sink: &str) {
        if let Some(sink) = self.sinks.get_mut(sink) {
            sink.probes = 1;
        }
    }

    /// How many deliveries of this sink may be claimed in a row.
    pub(super) fn turn(&self, sink: &str, longest: usize) -> usize {
        let sink = self.sinks.get(sink).filter(|sink| sink.paused_at.is_some());
        sink.map_or(longest, |sink| sink.probes)
    }

    pub(super) fn count(&mut self, sink: &Arc<str>, tally: Tally, now: i64) {
        if tally.died > 0 {
            self.died.add(now, tally.died);
        }
        let sink = self.sinks.entry(Arc::clone(sink)).or_default();
        sink.figures.add(tally, now);
    }

    /// The first delivery of the sink that is not handed out, or comes before it: its tenant and
    /// place.
    pub(super) fn first(&self, sink: &str) -> Option<(Arc<str>, Place)> {
        let tenants = self.sinks.get(sink)?.tenants.iter();
        let (tenant, place) = tenants.min_by_key(|(_, place)| **place)?;
        Some((Arc::clone(tenant), *place))
    }

    /// For how long the tenant's oldest delivery to this sink has been due; `None`: the sink is paused.
    pub(super) fn lag(&self, sink: &str, tenant: &str, now: i64) -> Option<i64> {
        let Some(sink) = self.sinks.get(sink) else {
            return Some(0);
        };
        let oldest = sink.tenants.get(tenant);
        match sink.paused_at {
            Some(_) => None,
            None => Some(oldest.map_or(0, |(due, _)| (now - due).max(0))),
        }
    }

    /// The sinks with deliveries that failed and are tried again.
    pub(super) fn failing(&self) -> impl Iterator<Item = &str> {
        let sinks = self.sinks.iter();
        let failing = sinks.filter(|(_, sink)| sink.figures.counts.scheduled > 0);
        failing.map(|(name, _)| &**name)
    }

    /// Forgets where deliveries are pending.
    pub(super) fn clear_cursors(&mut self) {
        for sink in self.sinks.values_mut() {
            sink.tenants.clear();
        }
    }

    /// When each paused sink was paused.
    pub(super) fn pauses(&self) -> HashMap<Arc<str>, i64> {
        let sinks = self.sinks.iter();
        sinks
            .filter_map(|(name, sink)| Some((Arc::clone(name), sink.paused_at?)))
            .collect()
    }

    /// Replaces the statistics.
    pub(super) fn replace(
        &mut self,
        accepted: LastHour,
        died: LastHour,
        mut figures: HashMap<Arc<str>, Figures>,
    ) {
        (self.accepted, self.died) = (accepted, died);
        for sink in figures.keys() {
            self.sinks.entry(Arc::clone(sink)).or_default();
        }
        for (name, sink) in &mut self.sinks {
            sink.figures = figures.remove(name).unwrap_or_default();
        }
    }

    /// The last failures of all sinks.
    pub(super) fn last_errors(&self) -> impl Iterator<Item = (&Arc<str>, &LastError)> {
        let sinks = self.sinks.iter();
        sinks.filter_map(|(name, sink)| Some((name, sink.figures.last_error.as_ref()?)))
    }

    pub(super) fn overview(&self, now: i64) -> Overview {
        let sinks = self.sinks.iter().map(|(name, sink)| {
            let due = sink.tenants.iter().filter(|(_, place)| place.0 <= now);
            let oldest = due.min_by_key(|(_, place)| **place);
            SinkState {
                name: Arc::clone(name),
                counts: sink.figures.counts,
                tenants_waiting: sink.tenants.len(),
                oldest_due: oldest.map(|(tenant, place)| (now - place.0, Arc::clone(tenant))),
                delivered: sink.figures.delivered.until(now),
                blocked_keys: 0,
                paused_at: sink.paused_at,
                last_error: sink.figures.last_error(now).cloned(),
            }
        });
        Overview {
            now,
            accepted: self.accepted.until(now),
            died: self.died.until(now),
            sinks: sinks.collect(),
        }
    }

    /// The lanes with something due now for which there is capacity, a turn for each, and when the
    /// next of the others is due.
    pub(super) fn due(
        &self,
        now: i64,
        left_at: impl Fn(&str) -> usize,
        left: impl Fn(&str, &str) -> usize,
    ) -> (Vec<(LaneKey, Place)>, Option<i64>) {
        let (mut due, mut next) = (Vec::new(), None);
        for (name, sink) in &self.sinks {
            let most = match sink.paused_at {
                Some(_) => sink.probes.min(left_at(name)),
                None => left_at(name),
            };
            if most == 0 {
                continue;
            }
            let last = &*sink.last;
            let behind = (Bound::Excluded(last), Bound::Unbounded);
            let before = (Bound::Unbounded, Bound::Included(last));
            let tenants = sink.tenants.range::<str, _>(behind);
            let tenants = tenants.chain(sink.tenants.range::<str, _>(before));
            let lanes = tenants.filter(|(tenant, first)| first.0 <= now && left(name, tenant) > 0);
            let lanes = lanes.take(most);
            due.extend(
                lanes.map(|(tenant, first)| ((Arc::clone(name), Arc::clone(tenant)), *first)),
            );
            let later = sink.tenants.values().filter(|first| first.0 > now);
            next = later.map(|first| first.0).chain(next).min();
        }
        (due, next)
    }

    /// The lane was read up to this place, where the next delivery waits; `None`: no other does.
    pub(super) fn served(&mut self, (sink, tenant): &LaneKey, claimed: usize, next: Option<Place>) {
        let Some(sink) = self.sinks.get_mut(sink) else {
            return;
        };
        sink.probes = sink.probes.saturating_sub(claimed);
        match next {
            Some(first) => sink.tenants.insert(Arc::clone(tenant), first),
            None => sink.tenants.remove(tenant),
        };
        sink.last = Arc::clone(tenant);
    }

    /// When the oldest delivery became due that nobody claimed.
    pub(super) fn oldest_due(&self, now: i64) -> Option<i64> {
        let lanes = self.sinks.values().flat_map(|sink| sink.tenants.values());
        lanes.map(|first| first.0).min().filter(|due| *due <= now)
    }
}

/// Hooks that were just kept, so that they need not be read to be delivered: `send` needs a sixth
/// less CPU a hook with it.
#[derive(Debug, Default)]
pub(super) struct Fresh {
    hooks: BTreeMap<i64, Envelope>,
    bytes: usize,
}

/// So many bytes of bodies; older hooks make way.
const FRESH_BYTES: usize = 16 << 20;
/// What a hook weighs beside its body.
const HOOK_BYTES: usize = 1_024;

impl Fresh {
    pub(super) fn insert(&mut self, hook: i64, envelope: Envelope) {
        self.bytes += envelope.body().len() + HOOK_BYTES;
        self.hooks.insert(hook, envelope);
        while self.bytes > FRESH_BYTES
            && let Some((oldest, _)) = self.hooks.first_key_value()
        {
            self.take(*oldest);
        }
    }

    pub(super) fn take(&mut self, hook: i64) -> Option<Envelope> {
        let envelope = self.hooks.remove(&hook)?;
        self.bytes -= envelope.body().len() + HOOK_BYTES;
        Some(envelope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lanes(tenants: &[(&str, i64)]) -> Lanes {
        let mut lanes = Lanes::default();
        for (tenant, due) in tenants {
            lanes.wake(&"main".into(), tenant, (*due, 0));
        }
        lanes
    }

    /// Serves one delivery of the next lane at time 10, and returns its tenant.
    fn serve(lanes: &mut Lanes) -> Option<String> {
        let (mut due, _) = lanes.due(10, |_| 1, |_, tenant| usize::from(tenant != "full"));
        let (lane, place) = due.pop()?;
        lanes.served(&lane, 1, Some(place));
        Some(lane.1.to_string())
    }

    #[test]
    fn tenants_that_are_due_and_have_capacity_are_served_round_robin() {
        let mut lanes = lanes(&[("a", 9), ("b", 1), ("full", 1), ("later", 11)]);
        let served = [(); 4].map(|()| serve(&mut lanes).unwrap());
        assert_eq!(served, ["a", "b", "a", "b"]);
        assert_eq!(lanes.due(10, |_| 1, |_, _| 1).1, Some(11));
    }

    #[test]
    fn a_lane_starts_at_its_earliest_delivery() {
        let lanes = lanes(&[("a", 7), ("a", 3), ("a", 9)]);
        assert_eq!(lanes.lag("main", "a", 10), Some(7));
        assert_eq!(lanes.oldest_due(10), Some(3));
    }

    #[test]
    fn a_paused_sink_serves_one_delivery_per_probe() {
        let mut lanes = lanes(&[("a", 1)]);
        lanes.pause(&"main".into(), Some(5));
        assert_eq!(serve(&mut lanes), None);
        lanes.probe("main");
        assert_eq!(serve(&mut lanes).as_deref(), Some("a"));
        assert_eq!(serve(&mut lanes), None);
    }
}
