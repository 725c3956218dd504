//! One node's access to the database: its queries, their latency and failure, and its lease.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use dispatch_api::Envelope;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::database::{Database, LEASE, Look, Row, RowId, Seen, is_in};
use super::history::NodeId;
use super::model::Time;
use super::outbox::Progress;
use super::world::{World, pause};
use crate::model::{
    Cursor, Delivery, Holdings, Lane, OpenTransfer, Outcome, RequeueMarker, Revision, Scope,
    SinkId, Transition,
};
use crate::routing::node::lock;
use crate::routing::{
    Commit, Epoch, History, PAGE, Peer, Peers, Presence, RouteChanges, RouteRecords, RouteStore,
    RouterState,
};
use crate::store::claim::NodeState;
use crate::store_error::{Result, StoreError};

const RENEW_INTERVAL: Time = 3_000;
pub(super) const NO_CONNECTION: &str = "no connection";

pub(super) struct Connection {
    pub(super) world: Arc<World>,
    pub(super) node: NodeId,
    pub(super) routing: Arc<RouterState>,
    /// Notified when a delivery may be due.
    pub(super) due: Notify,
    pub(super) polling: tokio::sync::Mutex<Option<Progress>>,
    state: Mutex<NodeState>,
    session: Mutex<Session>,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) partitioned_until: Time,
    pub(super) frozen_until: Time,
    pub(super) building_until: Time,
    /// When it last read a page of a backlog.
    page_read_at: Time,
    /// The indexes of the loads that the node has or is applying.
    pub(super) loads: Vec<usize>,
    has_vote: bool,
    /// Since when all renewals have succeeded.
    steady_since: Option<Time>,
    look: Look,
}

impl Connection {
    pub(super) fn new(world: &Arc<World>) -> Self {
        let mut state = NodeState::default();
        state.set_clock(world.now(), Instant::now());
        Self {
            world: Arc::clone(world),
            node: world.db().next_id(),
            routing: Arc::default(),
            due: Notify::new(),
            polling: tokio::sync::Mutex::default(),
            state: Mutex::new(state),
            session: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, NodeState> {
        lock(&self.state)
    }

    pub(super) fn session(&self) -> MutexGuard<'_, Session> {
        lock(&self.session)
    }

    /// Runs a transaction. It may have committed although this fails.
    pub(super) async fn query<T>(&self, run: impl FnOnce(&mut Database) -> T) -> Result<T> {
        self.travel(1).await?;
        let result = run(&mut self.world.db());
        self.travel(0).await?;
        Ok(result)
    }

    /// Waits while the node is frozen.
    pub(super) async fn thaw(&self) {
        let until = self.session().frozen_until;
        pause(until - self.world.now()).await;
    }

    async fn travel(&self, at_least: Time) -> Result<()> {
        pause(self.world.latency().max(at_least)).await;
        self.thaw().await;
        let back_at = self.world.outage_end();
        match self.world.now() < back_at.max(self.session().partitioned_until) {
            true => Err(StoreError::Unavailable(NO_CONNECTION.into())),
            false => Ok(()),
        }
    }

    /// Renews the lease. If it has ended, takes a new one once no delivery is in flight.
    pub(super) async fn renew_lease(&self) -> Result<()> {
        let started = Instant::now();
        let renewed = self.query(|db| {
            let (now, session) = (db.now(), self.session());
            let seen = db.presences.get_mut(&self.node);
            if let Some(seen) = seen.filter(|_| session.has_vote) {
                seen.at = now;
            }
            let state = self.state();
            let lease = match db.has_lease(state.lease.node()) {
                true => state.lease.node(),
                false if state.claims.in_flight().is_empty() => db.next_id(),
                false => return None,
            };
            db.leases.insert(lease, now + LEASE);
            Some((lease, db.leases.values().filter(|end| **end > now).count()))
        });
        let renewed = renewed.await;
        let (now, mut session) = (self.world.now(), self.session());
        let since = session.steady_since.unwrap_or(now);
        session.steady_since = renewed.is_ok().then_some(since);
        let mut state = self.state();
        match renewed? {
            Some((lease, live_nodes)) => {
                state.renew_lease(lease, None, started);
                state.lease.set_live_nodes(live_nodes as u32);
            }
            None => state.lease.end(started),
        }
        Ok(())
    }

    /// Renews the lease, and removes the nodes that have gone. Never returns.
    pub(super) async fn keep_alive(&self) {
        loop {
            pause(RENEW_INTERVAL).await;
            let _ = self.renew_lease().await;
            let since = self.session().steady_since;
            if since.is_some_and(|since| self.world.now() - since >= LEASE) {
                let _ = self.query(remove_absent).await;
            }
        }
    }

    pub(super) async fn leave(&self) -> Result<()> {
        let lease = self.state().lease.node();
        let leave = |db: &mut Database| {
            db.end_lease(lease);
            db.presences.remove(&self.node);
            db.set_vote(self.node, None);
            db.end_loads(self.node, |_| false);
            db.log(None, format!("node {} has left", self.node));
        };
        self.query(leave).await
    }
}

fn remove_absent(db: &mut Database) {
    let now = db.now();
    for (lease, end) in db.leases.clone() {
        if end < now {
            db.end_lease(lease);
        }
    }
    let absent = db.presences.iter().filter(|(_, it)| it.at < now - LEASE);
    for node in Vec::from_iter(absent.map(|(node, _)| *node)) {
        db.presences.remove(&node);
        db.set_vote(node, None);
        if db.history.crashes.contains_key(&node) {
            db.end_loads(node, |_| false);
        }
        db.log(None, format!("node {node} is absent"));
    }
}

fn unread(db: &Database, id: &RowId, row: &Row) -> Delivery {
    Delivery {
        envelope: None,
        ..db.delivery(id, row)
    }
}

fn page(
    db: &Database,
    rows: &BTreeMap<RowId, Row>,
    scope: &Scope,
    before: Option<&Cursor>,
) -> Vec<Delivery> {
    let rows = rows.iter().filter(|(id, row)| is_in(scope, id, row));
    let mut page = Vec::from_iter(rows.map(|(id, row)| unread(db, id, row)));
    page.retain(|delivery| before.is_none_or(|before| delivery.cursor() < *before));
    page.sort_by_cached_key(|delivery| std::cmp::Reverse(delivery.cursor()));
    page.truncate(db.page_len);
    page
}

/// Nothing is ever paused, so those operations have no effect.
#[async_trait]
impl RouteRecords for Connection {
    fn time(&self) -> i64 {
        self.world.now()
    }

    async fn route_changes(&self, since: Epoch) -> Result<RouteChanges> {
        self.query(|db| db.route_changes(since)).await
    }

    async fn commit_routes(&self, commit: &Commit) -> Result<bool> {
        let look = self.session().look.clone();
        self.query(|db| db.commit(self.node, look, commit)).await
    }

    async fn legacy_history(&self) -> Result<History> {
        self.query(|_| History::default()).await
    }

    async fn transfers(&self) -> Result<Vec<OpenTransfer>> {
        self.query(|db| db.transfers.clone()).await
    }

    async fn transfers_with_backlog(&self) -> Result<HashSet<i64>> {
        self.query(|db| {
            let open = db.transfers.iter();
            let open = open.filter(|open| db.has_backlog(&open.transfer.from));
            open.map(|open| open.id).collect()
        })
        .await
    }

    async fn trial_lanes(&self) -> Result<Vec<Lane>> {
        self.query(|db| Vec::from_iter(db.trial_lanes())).await
    }

    async fn close_transfers(&self, ids: &[i64]) -> Result<()> {
        self.query(|db| {
            db.transfers.retain(|open| !ids.contains(&open.id));
            db.log(None, format!("node {} closes transfers {ids:?}", self.node));
        })
        .await
    }

    async fn markers_after(&self, last: &RequeueMarker) -> Result<Vec<RequeueMarker>> {
        self.query(|db| {
            let later = db.markers.iter().filter(|it| *it > last);
            later.take(db.page_len).cloned().collect()
        })
        .await
    }

    async fn markers_of(&self, hooks: &[i64]) -> Result<Vec<RequeueMarker>> {
        self.query(|db| {
            let markers = db.markers.iter().filter(|it| hooks.contains(&it.hook));
            markers.cloned().collect()
        })
        .await
    }

    async fn marked_deliveries(&self, markers: &[RequeueMarker]) -> Result<Vec<Delivery>> {
        self.query(|db| {
            self.session().page_read_at = db.now();
            let is_marked =
                |id: &RowId| markers.iter().any(|it| it.hook == id.0 && it.sink == id.1);
            let rows = db.pending.iter().filter(|(id, _)| is_marked(id));
            rows.map(|(id, row)| unread(db, id, row)).collect()
        })
        .await
    }

    async fn delete_markers(&self, markers: &[RequeueMarker]) -> Result<()> {
        self.query(|db| db.markers.retain(|it| !markers.contains(it)))
            .await
    }

    async fn finish_writes(&self) -> Result<()> {
        Ok(())
    }

    async fn set_holds(&self, holds: HashSet<Scope>) -> Result<()> {
        self.state().lanes.set_holds(holds);
        self.due.notify_one();
        Ok(())
    }

    async fn paused_sinks(&self) -> Result<HashSet<SinkId>> {
        Ok(HashSet::new())
    }

    async fn resume_sink(&self, _: &SinkId) -> Result<()> {
        Ok(())
    }

    fn page_len(&self) -> usize {
        self.world.db().page_len
    }

    async fn pending_before(
        &self,
        scope: &Scope,
        before: Option<&Cursor>,
    ) -> Result<Vec<Delivery>> {
        self.query(|db| {
            self.session().page_read_at = db.now();
            page(db, &db.pending, scope, before)
        })
        .await
    }

    async fn dead_before(&self, scope: &Scope, before: Option<&Cursor>) -> Result<Vec<Delivery>> {
        self.query(|db| page(db, &db.dead, scope, before)).await
    }

    async fn holdings(&self, _: Vec<SinkId>) -> Result<HashMap<SinkId, Holdings>> {
        self.query(|db| {
            let mut all = HashMap::<SinkId, Holdings>::new();
            for (_, sink) in db.pending.keys() {
                all.entry(sink.clone()).or_default().pending += 1;
            }
            for (_, sink) in db.dead.keys() {
                all.entry(sink.clone()).or_default().dead += 1;
            }
            all
        })
        .await
    }

    async fn count_pending(&self, scope: &Scope, source: &str) -> Result<i64> {
        self.query(|db| {
            let rows = db.pending.iter().filter(|(id, row)| is_in(scope, id, row));
            rows.filter(|(_, row)| row.hook.source == source).count() as i64
        })
        .await
    }

    async fn read_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Envelope>> {
        self.query(|db| {
            let read = |hook: &i64| (*hook, db.envelopes[hook].clone());
            hooks.iter().map(read).collect()
        })
        .await
    }

    async fn sinks_of_hooks(&self, hooks: &[i64]) -> Result<HashMap<i64, Vec<SinkId>>> {
        self.query(|db| {
            let mut sinks = HashMap::<i64, Vec<SinkId>>::new();
            let rows = db.pending.keys().chain(db.dead.keys()).chain(&db.delivered);
            for (hook, sink) in rows.filter(|(hook, _)| hooks.contains(hook)) {
                sinks.entry(*hook).or_default().push(sink.clone());
            }
            sinks
        })
        .await
    }

    async fn end_backoffs(&self, sink: &SinkId) -> Result<usize> {
        self.query(|db| {
            let now = db.now();
            let rows = db.pending.iter_mut();
            let waiting = rows.filter(|(id, row)| id.1 == *sink && row.due > now);
            let ended = waiting.take(PAGE).map(|(_, row)| row.due = now);
            ended.fold(0, |count, ()| count + 1)
        })
        .await
    }
}

#[async_trait]
impl RouteStore for Connection {
    fn router_state(&self) -> &Arc<RouterState> {
        &self.routing
    }

    fn is_shared(&self) -> bool {
        true
    }

    async fn settle_claimed(&self, outcomes: &[(Delivery, Outcome)]) -> Result<()> {
        self.apply(&Transition::of_all(outcomes), |db| {
            for (delivery, outcome) in outcomes {
                if db.is_claimed(delivery.key, &delivery.sink) {
                    let id = (delivery.key.hook, delivery.sink.clone());
                    db.reroute(self.node, db.pending[&id].claimed_at, &id, outcome);
                }
            }
        })
        .await
    }

    async fn settle_unclaimed(&self, outcomes: &[(Delivery, Outcome)]) -> Result<HashSet<i64>> {
        let (lease, mut settled) = (self.state().lease.node(), HashSet::new());
        let settle = |db: &mut Database| {
            for (delivery, outcome) in outcomes {
                let id = (delivery.key.hook, delivery.sink.clone());
                let is_free = db.pending.get(&id).is_some_and(|row| row.lease.is_none());
                if is_free && db.has_lease(lease) {
                    db.reroute(self.node, self.session().page_read_at, &id, outcome);
                    settled.insert(id.0);
                }
            }
        };
        self.wake(self.query(|db| db.returning(settle)).await?);
        Ok(settled)
    }

    async fn load_cursors(&self, scopes: &[Scope]) -> Result<()> {
        if scopes.iter().any(|scope| scope.tenant.is_none()) {
            return self.poll_all_lanes().await;
        }
        if !scopes.is_empty() {
            let cursors = self.query(|db| {
                db.run_triggers();
                db.first_of_lanes()
            });
            let mut cursors = cursors.await?;
            cursors.retain(|at| scopes.contains(&Scope::lane(&at.lane.sink, &at.lane.tenant)));
            self.wake(cursors);
        }
        Ok(())
    }

    async fn announce(&self, presence: &Presence) -> Result<()> {
        self.session().has_vote = presence.has_vote;
        let load = self
            .session()
            .loads
            .last()
            .copied()
            .filter(|_| presence.has_vote);
        self.query(|db| {
            let file = load.map(|load| Arc::clone(&db.history.loads[load].file));
            db.set_vote(self.node, file);
            let (at, presence) = (db.now(), presence.clone());
            db.presences.insert(self.node, Seen { at, presence });
            db.end_loads(self.node, |load| self.session().loads.contains(&load));
        })
        .await
    }

    async fn peers(&self) -> Result<Peers> {
        self.query(|db| {
            db.show_votes(self.node);
            let others = db.presences.iter().filter(|(id, _)| **id != self.node);
            let voters = others.clone().filter(|(_, it)| it.presence.has_vote);
            self.session().look = Look {
                at: db.now(),
                voters: voters.map(|(id, _)| *id).collect(),
            };
            let others = others.map(|(id, seen)| Peer {
                id: *id,
                started_at: 0,
                seen_at: seen.at,
                has_lapsed: db.has_lapsed(*id),
                presence: seen.presence.clone(),
            });
            Peers {
                own_id: self.node,
                started_at: 0,
                epoch: Some(db.epoch),
                others: others.collect(),
            }
        })
        .await
    }

    fn set_revision(&self, revision: Revision) {
        self.state().rounds.set_revision(revision.number);
        self.due.notify_one();
    }

    async fn load_pauses(&self) -> Result<()> {
        self.query(|_| ()).await
    }
}
