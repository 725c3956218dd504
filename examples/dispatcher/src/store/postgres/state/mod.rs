//! What a node knows without querying the database.

mod lease;
mod poll;
mod preclaims;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use serde::Serialize;
use tokio::time::Instant;
use tokio_postgres::Row;

use self::lease::Lease;
pub(super) use self::lease::{LEASE_MS, RENEW_INTERVAL};
use self::poll::PollState;
use self::preclaims::Preclaims;
use super::Postgres;
use crate::model::{BLOCKED, Result};
use crate::routing::{Cursor, Lane};
use crate::store::clock::Clock;
use crate::store::lanes::{Claimed, Lanes};

/// How often a node looks for the changes of other nodes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(750);
/// How long after its due time a delivery may be committed and still keep its position.
pub(super) const MAX_COMMIT_DELAY_MS: i64 = 2_000;

/// A value that has its own columns in a row.
pub(super) trait FromRow: Sized {
    fn from_row(row: &Row) -> Result<Self>;
}

impl FromRow for Lane {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            sink: row.try_get::<_, &str>("sink")?.into(),
            tenant: row.try_get::<_, &str>("tenant")?.into(),
        })
    }
}

impl FromRow for Cursor {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            lane: Lane::from_row(row)?,
            due: row.try_get("due")?,
            hook: row.try_get("hook")?,
        })
    }
}

/// The order that a lane's sink requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Ordering {
    None,
    /// First attempts are made in acceptance order.
    FirstAttempts,
    /// In addition, a failing delivery blocks its ordering key.
    Strict,
}

/// Whether the next claim first compares this node's claims with the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reconciliation {
    #[default]
    Done,
    /// The routine check is due.
    Scheduled,
    /// The outcome of a claim or settlement is unknown. No lane is released until it is known.
    Required,
}

/// Why hooks are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    NoDatabase,
    CannotWrite,
}

#[derive(Debug, Default)]
pub(super) struct NodeState {
    pub(super) lease: Lease,
    /// Cleared by the next renewal of the lease.
    pub(super) fault: Option<Fault>,
    pub(super) clock: Clock,

    /// How far it has applied the stored configuration. `None` in an embedding application.
    pub(super) revision: Option<i64>,
    /// The lanes that `claim.sql` withheld, and when to ask again.
    pub(super) fenced: HashMap<Lane, Instant>,

    pub(super) lanes: Lanes,
    pub(super) next_due: Option<Instant>,
    /// The next claim waits until then, so that more deliveries share its round.
    pub(super) next_round: Option<Instant>,
    /// `lanes` reflects everything that was committed before this time.
    pub(super) polled_at: i64,
    /// Deliveries announced while a claim runs, which its snapshot may not include.
    pub(super) woken_during_claim: Option<Vec<Cursor>>,
    pub(super) poll: PollState,

    /// The hooks of the deliveries that are claimed and not yet settled. No set is empty.
    pub(super) in_flight: HashMap<Lane, HashSet<i64>>,
    pub(super) preclaims: Preclaims,
    pub(super) owned: HashMap<Lane, Ordering>,
    pub(super) reconciliation: Reconciliation,

    /// The ids of the hooks that are queued or being written.
    pub(super) inserting: HashSet<EnvelopeId>,
}

impl NodeState {
    /// Records that a delivery is pending at this position.
    pub(super) fn wake(&mut self, at: Cursor) {
        if at.due == BLOCKED {
            return;
        }
        self.lanes.wake(&at.lane.sink, &at.lane.tenant, at.place());
        let logs = [&mut self.woken_during_claim, &mut self.poll.woken];
        for woken in logs.into_iter().flatten() {
            woken.push(at.clone());
        }
    }

    /// Where to start reading a lane, given the first delivery that this node knows of.
    pub(super) fn start_of(&self, first: Cursor, ordering: Ordering) -> Cursor {
        if ordering == Ordering::None {
            return first;
        }
        // Other nodes may have stored earlier hooks since the last poll.
        let due = first.due.min(self.polled_at - MAX_COMMIT_DELAY_MS);
        Cursor {
            due,
            hook: 0,
            ..first
        }
    }

    pub(super) fn is_in_flight(&self, lane: &Lane, hook: i64) -> bool {
        self.in_flight
            .get(lane)
            .is_some_and(|hooks| hooks.contains(&hook))
    }

    pub(super) fn begin_delivery(&mut self, lane: &Lane, hook: i64, due: i64) {
        let delivery = (hook, Arc::clone(&lane.sink));
        let claimed = Claimed {
            tenant: Arc::clone(&lane.tenant),
            due,
            // Triggers count the retries.
            had_failed: false,
        };
        self.lanes.claimed.insert(delivery, claimed);
        self.in_flight.entry(lane.clone()).or_default().insert(hook);
    }

    pub(super) fn end_delivery(&mut self, lane: &Lane, hook: i64) {
        self.lanes.claimed.remove(&(hook, Arc::clone(&lane.sink)));
        if let Some(hooks) = self.in_flight.get_mut(lane) {
            hooks.remove(&hook);
            if hooks.is_empty() {
                self.in_flight.remove(lane);
            }
        }
    }
}

impl Postgres {
    /// Schedules the pending deliveries in these rows of `sink`, `tenant`, `due` and `hook`.
    pub(super) fn wake(&self, rows: &[Row]) -> Result<()> {
        let mut state = self.state();
        for row in rows {
            state.wake(Cursor::from_row(row)?);
        }
        if !rows.is_empty() {
            self.0.due.notify_one();
        }
        Ok(())
    }
}
