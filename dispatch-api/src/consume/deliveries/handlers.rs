//! Hands ready deliveries to the workers.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Deliveries, Ready};
use crate::consume::breaker::Ticket;
use crate::consume::settling::{Disposition, Group, Settling};
use crate::contract::source::delivery::{Delivery, Received, Settlement};
use crate::contract::source::properties::GroupOrder;

/// A delivery that has waited for this long is not handled after its lease is lost.
const MIN_WAIT_TO_SKIP: Duration = Duration::from_secs(1);

/// A delivery whose handler is running.
pub(in crate::consume) struct Started {
    pub(super) delivery: Box<dyn Delivery>,
    pub(in crate::consume) received: Received,
    pub(super) group: Option<Group>,
    pub(super) ticket: Ticket,
}

/// A delivery whose handler has ended.
pub(in crate::consume) struct Handled {
    pub(in crate::consume) started: Started,
    /// `None` if a shutdown has cancelled the handler.
    pub(in crate::consume) settlement: Option<Settlement>,
    pub(in crate::consume) ran: Duration,
}

impl Handled {
    pub(super) fn into_settling(self) -> Settling {
        Settling {
            delivery: self.started.delivery,
            received: self.started.received,
            group: self.started.group,
            disposition: match self.settlement {
                Some(_) => Disposition::Handled,
                None => Disposition::Abandoned,
            },
            settlement: self.settlement.unwrap_or(Settlement::Retry),
        }
    }

    /// Returns the settlement if it ends the message.
    pub(in crate::consume) fn into_final_settlement(self) -> Option<Settling> {
        Some(self.into_settling()).filter(|it| !it.settlement.brings_it_back())
    }
}

impl Deliveries {
    /// Returns the number of workers to start for the ready deliveries, and counts them.
    pub(in crate::consume) fn add_workers(
        &mut self,
        may_start: impl FnOnce() -> bool,
        now: Instant,
    ) -> usize {
        let tokens = self.rate.as_ref().map_or(usize::MAX, |it| it.tokens(now));
        let wanted = self.handlers + self.ready.len().min(tokens);
        let missing = wanted
            .min(self.concurrency.get())
            .saturating_sub(self.workers);
        if missing == 0 || !may_start() {
            return 0;
        }
        self.workers += missing;
        missing
    }

    /// Returns whether a worker whose handler has ended is still needed. If not, it must end.
    pub(in crate::consume) fn keep_worker(&mut self) -> bool {
        let is_needed = self.workers <= self.handlers + self.ready.len();
        self.workers -= usize::from(!is_needed);
        is_needed
    }

    /// Returns the next delivery for a worker. If there is none, the worker must end.
    pub(in crate::consume) fn start_next(
        &mut self,
        may_start: bool,
        now: Instant,
    ) -> Option<Started> {
        self.skip_lost(now);
        let has_token = |_: &mut Ready| self.rate.as_mut().is_none_or(|it| it.take(now).is_ok());
        let next = may_start.then(|| self.ready.pop_front_if(has_token));
        let Some(Ready {
            group, delivery, ..
        }) = next.flatten()
        else {
            self.workers -= 1;
            return None;
        };

        self.handlers += 1;
        self.active += 1;
        let received = delivery.received().clone();
        received.set_max_attempts(self.max_attempts().unwrap_or(0));
        self.handled_last_attempts += usize::from(received.is_last_attempt());
        let ticket = self.breaker.start(&received, self.broker);
        if let Some(name) = &group {
            self.offer_followers(name, now);
        }

        let group = group.map(match self.broker.order {
            GroupOrder::LockedInBatches => Group::Batched,
            _ => Group::Handling,
        });
        Some(Started {
            delivery,
            received,
            group,
            ticket,
        })
    }

    /// Releases the first ready deliveries if another consumer has their messages by now. Their
    /// handlers could otherwise run after those of later messages.
    fn skip_lost(&mut self, now: Instant) {
        let release_is_attempt = self.broker.release_is_attempt;
        let is_skipped = |ready: &mut Ready| {
            let received = ready.delivery.received();
            // On a slow link, every lease may be lost on arrival.
            let may_release = !release_is_attempt
                || now >= ready.since + MIN_WAIT_TO_SKIP && !received.is_last_attempt();
            may_release && received.lease().is_lost()
        };

        while let Some(Ready {
            group, delivery, ..
        }) = self.ready.pop_front_if(is_skipped)
        {
            self.give_back(None, [delivery]);
            if let Some(name) = group {
                self.continue_group(name, now);
            }
        }
    }

    fn offer_followers(&mut self, name: &Bytes, now: Instant) {
        let (Some(followers), GroupOrder::OverlappingLog) = (&self.followers, self.broker.order)
        else {
            return;
        };
        let choose = |waiting: usize| {
            let wanted = waiting.min(followers.batch_size - 1);
            self.rate
                .as_mut()
                .map_or(wanted, |rate| rate.take_up_to(wanted, now))
        };
        followers.offer(name, self.groups.start_followers(name, choose));
    }

    /// Acknowledges the followers that were handled, once their first delivery's handler has ended.
    pub(super) fn end_followers(&mut self, name: &Bytes) {
        let (Some(followers), GroupOrder::OverlappingLog) = (&self.followers, self.broker.order)
        else {
            return;
        };
        let handled = followers.end(name);
        if let Some(rate) = &mut self.rate {
            rate.refund(self.groups.followers(name) - handled);
        }

        for delivery in self.groups.end_followers(name, handled) {
            self.settle(Settling {
                received: delivery.received().clone(),
                delivery,
                group: None,
                disposition: Disposition::Handled,
                settlement: Settlement::Ack,
            });
        }
        if self.is_stopping() {
            self.give_back_waiting_of(name);
        }
    }
}
