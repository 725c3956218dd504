//! Describes the scheduler's state to the host.

use std::sync::Arc;

use tokio::time::Instant;

use super::destination::Destination;
use super::lane::{DOWN_AFTER, Lane};
use super::{DestinationId, NO_TENANT, Scheduler};
use crate::contract::error::ErrorClass;
use crate::dispatch::report::{LaneReport, LaneState, OpenBreaker, RateUse, SinkReport};
use crate::routes::SinkRef;

impl<T> Scheduler<T> {
    /// The open breakers, if they may have changed since the last call.
    pub(in crate::dispatch) fn changed_breakers(&mut self) -> Option<Vec<OpenBreaker>> {
        if !std::mem::take(&mut self.have_breakers_changed) {
            return None;
        }

        let mut open = Vec::new();
        for (id, destination) in self
            .active
            .iter()
            .filter_map(|id| self.destinations.get_key_value(id))
        {
            let lanes = destination
                .active
                .iter()
                .filter_map(|tenant| destination.lanes.get_key_value(tenant))
                .map(|(tenant, lane)| (Some(&**tenant), &lane.breaker));
            for (tenant, breaker) in lanes.chain([(None, &destination.breaker)]) {
                open.extend(breaker.reported_until().map(|until| OpenBreaker {
                    sink: Arc::clone(&id.sink.name),
                    tenant: match tenant {
                        Some("") if id.tenant.is_none() => Some(NO_TENANT.to_owned()),
                        tenant => tenant.map(str::to_owned),
                    },
                    until,
                }));
            }
        }
        Some(open)
    }

    /// Whether the last [report](Scheduler::report) may be outdated.
    pub(in crate::dispatch) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns the reports of the recently used sinks that are still routed, ordered by name.
    pub(in crate::dispatch) fn report(
        &mut self,
        is_routed: impl Fn(&SinkRef) -> bool,
        now: Instant,
    ) -> Vec<SinkReport> {
        self.has_changed = false;
        let (mut sinks, mut last) = (Vec::<SinkReport>::new(), None);
        for (id, destination) in &self.destinations {
            if !is_routed(&id.sink) {
                continue;
            }
            if last.replace(&id.sink) != Some(&id.sink) {
                sinks.push(SinkReport::new(Arc::clone(&id.sink.name)));
            }
            if let Some(sink) = sinks.last_mut() {
                destination.describe(id, sink, now);
            }
        }
        sinks
    }
}

impl<T> Destination<T> {
    fn describe(&self, id: &DestinationId, sink: &mut SinkReport, now: Instant) {
        // A template sorts before its instances, so `sink` already has the template's breaker.
        let open_until = sink.open_until.max(self.breaker.reported_until());
        let limiter = &self.limiter;
        sink.open_until = open_until;
        sink.succeeded_at = sink.succeeded_at.max(self.breaker.last_success());
        sink.concurrency = sink.concurrency.max(limiter.concurrency());
        sink.is_adaptive |= limiter.is_adaptive();
        sink.limited_by = sink.limited_by.or(limiter.limited_by(now));

        if limiter.limits.rate.is_some_and(|rate| rate.is_shared) {
            sink.shared_rates.push(RateUse {
                tenant: id.tenant.clone(),
                until: limiter.bucket_full_at,
            });
        }

        for (tenant, lane) in &self.lanes {
            match lane.health.failures() {
                None => sink.worked_at = sink.worked_at.max(lane.breaker.last_success()),
                Some(failures) => {
                    sink.lanes
                        .extend(lane.describe(tenant, failures.since, open_until));
                }
            }
        }
    }
}

impl<T> Lane<T> {
    fn describe(
        &self,
        tenant: &Arc<str>,
        since: Instant,
        sink_open_until: Option<Instant>,
    ) -> Option<LaneReport> {
        let failure = self.last_failure.as_ref()?;
        let open_until = self.breaker.reported_until().max(sink_open_until);
        let unavailable_for = self.unavailable_since.map(|since| failure.at - since);
        let state = match failure.error.class() {
            ErrorClass::RetryAfter(_) => LaneState::Throttled,
            _ if open_until.is_some() || unavailable_for >= Some(DOWN_AFTER) => LaneState::Down,
            _ => LaneState::Failing,
        };

        Some(LaneReport {
            tenant: Arc::clone(tenant),
            state,
            since,
            open_until,
            failed_at: failure.at,
            hook: failure.hook,
            error: failure.error.clone(),
        })
    }
}
