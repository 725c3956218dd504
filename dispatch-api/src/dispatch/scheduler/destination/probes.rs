//! Chooses the probes of a destination whose circuit breaker is open.
//!
//! A *fresh* lane has not failed recently, and may probe at a limited rate. The other lanes are
//! *suspects*, and share the breaker's rounds of probes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Destination;
use crate::dispatch::scheduler::window::{PREFETCH, Probe, Window, Windows};
use crate::dispatch::scheduler::{DestinationId, Started};

/// The longest interval between the probes of fresh lanes.
const FRESH_INTERVAL: Duration = Duration::from_millis(100);

impl<T> Destination<T> {
    fn probe_slots(&self) -> usize {
        self.limiter.slots().unwrap_or(PREFETCH)
    }

    /// Starts a probe with a job of the lane that is most likely to succeed. The jobs of the other
    /// suspect lanes are released, because they would wait a long time here and another dispatcher
    /// may be able to deliver them.
    pub(super) fn start_probe(
        &mut self,
        id: &DestinationId,
        now: Instant,
        released: &mut Vec<T>,
    ) -> Option<Started<T>> {
        let (mut fresh, mut suspects) = (Vec::new(), Vec::new());
        for tenant in self.slots.waiting() {
            let Some(lane) = self.lanes.get(tenant).filter(|lane| lane.has_ready()) else {
                continue;
            };
            let rank = (
                !self.outage.prefers(tenant, lane),
                std::cmp::Reverse(lane.breaker.last_success()),
            );
            match lane.probes_as_suspect(now) {
                true => suspects.push((rank, Arc::clone(tenant))),
                false => fresh.push((rank, Arc::clone(tenant))),
            }
        }
        fresh.sort_by_key(|(rank, _)| *rank);
        suspects.sort_by_key(|(rank, _)| *rank);

        let slots = self.probe_slots();
        let has_slot = self.slots.running() < slots && !self.outage.is_held(now);
        let mut started = None;
        if has_slot && self.outage.next_fresh_probe <= now {
            let mut fresh = fresh.iter();
            started = fresh.find_map(|(_, tenant)| self.start_lane(id, tenant, now));
        }
        if started.is_some() {
            // Short timeouts need a shorter interval to keep the slots busy.
            let interval = self.limiter.limits.timeout / (2 * slots as u32);
            self.outage.next_fresh_probe = now + interval.min(FRESH_INTERVAL);
        }

        let mut admission = self.outage.breaker.admit(true, now);
        admission = admission.filter(|_| has_slot && started.is_none());
        for ((is_ordinary, _), tenant) in suspects {
            if let Some(terms) = admission.filter(|_| fresh.is_empty() || !is_ordinary)
                && let Some(mut probe) = self.start_lane(id, &tenant, now)
            {
                probe.permit.sink_admission = terms;
                self.outage.breaker.set_running(terms, true);
                (started, admission) = (Some(probe), None);
            } else if let Some(lane) = self.lanes.get_mut(&tenant) {
                lane.rewind(released);
            }
        }
        started
    }

    /// Limits a claim to the probes that can start soon.
    pub(super) fn narrow_to_probes(&self, windows: &mut Windows, now: Instant) {
        if self.outage.is_held(now) {
            *windows = Windows::uniform(0);
            return;
        }

        let free = self.probe_slots().saturating_sub(self.slots.running());
        let waiting = self.slots.waiting().filter_map(|name| self.lanes.get(name));
        let queued = waiting.filter(|lane| lane.has_ready()).count();
        let admits_suspect = free > 0
            && self.outage.breaker.admit(true, now).is_some()
            && self.limiter.next_token(now).is_none();
        // Claim one more probe than there are free slots, so that no slot is idle while a fresh
        // lane has deliveries in the outbox.
        windows.fresh_probes = (free + 1).min(PREFETCH).saturating_sub(queued);
        windows.suspect_probes = usize::from(admits_suspect && queued == 0);
        windows.default = Window {
            probe: Some(Probe::Fresh),
            ..Window::of(1)
        };

        for (tenant, lane) in &self.lanes {
            let own = windows.tenants.get(tenant).copied();
            let is_suspect = lane.probes_as_suspect(now);
            let may_probe = match is_suspect {
                true => admits_suspect && !lane.has_ready(),
                false => lane.is_idle(),
            };
            let probe = match is_suspect {
                _ if self.outage.prefers(tenant, lane) => None,
                true => Some(Probe::Suspect),
                false => Some(Probe::Fresh),
            };

            let window = Window {
                size: own.map_or(1, |own| own.size).min(usize::from(may_probe)),
                probe,
                ..own.unwrap_or_default()
            };
            if own.is_some() || window != windows.default {
                windows.tenants.insert(Arc::clone(tenant), window);
            }
        }
    }
}
