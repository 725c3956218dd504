//! The circuit breaker of a shared sink, which opens when several of its lanes fail.
//!
//! Only a request can distinguish an outage of the sink from many failing tenants. While the breaker
//! is open, each *fresh* lane therefore still gets a request. The failing lanes share the sink's pace.

use std::sync::Arc;

use tokio::time::Instant;

use super::Destination;
use crate::dispatch::scheduler::Permit;
use crate::dispatch::scheduler::breaker::{Breaker, Evidence, RECENT};
use crate::dispatch::scheduler::window::{PREFETCH, Probe, Window, Windows};

impl<T> Destination<T> {
    /// Counts a failure or a throttle against the sink. Call it before the lane records it.
    pub(super) fn count_failure(&mut self, permit: &Permit, evidence: Evidence, now: Instant) {
        let has_worked = |breaker: &Breaker| {
            let last_success = breaker.last_success();
            last_success.is_some_and(|at| evidence.departed - at < RECENT)
        };
        // While the sink has recent successes, a lane's first failure counts only if that lane has
        // recent successes too, or if the error dead-letters the hook at once.
        let is_news = self.lanes.get(&permit.tenant).is_some_and(|lane| {
            lane.health.is_working()
                && (evidence.is_final || has_worked(&lane.breaker) || !has_worked(&self.breaker))
        });
        if permit.destination.tenant.is_none() && (is_news || self.breaker.is_open()) {
            self.breaker.failed(evidence, now);
        }
    }

    /// Limits a claim to the probes that can start soon. Another dispatcher may be able to deliver
    /// the rest.
    pub(super) fn narrow_to_probes(&self, windows: &mut Windows, now: Instant) {
        if self.breaker.blocked_until(now).is_some() {
            *windows = Windows::uniform(0);
            return;
        }

        let slots = self.limiter.slots().unwrap_or(PREFETCH);
        let free = slots.saturating_sub(self.slots.running());
        let waiting = self.slots.waiting().filter_map(|name| self.lanes.get(name));
        let queued = waiting.filter(|lane| lane.has_ready()).count();
        // Probes that hang must leave the slots to the fresh lanes.
        let has_room = queued == 0 && free > 0 && self.slots.running_slow() == 0;
        let is_due = has_room && self.breaker.next_claim(now).is_none();
        // Claim one more probe than there are free slots, so that no slot is idle while a fresh
        // lane has deliveries in the outbox.
        windows.fresh_probes = (free + 1).min(PREFETCH).saturating_sub(queued);
        windows.suspect_probes = usize::from(is_due);
        windows.default = Window {
            probe: Some(Probe::Fresh),
            ..Window::of(1)
        };

        for (tenant, lane) in self
            .active
            .iter()
            .filter_map(|it| self.lanes.get_key_value(it))
        {
            let (probe, may_probe) = match lane.takes_turns(now) {
                false => (Some(Probe::Fresh), lane.is_idle()),
                // After an outage, this tenant must not wait for a turn of each that is still broken.
                true if self.last_good.as_ref() == Some(tenant) => (None, is_due),
                true => (Some(Probe::Suspect), true),
            };
            let own = windows.tenants.entry(Arc::clone(tenant));
            let own = own.or_insert(windows.default);
            (own.size, own.probe) = (own.size.min(usize::from(may_probe)), probe);
        }
    }
}
