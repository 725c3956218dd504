//! Maintains the indexes of the listed lanes, and the round-robin order of their tenants.

use std::sync::Arc;

use super::{LaneKey, Queue, Waiting};

/// The number of stale tenants that `Queue::turns` may hold, in addition to one for each tenant
/// with a listed lane.
const MAX_STALE_TURNS: usize = 64;

impl<T> Queue<T> {
    /// The oldest entry of a listed lane.
    pub(super) fn head(&self, key: &LaneKey) -> &Waiting<T> {
        self.lanes
            .get(key)
            .and_then(|lane| lane.waiting.front())
            .expect("a listed lane is not empty")
    }

    pub(super) fn take_head(&mut self, key: &LaneKey) -> Waiting<T> {
        let lane = self.lanes.get_mut(key).expect("a listed lane exists");
        let waiting = lane
            .waiting
            .pop_front()
            .expect("a listed lane is not empty");

        lane.bytes -= waiting.bytes;
        self.ready.entries -= 1;
        self.ready.bytes -= waiting.bytes;
        // In the other order, the tenant's index would be freed and allocated for each entry.
        self.list(key);
        self.unlist_head(waiting.number, &waiting.tenant);
        waiting
    }

    /// Keeps a lane's entries from being sent until its request has finished.
    pub(super) fn lock(&mut self, key: &LaneKey) {
        self.unlist(key);
        if let Some(lane) = self.lanes.get_mut(key) {
            lane.locked = true;
            self.ready.entries -= lane.waiting.len();
            self.ready.bytes -= lane.bytes;
        }
    }

    pub(super) fn unlock(&mut self, key: &LaneKey) {
        if let Some(lane) = self.lanes.get_mut(key) {
            lane.locked = false;
            self.ready.entries += lane.waiting.len();
            self.ready.bytes += lane.bytes;
            self.list(key);
            self.forget_if_empty(key);
        }
    }

    /// Lists a lane by its head, if it has one and is not locked.
    pub(super) fn list(&mut self, key: &LaneKey) {
        let Some(lane) = self.lanes.get(key).filter(|lane| !lane.locked) else {
            return;
        };
        let Some(head) = lane.waiting.front() else {
            return;
        };

        if head.is_direct {
            self.direct_heads.insert(head.number, key.clone());
            return;
        }

        let (number, tenant) = (head.number, Arc::clone(&head.tenant));
        self.heads.insert(number, key.clone());
        self.tenants
            .entry(Arc::clone(&tenant))
            .or_default()
            .insert(number, key.clone());
        self.enqueue_turn(tenant);
    }

    pub(super) fn unlist(&mut self, key: &LaneKey) {
        if let Some(head) = self.lanes.get(key).and_then(|lane| lane.waiting.front()) {
            self.unlist_head(head.number, &Arc::clone(&head.tenant));
        }
    }

    fn unlist_head(&mut self, number: u64, tenant: &str) {
        self.direct_heads.remove(&number);
        self.heads.remove(&number);
        if let Some(lanes) = self.tenants.get_mut(tenant) {
            lanes.remove(&number);
            if lanes.is_empty() {
                self.tenants.remove(tenant);
            }
        }
    }

    pub(super) fn forget_if_empty(&mut self, key: &LaneKey) {
        if self
            .lanes
            .get(key)
            .is_some_and(|lane| lane.waiting.is_empty() && !lane.locked)
        {
            self.lanes.remove(key);
        }
    }

    /// Removes the next tenant from the round-robin order, and returns it and its lane with the
    /// oldest head.
    pub(super) fn next_turn(&mut self) -> Option<(Arc<str>, LaneKey)> {
        loop {
            let tenant = self.turns.pop_front()?;
            self.in_turns.remove(&tenant);
            if let Some(lanes) = self.tenants.get(&tenant)
                && let Some((_, key)) = lanes.first_key_value()
            {
                return Some((tenant, key.clone()));
            }
        }
    }

    pub(super) fn enqueue_turn(&mut self, tenant: Arc<str>) {
        if self.tenants.contains_key(&tenant) && self.in_turns.insert(Arc::clone(&tenant)) {
            self.turns.push_back(tenant);
        }
    }

    /// Removes the stale tenants from `turns` once they are the majority, so that `turns` stays
    /// bounded. Forming a batch removes stale tenants too, but if all callers cancel their entries,
    /// no batch is ever formed.
    pub(super) fn prune_turns(&mut self) {
        if self.turns.len() > 2 * self.tenants.len() + MAX_STALE_TURNS {
            let tenants = &self.tenants;
            self.turns.retain(|tenant| tenants.contains_key(tenant));
            self.in_turns.retain(|tenant| tenants.contains_key(tenant));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::batch::BatchSettings;
    use crate::batch::queue::Arrival;

    #[tokio::test(start_paused = true)]
    async fn cancelled_entries_do_not_accumulate_stale_turns() {
        let mut queue = Queue::new(BatchSettings::default());
        let now = Instant::now();
        for number in 0..10_000 {
            let arrival = Arrival {
                tenant: format!("tenant-{number}").into(),
                ordering_key: None,
                bytes: 1,
                is_direct: false,
                is_awaited: false,
                entry: number,
            };
            let id = queue.admit(arrival, now).expect("there is room").id;
            assert_eq!(queue.cancel(&id), Some(number));
            assert!(queue.turns.len() <= MAX_STALE_TURNS + 1, "{number}");
            assert_eq!(queue.in_turns.len(), queue.turns.len());
        }
    }
}
