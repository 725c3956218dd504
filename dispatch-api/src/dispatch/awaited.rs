//! The lanes whose deliveries wait for a sink that the routes lack.
//!
//! No claim reads such a lane until its wait ends or its routes change. Its deliveries therefore keep
//! their order, and cost the outbox nothing meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::time::Instant;

use crate::routes::{RouteId, RouteSnapshot};

#[derive(Debug, Default)]
pub(super) struct AwaitedLanes {
    /// The end of each wait, by tenant and stored sink name.
    lanes: HashMap<Arc<str>, HashMap<Arc<str>, Instant>>,
    /// No wait ends before this time.
    next_end: Option<Instant>,
}

impl AwaitedLanes {
    pub(super) fn insert(&mut self, sink: &Arc<str>, tenant: &str, until: Instant) {
        let sinks = self.lanes.entry(tenant.into()).or_default();
        sinks.entry(Arc::clone(sink)).or_insert(until);
        self.next_end = Some(self.next_end.map_or(until, |next| next.min(until)));
    }

    pub(super) fn contains(&self, sink: &str, tenant: &str) -> bool {
        let sinks = self.lanes.get(tenant);
        sinks.is_some_and(|sinks| sinks.contains_key(sink))
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.next_end
    }

    /// Opens the lanes whose wait has ended.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.next_end.is_none_or(|next| now < next) {
            return;
        }

        self.lanes.retain(|_, sinks| {
            sinks.retain(|_, until| now < *until);
            !sinks.is_empty()
        });
        let ends = self.lanes.values().flat_map(HashMap::values);
        self.next_end = ends.min().copied();
    }

    /// Opens the lanes that a change of the routes may concern.
    pub(super) fn follow(&mut self, old: &RouteSnapshot, new: &RouteSnapshot) {
        if self.lanes.is_empty() {
            return;
        }

        for id in new.touched_since(old) {
            match id {
                RouteId::Tenant(tenant) => _ = self.lanes.remove(&*tenant),
                RouteId::Source(_) => self.lanes.clear(),
            }
        }
    }
}
