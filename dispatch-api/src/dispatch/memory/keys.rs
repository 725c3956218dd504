//! The queues of a `MemoryOutbox`'s ordering keys. [`KeyEffect`] defines the terms.
//!
//! [`KeyEffect`]: crate::dispatch::outbox::KeyEffect

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::{Due, LaneId, Position, lane_of};
use crate::dispatch::outbox::{Claim, ClaimExt as _};

#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    lanes: BTreeMap<Scope, LaneKeys>,
}

/// The deliveries of one source in one lane. They share a route, and no key has several sources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    lane: LaneId,
    source: String,
}

impl Scope {
    fn of(due: &Due) -> Self {
        Self {
            lane: lane_of(due),
            source: due.envelope.source_id().to_owned(),
        }
    }

    fn has_left_route(&self, claim: &Claim<Position>) -> bool {
        let (sink, tenant) = &self.lane;
        let routes = claim.routes();
        routes.is_some_and(|routes| !routes.leads_to(&self.source, tenant.as_deref(), sink))
    }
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

    fn headed_by(&mut self, number: u64) -> Option<&mut KeyQueue> {
        self.queues.get_mut(self.heads.get(&number)?)
    }
}

impl KeyQueues {
    /// Returns the delivery if it may be claimed, and otherwise parks it.
    pub(super) fn admit(&mut self, mut due: Due, claim: &Claim<Position>) -> Option<Due> {
        let tenant = due.envelope.tenant_id().unwrap_or_default();
        let is_strict = claim.is_strict_for(&due.sink, tenant);
        if !is_strict && self.lanes.is_empty() {
            return Some(due);
        }

        let scope = Scope::of(&due);
        let keys = match self.lanes.get_mut(&scope) {
            Some(keys) => keys,
            None if is_strict && !scope.has_left_route(claim) => {
                self.lanes.entry(scope).or_default()
            }
            None => return Some(due),
        };

        let number = due.key.1;
        if let Some(KeyQueue { head, parked }) = keys.headed_by(number) {
            // If it is released or moved, it must come before those that it has held back.
            (due.key, head.current) = (head.original, head.original);
            due.has_followers = !parked.is_empty();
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

    pub(super) fn is_head(&self, due: &Due) -> bool {
        let keys = self.lanes.get(&Scope::of(due));
        keys.is_some_and(|keys| keys.heads.contains_key(&due.key.1))
    }

    /// Makes a failed delivery the head of its key, unless the key has an older head.
    pub(super) fn block(&mut self, failed: &Due, key: &Arc<str>) -> Blocked {
        let keys = self.lanes.entry(Scope::of(failed)).or_default();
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
        let keys = self.lanes.get_mut(&Scope::of(retry));
        if let Some(queue) = keys.and_then(|keys| keys.headed_by(retry.key.1)) {
            queue.head.current = retry.key;
        }
    }

    /// If the delivery is a head, removes it and `portion` parked deliveries from its queue. Returns
    /// those, and the new head.
    pub(super) fn advance(&mut self, ended: &Due, portion: usize) -> Vec<Due> {
        if self.lanes.is_empty() {
            return Vec::new();
        }
        let scope = Scope::of(ended);
        let Some(keys) = self.lanes.get_mut(&scope) else {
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
            None if keys.queues.is_empty() => _ = self.lanes.remove(&scope),
            None => {}
        }
        released
    }

    /// Removes the queues whose sink has left their route.
    pub(super) fn dissolve_unrouted(&mut self, claim: &Claim<Position>) -> Vec<Dissolved> {
        let lanes = self
            .lanes
            .extract_if(.., |scope, _| scope.has_left_route(claim));
        let queues = lanes.flat_map(|(Scope { lane, .. }, keys)| {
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
