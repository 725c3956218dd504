//! Keeps a node's view current, and stores its routes when it has the mandate.
//!
//! On PostgreSQL, a node that lags cannot claim for a tenant whose stored definition is newer than
//! the node's copy.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::DispatchSettings;
use dispatch_api::routes::RouteId;
use metrics::gauge;
use tokio::time::Instant;

use super::gate::Recall;
use super::lock;
use super::progress::Work;
use super::router::Router;
use crate::model::{Delivery, OpenTransfer, SinkId, SinkNames as _, Transfer};
use crate::routing::rules::agreement::{Mandate, Presence, Role};
use crate::routing::rules::plan::transfers_from_earlier_trials;
use crate::routing::rules::proposal::{InUse, Proposal};
use crate::routing::rules::view::Staged;
use crate::routing::table::log::{Author, Commit, RouteChanges};
use crate::routing::table::lookup::Routes as _;
use crate::routing::table::route::Route;
use crate::store_error::{Result, StoreError};

/// How often a node publishes an unchanged state.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// A node that has not read the others for this long may have missed a rollout.
const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(5);
/// How often a change may lose against those of other nodes.
const MAX_ATTEMPTS: usize = 20;

impl Staged {
    pub(super) fn set(&mut self, id: &RouteId, old: &Route, new: Route) {
        if *old != new {
            self.identity.version.replace(id, old, &new);
            self.routes.set(id, Arc::new(new));
        }
    }
}

impl Router<'_> {
    /// Publishes the node's state, reads that of the store, and stores the differences that the
    /// node may.
    pub(super) async fn synchronize(self, work: &mut Work) -> Result<()> {
        self.synchronize_with(work, None, || ()).await
    }

    /// The same for a change of the node's routes, which takes effect together with what is stored
    /// for it. `switch` runs at that moment, so that no hook is selected by the old routes and placed
    /// by the new ones.
    pub(super) async fn synchronize_with(
        self,
        work: &mut Work,
        staged: Option<&Staged>,
        switch: impl FnOnce(),
    ) -> Result<()> {
        work.is_interrupted = true;
        let unchanged = Staged {
            identity: self.state.view().identity.clone(),
            ..Staged::default()
        };
        let next = staged.unwrap_or(&unchanged);
        let has_routes = staged.is_some() || self.state.view().serial != 0;
        // A change leaves what can wait to the step that follows it.
        let is_change = staged.is_some();

        if has_routes {
            // First, so that a node which stores other routes meanwhile waits for this one.
            self.announce(work, next, is_change).await?;
        }

        let mut changes = self.load(work, is_change).await?;
        for attempt in 1.. {
            self.install(work, changes.take(), None);
            let commit = match has_routes {
                true => self.propose(next).await?,
                false => None,
            };
            let Some(commit) = commit else { break };
            let is_stored = self.commit(commit, &work.transfers).await?;
            changes = self.load(work, false).await?;
            if is_stored {
                break;
            }
            if attempt == MAX_ATTEMPTS {
                return Err(StoreError::Overload);
            }
        }

        self.install(work, changes, staged);
        switch();
        let previous = self.state.synchronized_at().replace(Instant::now());
        self.note_agreement(previous);
        self.note_differences();

        // The change is in effect, and the next synchronization repeats what fails here.
        work.is_interrupted = has_routes && self.announce(work, next, is_change).await.is_err();
        Ok(())
    }

    /// Pauses or resumes the sink that has this name. That begins an epoch, so that of a pause and a
    /// concurrent swap, one is repeated and takes the other into account.
    pub(crate) async fn set_paused(self, name: &str, is_paused: bool) -> Result<()> {
        let work = &mut *self.state.work.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            self.synchronize(work).await?;
            let mut commit = {
                let active = &self.state.view().active;
                Commit {
                    after: active.epoch,
                    author: active.author,
                    ..Commit::default()
                }
            };

            match is_paused {
                true => commit.paused_sinks = self.state.ids_in_use(name),
                false => commit.resumed_sinks = self.state.ids(name),
            }
            if self.db.commit_routes(&commit).await? {
                return self.synchronize(work).await;
            }
        }
        Err(StoreError::Overload)
    }

    /// Hooks wait for a route during a rollout, and for the patience after it.
    fn note_agreement(self, previous: Option<Instant>) {
        let (mut view, now) = (self.state.view_mut(), Instant::now());
        let mut host = self.state.host();
        let has_gap =
            self.db.is_shared() && previous.is_none_or(|at| now - at > MAX_OBSERVATION_GAP);
        let since = host.agreed_since.filter(|_| !has_gap).unwrap_or(now);
        host.agreed_since = view.is_agreed().then_some(since);
        view.note_tenants(now, host.patience.unwrap_or_default());
    }

    fn note_differences(self) {
        let view = self.state.view();
        let is_pending = |peer: &Presence| peer.has_vote && peer.version != view.identity.version;
        if view.identity.role != Role::Serve {
            return;
        }

        let differs = !view.standing.is_active || view.peers.presences().any(is_pending);
        let since = &mut self.state.host().differs_since;
        if self.db.is_shared() && differs != since.is_some() {
            let (node, is_active) = (view.peers.own_id, view.standing.is_active);
            match differs {
                true => tracing::info!(
                    node,
                    is_active,
                    "waiting for all nodes to have the same routes"
                ),
                false => tracing::info!(node, "all nodes have the active routes"),
            }
        }
        *since = differs.then(|| since.unwrap_or_else(|| self.db.time()));
    }

    /// With `may_lag`, a new epoch alone is not published. Other nodes then wait for this one.
    async fn announce(self, work: &mut Work, staged: &Staged, may_lag: bool) -> Result<()> {
        if !self.db.is_shared() {
            return Ok(());
        }

        let presence = self.presence(staged);
        let is_known = work.announced.as_ref().is_some_and(|(announced, at)| {
            let lagging = || Presence {
                epoch: announced.epoch,
                confirmed: announced.confirmed.filter(|_| presence.confirmed.is_some()),
                ..presence.clone()
            };
            let may_lag = may_lag && announced.confirmed.is_some();
            (*announced == presence || may_lag && *announced == lagging())
                && at.elapsed() < HEARTBEAT_INTERVAL
        });

        if !is_known {
            work.announced = None;
            let started = Instant::now();
            self.db.announce(&presence).await?;
            work.announced = Some((presence, started));
        }
        Ok(())
    }

    pub(super) fn presence(self, staged: &Staged) -> Presence {
        let view = self.state.view();
        let identity = &staged.identity;
        let mut presence = match staged.routes.ids().next() {
            Some(_) => view.with_staged(staged, |_, standing| view.presence(identity, &standing)),
            None => view.presence(identity, &view.standing),
        };
        let host = self.state.host();
        presence.failing.clone_from(&host.failing);
        presence.confirmed = presence
            .confirmed
            .filter(|_| presence.has_vote || host.patience.is_some());
        presence
    }

    /// Reads the other nodes, the transfers and the changes of the active routes. The lanes that
    /// those changes hold or pause are closed when this returns. With `may_lag`, transfers that
    /// another node has closed may stay.
    async fn load(self, work: &mut Work, may_lag: bool) -> Result<Option<RouteChanges>> {
        let peers = self.db.peers().await?;
        let known = self.state.view().active.epoch;
        let is_first = self.state.synchronized_at().is_none();
        let mut changes = None;
        if peers.epoch != Some(known) {
            changes = Some(self.db.route_changes(known).await?);
            changes = changes.filter(|changes| changes.epoch != known);
        }

        if changes.is_some() || is_first || !may_lag && !work.transfers.is_empty() {
            let open = self.db.transfers().await?;
            if changes.is_some() {
                self.db.load_pauses().await?;
            }
            self.set_transfers(work, open).await?;
        }

        self.state.view_mut().set_peers(peers);
        Ok(changes)
    }

    pub(super) async fn set_transfers(
        self,
        work: &mut Work,
        open: Vec<OpenTransfer>,
    ) -> Result<()> {
        let holds = HashSet::from_iter(open.iter().flat_map(|open| open.transfer.holds()));
        if holds != work.holds {
            let lifted = Vec::from_iter(work.holds.difference(&holds).cloned());
            self.db.load_cursors(&lifted).await?;
            self.db.set_holds(holds.clone()).await?;
            work.holds = holds;
        }
        let known = HashSet::<i64>::from_iter(work.transfers.iter().map(|open| open.id));
        let new = open.iter().filter(|open| !known.contains(&open.id));
        let recalls = new.map(|open| Recall::Lanes(open.transfer.from.clone()));
        self.state.claims().recalls.extend(recalls);
        gauge!("ankusa_queue_transfers").set(open.len() as f64);
        work.transfers = open;
        Ok(())
    }

    fn install(self, work: &mut Work, changes: Option<RouteChanges>, staged: Option<&Staged>) {
        if changes.is_none() && staged.is_none() {
            return;
        }

        let mut view = self.state.view_mut();
        for (id, new) in changes.iter().flat_map(|changes| &changes.routes) {
            lock(&self.state.selectivity).reset(id, new);
            // At a sink that keeps no order, the next attempt of a head releases its key.
            let old = view.active.table.get(id);
            let strict = old.sinks().iter().filter(|old| old.is_strict);
            let relaxed = strict.filter_map(|old| new.member(&old.id).filter(|new| !new.is_strict));
            work.rebuilt
                .extend(relaxed.map(|new| Arc::clone(&new.name)));
        }

        if let Some(staged) = staged {
            let mut rebuilt = view.rebuilt_sinks(staged);
            for (id, name) in changes.iter().flat_map(|changes| &changes.names) {
                // A sink with a new id has no backoffs.
                if view.active.name(id).is_none() {
                    rebuilt.remove(name);
                }
            }
            work.rebuilt.extend(rebuilt);
            view.note_absences(staged, self.db.time());
        }

        let ended = changes.iter().flat_map(|changes| &changes.endings);
        let recalls = Vec::from_iter(ended.map(|(tenant, _)| Recall::Tenant(Arc::clone(tenant))));
        view.update(changes, staged);
        drop(view);
        self.state.claims().recalls.extend(recalls);
        self.state.hasten();
    }

    /// What the node should store now, if anything.
    async fn propose(self, staged: &Staged) -> Result<Option<Proposal>> {
        let (presence, now) = (self.presence(staged), self.db.time());
        // A program can store hooks before its dispatcher runs.
        let patience = self.state.host().patience;
        let patience = patience.unwrap_or_else(|| DispatchSettings::default().route_patience);
        if self.state.view().active.exists() {
            let is_shared = self.db.is_shared();
            return Ok(self
                .state
                .view()
                .propose(staged, &presence, is_shared, patience, now));
        }
        if self.state.view().peers.mandate(&presence, Author::Nobody) != Mandate::All {
            return Ok(None);
        }
        let history = self.db.legacy_history().await?;
        // Otherwise the node would undo a change that it has not applied yet.
        let is_current = !presence.has_vote || history.revision <= staged.identity.revision.number;
        Ok(is_current.then(|| {
            self.state
                .view()
                .propose_first(staged, history, patience, now)
        }))
    }

    /// Returns false if another node was faster.
    async fn commit(
        self,
        Proposal {
            mut commit,
            in_use,
            late_transfers,
        }: Proposal,
        open: &[OpenTransfer],
    ) -> Result<bool> {
        let is_from_trial = |transfer: &Transfer| transfer.from.sink.as_trial().is_some();
        if commit.transfers.iter().any(is_from_trial) {
            let pending = self.db.trial_lanes().await?;
            let earlier = transfers_from_earlier_trials(&commit.transfers, &pending);
            commit.transfers.extend(earlier);
        }

        let mut late = late_transfers;
        if !commit.transfers.is_empty() {
            self.db.load_pauses().await?;
            let paused = self.db.paused_sinks().await?;
            for transfer in std::mem::take(&mut commit.transfers) {
                match self
                    .pass_pause_on(&transfer, &paused, &in_use, &mut commit)
                    .await?
                {
                    true => commit.transfers.push(transfer),
                    false => _ = late.remove(&transfer),
                }
            }
        }

        let open = open.iter().map(|open| &open.transfer);
        let all = BTreeSet::from_iter(open.chain(&commit.transfers));
        let moving = BTreeSet::from_iter(all.iter().map(|transfer| transfer.from.clone()));
        late.retain(|late| late.from.overlaps_any(&moving) && !all.contains(late));
        commit.transfers.extend(late);

        self.db.commit_routes(&commit).await
    }

    /// Keeps a paused backlog paused at its successor. Returns false if that would stop other
    /// tenants, so that the backlog must stay where it is.
    async fn pass_pause_on(
        self,
        Transfer {
            from, successor, ..
        }: &Transfer,
        paused: &HashSet<SinkId>,
        in_use: &InUse,
        commit: &mut Commit,
    ) -> Result<bool> {
        let Some(successor) = successor.as_ref().filter(|id| !paused.contains(*id)) else {
            return Ok(true);
        };
        if !paused.contains(&from.sink) {
            return Ok(true);
        }

        // Without a backlog, the pause stays with a sink that is still in use, and stops no other
        // routes. A new tenant, for example, formally leaves the shared sinks.
        let stops_others = in_use.before.contains(successor) && from.tenant.is_none();
        if in_use.after.contains(&from.sink) || stops_others {
            let has_ended = |it: &Delivery| self.state.has_ended(&it.tenant, it.key.hook);
            let newest = self.db.pending_before(from, None).await?;
            if newest.iter().all(has_ended) {
                return Ok(true);
            }
        }

        let sink = self.state.label(&from.sink);
        match (in_use.before.contains(successor), &from.tenant) {
            (false, _) => {
                commit.paused_sinks.push(successor.clone());
                tracing::info!(%sink, "pausing the successor of a paused sink");
            }
            (true, Some(tenant)) => {
                commit.paused_tenants.push(Arc::clone(tenant));
                tracing::info!(%sink, %tenant, "pausing a tenant whose paused sink was replaced by a shared one");
            }
            (true, None) => {
                tracing::warn!(%sink, "a paused sink was replaced by one that other routes use; resume it to move its backlog");
                return Ok(false);
            }
        }
        Ok(true)
    }
}
