//! The state of the work that a node does one step at a time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use dispatch_api::routes::RouteSnapshot;
use tokio::time::Instant;

use crate::model::{OpenTransfer, Scope};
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
    /// The names of the sinks that got other options, and whose backoffs must end.
    pub(super) rebuilt: BTreeSet<Arc<str>>,
    /// A sink may have lost its strict order.
    pub(super) may_unblock: bool,
    /// The last step found requeue markers, so more may be left.
    pub(super) has_markers: bool,
    pub(super) failures: dispatch_api::plugin::RateLimitedLog,
}
