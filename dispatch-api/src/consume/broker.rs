//! What a consumer needs to know about its subscription.

use crate::contract::source::Subscription;

/// The properties of a subscription that affect its deliveries.
#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Default))]
pub(super) struct Broker {
    pub(super) is_ordered: bool,
    pub(super) locks_groups: bool,
    pub(super) batches_groups: bool,
    pub(super) overlaps_acks: bool,
    pub(super) retries_as_copies: bool,
    /// The source implements `receives_singly` but not `max_receive`, so it probably lacks
    /// `begin_shutdown` too. During a stop, the consumer then holds retries until the open receives
    /// have ended.
    pub(super) needs_stop_guard: bool,
}

impl Broker {
    pub(super) fn of(subscription: &dyn Subscription) -> Self {
        Self {
            is_ordered: subscription.is_ordered(),
            locks_groups: subscription.locks_groups(),
            batches_groups: subscription.batches_groups()
                && subscription.is_ordered()
                && subscription.locks_groups()
                && subscription.max_receive().is_some(),
            overlaps_acks: subscription.overlaps_acks()
                && subscription.is_ordered()
                && !subscription.locks_groups(),
            retries_as_copies: subscription.retries_as_copies(),
            needs_stop_guard: subscription.receives_singly()
                && subscription.max_receive().is_none(),
        }
    }
}
