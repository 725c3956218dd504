//! Gives each waiting last attempt a handler before the deadline of a shutdown, at which its release
//! would dead-letter it unhandled.

use std::time::Duration;

use tokio::time::Instant;

use super::Deliveries;
use crate::contract::source::delivery::Received;
use crate::contract::source::properties::GroupOrder;

/// A turn replaces every handler once. A full prefetch needs nine, and they share the second half of
/// the grace period.
const MAX_TURNS: u32 = 10;

/// A shutdown that has begun.
#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    pub(super) deadline: Instant,
    /// How long the handlers of last attempts may run while further ones are waiting.
    turn: Duration,
    /// The earliest time of the next interruption.
    turn_ends: Instant,
    /// How many handlers the last interruption has yet to cancel.
    cancellations: Cancellations,
}

#[derive(Clone, Copy, Default)]
struct Cancellations {
    last_attempts: usize,
    others: usize,
}

impl Shutdown {
    pub(super) fn new(deadline: Instant, now: Instant) -> Self {
        Self {
            deadline,
            turn: deadline.saturating_duration_since(now) / (2 * MAX_TURNS),
            turn_ends: now,
            cancellations: Cancellations::default(),
        }
    }
}

impl Deliveries {
    /// Whether a delivery goes before the others that wait for a handler.
    pub(super) fn is_urgent(&self, received: &Received) -> bool {
        received.is_last_attempt()
            && self.broker.release_is_attempt
            && self.broker.order != GroupOrder::LockedInBatches
    }

    /// Returns how many handlers must end until each urgent delivery has had one.
    fn missing_handlers(&self) -> usize {
        let last_urgent =
            (self.ready.iter()).rposition(|it| self.is_urgent(it.delivery.received()));
        let needed = last_urgent.map_or(0, |index| self.handlers + index + 1);
        needed.saturating_sub(self.concurrency.get())
    }

    fn missing_turns(&self) -> u32 {
        let turns = self.missing_handlers().div_ceil(self.concurrency.get());
        u32::try_from(turns).map_or(MAX_TURNS, |turns| turns.min(MAX_TURNS))
    }

    /// Returns when handlers must be cancelled to make room for urgent deliveries.
    pub(super) fn next_interruption(&self) -> Option<Instant> {
        let shutdown = self.shutdown.filter(|_| self.cancels_early)?;
        let at = shutdown.deadline - shutdown.turn * self.missing_turns();
        Some(at.max(shutdown.turn_ends)).filter(|at| *at < shutdown.deadline)
    }

    /// Returns whether the running handlers must call [`take_cancellation`](Self::take_cancellation) now.
    pub(in crate::consume) fn take_interruption(&mut self, now: Instant) -> bool {
        if self.next_interruption().is_none_or(|at| now < at) {
            return false;
        }

        // Cancelling a last attempt dead-letters its message, so the other handlers go first.
        let (missing, turns) = (self.missing_handlers(), self.missing_turns());
        let others = missing.min(self.handlers - self.handled_last_attempts);
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.cancellations = Cancellations {
                last_attempts: missing - others,
                others,
            };
            // One share is left over, in case a handler that was just starting misses this interruption.
            shutdown.turn_ends =
                now + shutdown.deadline.saturating_duration_since(now) / (turns + 1);
        }
        true
    }

    /// Returns whether an interruption cancels the handler of this message.
    pub(in crate::consume) fn take_cancellation(&mut self, received: &Received) -> bool {
        let Some(Shutdown { cancellations, .. }) = &mut self.shutdown else {
            return false;
        };
        let left = match received.is_last_attempt() {
            true => &mut cancellations.last_attempts,
            false => &mut cancellations.others,
        };
        left.checked_sub(1).inspect(|rest| *left = *rest).is_some()
    }
}
