//! Draws the conclusions from a handler's result: about the handler, and about the message's key.

use std::time::Duration;

use tokio::time::Instant;

use super::{Deliveries, Handled};
use crate::consume::breaker::{Identity, Verdict};
use crate::consume::failing_keys::Failure;
use crate::consume::settling::Group;
use crate::contract::source::delivery::Settlement;
use crate::contract::source::properties::GroupOrder;

/// A logged group is truncated to this length, because any producer can choose it.
const MAX_GROUP_CHARS: usize = 128;

impl Deliveries {
    /// Records a result, and may shorten its retry. Returns whether the breaker counts a failure.
    pub(super) fn judge(&mut self, handled: &mut Handled, now: Instant) -> bool {
        let Handled {
            started,
            settlement,
            ran,
        } = &*handled;
        let received = &started.received;
        let is_exempt = received.take_exemption();
        let is_retry = settlement.is_some_and(Settlement::brings_it_back);
        let is_about_message = is_exempt || is_retry && self.failing_keys.fails_alone(received);
        let verdict = match settlement {
            _ if is_about_message => Verdict::Inconclusive,
            None | Some(Settlement::Drop) => Verdict::Inconclusive,
            Some(Settlement::Ack) => Verdict::Success,
            Some(_) => Verdict::Failure(Identity::of(received, self.broker.retries_as_copies)),
        };
        let is_failure = matches!(verdict, Verdict::Failure(_));

        if verdict == Verdict::Success {
            self.failing_keys.succeeded(received, started.ticket);
            self.waiting_retries.succeeded();
        }
        if let Some(settlement) = *settlement {
            self.streaks
                .handler_ended(received, settlement, is_about_message);
            let acknowledged = Some(received).filter(|_| settlement == Settlement::Ack);
            self.prefetch.handler_ended(*ran, acknowledged, now);
        }
        // A log loses its leases at every rebalance.
        if !self.broker.order.is_log() {
            self.streaks.lease_used(received.lease(), *ran, now);
        }

        let others_succeed = match &started.group {
            Some(Group::Handling(name) | Group::Batched(name)) if self.broker.order.is_locked() => {
                self.failed_groups.record(name, &verdict)
            }
            _ => false,
        };
        self.breaker.finish(started.ticket, verdict, now);
        if others_succeed {
            self.breaker.probe_only();
        }

        // Otherwise a retry delays no other message of its key.
        let holds_key =
            self.broker.order != GroupOrder::Unordered && !self.broker.retries_as_copies;
        if holds_key && is_retry {
            let failure = Failure {
                received,
                latest: self.breaker.last_ticket(),
                is_exempt,
            };
            self.failing_keys.failed(&failure, now);
            self.shorten_retry(handled, now);
        }
        is_failure
    }

    /// Limits the consumer's own backoff to the rest of the message's schedule, if its key is exhausted.
    fn shorten_retry(&mut self, handled: &mut Handled, now: Instant) {
        let started = &mut handled.started;
        let Some(Settlement::RetryAfter(delay)) = &mut handled.settlement else {
            return;
        };
        if started.received.is_last_attempt() {
            return;
        }

        let is_backoff =
            self.settings.retry_later(&started.received) == Settlement::RetryAfter(*delay);
        let schedule = self
            .settings
            .retry_schedule(started.received.max_attempts());
        if is_backoff && !self.breaker.is_open() {
            // The message's age is that of its delivery.
            let schedule = schedule.saturating_sub(handled.ran);
            let rest = (self.failing_keys).rest_of(
                schedule,
                &started.received,
                self.broker.retention,
                now,
            );
            if let Some(rest) = rest.filter(|rest| rest < delay) {
                *delay = rest;
                if let Some(count) = self.shortened_retries.due() {
                    tracing::warn!(
                        message_id = started.received.id(),
                        group = started
                            .received
                            .group()
                            .map(|it| it.chars().take(MAX_GROUP_CHARS).collect::<String>()),
                        count,
                        "a group keeps failing, so its old messages are dead-lettered without \
                         their retry delays"
                    );
                }
            }

            // A batch handler can fail a message because of another, except on its last attempt.
            if rest == Some(Duration::ZERO) && self.source_limit.is_none() {
                started.delivery.make_last_attempt();
                started.received = started.delivery.received().clone();
            }
        }
        let unless_backoff = Some(schedule).filter(|_| !is_backoff);
        self.failing_keys
            .delayed(&started.received, *delay, unless_backoff, now);
    }
}
