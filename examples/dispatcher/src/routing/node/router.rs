//! The operations through which a host and a store use routing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::apply_forced;
use dispatch_api::__private::prelude::*;
use dispatch_api::dispatch::Claim;
use dispatch_api::routes::{
    NamedSink, RouteChange, RouteId, RouteSnapshot, RouteTable, TenantRoutes,
};
use tokio::time::{Instant, sleep};

use super::RouterState;
use super::gate::Gate;
use super::progress::Work;
use super::store::RouteStore;
use crate::model::{Key, Revision, SinkNames as _};
use crate::routing::rules::agreement::Role;
use crate::routing::rules::view::Staged;
use crate::routing::table::lookup::{CATALOG, Routes as _, catalog_id};
use crate::routing::table::route::{Addresses, Route, State, is_managed_by};
use crate::store_error::Result;

/// How long a replaced sink may take to finish its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// A node without a dispatcher reads the active routes when it stores a hook, if they are older.
const MAX_VIEW_AGE: Duration = Duration::from_secs(2);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Routing on one node of a store.
#[derive(Clone, Copy)]
pub(crate) struct Router<'a> {
    pub(super) db: &'a dyn RouteStore,
    pub(crate) state: &'a Arc<RouterState>,
}

/// A change of the routes of `serve`.
#[derive(Debug, Default)]
pub(crate) struct Change {
    pub(crate) routes: RouteChange,
    /// Those of its routes that the admin API defines.
    pub(crate) managed: BTreeSet<RouteId>,
    /// How far the node has applied the stored configuration afterwards.
    pub(crate) revision: Revision,
    /// Present if it loads the file.
    pub(crate) file: Option<File>,
}

/// The routes and sinks of a configuration file.
#[derive(Clone, Debug)]
pub(crate) struct File {
    sinks: Vec<NamedSink>,
    /// Those that no route of the file has.
    unused: Vec<NamedSink>,
    addresses: Addresses,
}

impl File {
    pub(crate) fn new(routes: &RouteTable, sinks: Vec<NamedSink>, addresses: Addresses) -> Self {
        let all = RouteChange::set(routes.clone());
        let outlines = all.ids().filter_map(|id| routes.outline(&id)?.sinks);
        let used = BTreeSet::from_iter(outlines.flatten().map(|sink| sink.name));
        let unused = sinks.iter().filter(|sink| !used.contains(sink.name()));
        Self {
            unused: unused.cloned().collect(),
            sinks,
            addresses,
        }
    }

    /// Adds the sinks that no route uses, so that a replay can be sent to them.
    pub(crate) fn complete(&self, routes: RouteTable) -> RouteTable {
        routes
            .with_source(CATALOG, self.unused.clone(), Default::default())
            .with_own_sinks(CATALOG)
            .with_only_tenant(CATALOG, "(none)")
    }
}

impl<'a> Router<'a> {
    pub(crate) fn new(db: &'a dyn RouteStore) -> Self {
        Self {
            db,
            state: db.router_state(),
        }
    }

    /// Applies a change to the routes of `serve`, which has a vote from its first call on. On an
    /// error the routes are unchanged.
    pub(crate) async fn apply(self, routes: &Arc<TenantRoutes>, change: &Change) -> Result<()> {
        self.state.attach(routes, Role::Serve);
        let work = &mut *self.state.work.lock().await;
        let staged = self.stage(change);
        let switch = || {
            tokio::spawn(
                apply_forced(routes, &change.routes).drain(Instant::now() + DRAIN_TIMEOUT),
            );
            self.state.view_mut().serial = routes.snapshot().serial();
            self.db.set_revision(change.revision);
        };
        self.synchronize_with(work, Some(&staged), switch).await
    }

    pub(super) fn stage(self, change: &Change) -> Staged {
        let view = self.state.view();
        let mut staged = Staged {
            identity: view.identity.clone(),
            ..Staged::default()
        };
        staged.identity.role = Role::Serve;
        staged.identity.revision = change.revision;

        let mut ids = BTreeSet::from_iter(change.routes.ids());
        if change.routes.replaces_all() {
            ids.extend(view.own.ids());
        }
        for id in ids {
            let outline = change.routes.table().outline(&id);
            let route = outline.map(|outline| Route::new(outline, change.managed.contains(&id)));
            let mut route = route.unwrap_or_default();
            if let Some(file) = change.file.as_ref().filter(|_| id == catalog_id()) {
                route.members = file
                    .sinks
                    .iter()
                    .map(|sink| sink.outline().into())
                    .collect();
                route.addresses.clone_from(&file.addresses);
                route.state = State::Own;
            }
            staged.set(&id, view.own.get(&id), route);
        }
        staged
    }

    /// Follows the routes of a node that changes them without [`Router::apply`].
    async fn observe(self, work: &mut Work, snapshot: &Arc<RouteSnapshot>) -> Result<()> {
        let staged = {
            let view = self.state.view();
            if !self.is_news(snapshot, view.serial) {
                return Ok(());
            }
            let mut staged = Staged {
                identity: view.identity.clone(),
                ..Staged::default()
            };
            staged.identity.role = self.state.host().role;

            let mut ids = snapshot.written_routes(&work.observed.clone().unwrap_or_default());
            if work.observed.is_none() {
                ids.extend(view.own.ids());
            }
            for id in ids {
                let route = snapshot
                    .outline(&id)
                    .map(|outline| Route::new(outline, false));
                staged.set(&id, view.own.get(&id), route.unwrap_or_default());
                if snapshot.has_removed(&id) {
                    staged.removed.insert(id);
                }
            }
            staged
        };

        let switch = || self.state.view_mut().serial = snapshot.serial();
        self.synchronize_with(work, Some(&staged), switch).await?;
        work.observed = Some(Arc::clone(snapshot));
        Ok(())
    }

    fn is_news(self, snapshot: &RouteSnapshot, known: u64) -> bool {
        snapshot.serial() > known && !snapshot.is_drained() && self.state.host().role != Role::Serve
    }

    /// Makes sure that the node knows these routes of its own, and the active ones.
    pub(super) async fn prepare(self, snapshot: Option<&Arc<RouteSnapshot>>) -> Result<()> {
        let serial = self.state.view().serial;
        let news = snapshot.filter(|snapshot| self.is_news(snapshot, serial));
        let is_outdated = || match *self.state.synchronized_at() {
            _ if self.state.host().role == Role::Serve => false,
            Some(at) => self.db.is_shared() && at.elapsed() > MAX_VIEW_AGE,
            None => true,
        };
        if news.is_none() && !is_outdated() {
            return Ok(());
        }

        let work = &mut *self.state.work.lock().await;
        // Boxed, to keep the future of every insert small.
        if let Some(snapshot) = news {
            Box::pin(self.observe(work, snapshot)).await?;
        }
        if is_outdated() {
            Box::pin(self.synchronize(work)).await?;
        }
        Ok(())
    }

    /// Begins a claim. This is where the node follows other nodes and moves backlogs, so that every
    /// program that runs a dispatcher on the store does. Pass the result to [`Router::end_claim`].
    pub(crate) async fn begin_claim(self, claim: &mut Claim<Key>) -> Result<Gate> {
        if let Some(snapshot) = claim.routes().cloned() {
            claim.set_moves_backlogs();
            self.state.host().patience = Some(claim.route_patience());
            if let Some(routes) = claim.live_routes() {
                // A hook is then placed by the routes that selected its sinks, not by the last claim's.
                self.state.attach(&routes, Role::Embedder);
            }
            self.settle_aside().await?;
            self.prepare(Some(&snapshot)).await?;
            self.step().await;
            self.review_skipped().await?;
        }
        Ok(Gate::new(std::mem::take(claim), self.state))
    }

    /// Returns the claim to the dispatcher, and settles the deliveries that it did not get.
    pub(crate) async fn end_claim(self, gate: Gate, claim: &mut Claim<Key>) -> Result<()> {
        *claim = gate.claim;
        if gate.aside.is_empty() {
            return Ok(());
        }
        self.state.claims().aside.extend(gate.aside);
        self.state.wake.notify_one();
        self.settle_aside().await
    }

    /// Reads the active routes now, after this node has changed the store in another way.
    pub(crate) async fn refresh(self) -> Result<()> {
        self.synchronize(&mut *self.state.work.lock().await).await
    }

    /// Reads the changes that other nodes have made to the active routes. Without any, this takes one
    /// query and no lock.
    pub(crate) async fn refresh_if_changed(self) -> Result<()> {
        let known = self.epoch();
        if self.db.is_shared() && self.db.route_changes(known).await?.epoch != known {
            self.refresh().await?;
        }
        Ok(())
    }

    /// Waits until no node can still store a hook by routes that are older than this node's.
    pub(crate) async fn wait_for_writes(self, deadline: Instant) -> Result<()> {
        self.refresh().await?;
        let epoch = self.state.view().active.epoch.number;
        loop {
            let confirmed = {
                let view = self.state.view();
                view.confirmed().min(view.peers.confirmed())
            };
            if confirmed >= epoch || Instant::now() >= deadline {
                return Ok(());
            }
            sleep(SETTLE_POLL_INTERVAL).await;
            self.refresh().await?;
        }
    }

    /// Waits until the backlogs of a tenant have followed its routes.
    pub(crate) async fn wait_for_transfers(self, tenant: &str, deadline: Instant) -> Result<()> {
        loop {
            let mut open = self.db.transfers().await?.into_iter();
            if !open.any(|open| open.transfer.from.tenant.as_deref() == Some(tenant))
                || Instant::now() >= deadline
            {
                return Ok(());
            }
            sleep(SETTLE_POLL_INTERVAL).await;
        }
    }

    /// Lifts the pauses of the sinks that a deleted tenant defined through the admin API.
    pub(crate) async fn resume_former_sinks(self, tenant: &str) -> Result<()> {
        for sink in self.db.paused_sinks().await? {
            let is_own = is_managed_by(&self.state.label(&sink), tenant);
            if is_own && self.state.view().active.uses(&sink) == 0 {
                self.db.resume_sink(&sink).await?;
            }
        }
        Ok(())
    }

    /// Releases the routes of the node, whose sinks may refer to the store.
    pub(crate) async fn close(self) {
        self.state.work.lock().await.observed = None;
    }
}
