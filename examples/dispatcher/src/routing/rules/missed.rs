//! A node's memory of the routes and sinks that it lacks, for the rules in `absence`.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::__private::Misses;
use dispatch_api::routes::RouteId;

use crate::model::{Delivery, Scope};

#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// The routes that an embedder has removed from its own.
    pub(super) removed: HashSet<RouteId>,
    /// When each tenant lost its own sinks in the node's routes, unless it has some again.
    pub(super) lost_sinks_at: HashMap<String, i64>,
    misses: Mutex<Misses<Missed>>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Missed {
    Route(RouteId),
    Lane(Scope),
}

impl Missed {
    fn lane_of(delivery: &Delivery) -> Self {
        Self::Lane(Scope::lane(&delivery.sink, &delivery.tenant))
    }
}

impl Absences {
    pub(super) fn misses(&self) -> MutexGuard<'_, Misses<Missed>> {
        self.misses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that no node has the delivery's sink. Returns whether that has lasted for the patience.
    pub(super) fn miss(&self, delivery: &Delivery, patience: Duration) -> bool {
        let wait = self.misses().record(Missed::lane_of(delivery), patience);
        wait.is_zero()
    }

    /// Records that some node has the delivery's sink.
    pub(super) fn find(&self, delivery: &Delivery) {
        self.misses().forget(&Missed::lane_of(delivery));
    }
}
