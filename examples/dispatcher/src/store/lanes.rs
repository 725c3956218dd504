//! The in-memory schedule: where each lane has pending deliveries, which are claimed, and which sinks
//! and tenants are paused. It also caches the hooks that were stored last.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use dispatch_api::Envelope;

use super::newest::Searches;
use super::overview::{PendingLanes, SinkState};
use crate::model::{Lane, Place, Scope, SinkId};
use crate::routing::Gate;
use crate::tenant::TenantKey;

/// The most deliveries that a lane hands out before the next lane's turn.
pub(super) const LONGEST_TURN: usize = 64;

/// When each paused sink and tenant was paused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pauses {
    pub(super) sinks: BTreeMap<SinkId, i64>,
    pub(super) tenants: BTreeMap<Arc<str>, i64>,
}

impl Pauses {
    /// Hooks without a tenant are paused with `default`.
    fn has_tenant(&self, tenant: &str) -> bool {
        self.tenants.contains_key(TenantKey::of_lane(tenant).name())
    }
}

/// Deliveries that the dispatcher claimed ahead, and must release.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Recall {
    Lanes(Scope),
    Tenant(Arc<str>),
}

#[derive(Debug, Default)]
pub(crate) struct Lanes {
    sinks: BTreeMap<SinkId, SinkLanes>,
    /// The tenants with a due delivery, by sink. A claim visits only these lanes.
    ready: BTreeMap<SinkId, BTreeSet<Arc<str>>>,
    /// All other lanes with a pending delivery, by its due time.
    timers: BTreeSet<(i64, Lane)>,
    pauses: Pauses,
    /// The lanes that wait for a backlog to move.
    holds: HashSet<Scope>,
    /// Since the last claim.
    recalls: HashSet<Recall>,
    pub(super) searches: Searches,
    /// What is handed out and not settled, by hook and sink.
    pub(super) claimed: HashMap<(i64, SinkId), Claimed>,
}

#[derive(Debug, Default)]
struct SinkLanes {
    /// The place of each tenant's first delivery that is not handed out; before it there is none.
    tenants: BTreeMap<Arc<str>, Place>,
    /// The tenant that was served last: the next claim begins behind it.
    last: Arc<str>,
    /// So many deliveries go through although it is paused.
    probes: usize,
}

/// A delivery as it was when it was handed out.
#[derive(Clone, Debug)]
pub(super) struct Claimed {
    pub(super) tenant: Arc<str>,
    pub(super) due: i64,
    pub(super) had_failed: bool,
}

impl Lanes {
    /// A delivery waits at this place.
    pub(super) fn wake(&mut self, sink: &SinkId, tenant: &str, place: Place) {
        self.searches.added(sink, tenant, place);
        self.found(sink, tenant, place);
    }

    /// Like `wake`, for a delivery that may have been there all along.
    pub(super) fn found(&mut self, sink: &SinkId, tenant: &str, place: Place) {
        let first = self
            .sinks
            .get(sink)
            .and_then(|sink| sink.tenants.get(tenant));
        if first.is_none_or(|first| place < *first) {
            self.set_cursor(&Lane::new(sink, &tenant.into()), Some(place));
        }
    }

    pub(super) fn cursor(&self, lane: &Lane) -> Option<Place> {
        self.sinks
            .get(&lane.sink)?
            .tenants
            .get(&lane.tenant)
            .copied()
    }

    pub(super) fn set_cursor(&mut self, lane: &Lane, first: Option<Place>) {
        let Lane { sink, tenant } = lane;
        let cursors = &mut self.sinks.entry(sink.clone()).or_default().tenants;
        let previous = match first {
            Some(first) => cursors.insert(Arc::clone(tenant), first),
            None => cursors.remove(tenant),
        };

        if let Some(Place { due, .. }) = previous {
            self.timers.remove(&(due, lane.clone()));
        }
        if let Some(ready) = self.ready.get_mut(sink)
            && ready.remove(tenant)
            && ready.is_empty()
        {
            self.ready.remove(sink);
        }
        self.timers
            .extend(first.map(|first| (first.due, lane.clone())));
    }

    /// Pauses a sink as of this time, or resumes it.
    pub(super) fn pause(&mut self, sink: &SinkId, at: Option<i64>) {
        self.sinks.entry(sink.clone()).or_default().probes = 0;
        let Some(at) = at else {
            self.pauses.sinks.remove(sink);
            return;
        };
        self.pauses.sinks.entry(sink.clone()).or_insert(at);
        self.recalls.insert(Recall::Lanes(Scope::sink(sink)));
    }

    /// Pauses a tenant at all sinks as of this time, or resumes it.
    pub(super) fn pause_tenant(&mut self, tenant: &Arc<str>, at: Option<i64>) {
        let Some(at) = at else {
            self.pauses.tenants.remove(tenant);
            return;
        };
        self.pauses.tenants.entry(Arc::clone(tenant)).or_insert(at);
        self.recalls.insert(Recall::Tenant(Arc::clone(tenant)));
    }

    pub(super) fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    pub(super) fn set_pauses(&mut self, pauses: Pauses) {
        for (sink, at) in &pauses.sinks {
            if !self.pauses.sinks.contains_key(sink) {
                self.pause(sink, Some(*at));
            }
        }
        for (tenant, at) in &pauses.tenants {
            if !self.pauses.tenants.contains_key(tenant) {
                self.pause_tenant(tenant, Some(*at));
            }
        }
        self.pauses = pauses;
    }

    /// Returns whether they changed.
    pub(crate) fn set_holds(&mut self, holds: HashSet<Scope>) -> bool {
        self.recalls
            .extend(holds.difference(&self.holds).cloned().map(Recall::Lanes));
        std::mem::replace(&mut self.holds, holds) != self.holds
    }

    pub(super) fn is_held(&self, sink: &SinkId, tenant: Option<&Arc<str>>) -> bool {
        !self.holds.is_empty()
            && self.holds.contains(&Scope {
                sink: sink.clone(),
                tenant: tenant.cloned(),
            })
    }

    /// Makes the dispatcher release the deliveries that it has not started.
    pub(super) fn recall(&mut self, lanes: Scope) {
        self.recalls.insert(Recall::Lanes(lanes));
    }

    /// Tells the dispatcher which lanes were paused or held since the last claim.
    pub(super) fn report_recalls(&mut self, gate: &mut Gate) {
        for recall in self.recalls.drain() {
            match recall {
                Recall::Lanes(lanes) => gate.recall(&lanes),
                Recall::Tenant(tenant) => gate.recall_tenant(&tenant),
            }
        }
    }

    /// Lets one delivery through, should the sink be paused.
    pub(super) fn probe(&mut self, sink: &SinkId) {
        if let Some(sink) = self.sinks.get_mut(sink) {
            sink.probes = 1;
        }
    }

    /// How many deliveries of this sink may be claimed in a row.
    pub(super) fn turn(&self, sink: &SinkId, longest: usize) -> usize {
        let sink = self
            .sinks
            .get(sink)
            .filter(|_| self.pauses.sinks.contains_key(sink));
        sink.map_or(longest, |sink| sink.probes)
    }

    /// The first delivery of the sink that is not handed out, or comes before it: its tenant and
    /// place.
    pub(super) fn first(&self, sink: &SinkId) -> Option<(Arc<str>, Place)> {
        let tenants = self.sinks.get(sink)?.tenants.iter();
        let tenants = tenants.filter(|(tenant, _)| !self.pauses.has_tenant(tenant));
        let (tenant, place) = tenants.min_by_key(|(_, place)| **place)?;
        Some((Arc::clone(tenant), *place))
    }

    /// For how long the tenant's oldest delivery to this sink has been due; `None`: either is paused.
    pub(super) fn lag(&self, sink: &SinkId, tenant: &str, now: i64) -> Option<i64> {
        if self.pauses.sinks.contains_key(sink) || self.pauses.has_tenant(tenant) {
            return None;
        }
        let oldest = self
            .sinks
            .get(sink)
            .and_then(|sink| sink.tenants.get(tenant));
        Some(oldest.map_or(0, |first| (now - first.due).max(0)))
    }

    /// Forgets where deliveries are pending.
    pub(super) fn clear_cursors(&mut self) {
        self.ready.clear();
        self.timers.clear();
        for sink in self.sinks.values_mut() {
            sink.tenants.clear();
        }
    }

    /// The lanes with a pending delivery, claimed or not, by sink.
    pub(super) fn pending(&self) -> HashMap<SinkId, PendingLanes> {
        let mut sinks = HashMap::<_, PendingLanes>::new();
        for (name, sink) in self
            .sinks
            .iter()
            .filter(|(_, sink)| !sink.tenants.is_empty())
        {
            let due = |(tenant, place): (&Arc<str>, &Place)| (Arc::clone(tenant), place.due);
            sinks.entry(name.clone()).or_default().due = sink.tenants.iter().map(due).collect();
        }
        for ((_, sink), claimed) in &self.claimed {
            let lanes = sinks.entry(sink.clone()).or_default();
            lanes.add_claimed(&claimed.tenant, claimed.due);
        }
        sinks
    }

    /// The sinks by id, without their statistics.
    pub(super) fn sink_states(&self, now: i64) -> BTreeMap<SinkId, SinkState> {
        let mut pending = self.pending();
        let sinks = self.sinks.keys().map(|name| {
            let lanes = pending.remove(name).unwrap_or_default();
            let due = lanes.due.iter();
            let due = due.filter(|(tenant, due)| **due <= now && !self.pauses.has_tenant(tenant));
            let oldest = due.min_by_key(|(_, due)| **due);
            let state = SinkState {
                oldest_due: oldest.map(|(tenant, due)| (now - due, Arc::clone(tenant))),
                lanes,
                paused_at: self.pauses.sinks.get(name).copied(),
                ..SinkState::default()
            };
            (name.clone(), state)
        });
        sinks.collect()
    }

    /// The lanes with something due now for which there is capacity, a turn for each, and when the
    /// next of the others is due.
    pub(super) fn due(
        &mut self,
        now: i64,
        left_at: impl Fn(&SinkId) -> usize,
        left: impl Fn(&SinkId, &str) -> usize,
    ) -> (Vec<(Lane, Place)>, Option<i64>) {
        while self.timers.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, Lane { sink, tenant })) = self.timers.pop_first()
        {
            self.ready.entry(sink).or_default().insert(tenant);
        }

        let mut due = Vec::new();
        for (name, ready) in &self.ready {
            let most = left_at(name).min(self.turn(name, usize::MAX));
            if most == 0 || self.is_held(name, None) {
                continue;
            }

            let sink = &self.sinks[name];
            let behind = ready.range::<str, _>((Bound::Excluded(&*sink.last), Bound::Unbounded));
            let before = ready.range::<str, _>((Bound::Unbounded, Bound::Included(&*sink.last)));
            let tenants = behind.chain(before).filter(|tenant| {
                !self.pauses.has_tenant(tenant)
                    && !self.is_held(name, Some(tenant))
                    && left(name, tenant) > 0
            });
            due.extend(
                tenants
                    .take(most)
                    .map(|tenant| (Lane::new(name, tenant), sink.tenants[tenant])),
            );
        }
        (due, self.timers.first().map(|(due, _)| *due))
    }

    /// The lane was read up to this place, where the next delivery waits; `None`: no other does.
    pub(super) fn served(&mut self, lane: &Lane, claimed: usize, next: Option<Place>) {
        let Lane { sink, tenant } = lane;
        if let Some(sink) = self.sinks.get_mut(sink) {
            sink.probes = sink.probes.saturating_sub(claimed);
            sink.last = Arc::clone(tenant);
            self.set_cursor(lane, next);
        }
    }

    /// When the oldest delivery became due, unless another node has claimed it.
    pub(super) fn oldest_due(&self, now: i64) -> Option<i64> {
        let lanes = self.sinks.values().flat_map(|sink| sink.tenants.values());
        let claimed = self.claimed.values().map(|claimed| claimed.due);
        let oldest = lanes.map(|first| first.due).chain(claimed).min();
        oldest.filter(|due| *due <= now)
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

    fn at(due: i64) -> Place {
        Place { due, hook: 0 }
    }

    fn lanes(tenants: &[(&str, i64)]) -> Lanes {
        let mut lanes = Lanes::default();
        for (tenant, due) in tenants {
            lanes.wake(&"main".into(), tenant, at(*due));
        }
        lanes
    }

    /// Serves one delivery of the next lane at time 10, and returns its tenant.
    fn serve(lanes: &mut Lanes) -> Option<String> {
        let (mut due, _) = lanes.due(10, |_| 1, |_, tenant| usize::from(tenant != "full"));
        let (lane, place) = due.pop()?;
        lanes.served(&lane, 1, Some(place));
        Some(lane.tenant.to_string())
    }

    #[test]
    fn tenants_that_are_due_and_have_capacity_are_served_round_robin() {
        let mut lanes = lanes(&[("a", 9), ("b", 1), ("full", 1), ("later", 11)]);
        let served = [(); 4].map(|()| serve(&mut lanes).unwrap());
        assert_eq!(served, ["a", "b", "a", "b"]);
        assert_eq!(lanes.due(10, |_| 1, |_, _| 1).1, Some(11));
    }

    #[test]
    fn a_claim_visits_neither_drained_lanes_nor_those_in_backoff() {
        let mut lanes = lanes(&[("a", 1)]);
        for (sink, next) in [("drained", None), ("in backoff", Some(at(11)))] {
            lanes.wake(&sink.into(), "a", at(1));
            lanes.due(10, |_| 1, |_, _| 1);
            lanes.served(&Lane::new(&sink.into(), &"a".into()), 1, next);
        }
        let only_main = |sink: &SinkId| {
            assert_eq!(sink.as_str(), "main");
            1
        };
        assert_eq!(lanes.due(10, only_main, |_, _| 1).0.len(), 1);
        assert_eq!(lanes.due(11, |_| 1, |_, _| 1).0.len(), 2);
    }

    #[test]
    fn a_lane_starts_at_its_earliest_delivery() {
        let lanes = lanes(&[("a", 7), ("a", 3), ("a", 9)]);
        assert_eq!(lanes.lag(&"main".into(), "a", 10), Some(7));
        assert_eq!(lanes.oldest_due(10), Some(3));
    }

    #[test]
    fn a_paused_sink_serves_one_delivery_per_probe() {
        let mut lanes = lanes(&[("a", 1)]);
        lanes.pause(&"main".into(), Some(5));
        assert_eq!(serve(&mut lanes), None);
        lanes.probe(&"main".into());
        assert_eq!(serve(&mut lanes).as_deref(), Some("a"));
        assert_eq!(serve(&mut lanes), None);
    }
}
