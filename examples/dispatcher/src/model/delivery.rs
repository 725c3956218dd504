//! A stored delivery, and what routing can do with it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::Tries;
use dispatch_api::message::EnvelopeId;
use dispatch_api::routes::Routed;
use dispatch_api::{Envelope, SinkError};
use serde::Serialize;

use super::lane::{Cursor, Lane};
use super::sink_id::SinkId;

/// The due time of a delivery that is queued behind another of its ordering key: the end of the
/// year 9999.
pub(crate) const BLOCKED: i64 = 253_402_300_799_999;

/// The state of a delivery. The numbers are part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeliveryState {
    #[serde(rename = "waiting")]
    Pending = 0,
    Delivered = 1,
    Dead = 2,
    /// A dead letter that an operator discarded.
    Discarded = 3,
}

impl DeliveryState {
    pub(crate) fn from_number(number: i64) -> Option<Self> {
        let all = [Self::Pending, Self::Delivered, Self::Dead, Self::Discarded];
        all.into_iter().find(|state| *state as i64 == number)
    }
}

/// Writes the SQL literal. A partial index matches a literal, but not a parameter.
impl fmt::Display for DeliveryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as i64).fmt(f)
    }
}

/// Identifies a claimed delivery, together with its sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Key {
    /// The sequence number of its hook.
    pub(crate) hook: i64,
    /// The node that claimed it. It cannot settle a delivery that another node has claimed since.
    pub(crate) node: i64,
    /// The dispatcher keeps its order, so routing counts it until it is settled.
    pub(crate) is_ordered: bool,
    /// It was the head of its ordering key when it was claimed.
    pub(crate) is_head: bool,
    /// It was a head that had failed, and others were parked behind it.
    pub(crate) has_followers: bool,
    /// How long it had been due when it was claimed. An untried delivery is due from its arrival.
    pub(crate) waited: Duration,
}

impl Key {
    pub(crate) fn new(hook: i64, node: i64) -> Self {
        Self {
            hook,
            node,
            is_ordered: false,
            is_head: false,
            has_followers: false,
            waited: Duration::ZERO,
        }
    }
}

/// How a delivery came to its sink. The numbers are part of the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The hook's route selected the sink.
    #[default]
    Routed = 0,
    /// It was moved from another destination.
    Moved = 1,
    /// An operator chose the sink, and the hook was not routed to it. Outside the hook's route, only a
    /// request that names the sink repeats it.
    Directed = 2,
    /// The sink's filter could not read the body, so it is not sent until the filter selects it.
    Unreadable = 3,
    /// A version that was not active added it, in a trial lane, to those of the active version.
    Added = 4,
    /// An operator chose a sink to which the hook was once routed, so it also stands for that earlier
    /// delivery. Repeating it sends it to the hook's route, unless it is a failed export: a dead letter
    /// that had succeeded before, which replays and duplicates treat as directed.
    Returned = 5,
    /// Like `Routed`, in a trial lane of one of the tenant's own sinks. Releases up to 0.2.0 read it
    /// as `Routed`.
    RoutedToOwn = 6,
    /// Like `Moved`, in such a lane.
    MovedToOwn = 7,
}

/// Writes the SQL literal.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as i64).fmt(f)
    }
}

impl Origin {
    /// Whether the hook may have reached the same broker through a sink that is not on its route.
    pub(crate) fn is_extra_copy(self) -> bool {
        matches!(self, Self::Moved | Self::MovedToOwn | Self::Added) || self.is_directed()
    }

    /// Whether an operator chose the sink.
    pub(crate) fn is_directed(self) -> bool {
        matches!(self, Self::Directed | Self::Returned)
    }

    /// Whether a delivery in a trial lane may be for one of its tenant's own sinks.
    pub(crate) fn may_be_own(self) -> bool {
        matches!(
            self,
            Self::RoutedToOwn | Self::MovedToOwn | Self::Unreadable
        )
    }

    pub(crate) fn from_number(number: i64) -> Self {
        let all = [
            Self::Moved,
            Self::Directed,
            Self::Unreadable,
            Self::Added,
            Self::Returned,
            Self::RoutedToOwn,
            Self::MovedToOwn,
        ];
        let found = all.into_iter().find(|origin| *origin as i64 == number);
        found.unwrap_or_default()
    }
}

/// A delivery to add to a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) sink: SinkId,
    pub(crate) origin: Origin,
}

impl Target {
    pub(crate) fn routed(sink: SinkId) -> Self {
        Self {
            sink,
            origin: Origin::Routed,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    pub(crate) key: Key,
    pub(crate) id: EnvelopeId,
    pub(crate) sink: SinkId,
    pub(crate) origin: Origin,
    pub(crate) source: String,
    /// Empty if the hook has none.
    pub(crate) tenant: Arc<str>,
    pub(crate) due: i64,
    pub(crate) body_bytes: usize,
    pub(crate) tries: Tries,
    pub(crate) replay: Option<String>,
    /// The hook, once it has been read.
    pub(crate) envelope: Option<Envelope>,
}

impl Delivery {
    /// When its replay was requested. The id of a replay begins with that time.
    pub(crate) fn replayed_at(&self) -> Option<i64> {
        let id: EnvelopeId = self.replay.as_ref()?.parse().ok()?;
        i64::try_from(u128::from_be_bytes(*id.as_bytes()) >> 80).ok()
    }

    /// A delivery of a hook that has been read.
    pub(crate) fn of(key: Key, envelope: Envelope, target: Target) -> Self {
        Self {
            key,
            id: envelope.id(),
            sink: target.sink,
            origin: target.origin,
            source: envelope.source_id().to_owned(),
            tenant: envelope.tenant_id().unwrap_or_default().into(),
            due: 0,
            body_bytes: envelope.body().len(),
            tries: Tries::default(),
            replay: None,
            envelope: Some(envelope),
        }
    }

    pub(crate) fn cursor(&self) -> Cursor {
        Cursor {
            lane: Lane::new(&self.sink, &self.tenant),
            due: self.due,
            hook: self.key.hook,
        }
    }
}

/// What routing does with a pending delivery.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// It belongs at its sink.
    Stay,
    /// This node cannot decide yet, and leaves it as it is.
    Wait,
    /// It ends, and the hook gets these deliveries instead. Each merges with a pending or delivered
    /// one at the same sink, and revives any other.
    Replace {
        targets: Vec<Target>,
        /// Absent if it only stood in for the new deliveries.
        entry: Option<LedgerEntry>,
        /// What routing found out about a hook that was stored before it was routed.
        routed: Option<Routed>,
    },
    DeadLetter(SinkError),
}

/// Records in a hook's history that routing has ended one of its deliveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LedgerEntry {
    pub(crate) sink: SinkId,
    /// Empty if it was filtered out.
    pub(crate) successors: Vec<SinkId>,
}
