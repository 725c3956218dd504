//! A consumer's health, as its receives, handlers and settlements show it.

use super::breaker::Breaker;
use crate::contract::source::delivery::{Received, Settlement};

const MAX_FAILED_SETTLEMENTS: u64 = 3;
const MAX_UNACKNOWLEDGED: u64 = 20;

/// The health of a [`Consumer`](super::Consumer). If several problems apply, the first is reported,
/// except that `PartitionBlocked` takes precedence over `NothingAcknowledged`.
///
/// Health does not cover lost [leases](super::Lease). If the source cannot extend a lease, a long
/// job can run again and again while the health stays `Ok`. On SQS, a common cause is a missing
/// permission for `sqs:ChangeMessageVisibility`, which the log reports.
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
    /// A message that keeps failing holds back a partition. On Kafka, either the partition is paused
    /// behind a record that is retried in place, or a record without a limit on its attempts has
    /// failed three times. Other partitions are still consumed.
    PartitionBlocked,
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
            Self::NothingAcknowledged => "nothing_acknowledged",
            Self::PartitionBlocked => "partition_blocked",
        }
    }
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
