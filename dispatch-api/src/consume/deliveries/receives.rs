//! Decides when to receive, and admits the deliveries that arrive.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::Deliveries;
use crate::consume::breaker::Permit;
use crate::consume::groups::Admitted;
use crate::consume::intake::Next;
use crate::contract::error::ErrorClass;
use crate::contract::source::delivery::Delivery;
use crate::contract::source::properties::GroupOrder;

/// The maximum number of deliveries per handler that are ready, are handled, wait behind their
/// group or are being settled. It bounds the memory if a source ignores busy groups or settles slowly.
const MAX_UNSETTLED_PER_HANDLER: usize = 10;
/// With batches, a handler receives its next batch while the previous one is being settled.
const MAX_BATCHED_PER_HANDLER: usize = 2 * MAX_UNSETTLED_PER_HANDLER;

impl Deliveries {
    /// Returns how many deliveries may be in progress beyond one for each handler.
    fn prefetched(&self) -> usize {
        // A batch handler's concurrency already covers its next call.
        match self.breaker.is_open() || self.source_limit.is_some() {
            true => 0,
            false => self.prefetch.count(),
        }
    }

    fn max_unsettled(&self, prefetched: usize) -> usize {
        let handlers = self.concurrency.get();
        match self.broker.order {
            GroupOrder::LockedInBatches => handlers.saturating_mul(MAX_BATCHED_PER_HANDLER),
            // A whole receive can consist of one group, of which only one message is in progress.
            GroupOrder::Locked => {
                (handlers.saturating_add(prefetched)).saturating_mul(MAX_UNSETTLED_PER_HANDLER)
            }
            _ => handlers.saturating_mul(MAX_UNSETTLED_PER_HANDLER),
        }
    }

    /// Returns the limit to offer to the source. Held deliveries raise it, because they must not keep
    /// a probe from arriving.
    pub(in crate::consume) fn source_limit(&self) -> NonZeroUsize {
        let limit = self.source_limit.unwrap_or_else(|| self.max_unsettled(0));
        NonZeroUsize::new(limit.saturating_add(self.held.len())).unwrap_or(NonZeroUsize::MIN)
    }

    pub(in crate::consume) fn set_limit_delegated(&mut self, is_delegated: bool) {
        self.is_limit_delegated = is_delegated;
    }

    /// Returns when the next receive can start, and its size.
    pub(in crate::consume) fn next_receive(&mut self, now: Instant) -> Next {
        // A log-based broker must not be read any further until the pending releases have finished.
        if self.intake.is_full() || self.groups.has_pending_releases() {
            return Next::Later;
        }

        // With several polls, a failing consumer would win the messages of healthy ones, use up
        // their attempts and lock their groups.
        if self.breaker.is_open() && self.broker.release_is_attempt && self.intake.reserved() > 0 {
            return Next::Later;
        }

        let prefetched = self.prefetched();
        let capacity = self.concurrency.saturating_add(prefetched);
        let next = match self.intake.next(self.room(prefetched), capacity, now) {
            // The message will probably fail, which would cost a whole batch an attempt.
            Next::Receive(_)
                if self.broker.order == GroupOrder::LockedInBatches && self.breaker.is_open() =>
            {
                Next::Receive(NonZeroUsize::MIN)
            }
            next => next,
        };

        match (next, &self.rate) {
            (Next::Receive(wanted), Some(rate)) => {
                rate.restrict(wanted, self.ready.len() + self.intake.reserved(), now)
            }
            _ => next,
        }
    }

    /// Returns how many deliveries may be requested, including those of the open receives.
    fn room(&self, prefetched: usize) -> usize {
        let waiting = match self.is_limit_delegated {
            true => 0,
            false => self.groups.waiting(),
        };
        let unsettled = self.active + self.ready.len() + waiting;
        let below_limit = self.max_unsettled(prefetched).saturating_sub(unsettled);
        // The handlers have work for another round trip, and an early receive would be a small one.
        let is_supplied = self.broker.max_receive.is_none() && self.ready.len() > prefetched / 2;
        if below_limit == 0 || prefetched > 0 && is_supplied {
            return 0;
        }

        let occupied = self.handlers + self.settling_groups;
        let free = |limit: usize| limit.saturating_sub(occupied);
        let (handlers, ready) = (self.concurrency.get(), self.ready.len());
        let room = match self.breaker.permit(self.held.len()) {
            Permit::Unlimited => {
                let with_prefetch = free(handlers.saturating_add(prefetched)).saturating_sub(ready);
                (free(handlers).saturating_sub(ready)).max(with_prefetch.min(below_limit))
            }
            Permit::Probe => free(handlers).min(1).saturating_sub(ready),
            Permit::Nothing => 0,
        };

        let in_outage = self.waiting_retries.room(self.handlers + ready);
        in_outage.map_or(room, |limit| room.min(limit))
    }

    pub(in crate::consume) fn receive_started(&mut self, max: NonZeroUsize) {
        self.started_receives += 1;
        self.intake.receive_started(max);
    }

    pub(in crate::consume) fn receive_ended(
        &mut self,
        max: NonZeroUsize,
        deliveries: Vec<Box<dyn Delivery>>,
        took: Duration,
    ) {
        self.intake
            .receive_ended(max, deliveries.len(), took, Instant::now());
        let has_backlog = self.intake.has_backlog();
        self.prefetch
            .receive_ended(max.get(), deliveries.len(), took, has_backlog);
        self.accept(deliveries);
    }

    pub(in crate::consume) fn receive_failed(&mut self, max: NonZeroUsize, class: ErrorClass) {
        self.intake.receive_failed(max);
        // The broker limits the rate, so further receives would only be throttled too.
        if matches!(class, ErrorClass::RetryAfter(_)) {
            self.prefetch.pause(Instant::now());
        }
        self.accept(Vec::new());
    }

    /// Accepts the deliveries that a receive returned. During a shutdown they are still handled if
    /// releasing them would cost an attempt.
    fn accept(&mut self, deliveries: Vec<Box<dyn Delivery>>) {
        let now = Instant::now();
        self.ended_receives += 1;
        self.groups.receive_ended(self.ended_receives);
        for delivery in deliveries {
            self.tally.report.received += 1;
            self.breaker.received();
            self.waiting_retries.received();
            self.prefetch.received(delivery.received());
            self.admit(delivery, now);
        }

        self.schedule_review(now);
        if self.is_stopping() {
            self.give_back_waiting();
        }
    }

    fn admit(&mut self, delivery: Box<dyn Delivery>, now: Instant) {
        if self.is_stopping() && !self.broker.release_is_attempt {
            return self.give_back(None, [delivery]);
        }

        let key = delivery.received().key();
        let Some(name) = key
            .filter(|_| self.broker.order != GroupOrder::Unordered)
            .cloned()
        else {
            return self.make_ready(None, delivery, now);
        };

        match self.groups.admit(&name, self.ended_receives, delivery) {
            Admitted::Starts(delivery) => self.make_ready(Some(name), delivery, now),
            Admitted::Waits => {}
            Admitted::MustBeReleased(delivery) => self.give_back(Some(&name), [delivery]),
        }
    }
}
