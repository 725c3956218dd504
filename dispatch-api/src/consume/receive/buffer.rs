//! Holds received messages until a call returns them, and preserves the order of their groups.

use std::collections::HashSet;
use std::mem;
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Deliveries;
use crate::contract::source::delivery::{Delivery, Received, Settlement};
use crate::contract::source::error::SettleError;

/// The time for which buffered messages wait for the next call before they are released.
const MAX_IDLE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Buffer {
    pub(super) locks_groups: bool,
    entries: Vec<Entry>,
    /// Messages that must be released, because they would overtake a redelivery.
    out_of_order: Deliveries,
    last_used: Option<Instant>,
}

struct Entry {
    delivery: Box<dyn Delivery>,
    /// The fates of the earlier deliveries of this entry's group that `receive` has already
    /// returned. A fate says whether that delivery's message was removed or will be redelivered,
    /// and is unset while the delivery is in flight.
    predecessors: Vec<Arc<OnceLock<Fate>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Removed,
    Redelivered,
}

impl Entry {
    fn fates(&self) -> impl Iterator<Item = Option<Fate>> {
        self.predecessors.iter().map(|fate| fate.get().copied())
    }

    fn group(&self) -> Option<&Bytes> {
        self.delivery.received().key()
    }

    fn has_expired(&self, now: Instant) -> bool {
        let lease = self.delivery.received().lease();
        lease.is_lost() || lease.until().is_some_and(|until| until <= now)
    }
}

impl Buffer {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.out_of_order.is_empty()
    }

    pub(super) fn extend(&mut self, deliveries: Deliveries) {
        // Drop the expired messages first, because the new messages may be their redeliveries.
        self.prune();
        self.last_used = Some(Instant::now());
        let entries = deliveries.into_iter().map(|delivery| Entry {
            delivery,
            predecessors: Vec::new(),
        });
        self.entries.extend(entries);
    }

    /// Takes up to `max` of the oldest messages whose groups are not locked. A message that is
    /// taken locks its group, and `unlocked` is notified when that lock ends.
    pub(super) fn take(&mut self, max: NonZeroUsize, unlocked: &Arc<Notify>) -> Deliveries {
        self.prune();
        self.last_used = Some(Instant::now());

        // Remember each group that was found locked. Otherwise a concurrent settlement could unlock
        // a group in the middle of the scan, and a later message would overtake an earlier one.
        let mut locked = HashSet::new();
        let is_ready = |entry: &mut Entry| {
            if entry.fates().any(|fate| fate != Some(Fate::Removed)) {
                locked.extend(entry.group().cloned());
            }
            entry.group().is_none_or(|group| !locked.contains(group))
        };

        let taken = Vec::from_iter(self.entries.extract_if(.., is_ready).take(max.get()));
        taken
            .into_iter()
            .map(|entry| self.lock_group(entry, unlocked))
            .collect()
    }

    /// Returns the time at which the buffered messages are released unless a call arrives first, or
    /// `None` if the buffer is empty.
    pub(super) fn expiry(&self) -> Option<Instant> {
        let last_used = self.last_used.filter(|_| !self.is_empty())?;
        Some(last_used + MAX_IDLE)
    }

    pub(super) fn take_unclaimed(&mut self) -> Deliveries {
        if self.expiry().is_some_and(|expiry| expiry <= Instant::now()) {
            return self.take_all();
        }
        self.prune();
        mem::take(&mut self.out_of_order)
    }

    pub(super) fn take_all(&mut self) -> Deliveries {
        self.prune();
        let buffered = self.entries.drain(..).map(|entry| entry.delivery);
        self.out_of_order.drain(..).chain(buffered).collect()
    }

    /// Drops the messages whose leases have expired. Messages that would overtake a redelivery in
    /// their group are moved to `out_of_order`.
    fn prune(&mut self) {
        let now = Instant::now();
        let mut interrupted = HashSet::new();
        for entry in mem::take(&mut self.entries) {
            let group = entry.group().filter(|_| self.locks_groups);
            if entry.has_expired(now) {
                interrupted.extend(group.cloned());
            } else if group.is_some_and(|group| interrupted.contains(group))
                || entry.fates().any(|fate| fate == Some(Fate::Redelivered))
            {
                self.out_of_order.push(entry.delivery);
            } else {
                self.entries.push(entry);
            }
        }
    }

    /// Makes the buffered rest of a group wait for the settlement of `taken`.
    fn lock_group(&mut self, taken: Entry, unlocked: &Arc<Notify>) -> Box<dyn Delivery> {
        let Some(group) = taken.group().filter(|_| self.locks_groups) else {
            return taken.delivery;
        };

        let mut lock = None;
        for entry in &mut self.entries {
            if entry.group() == Some(group) {
                let lock = lock.get_or_insert_with(|| GroupLock {
                    fate: Arc::default(),
                    unlocked: Arc::clone(unlocked),
                });
                entry.predecessors.push(Arc::clone(&lock.fate));
            }
        }

        let delivery = taken.delivery;
        match lock {
            Some(lock) => Box::new(Predecessor { delivery, lock }),
            None => delivery,
        }
    }
}

#[derive(Debug)]
struct GroupLock {
    fate: Arc<OnceLock<Fate>>,
    unlocked: Arc<Notify>,
}

impl Drop for GroupLock {
    fn drop(&mut self) {
        self.fate.get_or_init(|| Fate::Redelivered);
        self.unlocked.notify_waiters();
    }
}

/// A delivery whose group has later messages in the buffer.
#[derive(Debug)]
struct Predecessor {
    delivery: Box<dyn Delivery>,
    lock: GroupLock,
}

#[async_trait]
impl Delivery for Predecessor {
    fn received(&self) -> &Received {
        self.delivery.received()
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        self.delivery.settle(settlement).await?;
        if !settlement.brings_it_back() {
            self.lock.fate.get_or_init(|| Fate::Removed);
        }
        Ok(())
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        self.delivery.give_back().await
    }
}
