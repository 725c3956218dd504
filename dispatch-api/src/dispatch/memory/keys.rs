//! The queues of a `MemoryOutbox`'s ordering keys. [`KeyEffect`] defines the terms.
//!
//! [`KeyEffect`]: crate::dispatch::outbox::KeyEffect

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::{Due, LaneId, Position, lane_of};
use crate::dispatch::outbox::{Claim, ClaimExt as _};

#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    lanes: BTreeMap<LaneId, LaneKeys>,
}

#[derive(Debug, Default)]
struct LaneKeys {
    queues: HashMap<Arc<str>, KeyQueue>,
    /// The key of each head, by acceptance number.
    heads: HashMap<u64, Arc<str>>,
}

#[derive(Debug)]
struct KeyQueue {
    head: Head,
    /// By acceptance number.
    parked: BTreeMap<u64, Due>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    /// The delivery's position before any backoff.
    pub(super) original: Position,
    /// Where it waits in its lane, unless it is claimed.
    pub(super) current: Position,
}

impl Head {
    fn at(position: Position) -> Self {
        Self {
            original: position,
            current: position,
        }
    }

    fn number(self) -> u64 {
        self.original.1
    }
}

/// The result of [`KeyQueues::block`].
pub(super) enum Blocked {
    /// The failed delivery is the head. The former head, if any, must regain its position.
    Head { displaced: Option<Head> },
    /// An older delivery is the head, so the failed one keeps its position.
    Follower,
}

impl LaneKeys {
    fn set_head(&mut self, key: Arc<str>, head: Head, parked: BTreeMap<u64, Due>) {
        self.heads.insert(head.number(), Arc::clone(&key));
        self.queues.insert(key, KeyQueue { head, parked });
    }

    fn head(&mut self, number: u64) -> Option<&mut Head> {
        Some(&mut self.queues.get_mut(self.heads.get(&number)?)?.head)
    }
}

impl KeyQueues {
    /// Returns the delivery if it may be claimed, and otherwise parks it.
    pub(super) fn admit(
        &mut self,
        lane: &LaneId,
        mut due: Due,
        claim: &Claim<Position>,
    ) -> Option<Due> {
        let is_strict = claim.is_strict(&due.sink);
        let keys = match self.lanes.get_mut(lane) {
            Some(keys) => keys,
            None if is_strict => self.lanes.entry(lane.clone()).or_default(),
            None => return Some(due),
        };

        let number = due.key.1;
        if let Some(head) = keys.head(number) {
            // If it is released or moved, it must come before those that it has held back.
            (due.key, head.current) = (head.original, head.original);
            return Some(due);
        }

        let Some(key) = claim.ordering_key(&due.sink, &due.envelope) else {
            return Some(due);
        };
        match keys.queues.get_mut(&*key) {
            Some(queue) if is_strict || queue.head.number() < number => {
                queue.parked.insert(number, due);
                return None;
            }
            None if is_strict => keys.set_head(key.into(), Head::at(due.key), BTreeMap::new()),
            _ => {}
        }
        Some(due)
    }

    /// Makes a failed delivery the head of its key, unless the key has an older head.
    pub(super) fn block(&mut self, failed: &Due, key: &Arc<str>) -> Blocked {
        let keys = self.lanes.entry(lane_of(failed)).or_default();
        let number = failed.key.1;
        if keys.heads.contains_key(&number) {
            return Blocked::Head { displaced: None };
        }
        if (keys.queues.get(key)).is_some_and(|queue| queue.head.number() < number) {
            return Blocked::Follower;
        }

        let queue = keys.queues.remove(key);
        let displaced = queue.as_ref().map(|queue| queue.head);
        if let Some(head) = displaced {
            keys.heads.remove(&head.number());
        }
        let parked = queue.map(|queue| queue.parked).unwrap_or_default();
        keys.set_head(Arc::clone(key), Head::at(failed.key), parked);
        Blocked::Head { displaced }
    }

    /// Records where a delivery waits for its retry.
    pub(super) fn postponed(&mut self, retry: &Due) {
        let keys = self.lanes.get_mut(&lane_of(retry));
        if let Some(head) = keys.and_then(|keys| keys.head(retry.key.1)) {
            head.current = retry.key;
        }
    }

    /// If the delivery is a head, removes it and `portion` parked deliveries from its queue. Returns
    /// those, and the new head.
    pub(super) fn advance(&mut self, ended: &Due, portion: usize) -> Vec<Due> {
        if self.lanes.is_empty() {
            return Vec::new();
        }
        let lane = lane_of(ended);
        let Some(keys) = self.lanes.get_mut(&lane) else {
            return Vec::new();
        };
        let key = keys.heads.remove(&ended.key.1);
        let Some((key, mut queue)) = key.and_then(|key| keys.queues.remove_entry(&key)) else {
            return Vec::new();
        };

        let parked = std::iter::from_fn(|| Some(queue.parked.pop_first()?.1));
        let released = Vec::from_iter(parked.take(portion + 1));
        match released.get(portion) {
            Some(next) => keys.set_head(key, Head::at(next.key), queue.parked),
            None if keys.queues.is_empty() => _ = self.lanes.remove(&lane),
            None => {}
        }
        released
    }

    /// Removes the queues of the sinks that have left the routes.
    pub(super) fn dissolve_unrouted(&mut self, claim: &Claim<Position>) -> Vec<Dissolved> {
        let has_left = |sink: &str| claim.routes().is_some() && !claim.is_routed(sink);
        let lanes = self.lanes.extract_if(.., |(sink, _), _| has_left(sink));
        let queues = lanes.flat_map(|(lane, keys)| {
            keys.queues.into_values().map(move |queue| Dissolved {
                lane: lane.clone(),
                head: queue.head,
                parked: queue.parked,
            })
        });
        queues.collect()
    }
}

pub(super) struct Dissolved {
    pub(super) lane: LaneId,
    pub(super) head: Head,
    pub(super) parked: BTreeMap<u64, Due>,
}
