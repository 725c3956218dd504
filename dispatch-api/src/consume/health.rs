//! A consumer's health, as its receives, handlers and settlements show it.

use std::time::Duration;

use tokio::time::Instant;

use super::breaker::Breaker;
use crate::contract::source::delivery::{Received, Settlement};
use crate::contract::source::lease::Lease;
use crate::contract::source::properties::Status;

const MAX_FAILED_SETTLEMENTS: u64 = 3;
const MAX_UNACKNOWLEDGED: u64 = 20;
const MAX_LOST_LEASES: u64 = 3;
/// Lost leases are forgotten if the same job could have run twice more, and this time has passed.
const LOST_LEASE_MEMORY: Duration = Duration::from_secs(900);

/// The health of a [`Consumer`](super::Consumer). If several problems apply, one is reported:
/// the first three take precedence in their order, and `NothingAcknowledged` comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerHealth {
    /// No problem is known.
    Ok,
    /// The source is not open, has stalled or fails its receives, or the consumer has ended. Every
    /// consumer starts in this state.
    NotConsuming,
    /// The [circuit breaker](super::Consumer#circuit-breaker) is open.
    BreakerOpen,
    /// The last three settlements, or the last three acknowledgements, were not confirmed, or the
    /// source cannot store a dead letter or commit its offsets.
    SettlementsFailing,
    /// The handler has acknowledged none of the last 20 deliveries, or no delivery since the first
    /// attempt of a message that has now been dead-lettered, or no delivery since the circuit
    /// breaker reached its time limit or a call of a batch handler timed out.
    ///
    /// An [exempted](Received::exempt_from_breaker) message counts only once, and only among the 20.
    NothingAcknowledged,
    /// Failing messages hold back a partition's offset. Either a key has been failing for longer than
    /// one [retry schedule](super::Consumer#failing-keys), or the partition is paused behind its
    /// retries, or a record without a limit on its attempts has failed three times.
    PartitionBlocked,
    /// Within the last 15 minutes, the source has found that the broker deleted messages unread. Only
    /// a log, such as Kafka, shows this.
    MessagesExpired,
    /// One partition cannot be read. The others are still consumed.
    PartitionUnreachable,
    /// The broker withholds new messages, because retries fill its limit on unacknowledged ones. On
    /// NATS, this is the consumer's `max_ack_pending`.
    AckLimitReached,
    /// Handlers have lost their [leases](super::Lease) three times, so a long job may run again and
    /// again. On SQS, a common cause is a missing permission for `sqs:ChangeMessageVisibility`. This
    /// ends when a handler keeps its lease for about as long, or about 15 minutes after the last loss.
    LeasesLost,
}

impl ConsumerHealth {
    /// The state as a label, such as `breaker_open`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::NotConsuming => "not_consuming",
            Self::BreakerOpen => "breaker_open",
            Self::SettlementsFailing => "settlements_failing",
            Self::MessagesExpired => "messages_expired",
            Self::PartitionUnreachable => "partition_unreachable",
            Self::PartitionBlocked => "partition_blocked",
            Self::AckLimitReached => "ack_limit_reached",
            Self::LeasesLost => "leases_lost",
            Self::NothingAcknowledged => "nothing_acknowledged",
        }
    }

    /// Returns the first of this problem and those that a subscription reports.
    pub(super) fn with_status(self, status: Status) -> Self {
        let settlements_fail = status.has_pending_dead_letters || status.failed_acks > 0;
        let problems = [
            (Self::NotConsuming, status.is_stalled),
            (Self::BreakerOpen, false),
            (Self::SettlementsFailing, settlements_fail),
            (Self::MessagesExpired, status.has_expired_messages),
            (Self::PartitionUnreachable, status.has_unreachable_partition),
            (Self::PartitionBlocked, status.is_blocked),
            (Self::AckLimitReached, status.is_at_ack_limit),
        ];
        let first = problems
            .into_iter()
            .find(|(problem, applies)| *applies || *problem == self);
        first.map_or(self, |(problem, _)| problem)
    }
}

/// Leases that were lost one after another. Those of concurrent handlers count once.
#[derive(Debug)]
struct LostLeases {
    count: u64,
    latest: Instant,
    /// How long the latest one's handler ran.
    ran: Duration,
}

/// Counts consecutive bad results.
#[derive(Debug, Default)]
pub(super) struct Streaks {
    unacknowledged: u64,
    /// The part of `unacknowledged` that the handler has not exempted.
    failures: u64,
    /// A message has used all its attempts within the `failures` streak. On a quiet queue, this is
    /// the only sign of a failing handler.
    has_dead_letter: bool,
    failed_settlements: u64,
    /// Consecutive failed acknowledgements. They are counted separately from other settlements,
    /// because a broker may permit retries and deny deletions.
    failed_acks: u64,
    lost_leases: Option<LostLeases>,
}

impl Streaks {
    /// Records a handler's result. The result is counted when the handler ends and not at the
    /// settlement, because a held failure may be settled only after the handler has recovered.
    pub(super) fn handler_ended(
        &mut self,
        received: &Received,
        settlement: Settlement,
        is_exempt: bool,
    ) {
        if settlement == Settlement::Ack {
            (self.unacknowledged, self.failures) = (0, 0);
            self.has_dead_letter = false;
            return;
        }

        // One bad message says nothing about the handler, however often it returns.
        let is_first = received.redelivery_count().is_none_or(|count| count <= 1);
        self.unacknowledged += u64::from(!is_exempt || is_first);
        self.failures += u64::from(!is_exempt);
    }

    /// Records the state of a lease at the end of a handler that ran for `ran`.
    pub(super) fn lease_used(&mut self, lease: &Lease, ran: Duration, now: Instant) {
        let earlier = self.lost_leases.as_ref();
        if earlier.is_some_and(|it| now - it.latest < ran) {
            return;
        }

        if lease.is_lost() {
            let count = earlier.map_or(0, |it| it.count) + 1;
            self.lost_leases = Some(LostLeases {
                count,
                latest: now,
                ran,
            });
        } else {
            // The same job never takes exactly the same time.
            self.lost_leases.take_if(|it| ran >= it.ran - it.ran / 10);
        }
    }

    pub(super) fn advance(&mut self, now: Instant) {
        (self.lost_leases).take_if(|it| now - it.latest > 2 * it.ran + LOST_LEASE_MEMORY);
    }

    /// Records the settlement of a handled delivery.
    pub(super) fn settled(
        &mut self,
        received: &Received,
        settlement: Settlement,
        is_confirmed: bool,
    ) {
        extend(&mut self.failed_settlements, !is_confirmed);
        if settlement == Settlement::Ack {
            extend(&mut self.failed_acks, !is_confirmed);
        }
        let attempts = received.redelivery_count().unwrap_or(1).max(1);
        self.has_dead_letter |=
            received.is_dead_lettered_by(settlement) && self.failures >= attempts.into();
    }

    pub(super) fn health(&self, breaker: &Breaker) -> ConsumerHealth {
        if breaker.is_open() {
            ConsumerHealth::BreakerOpen
        } else if self.failed_settlements.max(self.failed_acks) >= MAX_FAILED_SETTLEMENTS {
            ConsumerHealth::SettlementsFailing
        } else if (self.lost_leases.as_ref()).is_some_and(|it| it.count >= MAX_LOST_LEASES) {
            ConsumerHealth::LeasesLost
        } else if breaker.is_bypassed()
            || self.has_dead_letter
            || self.unacknowledged >= MAX_UNACKNOWLEDGED
        {
            ConsumerHealth::NothingAcknowledged
        } else {
            ConsumerHealth::Ok
        }
    }
}

fn extend(streak: &mut u64, is_bad: bool) {
    *streak = if is_bad { *streak + 1 } else { 0 };
}
