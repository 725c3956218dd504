//! What the router needs from a store.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::Envelope;
use dispatch_api::dispatch::Tries;
use dispatch_api::message::EnvelopeId;
use dispatch_api::routes::{RouteHistory, RouteId};

use crate::store::lanes::Scope;
use crate::store::model::{Result, Revision, Transition};

/// The most deliveries that one step of a transfer changes. On SQLite, ingest waits meanwhile.
pub(in crate::store) const PAGE: usize = 250;
/// How long a transfer waits for a node that has not applied its change.
pub(in crate::store) const ROLLOUT_TIMEOUT_MS: i64 = 300_000;

/// The configuration that a node routes by.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutesVersion {
    /// The fingerprint of the routes in its file.
    pub(crate) file: String,
    /// How far it has applied the stored configuration.
    pub(crate) revision: Revision,
}

pub(in crate::store) struct StoredHistory {
    pub(in crate::store) id: RouteId,
    /// The revision of the node that wrote it.
    pub(in crate::store) revision: i64,
    pub(in crate::store) history: RouteHistory,
}

/// A backlog that has yet to follow a route change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct Transfer {
    pub(in crate::store) from: Scope,
    /// The sink itself if it was rebuilt under its name: then only its backoffs end.
    pub(in crate::store) successor: Option<Arc<str>>,
    /// No node claims from the sink or its successor until the transfer ends.
    pub(in crate::store) is_ordered: bool,
    /// It waits until all nodes have the same routes in their files.
    pub(in crate::store) is_from_file: bool,
    pub(in crate::store) revision: i64,
}

impl Transfer {
    pub(super) fn to(&self) -> Option<Scope> {
        Some(Scope {
            sink: self.successor.clone()?,
            tenant: self.from.tenant.clone(),
        })
    }

    pub(super) fn is_rebuild(&self) -> bool {
        self.successor.as_ref() == Some(&self.from.sink)
    }

    pub(super) fn holds(&self) -> impl Iterator<Item = Scope> {
        let both = self.to().into_iter().chain([self.from.clone()]);
        both.filter(|_| self.is_ordered)
    }
}

pub(in crate::store) struct OpenTransfer {
    pub(in crate::store) id: i64,
    pub(in crate::store) age_ms: i64,
    pub(in crate::store) transfer: Transfer,
}

/// A pending delivery, without its hook's request.
#[derive(Clone)]
pub(in crate::store) struct PendingDelivery {
    pub(in crate::store) hook: i64,
    pub(in crate::store) id: EnvelopeId,
    pub(in crate::store) source: String,
    /// Empty if the hook has none.
    pub(in crate::store) tenant: Arc<str>,
    pub(in crate::store) due: i64,
    pub(in crate::store) body_bytes: i64,
    pub(in crate::store) tries: Tries,
    pub(in crate::store) replay: Option<String>,
}

/// How far the live nodes have come.
pub(in crate::store) struct Rollout {
    /// This node loaded its file last, and so runs the transfers.
    pub(in crate::store) is_mover: bool,
    /// All nodes route by the same file.
    pub(in crate::store) has_one_file: bool,
    /// All nodes route by this revision or a later one.
    pub(in crate::store) revision: i64,
}

/// The operations that `sql` implements for both databases.
#[async_trait]
pub(in crate::store) trait RouteRecords {
    /// The histories of these routes, or of all.
    async fn route_histories(&self, ids: Option<&[RouteId]>) -> Result<Vec<StoredHistory>>;

    /// Stores histories and opens transfers, in one transaction.
    async fn record_routes(
        &self,
        histories: &[StoredHistory],
        transfers: &[Transfer],
    ) -> Result<()>;

    async fn transfers(&self) -> Result<Vec<OpenTransfer>>;

    /// The ids of the transfers whose lanes have any pending delivery.
    async fn transfers_with_backlog(&self) -> Result<HashSet<i64>>;

    async fn close_transfers(&self, ids: &[i64]) -> Result<()>;

    /// Replaces the lanes from which this node claims nothing.
    async fn set_holds(&self, holds: HashSet<Scope>) -> Result<()>;

    async fn paused_sinks(&self) -> Result<HashSet<Arc<str>>>;

    /// One [`PAGE`], claimed or not. It goes backwards, so that a scan ends under traffic, and the
    /// head of an ordering key stays until the deliveries behind it have left.
    async fn pending_before(
        &self,
        scope: &Scope,
        before: Option<&PendingDelivery>,
    ) -> Result<Vec<PendingDelivery>>;

    /// Corrupt hooks are left out.
    async fn read_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Envelope>>;

    /// The sinks for which each of these hooks has a delivery in any state.
    async fn sinks_of_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Vec<Arc<str>>>>;

    /// The tenants whose stored configuration changed after this revision.
    async fn tenants_changed_since(&self, revision: i64) -> Result<HashSet<Arc<str>>>;

    /// Makes one [`PAGE`] of the sink's deliveries in backoff due. Returns how many.
    async fn end_backoffs(&self, sink: &str) -> Result<usize>;
}

/// The operations that each database implements. The defaults are those of a single node.
#[async_trait]
pub(in crate::store) trait Routing: RouteRecords + Send + Sync {
    /// Applies the transitions of one sink whose deliveries are pending and not claimed. Returns
    /// their hooks.
    async fn settle_unclaimed(&self, transitions: Vec<Transition>) -> Result<HashSet<i64>>;

    /// Tells the other nodes which file this one is about to route by. `None`: it is shutting down.
    async fn announce_file(&self, _fingerprint: Option<&str>) -> Result<()> {
        Ok(())
    }

    /// Lets this node claim the lanes that this version is current for.
    fn set_version(&self, _version: &RoutesVersion) {}

    /// Waits for the writes that earlier versions routed, and tells the other nodes.
    async fn confirm_version(&self, _version: &RoutesVersion) -> Result<()> {
        Ok(())
    }

    async fn rollout(&self) -> Result<Rollout> {
        Ok(Rollout {
            is_mover: true,
            has_one_file: true,
            revision: i64::MAX,
        })
    }

    /// Reads the pauses that other nodes have set.
    async fn load_pauses(&self) -> Result<()> {
        Ok(())
    }

    /// Finds the deliveries that another node has moved into these lanes.
    async fn load_cursors(&self, _scopes: &[Scope]) -> Result<()> {
        Ok(())
    }

    /// Deletes the stored circuit breakers of these sinks whose next probe is further away than this.
    async fn forget_breakers(&self, _sinks: &[&str], _delay_ms: i64) -> Result<()> {
        Ok(())
    }
}
