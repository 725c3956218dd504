//! Replays: durable jobs that deliver stored hooks or requests at a set rate.

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::delivery::{Delivery, Target};
use super::lane::Lane;
use super::query::Filter;
use super::sink_id::SinkId;

/// A job that delivers dead letters, quarantined requests, or delivered or filtered hooks at a set rate.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Replay {
    /// The `replay_id` of the replayed messages.
    pub(crate) id: String,
    pub(crate) kind: ReplayKind,
    /// The sink of a replay that was requested with `to`. Its kind is `delivered`.
    #[serde(default)]
    pub(crate) to: Option<String>,
    pub(crate) state: ReplayState,
    pub(crate) filter: Filter,
    /// Entries per second.
    pub(crate) rate: i64,
    /// About the longest that the replay delays a live hook. It does not apply to the quarantine.
    pub(crate) max_lag_ms: i64,
    pub(crate) created_at: i64,
    /// When it was last requested. Later entries are not part of it.
    #[serde(default)]
    pub(crate) cutoff: i64,
    /// The entries up to the cutoff have been stored.
    #[serde(skip)]
    pub(crate) is_listed: bool,
    /// When its state, rate or lag limit last changed.
    pub(crate) updated_at: i64,
    pub(crate) finished_at: Option<i64>,
    /// The number of entries that matched when it was requested, counted up to a million.
    pub(crate) total: i64,
    /// The number of entries that were requeued, or released as new hooks. A delivery that moves to
    /// several sinks counts for each, here and in `total`.
    pub(crate) moved: i64,
    /// The sum of `moved`, `skipped` and `expired`.
    pub(crate) scanned: i64,
    /// The number of entries that the current filters reject, or that another operation requeued or
    /// discarded; for the quarantine, those that were duplicates or failed verification again. It
    /// includes the hooks of deleted tenants, and deliveries that merged with another. Zero until the
    /// replay is done.
    pub(crate) skipped: i64,
    /// The number of entries whose hooks expired before their turn.
    #[serde(default)]
    pub(crate) expired: i64,
    pub(crate) delivered: i64,
    /// The number of entries that were dead-lettered again.
    pub(crate) dead: i64,
    /// The reason why the replay was paused automatically.
    pub(crate) error: Option<String>,
    /// What a running replay waits for, if it cannot progress. It continues by itself.
    #[serde(default)]
    pub(crate) waiting: Option<String>,
    #[serde(skip)]
    pub(crate) delivered_since_resume: i64,
    #[serde(skip)]
    pub(crate) dead_since_resume: i64,
}

/// The entries that a replay processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplayKind {
    /// Dead letters.
    Dlq,
    /// Quarantined requests, which are verified again.
    Quarantine,
    /// Successful deliveries, which are repeated.
    Delivered,
    /// Hooks that no sink selected, which are routed with the current filters.
    Filtered,
}

impl ReplayKind {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Dlq => "dlq",
            Self::Quarantine => "quarantine",
            Self::Delivered => "delivered",
            Self::Filtered => "filtered",
        }
    }
}

/// A delivery that a replay has yet to repeat, or a new one that it has yet to give a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplayEntry {
    /// The lane whose capacity it waits for. The sink is empty if it goes to none.
    pub(crate) lane: Lane,
    /// Zero, unless SQLite 8 or PostgreSQL 13 stored it. A lane's entries are sorted by this and the hook.
    pub(crate) dead_at: i64,
    pub(crate) hook: i64,
    /// The sink of the delivery to repeat.
    pub(crate) repeats: Option<SinkId>,
}

/// The current state of an entry's hook.
#[derive(Debug)]
pub(crate) enum Replayable {
    /// Retention or an erasure has deleted it.
    Gone,
    /// This replay or another operation has taken care of it.
    Handled,
    Due(Box<ReplayCandidate>),
}

/// What routing needs to know about an entry.
#[derive(Debug)]
pub(crate) struct ReplayCandidate {
    /// The delivery to repeat. Otherwise it stands for the hook, and is unrouted.
    pub(crate) delivery: Delivery,
    /// The sinks to which the hook has been routed.
    pub(crate) served: Vec<SinkId>,
    /// Those of them that it has from this replay.
    pub(crate) added: Vec<SinkId>,
    /// The sinks to which an operator has directed it.
    pub(crate) directed: Vec<SinkId>,
    /// The sinks at which it is pending.
    pub(crate) pending: Vec<SinkId>,
    /// The sinks at which a route change filtered it out.
    pub(crate) filtered_at: Vec<SinkId>,
}

/// New deliveries of a stored hook.
#[derive(Clone, Debug)]
pub(crate) struct Addition {
    pub(crate) hook: EnvelopeId,
    pub(crate) targets: Vec<Target>,
}

/// A change of the work that a replay has left.
#[derive(Debug, Default)]
pub(crate) struct EntryChanges {
    pub(crate) removed: Vec<ReplayEntry>,
    pub(crate) added: Vec<ReplayEntry>,
    /// The number of entries whose hooks were found to have expired.
    pub(crate) expired: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplayState {
    Running,
    /// Paused by an operator, or automatically.
    Paused,
    /// All its entries were processed.
    Done,
    Cancelled,
}

impl ReplayState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
        }
    }

    /// Whether the state is final.
    pub(crate) fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled)
    }
}

/// A replay to start. [`Replay`] describes the fields.
#[derive(Clone, Debug)]
pub(crate) struct NewReplay {
    pub(crate) id: EnvelopeId,
    pub(crate) kind: ReplayKind,
    pub(crate) to: Option<String>,
    pub(crate) filter: Filter,
    pub(crate) rate: i64,
    pub(crate) max_lag_ms: i64,
}

/// The result of starting a replay.
#[derive(Clone, Debug)]
pub(crate) enum ReplayStart {
    Created(Replay),
    /// An unfinished replay has the same filter. Its cutoff has moved to the present.
    Exists(Replay),
    /// The limit of unfinished replays is reached.
    TooMany,
}

/// An operator's change to a replay. Absent fields stay as they are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplayChange {
    pub(crate) state: Option<ReplayState>,
    pub(crate) rate: Option<i64>,
    pub(crate) max_lag_ms: Option<i64>,
}
