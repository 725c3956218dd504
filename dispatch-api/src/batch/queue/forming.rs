//! Chooses the entries of a batch.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Batch, LaneKey, Queue, Reserved};
use crate::batch::settings::FlushReason;

impl<T> Queue<T> {
    /// Takes entries from the tenants round-robin, each tenant's oldest first, until the batch is
    /// full or the next entry does not fit.
    ///
    /// A tenant's turn takes as many entries of one ordering key as fit. A request locks every key
    /// in it, so taking one entry from each key would leave nothing for the other request slots.
    pub(super) fn form_batch(
        &mut self,
        reason: FlushReason,
        now: Instant,
        filter: impl Fn(T) -> Option<T>,
    ) -> Batch<T> {
        let mut entries = Vec::with_capacity(self.settings.max_entries.get());
        let (mut bytes, mut oldest) = (0, None::<Instant>);
        let mut reserved = Reserved::default();
        reserved.tenants.reserve(self.settings.max_entries.get());
        let mut unfinished = None;

        while entries.len() < self.settings.max_entries.get()
            && let Some((tenant, key)) = unfinished.take().or_else(|| self.next_turn())
        {
            let size = self.head(&key).bytes;
            if !entries.is_empty() && bytes + size > self.settings.max_bytes {
                // The entry does not fit. Put its tenant first in the round-robin order for the
                // next batch, unless the tenant has just had a turn and is already queued again.
                if self.in_turns.insert(Arc::clone(&tenant)) {
                    self.turns.push_front(tenant);
                }
                break;
            }

            let waiting = self.take_head(&key);
            let Some(entry) = filter(waiting.entry) else {
                self.settle(&tenant, size);
                self.awaited -= usize::from(waiting.is_awaited);
                if !reserved.lanes.contains(&key) {
                    self.forget_if_empty(&key);
                }
                self.enqueue_turn(tenant);
                continue;
            };

            bytes += size;
            oldest = Some(oldest.map_or(waiting.admitted_at, |at| at.min(waiting.admitted_at)));
            entries.push(entry);
            reserved.tenants.push(waiting.tenant);
            reserved.awaited += usize::from(waiting.is_awaited);
            if let (LaneKey::Ordered(_), Some(lane)) = (&key, self.lanes.get_mut(&key)) {
                lane.sent += 1;
            }

            if matches!(key, LaneKey::Ordered(_)) && self.has_head_of(&key, &tenant) {
                unfinished = Some((Arc::clone(&tenant), key.clone()));
            }
            match &key {
                // An ordered lane is kept until the request finishes, even if it is empty.
                LaneKey::Ordered(_) if reserved.lanes.contains(&key) => {}
                LaneKey::Ordered(_) => reserved.lanes.push(key),
                LaneKey::Unordered(_) | LaneKey::Single(_) => self.forget_if_empty(&key),
            }
            self.enqueue_turn(tenant);
        }

        reserved.bytes = bytes;
        // Lock the lanes only now, so that the loop can take several entries from one lane.
        for key in &reserved.lanes {
            self.lock(key);
        }

        self.requests += 1;
        self.request_bytes += bytes;
        self.last_batch_at = Some(now);
        reserved.in_flight = self.requests;
        Batch {
            limit: self.batch_limit(now),
            entries,
            bytes,
            reason,
            oldest: oldest.unwrap_or(now),
            reserved,
        }
    }

    pub(super) fn form_direct(&mut self, key: LaneKey, now: Instant) -> Batch<T> {
        let waiting = self.take_head(&key);
        self.lock(&key);
        let progress = self.lanes.get(&key).and_then(|lane| lane.succeeded_at);
        Batch {
            limit: self.batch_limit(now),
            entries: vec![waiting.entry],
            bytes: waiting.bytes,
            reason: FlushReason::Direct,
            oldest: progress.map_or(waiting.admitted_at, |at| at.max(waiting.admitted_at)),
            reserved: Reserved {
                lanes: vec![key],
                tenants: vec![waiting.tenant],
                awaited: usize::from(waiting.is_awaited),
                bytes: waiting.bytes,
                in_flight: self.requests,
                is_direct: true,
            },
        }
    }

    fn has_head_of(&self, key: &LaneKey, tenant: &Arc<str>) -> bool {
        let head = self.lanes.get(key).and_then(|lane| lane.waiting.front());
        head.is_some_and(|head| head.tenant == *tenant && !head.is_direct)
    }
}
