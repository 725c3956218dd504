//! Holds back a new ordered sink until the backlogs of removed sinks have moved.
//!
//! The new sink may be a removed sink under a new name, and new hooks must not overtake the backlog
//! of the old name. The handover is needed for outboxes that move a backlog only when the
//! dispatcher claims it, and not by a `RoutePlan`.
//!
//! This module is a fallback for custom outboxes: the dispatcher's own store does not need it. Do
//! not add routing rules here.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::capacity::Capacity;
use super::scheduler::{PREFETCH, Window, Windows};
use crate::routes::is_placeholder;

/// After this many failed claims in a row, the handover proceeds anyway. A failed claim may have
/// missed a backlog, but a lasting fault of one lane must not block the new sinks.
const MAX_FAILED_CLAIMS: u32 = 10;

#[derive(Default)]
pub(super) struct Handover {
    /// The new sinks that are held back.
    sinks: HashSet<Arc<str>>,
    /// The tenants whose backlog is still moving. `None` until a claim has found all of them.
    tenants: Option<HashSet<Arc<str>>>,
    failed_claims: u32,
}

impl Handover {
    pub(super) fn begin(&mut self, sink: &Arc<str>) {
        self.sinks.insert(Arc::clone(sink));
        self.tenants = None;
    }

    /// Ends the handover. Returns whether one was in progress.
    pub(super) fn cancel(&mut self) -> bool {
        !std::mem::take(self).sinks.is_empty()
    }

    /// Keeps the next claim from adding deliveries of the held-back sinks and tenants.
    pub(super) fn close_windows(&self, windows: &mut HashMap<Arc<str>, Windows>) {
        for sink in &self.sinks {
            let windows = windows
                .entry(Arc::clone(sink))
                .or_insert_with(|| Windows::uniform(PREFETCH));
            match &self.tenants {
                None => *windows = Windows::uniform(0),
                Some(tenants) => windows.tenants.extend(
                    tenants
                        .iter()
                        .map(|tenant| (Arc::clone(tenant), Window::of(0))),
                ),
            }
        }
    }

    /// After a claim, updates the set of tenants whose backlog is still moving. Returns whether the
    /// set changed.
    pub(super) fn claimed(&mut self, capacity: &Capacity, has_failed: bool) -> bool {
        self.failed_claims = if has_failed {
            self.failed_claims.saturating_add(1)
        } else {
            0
        };
        if self.sinks.is_empty() || (1..MAX_FAILED_CLAIMS).contains(&self.failed_claims) {
            return false;
        }

        let mut moving = HashSet::new();
        for sink in capacity
            .unrouted_sinks()
            .filter(|sink| !is_placeholder(sink))
        {
            if capacity.left_at(sink) == 0 {
                // The claim may not have reached every tenant.
                return false;
            }
            moving.extend(capacity.tenants_at(sink).cloned());
        }

        if moving.is_empty() {
            self.sinks.clear();
        }
        self.tenants.replace(moving) != self.tenants
    }
}
