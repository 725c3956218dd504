//! Gives each waiting last attempt a handler before the deadline of a shutdown, at which its release
//! would dead-letter it unhandled.

use std::time::Duration;

use tokio::time::Instant;

use super::Deliveries;
use crate::contract::source::delivery::Received;
use crate::contract::source::properties::GroupOrder;

/// A full prefetch needs nine turns, so the running handlers keep over half of the grace period.
const TURNS_PER_GRACE_PERIOD: u32 = 20;

/// A shutdown that has begun.
#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    pub(super) deadline: Instant,
    /// How long the handlers of last attempts may run while further ones are waiting.
    turn: Duration,
    /// When the turn of the handlers that the last interruption made room for ends.
    turn_ends: Instant,
}

impl Shutdown {
    pub(super) fn new(deadline: Instant, now: Instant) -> Self {
        Self {
            deadline,
            turn: deadline.saturating_duration_since(now) / TURNS_PER_GRACE_PERIOD,
            turn_ends: now,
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

    /// Returns how often every handler must be replaced until each urgent delivery has had one.
    fn missing_turns(&self) -> u32 {
        let last_urgent =
            (self.ready.iter()).rposition(|it| self.is_urgent(it.delivery.received()));
        let needed = last_urgent.map_or(0, |index| self.handlers + index + 1);
        let excess = needed.saturating_sub(self.concurrency.get());
        u32::try_from(excess.div_ceil(self.concurrency.get())).unwrap_or(u32::MAX)
    }

    /// Returns when the running handlers must be cancelled to make room for urgent deliveries.
    pub(super) fn next_interruption(&self) -> Option<Instant> {
        let shutdown = self.shutdown?;
        let turns = self.missing_turns().min(TURNS_PER_GRACE_PERIOD / 2);
        let at = (shutdown.deadline - shutdown.turn * turns).max(shutdown.turn_ends);
        Some(at).filter(|at| *at < shutdown.deadline)
    }

    /// Returns whether the running handlers must be cancelled now. If so, the next turn begins.
    pub(in crate::consume) fn take_interruption(&mut self, now: Instant) -> bool {
        if self.next_interruption().is_none_or(|at| now < at) {
            return false;
        }

        let turns = self.missing_turns();
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.turn_ends = now + shutdown.deadline.saturating_duration_since(now) / turns;
        }
        true
    }
}
