//! Claims, settles and polls through the router and the claim planner, as the PostgreSQL store does.
//! Preclaims and byte limits are left out.

use std::time::Duration;

use dispatch_api::dispatch::{Claim, Ended, Outbox, OutboxError};
use tokio::time::{Instant, sleep_until};

use super::connection::Connection;
use super::database::Database;
use super::model::Time;
use super::world::pause;
use crate::model::{Cursor, Key, SinkId, Transition};
use crate::routing::{Gate, Router};
use crate::store::claim::{Mark, Reconciliation};
use crate::store_error::Result;

/// An idle node claims at least this often, for routing to look at the other nodes.
const IDLE_INTERVAL: Time = 1_500;
const POLL_INTERVAL: Time = 750;
const FULL_POLL_INTERVAL: Time = 60_000;

/// Where the next poll continues.
pub(super) struct Progress {
    snapshot: usize,
    /// That of the last poll of all lanes.
    mark: Mark,
}

impl Outbox for Connection {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        let router = Router::new(self);
        let mut gate = router.begin_claim(claim).await?;
        let claimed = self.claim_through(&mut gate).await;
        let claimed = claimed.inspect_err(|_| self.state().claims.require_reconciliation());
        let settled = router.end_claim(gate, claim).await;
        Ok(claimed.and(settled)?)
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        let transitions =
            Vec::from_iter(ended.iter().map(|it| Transition::new(it, &*self.routing)));
        let settle = |db: &mut Database| {
            db.apply_key_effects(&transitions);
            for ended in ended {
                let (key, sink) = (ended.delivery.key, SinkId::of(&ended.delivery));
                if db.is_claimed(key, &sink) {
                    db.settle(&(key.hook, sink), ended);
                }
            }
        };
        self.apply(&transitions, settle).await?;
        self.routing.settled(ended);
        Ok(())
    }

    async fn wait(&self) {
        // Idle claims would take most of the time of a run, so the node oversleeps some.
        let is_quiet = self.world.db().is_quiet();
        let next = self.state().rounds.next_due();
        tokio::select! {
            biased;
            () = self.due.notified() => {}
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            () = self.routing.wait(), if !is_quiet => {}
            () = pause(IDLE_INTERVAL) => {}
        }
    }

    fn leased_until(&self) -> Option<Instant> {
        self.state().lease.leased_until()
    }

    fn supports_strict_order(&self) -> bool {
        true
    }
}

impl Connection {
    pub(super) fn wake(&self, cursors: Vec<Cursor>) {
        for cursor in cursors {
            self.state().wake(cursor);
            self.due.notify_one();
        }
    }

    /// Commits transitions, which `settle` writes to the rows.
    pub(super) async fn apply(
        &self,
        transitions: &[Transition],
        settle: impl FnOnce(&mut Database),
    ) -> Result<()> {
        let owned = self.state().begin_settlement(transitions);
        if transitions.is_empty() && owned.released.is_empty() {
            return Ok(());
        }
        let response = self.query(|db| {
            let pending = db.returning(settle);
            let owners = &mut db.lanes.owners;
            owners.retain(|lane, owner| *owner != owned.node || !owned.released.contains(lane));
            let next = (!owned.starts.is_empty()).then(|| db.next(&owned.starts, &owned.basis));
            (pending, next.unwrap_or_default())
        });
        let response = response.await;
        let mut state = self.state();
        let (pending, next) = response.inspect_err(|_| state.claims.require_reconciliation())?;
        if state.end_settlement(&owned, transitions, pending, next) {
            self.due.notify_one();
        }
        Ok(())
    }

    async fn claim_through(&self, gate: &mut Gate) -> Result<()> {
        let lease = self.state().lease.node();
        if self.state().claims.reconciliation() != Reconciliation::Done {
            self.reconcile(lease).await?;
        }
        let mut plan = self.state().plan(lease, gate);
        let searches = self.state().searches(&plan, gate);
        if !searches.is_empty() {
            let rows = self.query(|db| db.newest(&searches)).await?;
            self.state().skip_to_newest(&mut plan, &searches, rows);
        }
        if searches.iter().any(|search| search.wants_retry) {
            plan.skip_to_retries(self.query(|db| db.recent(&searches)).await?);
        }
        while !plan.reads.is_empty() {
            let basis = self.state().begin_read(&mut plan);
            let revision = self.state().rounds.revision();
            let claim = |db: &mut Database| db.claim(&plan.reads, &basis, lease, revision);
            let response = self.query(claim).await;
            self.state().end_read(&mut plan, &basis, response)?;
            self.due.notify_one();
            let entries = plan.key_entries(gate);
            if !entries.is_empty() {
                let admitted = self.query(|db| db.enter_keys(&entries, lease)).await?;
                plan.drop_parked(&entries, &admitted);
            }
            self.state().hand_out(&mut plan, gate);
        }
        let unused = self.state().end_claim(plan, gate);
        let release = |db: &mut Database| {
            for Transition {
                key, sink, tries, ..
            } in &unused
            {
                if db.is_claimed(*key, sink) {
                    db.retry(&(key.hook, sink.clone()), *tries, Duration::ZERO);
                }
            }
        };
        self.apply(&unused, release).await
    }

    async fn reconcile(&self, lease: i64) -> Result<()> {
        let reason = self.state().claims.begin_reconciliation();
        let mut in_flight = Vec::new();
        for (lane, hooks) in self.state().claims.in_flight() {
            in_flight.extend(hooks.iter().map(|hook| (lane.clone(), *hook)));
        }
        let reconcile = |db: &mut Database| db.returning(|db| db.reconcile(lease, &in_flight));
        self.wake(self.query(reconcile).await?);
        if reason == Reconciliation::Required {
            self.poll_all_lanes().await?;
        }
        self.state().claims.end_reconciliation();
        Ok(())
    }

    /// Never returns.
    pub(super) async fn keep_polling(&self) {
        loop {
            pause(POLL_INTERVAL).await;
            let _ = self.poll_lanes().await;
        }
    }

    pub(super) async fn poll_all_lanes(&self) -> Result<()> {
        let mut progress = self.polling.lock().await;
        *progress = None;
        *progress = Some(self.read_all_lanes(false).await?);
        Ok(())
    }

    async fn poll_lanes(&self) -> Result<()> {
        let mut progress = self.polling.lock().await;
        let lease = self.state().lease.node();
        if let Some(last) = progress.take().filter(|last| last.mark.node == lease) {
            *progress = Some(self.read_changed_lanes(last).await?);
        }
        let is_recent = |last: &Progress| self.world.now() - last.mark.at < FULL_POLL_INTERVAL;
        if !progress.as_ref().is_some_and(is_recent) {
            let has_all_changes = progress.take().is_some();
            *progress = Some(self.read_all_lanes(has_all_changes).await?);
        }
        Ok(())
    }

    async fn read_all_lanes(&self, has_all_changes: bool) -> Result<Progress> {
        let mark = Mark {
            node: self.state().lease.node(),
            xid: String::new(),
            at: self.world.now(),
        };
        self.state().poll.begin_poll();
        let response = self
            .query(|db| (db.run_triggers(), db.first_of_lanes()))
            .await;
        let mut state = self.state();
        let woken = state.poll.take_woken_during_poll();
        let (snapshot, cursors) = response?;
        state.replace_cursors(cursors, woken);
        match has_all_changes {
            true => state.spans.renew(mark.clone()),
            false => state.spans.restart(Some(mark.clone())),
        }
        self.due.notify_one();
        Ok(Progress { snapshot, mark })
    }

    async fn read_changed_lanes(&self, last: Progress) -> Result<Progress> {
        let reads = self.state().poll.begin_poll();
        // Skips the polls that would find nothing, to save time.
        if reads.is_empty() && self.world.db().run_triggers() == last.snapshot {
            self.state().poll.take_woken_during_poll();
            return Ok(last);
        }
        let basis = self.state().spans.basis(last.mark.node);
        let has_spans = !self.state().spans.is_empty();
        let response = self.query(|db| {
            let next = has_spans.then(|| db.next([], &basis));
            (
                next,
                db.run_triggers(),
                db.changed_lanes(last.snapshot, &reads),
            )
        });
        let response = response.await;
        let mut state = self.state();
        let woken = state.poll.take_woken_during_poll();
        let (next, snapshot, changes) = response?;
        state.spans.advance(&basis, [], &next.unwrap_or_default());
        state.apply_changes(changes, woken);
        self.due.notify_one();
        Ok(Progress { snapshot, ..last })
    }
}
