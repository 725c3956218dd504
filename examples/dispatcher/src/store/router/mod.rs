//! Applies route changes, and makes backlogs follow them.
//!
//! The first node to apply a change stores the new history of each route, and a *transfer* for each
//! backlog that leaves its sink. `mover` runs the transfers. `docs/scheduler.md` has the protocol.

mod mover;
pub(super) mod operations;
mod page;
mod preview;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::routes::{self, RouteChange, RouteId, RoutePlan, RouteTable, TenantRoutes};
use tokio::sync::{Mutex, Notify};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

pub(crate) use self::operations::RoutesVersion;
use self::operations::{Routing, StoredHistory, Transfer};
pub(crate) use self::preview::{BacklogMove, MoveOutcome};
use super::lanes::Scope;
use super::model::{Feature, Result};
use super::{Store, StoreError};

/// How long a replaced sink may take to finish its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The routes of a node. Backlogs move until it is dropped.
#[derive(Debug)]
pub(crate) struct Router {
    node: Arc<Node>,
    mover: AbortHandle,
}

#[derive(Debug)]
struct Node {
    store: Store,
    routes: Arc<TenantRoutes>,
    /// Locked during a change.
    applied: Mutex<Applied>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Applied {
    version: RoutesVersion,
    holds: HashSet<Scope>,
}

impl Router {
    /// Compares the routes with those that the store last saw, and starts moving backlogs.
    pub(crate) async fn start(
        store: &Store,
        table: RouteTable,
        version: RoutesVersion,
    ) -> Result<Self> {
        let node = Arc::new(Node {
            store: store.clone(),
            routes: Arc::new(TenantRoutes::new(RouteTable::new())),
            applied: Mutex::default(),
            changed: Notify::new(),
        });
        node.routes
            .remember(store.backend().tenant_sinks(None).await?);
        let plan = node
            .apply(&RouteChange::replace_all(table), version)
            .await?;
        // A running dispatcher probes a rebuilt sink. A new one would adopt the stored breakers.
        let rebuilt: Vec<&str> = plan.rebuilt.iter().map(|sink| &**sink).collect();
        store.routing().forget_breakers(&rebuilt, 0).await?;
        let mover = tokio::spawn(mover::run(Arc::clone(&node))).abort_handle();
        Ok(Self { node, mover })
    }

    pub(crate) fn routes(&self) -> &Arc<TenantRoutes> {
        &self.node.routes
    }

    /// Turns on the features that a change needs. Fails while an older node is alive.
    pub(crate) async fn check(&self, change: &RouteChange) -> Result<()> {
        self.node.store.require_features(change.table()).await
    }

    /// Applies a change that brings this node to `version`. On an error the routes are unchanged.
    pub(crate) async fn apply(&self, change: &RouteChange, version: RoutesVersion) -> Result<()> {
        self.node.apply(change, version).await.map(drop)
    }

    /// Reports which backlog a change would move where.
    pub(crate) async fn preview(&self, change: &RouteChange) -> Result<Vec<BacklogMove>> {
        let plan = self.node.routes.snapshot().plan(change);
        preview::moves(self.node.store.routing(), &plan).await
    }

    /// Waits until the tenant's backlog has followed all changes. Returns false after the timeout.
    pub(crate) async fn settled(&self, tenant: &str, timeout: Duration) -> Result<bool> {
        let deadline = Instant::now() + timeout;
        loop {
            let open = self.node.store.routing().transfers().await?;
            let is_settled = open
                .iter()
                .all(|open| open.transfer.from.tenant.as_deref() != Some(tenant));
            if is_settled || deadline <= Instant::now() {
                return Ok(is_settled);
            }
            sleep(mover::INTERVAL).await;
        }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.mover.abort();
    }
}

impl Node {
    async fn apply(&self, change: &RouteChange, version: RoutesVersion) -> Result<RoutePlan> {
        let mut applied = self.applied.lock().await;
        self.apply_locked(&mut applied, change, version).await
    }

    /// Corrects the histories that a node with another file has left behind. Otherwise the next
    /// change would be planned from routes that no node has. Returns false if it is too early.
    async fn reassert(&self) -> Result<bool> {
        let db = self.store.routing();
        let mut applied = self.applied.lock().await;
        let version = applied.version.clone();
        let mut stored = db.route_histories(None).await?;
        stored.retain(|stored| stored.revision <= version.revision.number);
        // After the read, because a node announces its file before it records its routes.
        let has_one_file = db.rollout().await?.has_one_file;
        let routes = self.routes.snapshot();
        if !has_one_file || routes.is_drained() {
            return Ok(false);
        }
        let change = routes.reassert(stored.into_iter().map(|stored| (stored.id, stored.history)));
        let is_outdated = change.ids().next().is_some();
        if is_outdated {
            self.apply_locked(&mut applied, &change, version).await?;
        }
        Ok(true)
    }

    async fn apply_locked(
        &self,
        applied: &mut Applied,
        change: &RouteChange,
        version: RoutesVersion,
    ) -> Result<RoutePlan> {
        let (db, revision) = (self.store.routing(), version.revision.number);
        self.store.require_features(change.table()).await?;
        db.announce_file(Some(&version.file)).await?;
        let plan = self.plan(change, revision).await?;

        // After the histories, so that these include what their writer has stored.
        db.load_pauses().await?;
        let mut holds = applied.holds.clone();
        for open in db.transfers().await? {
            holds.extend(open.transfer.holds());
        }
        let is_from_file = version.file != applied.version.file;
        let transfers = self.transfers(&plan, revision, is_from_file).await?;
        holds.extend(transfers.iter().flat_map(Transfer::holds));
        self.record(change, &plan, &transfers, revision).await?;
        db.set_holds(holds.clone()).await?;

        let retired = self.routes.apply(change);
        tokio::spawn(retired.drain(Instant::now() + DRAIN_TIMEOUT));
        db.set_version(&version);
        *applied = Applied { version, holds };
        self.changed.notify_one();
        Ok(plan)
    }

    /// Plans the part of a change that no other node has recorded.
    async fn plan(&self, change: &RouteChange, revision: i64) -> Result<RoutePlan> {
        let ids = (!change.replaces_all()).then(|| Vec::from_iter(change.ids()));
        let stored = self.store.routing().route_histories(ids.as_deref()).await?;
        let newer = stored.iter().filter(|stored| stored.revision > revision);
        let newer: HashSet<_> = newer.map(|stored| stored.id.clone()).collect();
        self.routes
            .restore(stored.into_iter().map(|stored| (stored.id, stored.history)));
        let mut plan = self.routes.snapshot().plan(change);
        plan.updates.retain(|update| !newer.contains(&update.id));
        Ok(plan)
    }

    /// The transfers to open for a plan. Passes pauses on to the successors.
    async fn transfers(
        &self,
        plan: &RoutePlan,
        revision: i64,
        is_from_file: bool,
    ) -> Result<Vec<Transfer>> {
        let mut transfers = BTreeSet::new();
        let paused = self.store.routing().paused_sinks().await?;
        for update in &plan.updates {
            for planned in &update.transfers {
                let successor = planned.successor.as_ref();
                let would_resume = paused.contains(&planned.sink)
                    && successor.is_some_and(|sink| !paused.contains(sink));
                if would_resume && !self.pass_pause_on(plan, planned).await? {
                    tracing::warn!(
                        sink = &*planned.sink,
                        successor = planned.successor.as_deref(),
                        "a paused sink was replaced by one that other routes use; resume it to move its backlog"
                    );
                    continue;
                }
                transfers.insert(Transfer {
                    from: scope_of(planned),
                    successor: planned.successor.clone(),
                    is_ordered: planned.is_ordered,
                    is_from_file,
                    revision,
                });
            }
        }
        transfers.extend(plan.rebuilt.iter().map(|sink| Transfer {
            from: Scope::sink(sink),
            successor: Some(Arc::clone(sink)),
            is_ordered: false,
            is_from_file: false,
            revision,
        }));
        Ok(Vec::from_iter(transfers))
    }

    /// Keeps a paused backlog paused at its successor. Returns false if that would stop other tenants.
    async fn pass_pause_on(&self, plan: &RoutePlan, transfer: &routes::Transfer) -> Result<bool> {
        let Some(successor) = transfer.successor.as_deref() else {
            return Ok(true);
        };
        // A new tenant formally leaves the shared sinks, but has nothing paused there.
        if plan.routes.has_sink(&transfer.sink)
            && self
                .store
                .routing()
                .pending_before(&scope_of(transfer), None)
                .await?
                .is_empty()
        {
            return Ok(true);
        }
        let (backend, sink) = (self.store.backend(), &*transfer.sink);
        if !transfer.is_successor_in_use {
            backend.set_paused(successor, true).await?;
            tracing::info!(sink, successor, "paused the successor of a paused sink");
            return Ok(true);
        }
        let Some(tenant) = transfer.tenant.as_deref() else {
            return Ok(false);
        };
        match backend.set_tenant_paused(tenant, true).await {
            Err(StoreError::Conflict(_)) => return Ok(false),
            paused => paused?,
        }
        tracing::info!(
            sink,
            successor,
            tenant,
            "paused a tenant whose paused sink was replaced by a shared one"
        );
        Ok(true)
    }

    async fn record(
        &self,
        change: &RouteChange,
        plan: &RoutePlan,
        transfers: &[Transfer],
        revision: i64,
    ) -> Result<()> {
        // Older nodes recognize a removed tenant's backlog by these.
        let updated: HashSet<_> = plan.updates.iter().map(|update| &update.id).collect();
        let mut own_sinks = change.table().tenant_sinks();
        own_sinks.retain(|own| updated.contains(&RouteId::Tenant(own.tenant.clone())));
        self.store.backend().record_tenant_sinks(&own_sinks).await?;

        let histories = Vec::from_iter(plan.updates.iter().map(|update| StoredHistory {
            id: update.id.clone(),
            revision,
            history: update.history.clone(),
        }));
        self.store
            .routing()
            .record_routes(&histories, transfers)
            .await
    }
}

fn scope_of(transfer: &routes::Transfer) -> Scope {
    Scope {
        sink: Arc::clone(&transfer.sink),
        tenant: transfer.tenant.clone(),
    }
}

impl Store {
    /// Routes that never change, for a run without a [`Router`]. A delivery whose sink has left its
    /// route moves when it is claimed.
    pub(crate) async fn load_routes(&self, table: RouteTable) -> Result<TenantRoutes> {
        self.require_features(&table).await?;
        self.backend()
            .record_tenant_sinks(&table.tenant_sinks())
            .await?;
        let routes = TenantRoutes::new(table);
        routes.remember(self.backend().tenant_sinks(None).await?);
        let stored = self.routing().route_histories(None).await?;
        routes.restore(stored.into_iter().map(|stored| (stored.id, stored.history)));
        Ok(routes)
    }

    async fn require_features(&self, table: &RouteTable) -> Result<()> {
        if !table.strict_sinks().is_empty() {
            self.backend().require(Feature::StrictOrder).await?;
        }
        if table.has_filters() {
            self.backend().require(Feature::Filters).await?;
        }
        Ok(())
    }

    pub(super) fn routing(&self) -> &dyn Routing {
        match self {
            Self::Sqlite(db) => db,
            #[cfg(feature = "postgres")]
            Self::Postgres(db) => db,
        }
    }
}
