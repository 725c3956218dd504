//! The deliveries and lanes that a node holds, and whether the database is known to agree.

use std::collections::{HashMap, HashSet};

use serde::Serialize;

use crate::model::Lane;

/// The order that a lane's sink requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ordering {
    None,
    /// Deliveries are claimed in acceptance order, and a failing one blocks its ordering key.
    PerKey,
    /// In addition, only one delivery of a key is claimed at a time.
    Strict,
}

/// Whether the next claim first compares this node's claims with the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reconciliation {
    #[default]
    Done,
    /// The routine check is due.
    Scheduled,
    /// The outcome of a claim or settlement is unknown. No lane is released until it is known.
    Required,
}

#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The hooks of the deliveries that are claimed and not yet settled. No set is empty.
    in_flight: HashMap<Lane, HashSet<i64>>,
    owned: HashSet<Lane>,
    reconciliation: Reconciliation,
}

impl Claims {
    pub(crate) fn in_flight(&self) -> &HashMap<Lane, HashSet<i64>> {
        &self.in_flight
    }

    pub(crate) fn is_in_flight(&self, lane: &Lane, hook: i64) -> bool {
        self.in_flight
            .get(lane)
            .is_some_and(|hooks| hooks.contains(&hook))
    }

    pub(super) fn begin(&mut self, lane: &Lane, hook: i64) {
        self.in_flight.entry(lane.clone()).or_default().insert(hook);
    }

    pub(super) fn end(&mut self, lane: &Lane, hook: i64) {
        if let Some(hooks) = self.in_flight.get_mut(lane) {
            hooks.remove(&hook);
            if hooks.is_empty() {
                self.in_flight.remove(lane);
            }
        }
    }

    pub(crate) fn owned(&self) -> &HashSet<Lane> {
        &self.owned
    }

    pub(crate) fn own(&mut self, lane: Lane) {
        self.owned.insert(lane);
    }

    pub(crate) fn disown(&mut self, lane: &Lane) {
        self.owned.remove(lane);
    }

    pub(crate) fn disown_all(&mut self) {
        self.owned.clear();
    }

    pub(crate) fn reconciliation(&self) -> Reconciliation {
        self.reconciliation
    }

    pub(crate) fn schedule_reconciliation(&mut self) {
        self.reconciliation = self.reconciliation.max(Reconciliation::Scheduled);
    }

    pub(crate) fn require_reconciliation(&mut self) {
        self.reconciliation = Reconciliation::Required;
    }

    /// Returns why it was due. It is required until it has ended.
    pub(crate) fn begin_reconciliation(&mut self) -> Reconciliation {
        std::mem::replace(&mut self.reconciliation, Reconciliation::Required)
    }

    /// The database has released the lanes that have nothing in flight.
    pub(crate) fn end_reconciliation(&mut self) {
        self.owned.retain(|lane| self.in_flight.contains_key(lane));
        self.reconciliation = Reconciliation::Done;
    }
}
