//! Holds back an ordered sink that has joined a route, until the route's backlog has moved to it.
//!
//! New hooks must not overtake the backlog of the sink that it replaces. A backlog is moving for as
//! long as each claim finds deliveries of it, or some are still in flight at the old sink.
//!
//! An outbox that moves backlogs itself needs a handover only where a tenant's sink is replaced under
//! its name, because those deliveries stay in their lane.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::capacity::Capacity;
use super::scheduler::{PREFETCH, Window, Windows};
use crate::routes::difference::Joined;
use crate::routes::{SinkRef, is_placeholder};

/// After this many failed claims in a row, the handover proceeds anyway. A failed claim may have
/// missed a backlog, but a lasting fault of one lane must not block the new sinks.
const MAX_FAILED_CLAIMS: u32 = 10;

#[derive(Default)]
pub(super) struct Handover {
    /// The sinks that have joined the routes of sources.
    sinks: HashSet<SinkRef>,
    /// The tenants that wait at those sinks. `None` until a claim has found all of them.
    tenants: Option<HashSet<Arc<str>>>,
    /// The sinks that have joined the route of one tenant.
    lanes: Vec<Lane>,
    failed_claims: u32,
}

struct Lane {
    sink: SinkRef,
    tenant: Arc<str>,
    has_namesake: bool,
}

impl Handover {
    pub(super) fn begin(&mut self, joined: Joined) {
        match joined.tenant {
            Some(tenant) => self.lanes.push(Lane {
                sink: joined.sink,
                tenant,
                has_namesake: joined.namesake.is_some(),
            }),
            None => {
                self.sinks.insert(joined.sink);
                self.tenants = None;
            }
        }
    }

    /// Ends the handovers that an outbox which moves backlogs does itself. Returns whether any were
    /// in progress.
    pub(super) fn leave_to_outbox(&mut self) -> bool {
        let held = self.sinks.len() + self.lanes.len();
        self.sinks.clear();
        self.lanes.retain(|lane| lane.has_namesake);
        self.lanes.len() < held
    }

    /// Keeps the next claim from adding deliveries of the held-back sinks and tenants.
    pub(super) fn close_windows(&self, windows: &mut HashMap<SinkRef, Windows>) {
        let mut close = |sink: &SinkRef, tenant: Option<&Arc<str>>| {
            let windows = windows
                .entry(sink.clone())
                .or_insert_with(|| Windows::uniform(PREFETCH));
            match tenant {
                Some(tenant) => _ = windows.tenants.insert(Arc::clone(tenant), Window::of(0)),
                None => *windows = Windows::uniform(0),
            }
        };

        for Lane { sink, tenant, .. } in &self.lanes {
            close(sink, Some(tenant));
        }
        for sink in &self.sinks {
            match &self.tenants {
                Some(tenants) => tenants.iter().for_each(|it| close(sink, Some(it))),
                None => close(sink, None),
            }
        }
    }

    /// After a claim, releases the tenants whose backlog has moved. Returns whether anything changed.
    pub(super) fn claimed(&mut self, capacity: &Capacity, has_failed: bool) -> bool {
        self.failed_claims = if has_failed {
            self.failed_claims.saturating_add(1)
        } else {
            0
        };
        let is_idle = self.sinks.is_empty() && self.lanes.is_empty();
        if is_idle || (1..MAX_FAILED_CLAIMS).contains(&self.failed_claims) {
            return false;
        }

        let mut moving = HashSet::new();
        for (sink, tenant) in capacity.stray_lanes() {
            if is_placeholder(&sink.stored) {
                continue;
            }
            if !sink.is_routed() && capacity.left_at(sink) == 0 {
                // The claim may not have reached every tenant.
                return false;
            }
            moving.insert(Arc::clone(tenant));
        }

        let lanes = self.lanes.len();
        self.lanes.retain(|lane| moving.contains(&lane.tenant));
        let have_sinks_changed = !self.sinks.is_empty() && self.tenants.as_ref() != Some(&moving);
        if moving.is_empty() {
            self.sinks.clear();
        }
        self.tenants = Some(moving);
        have_sinks_changed || self.lanes.len() < lanes
    }
}
