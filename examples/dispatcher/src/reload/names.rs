//! Rejects the names of deleted tenants, and reuses one on request.
//!
//! The store separates the tenants that have had one name. It cannot separate their tokens, senders
//! and destinations, so only an operator can declare a name safe to use again.
//!
//! A node must start whatever its file names. It therefore *withholds* a deleted tenant of that file:
//! it rejects the tenant's hooks and suspends its routes. Suspended routes never become active, so the
//! name stays vacant for all nodes.

use std::collections::BTreeSet;

use dispatch_api::routes::RouteTable;

use super::catalog::Catalog;
use super::feed::Writer;
use super::{ChangeError, Live};
use crate::config::Definitions;
use crate::model::{ErasureStage, SinkNames as _};
use crate::routing::{BacklogMove, MoveOutcome, RouterState};
use crate::store::{Store, StoreError};

/// The most pending deliveries of one sink that a preview counts.
const MAX_COUNTED: i64 = 10_000;

/// A name that only [`IfDeleted::Reuse`] can bring back.
#[derive(Debug, thiserror::Error)]
#[error(
    "the tenant `{0}` was deleted, but its tokens, its senders' retries, its idempotency keys, and the \
     queues and claim-check folders that are named after it would pass to a new tenant with this name: \
     choose another name; to undo the deletion, or if none of those remain, run \
     `dispatcher tenants set {0} --reuse FILE` (`?reuse=true` in the API), without FILE if the \
     configuration file or a source defines the tenant"
)]
pub(crate) struct DeletedName(pub(super) String);

/// What a write does if its tenant was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfDeleted {
    Reject,
    Reuse,
}

/// The names that the routes show as vacant. The store knows which of them have been reused.
pub(super) struct Vacant(Vec<String>);

impl Vacant {
    pub(super) fn in_file(catalog: &Catalog, routing: &RouterState) -> Self {
        let names = catalog.file.routes.tenants.keys();
        Self::among(names.map(String::as_str), catalog, routing)
    }

    fn among<'a>(
        names: impl IntoIterator<Item = &'a str>,
        catalog: &Catalog,
        routing: &RouterState,
    ) -> Self {
        // A stored definition that cannot be loaded has no route.
        let is_vacant =
            |name: &&str| routing.is_vacant(name) && catalog.entries_of(name).next().is_none();
        let vacant = names.into_iter().filter(is_vacant);
        Self(vacant.map(str::to_owned).collect())
    }

    /// Those that have not been reused.
    pub(super) async fn deleted(self, store: &Store) -> Result<BTreeSet<String>, StoreError> {
        let mut deleted = BTreeSet::new();
        for name in self.0 {
            if !store.backend().is_name_reused(&name).await? {
                deleted.insert(name);
            }
        }
        Ok(deleted)
    }
}

/// The routes that replace those of the file for these tenants.
pub(super) fn suspended_routes(file: &Definitions, withheld: &BTreeSet<String>) -> RouteTable {
    let mut routes = RouteTable::new();
    for tenant in withheld {
        routes = routes.with_suspended_tenant(tenant);
        for (id, routed) in &file.routes.sources {
            if routed.source.tenant() == Some(tenant) {
                routes = routes.with_suspended_source(id, tenant);
            }
        }
    }
    routes
}

/// The routes that the file gives to a tenant and to its own sources.
pub(super) fn routes_in_file(file: &Definitions, tenant: &str) -> RouteTable {
    let sources = file.routes.sources.values();
    let sources = sources.filter(|routed| routed.source.tenant() == Some(tenant));
    let own = file.routes.tenants.get(tenant).map(|it| &it.route);
    let tables = sources.map(|routed| &routed.route).chain(own);
    tables.cloned().fold(RouteTable::new(), RouteTable::merge)
}

impl Live {
    /// Whether the tenant was deleted, and its name has not been reused.
    pub(super) async fn is_deleted(&self, tenant: &str) -> Result<bool, StoreError> {
        // The deletion of a tenant without stored definitions changes only the routes.
        self.router().refresh_if_changed().await?;
        let vacant = Vacant::among([tenant], &self.catalog(), self.router().state);
        Ok(!vacant.deleted(&self.0.store).await?.is_empty())
    }

    /// The right to write a definition of this tenant, unless it was deleted.
    pub(super) async fn writer_for(&self, tenant: &str) -> Result<Writer<'_>, ChangeError> {
        let writer = self.writer().await?;
        match self.is_deleted(tenant).await? {
            true => Err(DeletedName(tenant.to_owned()).into()),
            false => Ok(writer),
        }
    }

    /// The same for a write that may reuse the name. Fails while the inbox may have hooks of the
    /// deleted tenant, which would become those of the new one.
    pub(super) async fn writer_for_reuse(&self, tenant: &str) -> Result<Writer<'_>, StoreError> {
        let writer = self.writer().await?;
        let Some(cluster) = self.0.store.backend().cluster() else {
            return Ok(writer);
        };
        if !self.is_deleted(tenant).await? {
            return Ok(writer);
        }

        // The wait takes seconds, in which the node must follow the other tenants' changes.
        drop(writer);
        if !cluster.await_enqueued(tenant).await? {
            let cause = format!(
                "cannot reuse the name `{tenant}` yet, because hooks of its previous tenant may still \
                 be in the inbox: retry when the inbox is drained, and the transactions that have \
                 called dispatch.enqueue so far have ended"
            );
            return Err(StoreError::Conflict(cause.into()));
        }
        self.writer().await
    }

    /// What the reuse of a name does to the deliveries that are pending under it.
    pub(super) async fn preview_reuse(&self, tenant: &str) -> Result<Vec<BacklogMove>, StoreError> {
        let backend = self.0.store.backend();
        let mut erasures = backend.unfinished_erasures().await?.into_iter();
        if erasures.any(|it| it.tenant == tenant && it.stage == ErasureStage::Rows) {
            let cause =
                "the previous tenant with this name is still being erased; retry afterwards";
            return Err(StoreError::Conflict(cause.into()));
        }

        let backlogs = backend.pending_by_sink(tenant, MAX_COUNTED).await?;
        let moves = backlogs.into_iter().map(|(sink, pending)| BacklogMove {
            from: self.router().state.label(&sink).to_string(),
            to: Vec::new(),
            from_destination: None,
            to_destinations: Vec::new(),
            outcome: MoveOutcome::DeadLettered,
            pending: pending.unsigned_abs(),
            dead_letters: 0,
            truncated: pending == MAX_COUNTED,
        });
        Ok(moves.collect())
    }

    /// Starts another life under the name. The hooks that have arrived since the deletion stay with
    /// the deleted tenant.
    pub(super) async fn reuse_name(&self, tenant: &str) -> Result<(), StoreError> {
        self.0.store.backend().reuse_name(tenant).await?;
        tracing::info!(tenant, "reused the name of a deleted tenant");
        self.router().refresh().await
    }
}
