//! The state of the work that a node does one step at a time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use dispatch_api::routes::RouteSnapshot;
use tokio::time::Instant;

use crate::model::{OpenTransfer, RequeueMarker, Scope};
use crate::routing::rules::agreement::Presence;
use crate::routing::rules::mover::Mover;

#[derive(Debug, Default)]
pub(super) struct Work {
    /// The last routes of a node that is not `serve`.
    pub(super) observed: Option<Arc<RouteSnapshot>>,
    pub(super) announced: Option<(Presence, Instant)>,
    /// The last synchronization failed.
    pub(super) is_interrupted: bool,
    pub(super) transfers: Vec<OpenTransfer>,
    pub(super) holds: HashSet<Scope>,
    pub(super) mover: Mover,
    pub(super) markers: MarkerScan,
    /// The names of the sinks that got other options or lost strict order, and whose backoffs must end.
    pub(super) rebuilt: BTreeSet<Arc<str>>,
    pub(super) failures: dispatch_api::plugin::RateLimitedLog,
}

/// How far the mover is with the stored markers.
#[derive(Debug, Default)]
pub(super) enum MarkerScan {
    #[default]
    Finished,
    After(RequeueMarker),
    /// The last pass has left markers for another.
    Waiting,
}

impl Work {
    /// Whether the next step can continue at once.
    pub(super) fn has_more(&self) -> bool {
        self.mover.is_scanning()
            || matches!(self.markers, MarkerScan::After(_))
            || !self.rebuilt.is_empty()
    }
}
