//! Releases deliveries unhandled: at a shutdown, behind a retry, or after too long a wait.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Deliveries, Ready, Shutdown};
use crate::consume::settling::{Disposition, Group, Settling};
use crate::contract::source::delivery::{Delivery, Settlement};
use crate::contract::source::properties::GroupOrder;

/// A prefetched delivery that has waited this long is released, because the handlers have turned slow.
const MAX_PREFETCHED_WAIT: Duration = Duration::from_secs(5);
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

impl Deliveries {
    /// Begins the shutdown, or moves its deadline.
    pub(in crate::consume) fn stop_by(&mut self, deadline: Instant, now: Instant) {
        if self.shutdown.is_some_and(|it| it.deadline == deadline) {
            return;
        }
        if (self.shutdown.replace(Shutdown::new(deadline, now))).is_none() {
            self.give_back_waiting();
        }
    }

    /// Releases all deliveries whose handlers have not started.
    pub(in crate::consume) fn abandon(&mut self) {
        for name in self.groups.names() {
            let waiting = self.groups.take_waiting_of(&name);
            self.give_back_from(&name, waiting);
        }

        for ready in std::mem::take(&mut self.ready) {
            self.give_back_ready(ready);
        }
    }

    /// Plans a review while deliveries wait for a handler, if another consumer could take them.
    pub(super) fn schedule_review(&mut self, now: Instant) {
        let is_shared = matches!(
            self.broker.order,
            GroupOrder::Unordered | GroupOrder::Locked
        );
        if is_shared && self.handlers + self.ready.len() > self.concurrency.get() {
            self.review_at.get_or_insert(now + REVIEW_INTERVAL);
        }
    }

    /// Releases the prefetched deliveries that have waited too long, if they can spare an attempt.
    pub(super) fn review_prefetched(&mut self, now: Instant) {
        if self.review_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        // An open receive would get the messages back.
        if self.handlers == self.concurrency.get() && self.intake.reserved() == 0 {
            for ready in std::mem::take(&mut self.ready) {
                let received = ready.delivery.received();
                let is_overdue = now - ready.since >= MAX_PREFETCHED_WAIT;
                if is_overdue && self.prefetch.may_release(received) {
                    self.prefetch.pause(now);
                    self.breaker
                        .released(received, self.broker.retries_as_copies);
                    self.give_back_ready(ready);
                } else {
                    self.ready.push_back(ready);
                }
            }
        }
        self.schedule_review(now);
    }

    /// Releases deliveries unhandled. `group` names a group that waits for their release.
    pub(super) fn give_back(
        &mut self,
        group: Option<&Bytes>,
        deliveries: impl IntoIterator<Item = Box<dyn Delivery>>,
    ) {
        for delivery in deliveries {
            self.settle(Settling {
                received: delivery.received().clone(),
                delivery,
                group: group.cloned().map(Group::Returning),
                disposition: Disposition::GivenBack,
                settlement: Settlement::Retry,
            });
        }
    }

    /// Releases deliveries of a busy group. Those of a batch wait for its end.
    fn give_back_from(&mut self, name: &Bytes, deliveries: Vec<Box<dyn Delivery>>) {
        match self.broker.order {
            GroupOrder::LockedInBatches => self.batches.releases(name).unhandled.extend(deliveries),
            _ => self.give_back(None, deliveries),
        }
    }

    /// Releases a ready delivery, with the rest of its group.
    fn give_back_ready(
        &mut self,
        Ready {
            group, delivery, ..
        }: Ready,
    ) {
        let Some(name) = group else {
            return self.give_back(None, [delivery]);
        };
        let mut deliveries = vec![delivery];
        deliveries.extend(self.groups.take_waiting_of(&name));
        self.give_back_from(&name, deliveries);
        self.continue_group(name, Instant::now());
    }

    /// Releases the deliveries that a shutdown need not wait for.
    pub(super) fn give_back_waiting(&mut self) {
        // A released message would be hidden from the open receives, and its locked group would
        // pause. The shutdown waits for those receives anyway, so the groups continue until then.
        if self.broker.order.is_locked() && self.intake.reserved() > 0 {
            return;
        }

        for name in self.groups.names() {
            self.give_back_waiting_of(&name);
        }

        // Batches can bring more groups than there are handlers. Prefetched deliveries are handled
        // unless their release is free.
        if self.broker.order == GroupOrder::LockedInBatches || !self.broker.release_is_attempt {
            let free = match self.broker.release_is_attempt {
                true => self.concurrency.get() - self.handlers,
                false => 0,
            };
            for ready in self.ready.split_off(free.min(self.ready.len())) {
                match ready.delivery.received().is_last_attempt() && self.broker.release_is_attempt
                {
                    true => self.ready.push_back(ready),
                    false => self.give_back_ready(ready),
                }
            }
        }
    }

    /// Releases a group's waiting deliveries, except those that the release would dead-letter.
    pub(super) fn give_back_waiting_of(&mut self, name: &Bytes) {
        let waiting = match self.broker.release_is_attempt {
            true => self.groups.take_behind_last_attempts(name),
            false => self.groups.take_waiting_of(name),
        };
        self.give_back_from(name, waiting);
    }
}
