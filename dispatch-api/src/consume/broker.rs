//! What a consumer needs to know about its subscription.

use crate::contract::source::Subscription;

/// The properties of a subscription that affect its deliveries.
#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Default))]
pub(super) struct Broker {
    pub(super) order: Order,
    /// Whether every receive counts as an attempt, so that a release uses one up.
    pub(super) release_is_attempt: bool,
    pub(super) retries_as_copies: bool,
    /// The source implements `receives_singly` but not `max_receive`, so it probably lacks
    /// `begin_shutdown` too. During a stop, the consumer then holds retries until the open receives
    /// have ended.
    pub(super) needs_stop_guard: bool,
}

/// How the messages of a group are kept in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub(super) enum Order {
    /// Groups are ignored.
    #[cfg_attr(test, default)]
    Unordered,
    /// The broker withholds a group's messages while one of its deliveries is in flight.
    Locked,
    /// Like `Locked`, but the deliveries of one receive are handled as a batch: the next handler
    /// does not wait for the previous acknowledgement.
    LockedInBatches,
    /// The broker keeps delivering a busy group, so the consumer keeps the order.
    Log,
    /// Like `Log`, but the next handler does not wait for the previous acknowledgement.
    OverlappingLog,
}

impl Broker {
    pub(super) fn of(subscription: &dyn Subscription) -> Self {
        Self {
            order: Order::of(subscription),
            // The default of `locks_groups` is true, also for a queue without groups.
            release_is_attempt: subscription.locks_groups(),
            retries_as_copies: subscription.retries_as_copies(),
            needs_stop_guard: subscription.receives_singly()
                && subscription.max_receive().is_none(),
        }
    }

    /// Whether a group's waiting deliveries stay in place after a retry, because its copy goes
    /// behind them. A source that does not overlap acks may rely on their release instead, to retry
    /// a message in place.
    pub(super) fn continues_after_retry(self) -> bool {
        self.retries_as_copies && self.order == Order::OverlappingLog
    }
}

impl Order {
    pub(super) fn of(subscription: &dyn Subscription) -> Self {
        let has_batches = subscription.batches_groups() && subscription.max_receive().is_some();
        match (subscription.is_ordered(), subscription.locks_groups()) {
            (false, _) => Self::Unordered,
            (true, true) if has_batches => Self::LockedInBatches,
            (true, true) => Self::Locked,
            (true, false) if subscription.overlaps_acks() => Self::OverlappingLog,
            (true, false) => Self::Log,
        }
    }

    pub(super) fn is_locked(self) -> bool {
        matches!(self, Self::Locked | Self::LockedInBatches)
    }

    pub(super) fn is_log(self) -> bool {
        matches!(self, Self::Log | Self::OverlappingLog)
    }
}
