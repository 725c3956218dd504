//! The circuit breaker of a shared sink, which opens when several of its lanes fail.
//!
//! Only a request can distinguish an outage of the sink from many failing tenants. An open breaker
//! therefore still admits one request of each *fresh* lane, which has not failed recently, at a
//! limited rate. The other lanes are *suspects*, and share the breaker's rounds of probes.

use std::sync::Arc;

use tokio::time::Instant;

use super::Permit;
use super::breaker::{Admission, Breaker, Evidence, Members, RECENT};
use super::lane::Lane;

pub(super) struct Outage {
    pub(super) breaker: Breaker,
    /// The tenant of the last success.
    last_good: Option<Arc<str>>,
    pub(super) next_fresh_probe: Instant,
}

impl Outage {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            breaker: Breaker::default(),
            last_good: None,
            next_fresh_probe: now,
        }
    }

    pub(super) fn succeeded(&mut self, tenant: &Arc<str>, departed: Instant, now: Instant) {
        self.breaker.succeeded(departed, now);
        self.last_good = Some(Arc::clone(tenant));
    }

    /// Counts a failure or a throttle. Call it before the lane records the same failure.
    pub(super) fn failed<T>(
        &mut self,
        permit: &Permit,
        lane: &Lane<T>,
        evidence: Evidence,
        now: Instant,
    ) {
        let has_worked = |breaker: &Breaker| {
            let last_success = breaker.last_success();
            last_success.is_some_and(|at| evidence.departed - at < RECENT)
        };
        let counts = if self.breaker.is_open() {
            permit.sink_admission == Admission::SuspectProbe
        } else {
            // While the sink has recent successes, a lane's failure counts against the sink only if
            // that lane has recent successes too, or if the error dead-letters the hook at once.
            lane.health.is_working()
                && (evidence.is_final || has_worked(&lane.breaker) || !has_worked(&self.breaker))
        };
        if counts && permit.destination.tenant.is_none() {
            self.breaker.failed(evidence, Members::Tenants, now);
        }
    }

    /// Returns the next future time at which a probe becomes allowed, if the breaker is open.
    pub(super) fn next_probe(&self, now: Instant) -> Option<Instant> {
        let times = [self.breaker.until()?, self.next_fresh_probe];
        times.into_iter().filter(|at| now < *at).min()
    }

    /// Whether even fresh lanes must wait. This applies when the host has opened the breaker with
    /// `Dispatcher::retry_at`, because the destination may have requested that delay in a throttle.
    pub(super) fn is_held(&self, now: Instant) -> bool {
        self.breaker.may_be_throttled() && self.breaker.blocked_until(now).is_some()
    }

    /// Whether this lane should probe first, because it had the last success and has not failed in
    /// the current round of probes.
    pub(super) fn prefers<T>(&self, tenant: &Arc<str>, lane: &Lane<T>) -> bool {
        let failed_at = lane.last_failure.as_ref().map(|failure| failure.at);
        self.last_good.as_ref() == Some(tenant) && failed_at <= self.breaker.until()
    }
}
