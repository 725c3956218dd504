//! `MemoryOutbox`: an outbox in memory, whose contents are lost when the process ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::outbox::{Claim, DueDelivery, End, Ended, Outbox, OutboxError};
use super::run::{Release, RunId};
use crate::contract::envelope::{Envelope, EnvelopeId};

/// A delivery's position in its queue: its due time, then its number in the order of acceptance.
type Position = (Instant, u64);

/// An in-memory [`Outbox`], for tests and for hooks that are persisted elsewhere.
///
/// Its contents are lost when it is dropped.
#[derive(Debug, Default)]
pub struct MemoryOutbox {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    pushed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The unclaimed deliveries, by sink and tenant.
    queues: BTreeMap<(Arc<str>, Option<String>), Queue>,
    claimed: HashMap<(Arc<str>, Position), Claimed>,
    strict: StrictKeys,
    /// For each hook that still has deliveries, the hook's sinks and the number of its remaining
    /// deliveries.
    hooks: HashMap<EnvelopeId, (Vec<Arc<str>>, usize)>,
    accepted: u64,
    /// The number of deliveries that have been claimed so far.
    handed_out: u64,
    /// The last claim saw every delivery that was due by this time, so `wait` looks only for later
    /// ones.
    seen: Option<Instant>,
    dead: Vec<Ended<Position>>,
}

#[derive(Debug)]
struct Claimed {
    run: Option<RunId>,
    delivery: DueDelivery<Position>,
}

#[derive(Debug)]
struct Queue {
    waiting: BTreeMap<Position, DueDelivery<Position>>,
    /// The positions of the deliveries that were never attempted.
    untried: BTreeSet<Position>,
    /// The value of `State::handed_out` when this queue was last served. The queue with the lowest
    /// value is served first.
    turn: u64,
}

impl Queue {
    fn first(&self) -> Option<Position> {
        self.waiting.keys().next().copied()
    }

    /// The last due delivery that was never tried.
    fn newest(&self, now: Instant) -> Option<Position> {
        self.untried.range(..=(now, u64::MAX)).next_back().copied()
    }

    fn remove(&mut self, place: Position) -> Option<DueDelivery<Position>> {
        self.untried.remove(&place);
        self.waiting.remove(&place)
    }
}

/// The ordering keys that have pending deliveries at sinks with strict order. Only the oldest
/// delivery of a key, its *head*, may be claimed.
#[derive(Debug, Default)]
struct StrictKeys {
    /// The key of each head, by sink and acceptance number.
    heads: HashMap<(Arc<str>, u64), StrictKey>,
    /// The deliveries behind each head, by acceptance number.
    blocked: HashMap<StrictKey, BTreeMap<u64, DueDelivery<Position>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct StrictKey {
    sink: Arc<str>,
    tenant: Option<String>,
    key: String,
}

impl StrictKeys {
    /// Returns the delivery if it may be claimed, and otherwise stores it behind its key's head.
    fn admit(
        &mut self,
        due: DueDelivery<Position>,
        claim: &Claim<Position>,
    ) -> Option<DueDelivery<Position>> {
        let Some(key) = claim.strict_key(&due.sink, &due.envelope) else {
            return Some(due);
        };
        let id = (Arc::clone(&due.sink), due.key.1);
        if self.heads.contains_key(&id) {
            return Some(due);
        }

        let key = StrictKey {
            sink: Arc::clone(&due.sink),
            tenant: due.envelope.tenant_id().map(str::to_owned),
            key,
        };
        if let Some(blocked) = self.blocked.get_mut(&key) {
            blocked.insert(due.key.1, due);
            return None;
        }

        self.blocked.insert(key.clone(), BTreeMap::new());
        self.heads.insert(id, key);
        Some(due)
    }

    /// Advances the ordering key of a delivery that has ended, and returns the key's new head, if
    /// it has one.
    fn advance(&mut self, ended: &DueDelivery<Position>) -> Option<DueDelivery<Position>> {
        let key = self.heads.remove(&(Arc::clone(&ended.sink), ended.key.1))?;
        let Some((number, next)) = self.blocked.get_mut(&key)?.pop_first() else {
            self.blocked.remove(&key);
            return None;
        };
        self.heads.insert((Arc::clone(&next.sink), number), key);
        Some(next)
    }
}

impl MemoryOutbox {
    /// Creates an empty outbox.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one delivery of `envelope` for each of `sinks`, due immediately.
    pub fn push(&self, envelope: &Envelope, sinks: impl IntoIterator<Item = impl Into<Arc<str>>>) {
        let mut state = self.shared.state();
        for sink in sinks {
            state.accepted += 1;
            let place = (Instant::now(), state.accepted);
            state.add(envelope, sink.into(), place);
        }
        drop(state);
        self.shared.pushed.notify_one();
    }

    /// Returns the number of pending deliveries, including those in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared
            .state()
            .hooks
            .values()
            .map(|(_, left)| left)
            .sum()
    }

    /// Returns whether no delivery is pending or in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes and returns the dead letters. They accumulate until this method is called.
    pub fn take_dead(&self) -> Vec<Ended<(Instant, u64)>> {
        std::mem::take(&mut self.shared.state().dead)
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // Every change under the lock is complete, so the state is valid after a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Release for Shared {
    fn release(&self, run: RunId) {
        let mut state = self.state();
        let released = Vec::from_iter(state.claimed.extract_if(|_, it| it.run == Some(run)));
        for (_, claimed) in released {
            state.insert(claimed.delivery);
        }
        drop(state);
        self.pushed.notify_one();
    }
}

impl State {
    fn add(&mut self, envelope: &Envelope, sink: Arc<str>, place: Position) {
        let (sinks, left) = self.hooks.entry(envelope.id()).or_default();
        sinks.push(Arc::clone(&sink));
        *left += 1;
        self.insert(DueDelivery::new(place, envelope.clone(), sink));
    }

    fn insert(&mut self, due: DueDelivery<Position>) {
        // The last claim did not see this delivery, so `wait` must not skip it.
        self.seen = self.seen.filter(|seen| *seen < due.key.0);
        let tenant = due.envelope.tenant_id().map(str::to_owned);
        let queue = self.queues.entry((Arc::clone(&due.sink), tenant));
        let queue = queue.or_insert_with(|| Queue {
            waiting: BTreeMap::new(),
            untried: BTreeSet::new(),
            turn: self.handed_out,
        });
        if due.tries.attempts == 0 {
            queue.untried.insert(due.key);
        }
        queue.waiting.insert(due.key, due);
    }

    fn settle(&mut self, ended: &Ended<Position>) {
        let delivery = &ended.delivery;
        let id = (Arc::clone(&delivery.sink), delivery.key);
        if self.claimed.remove(&id).is_none() {
            return;
        }

        match &ended.end {
            End::NotTried => return self.insert(delivery.clone()),
            End::Retry(Duration::ZERO, _) => return self.insert(delivery.clone()),
            End::Retry(pause, _) => {
                return self.insert(DueDelivery {
                    key: (Instant::now() + *pause, delivery.key.1),
                    ..delivery.clone()
                });
            }
            End::Delivered(_) => {}
            End::Dead(_) => self.dead.push(ended.clone()),
            End::Moved(to, error) => {
                let (had, _) = self.hooks.entry(delivery.envelope.id()).or_default();
                // The old sink did not receive the hook, so the hook may move back to it later.
                had.retain(|sink| *sink != delivery.sink);
                let new = to.iter().filter(|sink| !had.contains(sink));
                let new: Vec<_> = new.map(Arc::clone).collect();
                if new.is_empty() && !ended.is_replaced {
                    self.dead.push(Ended {
                        end: End::Dead(error.clone()),
                        ..ended.clone()
                    });
                }
                for sink in new {
                    self.add(&delivery.envelope, sink, delivery.key);
                }
            }
        }

        if let Some(next) = self.strict.advance(delivery) {
            self.insert(next);
        }

        let id = delivery.envelope.id();
        if let Some((_, left)) = self.hooks.get_mut(&id) {
            *left -= 1;
            if *left == 0 {
                self.hooks.remove(&id);
            }
        }
    }
}

impl Outbox for MemoryOutbox {
    type Key = (Instant, u64);

    async fn claim(&self, claim: &mut Claim<Self::Key>) -> Result<(), OutboxError> {
        let outbox = Arc::downgrade(&self.shared);
        let run = claim.run.as_mut().map(|run| run.release_on_drop(outbox));

        let mut state = self.shared.state();
        let now = Instant::now();
        state.seen = Some(now);
        let State {
            queues,
            claimed,
            strict,
            handed_out,
            ..
        } = &mut *state;

        let mut queues: Vec<_> = queues.iter_mut().collect();
        queues.sort_by_cached_key(|(_, queue)| (queue.turn, queue.first()));
        // Serve the queues round-robin, until none has a due delivery that fits.
        while !queues.is_empty() {
            queues.retain_mut(|((sink, tenant), queue)| {
                let is_due = queue.first().is_some_and(|(due, _)| due <= now);
                if !is_due || claim.left(sink, tenant.as_deref()) == 0 {
                    return false;
                }

                let place = match claim.wants_newest(sink, tenant.as_deref()) {
                    true => queue.newest(now).or(queue.first()),
                    false => queue.first(),
                };
                let Some(due) = place.and_then(|place| queue.remove(place)) else {
                    return false;
                };
                let Some(due) = strict.admit(due, claim) else {
                    return true;
                };

                *handed_out += 1;
                queue.turn = *handed_out;
                let delivery = due.clone();
                claimed.insert((Arc::clone(sink), due.key), Claimed { run, delivery });
                claim.push(due);
                true
            });
        }

        state.queues.retain(|_, queue| !queue.waiting.is_empty());
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<Self::Key>]) -> Result<(), OutboxError> {
        let mut state = self.shared.state();
        ended.iter().for_each(|ended| state.settle(ended));
        Ok(())
    }

    fn supports_strict_order(&self) -> bool {
        true
    }

    async fn wait(&self) {
        let next = {
            let state = self.shared.state();
            let seen = state.seen.map(|seen| (seen, u64::MAX));
            let unseen = (
                seen.map_or(Bound::Unbounded, Bound::Excluded),
                Bound::Unbounded,
            );
            let queues = state.queues.values();
            let next = queues.filter_map(|queue| queue.waiting.range(unseen).next());
            next.map(|(place, _)| place.0).min()
        };

        let pushed = self.shared.pushed.notified();
        match next {
            // The result is ignored, because a delivery may be due after either the timeout or a
            // push.
            Some(next) => _ = timeout_at(next, pushed).await,
            None => pushed.await,
        }
    }
}
