//! Divides the request slots of a destination among its lanes.
//!
//! A *lane* is one tenant's deliveries, and a *slot* is the right to have one request in flight. A
//! request cannot be preempted, so the classes of lanes that may hold a slot for long get only some
//! of the slots. Within a class, lanes get equal slot time, by start-time fair queuing.
//!
//! # Classes
//!
//! - A *fast* lane is untried, is working, or has had a single quick error. Fast lanes may use all
//!   slots.
//! - A *failing* lane keeps failing or is throttled, but gets its responses quickly.
//! - A *slow* lane is overdue, as `lane` defines it, or has hung in the last 10 minutes. The only
//!   lane of a destination is not restricted to the slots of slow lanes.
//! - A *hanging* lane was overdue when it last failed. Hanging lanes get one slot each, and a
//!   quarter of the slots together.
//!
//! Failing, slow and hanging lanes together get three quarters of the slots. The quarter that
//! remains is rounded down, but is at least one slot if there are two (Containment).
//!
//! # Sharing
//!
//! Fast lanes are served round-robin. Another class goes before waiting fast lanes only for a
//! quarter of the slots (Progress). The lane that began to hang most recently is probed first
//! (Recovery).
//!
//! If there are other lanes, a lane takes another slot only while it holds fewer slots than are
//! free (Containment). Two kinds of lane may take more. A lane that has proved to be fast leaves
//! just one slot free if there are five or more, and a slow lane among equally slow ones leaves a
//! quarter. The only known lane leaves one slot free while its oldest hooks hang.
//!
//! Because the unhealthy lanes share their slots, one that recovers can wait longer than Recovery
//! allows. A failing lane waits at most until one slow request ends. A slow or hanging lane can
//! wait until every other such lane has had a request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Classifies a lane by the expected cost of its next request. The class determines the lane's
/// share of the request slots, and how many deliveries it may take from the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::dispatch) enum Class {
    /// The lane is untried, works, or has had a single quick error.
    #[default]
    Fast,
    /// The lane's requests keep failing, but end quickly.
    Failing,
    /// The lane is much slower than the best one, has an overdue request, or has hung recently.
    Slow,
    /// The lane's last request failed after a long time.
    Hanging,
}

impl Class {
    const ALL: [Self; 4] = [Self::Fast, Self::Failing, Self::Slow, Self::Hanging];
}

/// A lane's position in the queue of its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) class: Class,
    /// The slot time that the lane has had before this request.
    service: Duration,
    /// The order in which lanes joined their queue. A lower number has waited longer.
    number: u64,
    /// The expected slot time of this request.
    cost: Duration,
}

#[derive(Default)]
struct Queue {
    lanes: BTreeMap<Rank, Arc<str>>,
    /// A lower bound on the slot time of a lane that joins the queue: the virtual time of fair
    /// queuing.
    service: Duration,
    running: usize,
}

#[derive(Default)]
pub(super) struct Slots {
    queues: [Queue; Class::ALL.len()],
    next_number: u64,
}

/// Returns a quarter of the slots, and at least one. This number of slots is reserved for the fast
/// lanes, and any other class loses its priority once it holds as many.
pub(super) fn quarter(limit: usize) -> usize {
    (limit / 4).max(1)
}

/// Returns the number of slots that all classes except [`Class::Fast`] may hold together.
pub(super) fn restricted_share(limit: usize) -> usize {
    limit.saturating_sub(quarter(limit)).max(1)
}

impl Slots {
    fn queue(&self, class: Class) -> &Queue {
        &self.queues[class as usize]
    }

    /// Queues a lane whose previous turn was `last`. Lanes that have had less slot time go first.
    pub(super) fn enqueue(
        &mut self,
        tenant: Arc<str>,
        class: Class,
        cost: Duration,
        last: Option<Rank>,
    ) -> Rank {
        self.next_number += 1;
        let queue = &mut self.queues[class as usize];
        let last = last.filter(|last| last.class == class);
        let used = last.map(|last| last.service + last.cost);
        let turn = Rank {
            class,
            service: queue.service.max(used.unwrap_or_default()),
            number: self.next_number,
            cost,
        };
        queue.lanes.insert(turn, tenant);
        turn
    }

    pub(super) fn dequeue(&mut self, turn: Rank) {
        self.queues[turn.class as usize].lanes.remove(&turn);
    }

    /// Returns the lane that follows `turn` in the queue of a class, or the first lane if `turn` is
    /// `None`.
    pub(super) fn next(&self, class: Class, turn: Option<Rank>) -> Option<(Rank, Arc<str>)> {
        let lanes = &self.queue(class).lanes;
        let (turn, tenant) = match turn {
            Some(turn) => lanes.range(turn..).find(|(next, _)| **next != turn)?,
            None => lanes.first_key_value()?,
        };
        Some((*turn, Arc::clone(tenant)))
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Arc<str>> {
        self.queues.iter().flat_map(|queue| queue.lanes.values())
    }

    pub(super) fn hanging(&self) -> impl Iterator<Item = &Arc<str>> {
        self.queue(Class::Hanging).lanes.values()
    }

    pub(super) fn running(&self) -> usize {
        self.queues.iter().map(|queue| queue.running).sum()
    }

    /// Returns the number of running requests in all classes except [`Class::Fast`].
    pub(super) fn running_restricted(&self) -> usize {
        self.running() - self.queue(Class::Fast).running
    }

    pub(super) fn running_slow(&self) -> usize {
        self.queue(Class::Slow).running + self.queue(Class::Hanging).running
    }

    /// Returns the order in which the classes are offered a free slot. The class whose next lane
    /// has waited longest comes first.
    ///
    /// A class other than `Fast` goes before the fast lanes only while it holds less than a quarter
    /// of the slots (the Progress and Containment invariants).
    pub(super) fn order(&self, limit: usize) -> [Class; 4] {
        let mut classes = Class::ALL;
        classes.sort_by_key(|class| {
            let queue = self.queue(*class);
            let is_last = *class != Class::Fast && queue.running >= quarter(limit);
            (is_last, queue.lanes.keys().next().map(|turn| turn.number))
        });
        classes
    }

    /// Whether a class may have another slot. The classes other than `Fast` must together leave a
    /// quarter of the slots to the fast lanes (the Containment invariant). Hanging lanes get at
    /// most a quarter, so that slow lanes can still deliver.
    pub(super) fn admits(&self, class: Class, limit: usize) -> bool {
        match class {
            Class::Fast => true,
            Class::Hanging if self.queue(class).running >= quarter(limit) => false,
            _ => self.running_restricted() < restricted_share(limit),
        }
    }

    pub(super) fn started(&mut self, turn: Rank) {
        let queue = &mut self.queues[turn.class as usize];
        queue.lanes.remove(&turn);
        queue.running += 1;
        // The queue's virtual time advances with every request. Otherwise a stream of new lanes
        // would starve all others.
        let share = turn.cost / (queue.lanes.len() as u32 + 1);
        queue.service = turn.service.max(queue.service + share);
    }

    pub(super) fn finished(&mut self, class: Class) {
        self.queues[class as usize].running -= 1;
    }
}
