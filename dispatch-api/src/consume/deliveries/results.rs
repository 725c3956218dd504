//! Applies the results of handlers and settlements, and holds the retries that have to wait.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Deliveries, Handled};
use crate::consume::settling::{Disposition, Done, Group, Retry};
use crate::contract::source::delivery::Settlement;
use crate::contract::source::properties::GroupOrder;

/// During a shutdown, a group continues only if twice its last handler's time remains, plus this
/// time for a settlement. The deadline would otherwise cancel a handler that need not have started.
const STOP_MARGIN: Duration = Duration::from_secs(1);

impl Deliveries {
    pub(in crate::consume) fn handler_ended(&mut self, mut handled: Handled, now: Instant) {
        self.handlers -= 1;
        self.handled_last_attempts -= usize::from(handled.started.received.is_last_attempt());
        self.active -= 1;
        let is_failure = self.judge(&mut handled, now);
        let ran = handled.ran;
        let mut settling = handled.into_settling();
        let is_ack = settling.settlement == Settlement::Ack;

        if let Some(Group::Handling(name) | Group::Batched(name)) = &settling.group {
            self.end_followers(name);
            if (self.shutdown).is_some_and(|it| it.deadline < now + 2 * ran + STOP_MARGIN) {
                self.give_back_waiting_of(name);
            }
        }

        let mut batch = None;
        match settling.group.take() {
            Some(Group::Handling(name))
                if is_ack && self.broker.order == GroupOrder::OverlappingLog =>
            {
                self.continue_group(name, now);
            }
            Some(Group::Batched(name)) => batch = Some(name),
            Some(group) => {
                self.settling_groups += 1;
                settling.group = Some(group);
            }
            None => self.intake.handler_freed(ran, now),
        }

        // A dead letter releases a batch's group too.
        let is_retry = settling.disposition == Disposition::Handled
            && (settling.settlement.brings_it_back()
                || batch.is_some() && settling.received.is_dead_lettered_by(settling.settlement));
        if is_retry {
            let retry = Retry {
                settling,
                is_failure,
                delayed_from: now,
            };
            match &batch {
                Some(name) => self.fail_batch(name, retry),
                None => self.hold_or_settle(retry),
            }
        } else {
            if let Some(name) = &batch {
                self.batches.settlement_started(name);
                settling.group = Some(Group::Batched(name.clone()));
            }
            self.settle(settling);
        }

        // A batch continues without waiting for the settlement.
        if let Some(name) = batch {
            self.continue_group(name, now);
        }
    }

    /// Plans the release of a batch's failed delivery, and of those behind it. From then on, the
    /// broker's lock keeps the group in order.
    fn fail_batch(&mut self, name: &Bytes, retry: Retry) {
        // A failed last attempt is not redelivered, so handling others cannot overtake it.
        let behind = match retry.received().is_last_attempt() {
            true => self.groups.take_behind_last_attempts(name),
            false => self
                .groups
                .restart(name, retry.received(), self.started_receives),
        };
        let releases = self.batches.releases(name);
        releases.failed.push(retry);
        releases.unhandled.extend(behind);
    }

    /// Releases what is left of a batch, if its handlers and settlements have finished.
    fn end_batch(&mut self, name: &Bytes) {
        if !self.groups.is_busy(name)
            && let Some(releases) = self.batches.take_settled(name)
        {
            for mut retry in releases.failed {
                retry.deduct_wait(Instant::now());
                self.hold_or_settle(retry);
            }
            self.give_back(None, releases.unhandled);
        }
    }

    /// Whether the breaker holds the deliveries that fail.
    pub(super) fn holds_failures(&self) -> bool {
        self.breaker.holds_failures() && !self.is_stopping()
    }

    fn hold_or_settle(&mut self, retry: Retry) {
        // Holding a failed delivery saves its remaining attempts. A last attempt has none left, so
        // the breaker does not hold it.
        let is_protected = retry.is_failure && !retry.received().is_last_attempt();
        match is_protected && self.holds_failures() {
            true => self.hold(retry),
            false => {
                if is_protected {
                    self.count_retry(&retry);
                }
                self.settle(retry.settling);
            }
        }
    }

    fn count_retry(&mut self, retry: &Retry) {
        // Without a limit on attempts, an outage dead-letters nothing.
        if let Settlement::RetryAfter(delay) = retry.settling.settlement
            && self.broker.redelivers_first
            && self.max_attempts().is_some()
        {
            let is_new = retry.received().redelivery_count() == Some(1);
            (self.waiting_retries).retried(is_new, delay, retry.delayed_from);
        }
    }

    fn hold(&mut self, mut retry: Retry) {
        if let Some(Group::Handling(name)) = retry.settling.group.take() {
            self.settling_groups -= 1;
            if self.broker.retries_as_copies {
                // The source retries with a copy, which is appended behind the rest of the group in
                // any case. The group therefore need not wait for this delivery.
                self.continue_group(name, Instant::now());
            } else {
                // The broker does not redeliver a locked group while this delivery is held, so the
                // rest of the group can be released instead of staying in memory.
                if self.broker.order.is_locked() {
                    let behind = self.groups.take_waiting_of(&name);
                    self.give_back(None, behind);
                }
                retry.settling.group = Some(Group::Held(name));
            }
        }

        self.held.push_back(retry);
    }

    /// Settles up to `count` of the deliveries that have been held longest.
    pub(super) fn settle_held(&mut self, count: usize, now: Instant) {
        for _ in 0..count.min(self.held.len()) {
            if let Some(mut retry) = self.held.pop_front() {
                retry.deduct_wait(now);
                self.breaker
                    .released(retry.received(), self.broker.retries_as_copies);
                self.settle(retry.settling);
            }
        }
    }

    /// Settles the held deliveries whose leases are lost, because the broker redelivers their
    /// messages anyway. If they stayed held, they would use up the probes and block their groups.
    pub(super) fn settle_lost(&mut self) {
        let is_lost = |retry: &Retry| retry.received().lease().is_lost();
        while let Some(index) = self.held.iter().position(is_lost) {
            if let Some(retry) = self.held.remove(index) {
                self.settle(retry.settling);
            }
        }
    }

    pub(in crate::consume) fn finish(&mut self, done: Done, now: Instant) {
        self.active -= 1;
        self.has_failed_settlement |= !done.is_settled;
        self.tally.record(&done, now);
        if done.is_settled {
            self.intake.settlement_ended(now - done.started_at);
        }

        // One rebalance fails many overlapping acks, and no later one may come to end the alarm.
        let is_reassigned = self.broker.order == GroupOrder::OverlappingLog
            && !done.is_settled
            && done.received.lease().is_lost();
        if done.disposition == Disposition::Handled && !is_reassigned {
            self.streaks
                .settled(&done.received, done.settlement, done.is_settled);
        }

        let name = match done.group {
            None => return,
            Some(Group::Returning(name)) => return self.groups.release_finished(&name),
            Some(Group::Batched(name)) => {
                self.batches.settlement_ended(&name);
                return self.end_batch(&name);
            }
            Some(Group::Held(name)) => name,
            Some(Group::Handling(name)) => {
                self.settling_groups -= 1;
                name
            }
        };

        // Neither a copy nor a dead letter returns ahead of the group's waiting deliveries, so those
        // can stay. A source that does not overlap acks may rely on their release instead.
        let has_left = (self.broker.retries_as_copies || done.received.is_last_attempt())
            && self.broker.order == GroupOrder::OverlappingLog
            && done.disposition == Disposition::Handled;
        if !done.is_settled || done.settlement.brings_it_back() && !has_left {
            let receives = self.started_receives;
            let behind = self.groups.restart(&name, &done.received, receives);
            self.give_back(Some(&name), behind);
        }
        self.continue_group(name, now);
    }

    /// Makes the next delivery of a group ready, or frees the group if it has none.
    pub(super) fn continue_group(&mut self, name: Bytes, now: Instant) {
        while let Some(delivery) = self.groups.next(&name) {
            if !delivery.received().lease().is_lost() {
                return self.make_ready(Some(name), delivery, now);
            }
            // The lease is lost and the broker redelivers the message, so handling this delivery
            // would be a duplicate.
            self.give_back(None, [delivery]);
        }
        self.end_batch(&name);
    }
}
