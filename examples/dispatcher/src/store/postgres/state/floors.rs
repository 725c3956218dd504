//! Where the read of an ordered lane may start without overtaking a delivery.
//!
//! A cursor is not enough, because other nodes may have committed earlier deliveries since the last
//! poll. Reading each lane from its beginning is too slow beside a long transaction, which keeps the
//! index entries of finished deliveries. So a node keeps a snapshot and a floor for each lane:
//!
//! > An unclaimed pending delivery is due at or after its lane's floor, unless it has a row in
//! > `lane_changes` that the snapshot does not see.
//!
//! `starts.sql` combines the two in the statement that reads the lane, and `next.sql` advances both.
//! A lane without a floor is read from its beginning.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::model::BLOCKED;
use crate::routing::{Cursor, Lane};

/// The row that a full poll adds to `lane_changes`. If it is gone, so are the changes since: a crash
/// or a failover has emptied the table, and may have undone transactions.
#[derive(Clone, Debug, Default, Serialize)]
pub(in super::super) struct Mark {
    /// Changes may not have been recorded while the node had no lease. They may also have expired
    /// unseen, if their commit waited minutes for a standby: renewals wait with it, so every lease ends.
    pub(in super::super) node: i64,
    pub(in super::super) xid: String,
    pub(in super::super) at: i64,
}

/// What the floors of a statement rely on.
#[derive(Clone, Debug, Default, Serialize)]
pub(in super::super) struct Basis {
    #[serde(flatten)]
    mark: Option<Mark>,
    /// `None` while no lane has a floor.
    snapshot: Option<String>,
    #[serde(skip)]
    version: u64,
}

/// Where a statement starts to read a lane.
#[derive(Debug, Serialize)]
pub(in super::super) struct Start {
    #[serde(flatten)]
    pub(in super::super) cursor: Cursor,
    /// `None` if the lane keeps no order: the cursor is enough.
    pub(in super::super) floor: Option<i64>,
    /// The sources whose deliveries this node leaves alone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in super::super) skipped: Vec<String>,
}

/// The result of `next.sql`.
#[derive(Debug, Default, Deserialize)]
pub(in super::super) struct Next {
    /// The first unclaimed pending delivery of each lane that has one.
    pub(in super::super) cursors: Vec<Cursor>,
    changes: Vec<Change>,
    /// `None` if the changes are incomplete.
    snapshot: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Change {
    #[serde(flatten)]
    lane: Lane,
    due: i64,
}

#[derive(Debug)]
struct Floor {
    due: i64,
    /// The floor does not hold for the deliveries of these sources.
    skipped: Vec<String>,
}

#[derive(Debug, Default)]
pub(in super::super) struct Floors {
    basis: Basis,
    lanes: HashMap<Lane, Floor>,
}

impl Floors {
    /// Forgets all floors after a full poll, which also bounds their number.
    pub(in super::super) fn restart(&mut self, mark: Mark) {
        self.lanes = HashMap::new();
        self.basis = Basis {
            mark: Some(mark),
            snapshot: None,
            version: self.basis.version + 1,
        };
    }

    pub(in super::super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Take it under the same lock as the floors that a statement uses.
    pub(in super::super) fn basis(&self, node: i64) -> Basis {
        let mut basis = self.basis.clone();
        basis.mark.take_if(|mark| mark.node != node);
        basis
    }

    /// The floor for a read that skips these sources.
    pub(in super::super) fn get(&self, lane: &Lane, skipped: &[String]) -> i64 {
        let holds = |floor: &&Floor| floor.skipped.iter().all(|name| skipped.contains(name));
        let floor = self.lanes.get(lane).filter(holds);
        floor.map_or(0, |floor| floor.due)
    }

    /// Continues the last read of a lane.
    pub(in super::super) fn resume(&self, lane: &Lane) -> Start {
        let floor = self.lanes.get(lane);
        let due = floor.map_or(0, |floor| floor.due);
        Start {
            cursor: Cursor {
                lane: lane.clone(),
                due,
                hook: 0,
            },
            floor: Some(due),
            skipped: floor.map(|floor| floor.skipped.clone()).unwrap_or_default(),
        }
    }

    /// Moves to the snapshot of a committed statement. Of concurrent statements only the first counts,
    /// which is safe because an older floor still holds with its snapshot.
    pub(in super::super) fn advance<'a>(
        &mut self,
        basis: &Basis,
        starts: impl IntoIterator<Item = &'a Start>,
        next: &Next,
    ) {
        if basis.version != self.basis.version || next.snapshot.is_none() {
            return;
        }
        for change in &next.changes {
            if let Some(floor) = self.lanes.get_mut(&change.lane) {
                floor.due = floor.due.min(change.due);
            }
        }
        let first: HashMap<_, _> = next.cursors.iter().map(|at| (&at.lane, at.due)).collect();
        for start in starts.into_iter().filter(|start| start.floor.is_some()) {
            let lane = &start.cursor.lane;
            let floor = Floor {
                due: first.get(lane).copied().unwrap_or(BLOCKED),
                skipped: start.skipped.clone(),
            };
            self.lanes.insert(lane.clone(), floor);
        }
        self.basis.snapshot.clone_from(&next.snapshot);
        self.basis.version += 1;
    }
}
