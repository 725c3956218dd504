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

use super::Live;
use super::catalog::Catalog;
use crate::config::Definitions;
use crate::model::{ErasureStage, SinkNames as _};
use crate::routing::{BacklogMove, MoveOutcome, RouterState};
use crate::store::{Store, StoreError};

/// The most pending deliveries of one sink that a preview counts.
const MAX_COUNTED: i64 = 10_000;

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
    pub(crate) async fn is_deleted(&self, tenant: &str) -> Result<bool, StoreError> {
        // The deletion of a tenant without stored definitions changes only the routes.
        self.router().refresh_if_changed().await?;
        let vacant = Vacant::among([tenant], &self.catalog(), self.router().state);
        Ok(!vacant.deleted(&self.0.store).await?.is_empty())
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
