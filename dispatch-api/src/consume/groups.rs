//! Keeps the deliveries of each message group in order.
//!
//! A group is *busy* while one of its deliveries, the current one, is in flight. Its later
//! deliveries wait in memory. If the current delivery is to be redelivered, the waiting ones are
//! released, so that they do not overtake it.
//!
//! A broker that does not lock groups may still deliver later messages through receives that were
//! already open. The group is then *returning*: those messages are released too.
//!
//! Receives are numbered from 1, in the order in which they end.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use crate::contract::source::delivery::{Delivery, Received};
use crate::contract::source::properties::Properties;

/// A delivery that waits behind an earlier delivery of its group.
#[derive(Debug)]
struct Waiting {
    delivery: Box<dyn Delivery>,
    /// The number of the receive that returned the delivery.
    receive: u64,
}

/// A group that has a delivery in flight.
#[derive(Debug, Default)]
struct Busy {
    /// The number of the receive that returned the current delivery.
    receive: u64,
    /// The deliveries that are offered to the current one's handler. They precede those in `waiting`.
    followers: Vec<Waiting>,
    waiting: VecDeque<Waiting>,
}

/// The busy groups with their waiting deliveries, and the returning groups.
#[derive(Debug)]
pub(super) struct Groups {
    /// Whether the broker withholds a group's messages while one of its deliveries is in flight.
    are_locked: bool,
    /// Whether a redelivered message is followed by the later ones again. A source that retries
    /// with copies redelivers single messages.
    is_rewound: bool,
    busy: HashMap<Bytes, Busy>,
    returning: HashMap<Bytes, Returning>,
}

/// A group whose first message is to be redelivered. A receive that was already open when the
/// redelivery was requested may return later messages of the group, which would overtake the first
/// one. Those messages are released, and no new receive starts until the releases have finished.
#[derive(Debug)]
struct Returning {
    /// The message with which the group must restart.
    first: Received,
    /// The number of the group's deliveries whose release has not finished.
    pending_releases: usize,
    /// The number of the last receive that had started when the group began to return.
    until: u64,
}

/// The action to take for a newly received delivery.
pub(super) enum Admitted {
    Starts(Box<dyn Delivery>),
    Waits,
    /// The delivery would overtake earlier messages of its group that are to be redelivered.
    MustBeReleased(Box<dyn Delivery>),
}

impl Groups {
    pub(super) fn new(broker: Properties) -> Self {
        Self {
            are_locked: broker.order.is_locked(),
            is_rewound: !broker.retries_as_copies,
            busy: HashMap::new(),
            returning: HashMap::new(),
        }
    }

    /// Decides whether a delivery starts, waits behind its busy group or must be released.
    /// `receive` is the number of the receive that returned it.
    pub(super) fn admit(
        &mut self,
        group: &Bytes,
        receive: u64,
        delivery: Box<dyn Delivery>,
    ) -> Admitted {
        if let Some(busy) = self.busy.get_mut(group) {
            busy.waiting.push_back(Waiting { delivery, receive });
            return Admitted::Waits;
        }

        if let Some(returning) = self.returning.get_mut(group) {
            let is_first = self.is_rewound && delivery.received().id() == returning.first.id();
            if receive <= returning.until && (!is_first || returning.pending_releases > 0) {
                returning.pending_releases += 1;
                return Admitted::MustBeReleased(delivery);
            }
            self.returning.remove(group);
        }

        self.busy.entry(group.clone()).or_default().receive = receive;
        Admitted::Starts(delivery)
    }

    /// Records that `first`, the group's current delivery, is to be redelivered. Returns the
    /// waiting deliveries that must be released with it. `receives` is the number of receives that
    /// have started.
    ///
    /// A waiting delivery is not released if it already belongs to the redelivered sequence. If the
    /// broker locks groups, that sequence consists of the deliveries from a later receive than the
    /// current delivery's. If it rewinds, the sequence counts only if the first waiting delivery has
    /// the id of `first`.
    pub(super) fn restart(
        &mut self,
        group: &Bytes,
        first: &Received,
        receives: u64,
    ) -> Vec<Box<dyn Delivery>> {
        let Some(Busy {
            receive, waiting, ..
        }) = self.busy.get_mut(group)
        else {
            return Vec::new();
        };

        let redelivery_start = waiting.iter().position(|waiting| match self.are_locked {
            true => waiting.receive > *receive,
            false => self.is_rewound && waiting.delivery.received().id() == first.id(),
        });
        // A log might deliver later messages before the releases in front of that sequence take effect.
        let redelivery_start = redelivery_start.filter(|start| self.are_locked || *start == 0);
        let behind = waiting.drain(..redelivery_start.unwrap_or(waiting.len()));
        let behind: Vec<_> = behind.map(|waiting| waiting.delivery).collect();

        if redelivery_start.is_none() && !self.are_locked {
            let returning = Returning {
                first: first.clone(),
                pending_releases: behind.len(),
                until: receives,
            };
            self.returning.insert(group.clone(), returning);
        }
        behind
    }

    /// Records that the release of one delivery of a returning group has finished.
    pub(super) fn release_finished(&mut self, group: &Bytes) {
        if let Some(returning) = self.returning.get_mut(group) {
            returning.pending_releases = returning.pending_releases.saturating_sub(1);
        }
    }

    /// Whether a returning group has an unfinished release, which the next receive must wait for.
    pub(super) fn has_pending_releases(&self) -> bool {
        let mut returning = self.returning.values();
        returning.any(|returning| returning.pending_releases > 0)
    }

    /// Records the end of a receive, and forgets the groups that began to return before it started.
    pub(super) fn receive_ended(&mut self, receive: u64) {
        self.returning
            .retain(|_, returning| returning.until >= receive);
    }

    /// Returns the group's next delivery, after the current one was settled. If none is waiting,
    /// the group is no longer busy.
    pub(super) fn next(&mut self, group: &Bytes) -> Option<Box<dyn Delivery>> {
        let busy = self.busy.get_mut(group)?;
        let Some(Waiting { delivery, receive }) = busy.waiting.pop_front() else {
            self.busy.remove(group);
            return None;
        };
        busy.receive = receive;
        Some(delivery)
    }

    /// Makes followers of a group's next deliveries. `choose` gets the number of waiting ones, and
    /// returns how many to take.
    pub(super) fn start_followers(
        &mut self,
        group: &Bytes,
        choose: impl FnOnce(usize) -> usize,
    ) -> Vec<Received> {
        let Some(Busy {
            followers, waiting, ..
        }) = self.busy.get_mut(group)
        else {
            return Vec::new();
        };
        followers.extend(waiting.drain(..choose(waiting.len())));
        followers
            .iter()
            .map(|it| it.delivery.received().clone())
            .collect()
    }

    pub(super) fn followers(&self, group: &Bytes) -> usize {
        self.busy.get(group).map_or(0, |busy| busy.followers.len())
    }

    /// Takes the first `handled` followers of a group. The others wait again.
    pub(super) fn end_followers(
        &mut self,
        group: &Bytes,
        handled: usize,
    ) -> Vec<Box<dyn Delivery>> {
        let Some(Busy {
            followers, waiting, ..
        }) = self.busy.get_mut(group)
        else {
            return Vec::new();
        };
        followers
            .drain(handled..)
            .rev()
            .for_each(|it| waiting.push_front(it));
        followers.drain(..).map(|it| it.delivery).collect()
    }

    /// Returns the number of waiting deliveries in all groups.
    pub(super) fn waiting(&self) -> usize {
        self.busy
            .values()
            .map(|busy| busy.waiting.len() + busy.followers.len())
            .sum()
    }

    /// Takes the deliveries that wait in one group, in order. The group stays busy.
    pub(super) fn take_waiting_of(&mut self, group: &Bytes) -> Vec<Box<dyn Delivery>> {
        let busy = self.busy.get_mut(group).into_iter();
        let waiting = busy.flat_map(|busy| busy.waiting.drain(..));
        waiting.map(|waiting| waiting.delivery).collect()
    }

    /// Takes the deliveries that wait in one group behind all of its last attempts, which a release
    /// would dead-letter. The group stays busy.
    pub(super) fn take_behind_last_attempts(&mut self, group: &Bytes) -> Vec<Box<dyn Delivery>> {
        let Some(Busy { waiting, .. }) = self.busy.get_mut(group) else {
            return Vec::new();
        };
        let last = waiting
            .iter()
            .rposition(|it| it.delivery.received().is_last_attempt());
        let behind = waiting.drain(last.map_or(0, |index| index + 1)..);
        behind.map(|waiting| waiting.delivery).collect()
    }

    pub(super) fn is_busy(&self, group: &Bytes) -> bool {
        self.busy.contains_key(group)
    }

    /// Returns the names of the busy groups, sorted so that a seeded run can be reproduced.
    pub(super) fn names(&self) -> Vec<Bytes> {
        let mut names = Vec::from_iter(self.busy.keys().cloned());
        names.sort_unstable();
        names
    }
}
