//! The deliveries that were claimed when they were stored, until the dispatcher collects them.

use std::collections::HashMap;
use std::time::Duration;

use dispatch_api::Envelope;
use tokio::time::Instant;

use super::NodeState;
use super::claims::Reconciliation;
use crate::model::{Delivery, Key, Lane, Outcome, SinkId, Target, Transition};
use crate::routing::Gate;

/// New deliveries do not overtake those of their lane that have been due for longer.
const MAX_LAG_MS: i64 = 100;
/// Nothing more is preclaimed while this much waits for the dispatcher.
const MAX_WAITING: usize = 1_024;
const MAX_WAITING_BYTES: usize = 16 << 20;
/// How long a sink gets no preclaims after it could not take one, or the routes changed.
const BACKOFF: Duration = Duration::from_secs(1);
/// The same if only a healthy lane was full. If that lasts, the lane lags by then.
const LANE_BACKOFF: Duration = Duration::from_millis(MAX_LAG_MS as u64);

#[derive(Debug, Default)]
pub(crate) struct Preclaims {
    /// The unordered sinks that the dispatcher serves, and from when on each gets preclaims.
    sinks: HashMap<SinkId, Instant>,
    /// The [`Gate::order_revision`] that `sinks` was last checked against.
    checked_at: Option<u64>,
    /// A reconciliation needs the running inserts to end.
    is_suspended: bool,
    /// They count as in flight.
    waiting: Vec<Preclaim>,
    waiting_bytes: usize,
    /// Since when the database may have preclaims that the dispatcher has not collected.
    uncollected_since: Option<Instant>,
}

#[derive(Debug)]
struct Preclaim {
    lane: Lane,
    delivery: Delivery,
}

impl Preclaims {
    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    pub(crate) fn allow(&mut self, sink: &SinkId) {
        self.sinks.entry(sink.clone()).or_insert_with(Instant::now);
    }

    /// Stops preclaiming for a while.
    pub(crate) fn back_off(&mut self) {
        for from in self.sinks.values_mut() {
            *from = Instant::now() + BACKOFF;
        }
    }

    /// Forgets the sinks that were removed or may now keep order. Returns whether there were any.
    pub(crate) fn forget_changed_sinks(&mut self, claim: &Gate) -> bool {
        // Each tenant may have a sink, which is too many to visit in every round.
        let revision = claim.order_revision();
        if self.checked_at.replace(revision) == Some(revision) {
            return false;
        }
        let before = self.sinks.len();
        self.sinks.retain(|sink, _| !claim.is_ordered(sink, ""));
        self.sinks.len() < before
    }

    fn take(&mut self) -> Vec<Preclaim> {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }
}

impl NodeState {
    /// Returns a test for whether a new delivery of a sink and tenant should be preclaimed.
    pub(crate) fn preclaim_filter(&self) -> impl Fn(&SinkId, &str) -> bool {
        let (preclaims, now, now_ms) = (&self.preclaims, Instant::now(), self.clock.now());
        let has_room = self.lease.is_held()
            && !preclaims.is_suspended
            && preclaims.waiting.len() < MAX_WAITING
            && preclaims.waiting_bytes < MAX_WAITING_BYTES;
        move |sink, tenant| {
            has_room
                && preclaims.sinks.get(sink).is_some_and(|from| *from <= now)
                && self
                    .lanes
                    .lag(sink, tenant, now_ms)
                    .is_some_and(|lag| lag <= MAX_LAG_MS)
        }
    }

    pub(crate) fn add_preclaim(&mut self, lane: Lane, hook: i64, due: i64, envelope: Envelope) {
        self.begin_delivery(&lane, hook, due, false);
        let preclaims = &mut self.preclaims;
        preclaims.uncollected_since.get_or_insert_with(Instant::now);
        preclaims.waiting_bytes += envelope.body().len();
        let delivery = Delivery::of(
            Key::new(hook, self.lease.node()),
            envelope,
            Target::routed(lane.sink.clone()),
        );
        preclaims.waiting.push(Preclaim { lane, delivery });
    }

    /// A statement that preclaims has failed, but may have committed.
    pub(crate) fn doubt_preclaims(&mut self) {
        self.preclaims
            .uncollected_since
            .get_or_insert_with(Instant::now);
        self.claims.schedule_reconciliation();
    }

    /// Returns releases for all preclaims if one's sink has become ordered. They must be applied
    /// before its lanes are read.
    pub(crate) fn revoke_preclaims(&mut self, claim: &Gate) -> Vec<Transition> {
        let preclaims = &mut self.preclaims;
        let is_ordered =
            |Preclaim { lane, .. }: &Preclaim| claim.is_ordered(&lane.sink, &lane.tenant);
        if !preclaims.waiting.iter().any(is_ordered) {
            return Vec::new();
        }
        let revoked = preclaims.take().into_iter();
        revoked.map(|preclaim| self.release(preclaim)).collect()
    }

    /// Hands out the preclaims that the dispatcher can take now, and returns releases for the rest.
    pub(crate) fn collect_preclaims(&mut self, claim: &mut Gate) -> Vec<Transition> {
        if self.claims.reconciliation() == Reconciliation::Done
            || !self.preclaims.waiting.is_empty()
        {
            self.preclaims.uncollected_since = None;
        }

        let (has_lease, now) = (self.lease.is_held(), self.clock.now());
        let mut releases = Vec::new();
        for preclaim in self.preclaims.take() {
            let Lane { sink, tenant } = &preclaim.lane;
            let is_withheld = self.lanes.lag(sink, tenant, now).is_none()
                || self.lanes.is_held(sink, None)
                || self.lanes.is_held(sink, Some(tenant));
            let is_wanted = !claim.is_ordered(sink, tenant) && claim.left(sink, tenant) > 0;
            let is_own = has_lease && preclaim.delivery.key.node == self.lease.node();
            if is_own && is_wanted && !is_withheld {
                claim.push(preclaim.delivery);
                continue;
            }

            if let Some(from) = self.preclaims.sinks.get_mut(sink) {
                let is_only_lane_full = !is_withheld
                    && claim.left_at(sink) > 0
                    && claim.restricted_room(sink, tenant).is_none();
                let backoff = if is_only_lane_full {
                    LANE_BACKOFF
                } else {
                    BACKOFF
                };
                *from = (*from).max(Instant::now() + backoff);
            }
            releases.push(self.release(preclaim));
        }
        releases
    }

    /// Gives up the preclaims if the dispatcher has left them for this long. Returns whether it did.
    pub(crate) fn abandon_preclaims(&mut self, timeout: Duration) -> bool {
        let since = self.preclaims.uncollected_since;
        if since.is_none_or(|since| since.elapsed() < timeout) {
            return false;
        }
        self.preclaims.sinks.clear();
        for Preclaim { lane, delivery } in self.preclaims.take() {
            self.end_delivery(&lane, delivery.key.hook);
        }
        true
    }

    /// The database no longer has the abandoned preclaims.
    pub(crate) fn preclaims_released(&mut self) {
        // A settlement may have failed meanwhile.
        self.claims.require_reconciliation();
        if self.preclaims.waiting.is_empty() {
            self.preclaims.uncollected_since = None;
        }
    }

    /// Ends the flight at once: should the release fail, the next reconciliation makes up for it.
    fn release(&mut self, Preclaim { lane, delivery }: Preclaim) -> Transition {
        self.end_delivery(&lane, delivery.key.hook);
        Transition::of(&delivery, &Outcome::Stay)
    }
}
