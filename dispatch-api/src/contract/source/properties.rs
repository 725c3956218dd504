//! What a subscription tells its consumer: constant properties, and its present status.

use std::num::NonZeroUsize;
use std::time::Duration;

/// The properties of a [`Subscription`](super::Subscription), which do not change while it is open.
///
/// The default describes an unordered queue that allows one receive at a time.
///
/// ```
/// # use dispatch_api::consume::{AttemptLimit, GroupOrder, Properties};
/// let mut properties = Properties::default();
/// properties.order = GroupOrder::Locked;
/// properties.attempt_limit = AttemptLimit::Max(5);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Properties {
    /// How the messages of a group are kept in order. Default: `Unordered`.
    pub order: GroupOrder,
    /// Whether every receive counts as an attempt, so that a
    /// [release](super::delivery::Delivery::give_back) uses one up. Default true.
    pub release_is_attempt: bool,
    /// Whether a retry is a copy of the message, which goes behind the later messages of its group.
    /// Default false.
    ///
    /// If so, a delivery that the [circuit breaker](crate::consume::Consumer#circuit-breaker) holds
    /// does not block its group, and the breaker recognizes a copy by its body.
    pub retries_as_copies: bool,
    /// Whether a retry that is due is delivered before any new message. Default false.
    ///
    /// If so, a consumer [limits the retries](crate::consume::Consumer#outages) that wait during an
    /// outage, and the source can allow many more of them.
    pub redelivers_first: bool,
    /// The most deliveries that one receive can return. If there is such a limit, a consumer runs
    /// several receives concurrently under a backlog, except on a [log](GroupOrder::Log). The source
    /// must then also implement [`begin_shutdown`](super::Subscription::begin_shutdown).
    /// Default: `None`, for one receive at a time.
    pub max_receive: Option<NonZeroUsize>,
    /// How often a message is delivered before it is dead-lettered. Default: `Unknown`.
    ///
    /// A consumer chooses its default retry delay by this limit. If a release is an attempt, it
    /// prefetches messages only when it knows that they have at least five attempts.
    pub attempt_limit: AttemptLimit,
    /// The [age](super::delivery::Received::with_age) at which the broker deletes a message, or
    /// `Duration::MAX` if it never does. Default: `None`, for unknown, which counts as a day.
    ///
    /// A consumer dead-letters the messages of a [failing key](crate::consume::Consumer#failing-keys)
    /// before they reach this age.
    pub retention: Option<Duration>,
}

impl Default for Properties {
    fn default() -> Self {
        Self {
            order: GroupOrder::Unordered,
            release_is_attempt: true,
            retries_as_copies: false,
            redelivers_first: false,
            max_receive: None,
            attempt_limit: AttemptLimit::Unknown,
            retention: None,
        }
    }
}

/// How the messages of a group are kept in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupOrder {
    /// Groups are ignored.
    Unordered,
    /// The broker withholds a group's messages while one of its deliveries is in flight.
    Locked,
    /// Like `Locked`, but a consumer handles the deliveries of one receive
    /// [as a batch](crate::consume::Consumer#batches-of-a-group). Without
    /// [`max_receive`](Properties::max_receive), it is the same as `Locked`.
    LockedInBatches,
    /// The broker keeps delivering a busy group. When a message is retried, a consumer therefore
    /// releases the later deliveries of its group.
    Log,
    /// Like `Log`, but a group's next handler does not wait for the previous acknowledgement.
    ///
    /// This is correct only if a failed acknowledgement never repeats a message without the later
    /// ones of its group, as with Kafka's offsets.
    OverlappingLog,
}

impl GroupOrder {
    pub(crate) fn is_locked(self) -> bool {
        matches!(self, Self::Locked | Self::LockedInBatches)
    }

    pub(crate) fn is_log(self) -> bool {
        matches!(self, Self::Log | Self::OverlappingLog)
    }
}

/// How often a message is delivered before it is dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptLimit {
    /// The source cannot tell, for example because it may not read the queue's policy.
    Unknown,
    /// A message is redelivered until it is acknowledged or dropped.
    Unlimited,
    /// A message is dead-lettered after this number of deliveries.
    Max(u32),
}

impl AttemptLimit {
    /// Whether a message is known to have no attempt left after this number of deliveries.
    #[must_use]
    pub const fn is_reached_by(self, deliveries: u32) -> bool {
        matches!(self, Self::Max(max) if deliveries >= max)
    }
}

/// The state of a [`Subscription`](super::Subscription) that its receives and settlements do not
/// show. A consumer reports its problems as its [health](crate::consume::ConsumerHealth). The default
/// has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The source has stopped fetching new messages, although its receives succeed.
    pub is_stalled: bool,
    /// A message that keeps failing holds back a partition.
    pub is_blocked: bool,
    /// One of the subscription's partitions cannot be read.
    pub has_unreachable_partition: bool,
    /// The broker has recently deleted messages that nobody had read.
    pub has_expired_messages: bool,
    /// The broker withholds new messages, because retries fill its limit on unacknowledged ones.
    pub is_at_ack_limit: bool,
    /// A message has used up its attempts, and the source has failed to store its dead letter. A
    /// consumer then does not consider the queue empty.
    pub has_pending_dead_letters: bool,
    /// The number of [deferred](super::delivery::Delivery::ack_deferred) acknowledgements that have
    /// returned `Ok`, and that the source has since failed to store. After the subscription is closed,
    /// a consumer reports them as unsettled.
    pub failed_acks: u64,
    /// An estimate of the other subscriptions that can receive the same messages. If the source
    /// [redelivers first](Properties::redelivers_first), their consumers share the limit on waiting
    /// retries.
    pub other_subscribers: usize,
}
