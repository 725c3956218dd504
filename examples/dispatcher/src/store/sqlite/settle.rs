//! Changes the state of deliveries, for the dispatcher and for operators.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::sync::Arc;

use async_trait::async_trait;
use rusqlite::{OptionalExtension as _, params};

use super::Sqlite;
use super::statements::{execute, query, run};
use super::writer::{Effects, Writer};
use crate::activity::Counts;
use crate::database::list;
use crate::model::DeliveryState::{Dead, Delivered, Discarded, Pending};
use crate::model::{
    BLOCKED, Delivery, Failure, Lane, MAX_FAILURES, Origin, Outcome, Place, Scope, SinkId, Target,
    Transition,
};
use crate::routing::{Peers, RouteStore, RouterState};
use crate::store::StoreError;
use crate::store::lanes::Claimed;
use crate::store::sql::{COUNTS_DELIVERIES, Update};
use crate::tenant::TenantKey;

/// A delivery after an [`Update`].
struct Updated {
    hook: i64,
    sink: SinkId,
    tenant: Arc<str>,
    due: i64,
    attempts: i64,
}

impl Sqlite {
    /// Settles claimed deliveries.
    pub(super) async fn apply(&self, changes: Vec<Transition>) -> Result<(), StoreError> {
        self.commit(move |writer, effects| {
            let portion = Transition::release_portion(&changes);
            changes.into_iter().try_for_each(|change| {
                writer.apply_key_effect(&change, portion, effects)?;
                writer.settle(change, effects)
            })
        })
        .await
    }
}

#[async_trait]
impl RouteStore for Sqlite {
    fn router_state(&self) -> &Arc<RouterState> {
        &self.shared.routing
    }

    async fn peers(&self) -> Result<Peers, StoreError> {
        Ok(Peers {
            own_id: 1,
            started_at: self.shared.clock.began(),
            ..Peers::default()
        })
    }

    /// Holds do not move a cursor, and only a lane's own claims pass deliveries.
    async fn load_cursors(&self, scopes: &[Scope]) -> Result<(), StoreError> {
        let lanes = scopes.iter().cloned().filter_map(|scope| {
            Some(Lane {
                sink: scope.sink,
                tenant: scope.tenant?,
            })
        });
        let lanes = Vec::from_iter(lanes);
        self.call(move |writer| {
            for lane in &lanes {
                if let Some(first) = writer.first_of(lane)? {
                    writer.lanes.wake(&lane.sink, &lane.tenant, first);
                }
            }
            Ok(())
        })
        .await
    }

    async fn settle_claimed(&self, outcomes: &[(Delivery, Outcome)]) -> Result<(), StoreError> {
        self.apply(Transition::of_all(outcomes)).await
    }

    async fn settle_unclaimed(
        &self,
        outcomes: &[(Delivery, Outcome)],
    ) -> Result<HashSet<i64>, StoreError> {
        let transitions = Transition::of_all(outcomes);
        self.commit(move |writer, effects| {
            let mut settled = HashSet::new();
            for change in transitions {
                if let Some(row) = writer.unclaimed(change.key.hook, &change.sink)? {
                    settled.insert(change.key.hook);
                    effects
                        .shortened
                        .insert(Lane::new(&change.sink, &change.tenant));
                    writer.apply(change, &row, effects)?;
                }
            }
            Ok(settled)
        })
        .await
    }
}

impl Writer {
    /// A delivery that is pending and not claimed, as a claim would find it.
    fn unclaimed(&self, hook: i64, sink: &SinkId) -> rusqlite::Result<Option<Claimed>> {
        if self.lanes.claimed.contains_key(&(hook, sink.clone())) {
            return Ok(None);
        }
        let mut select = self.db.prepare_cached(
            "SELECT tenant, due, attempts > 0 AS had_failed FROM deliveries WHERE hook = ?1 AND sink = ?2 AND +state = ?3",
        )?;
        let row = select.query_row(params![hook, sink, Pending as i64], |row| {
            Ok(Claimed {
                tenant: row.get("tenant")?,
                due: row.get("due")?,
                had_failed: row.get("had_failed")?,
            })
        });
        row.optional()
    }

    /// Settles a claimed delivery.
    pub(super) fn settle(
        &self,
        mut change: Transition,
        effects: &mut Effects,
    ) -> rusqlite::Result<()> {
        let claim = (change.key.hook, change.sink.clone());
        let Some(claimed) = self.lanes.claimed.get(&claim) else {
            // An earlier call settled it.
            return Ok(());
        };
        effects.settled.push(claim);
        change.tries = self.shared.clock.to_stored(change.tries);
        self.apply(change, claimed, effects)
    }

    fn apply(
        &self,
        change: Transition,
        claimed: &Claimed,
        effects: &mut Effects,
    ) -> rusqlite::Result<()> {
        let (hook, sink, state) = (change.key.hook, &change.sink, change.state);
        let now = self.now();
        let due = match state {
            Pending if change.backoff.is_zero() => claimed.due,
            _ => now + change.backoff.as_millis() as i64,
        };
        // Before the delivery leaves the key queue, which has the position of a blocked one.
        let moved_due = change
            .is_move()
            .then(|| self.due_after_move(&change, claimed))
            .transpose()?;
        match state {
            Pending => effects.wakes(sink, &change.tenant, Place { due, hook }),
            _ => self.leave_key_queue(hook, sink, 0, effects)?,
        }
        if change.is_release() {
            return Ok(());
        }
        if let Some(due) = moved_due
            && self.reroute(&change, claimed, due, effects)?
        {
            return Ok(());
        }

        self.save(&change, due)?;
        if let Some(failure) = &change.failure {
            self.record_failure(&change, failure, now)?;
        }

        if let Some(replay) = change.replay.as_deref().filter(|_| state != Pending) {
            let sql =
                "UPDATE replays SET delivered = delivered + ?2, dead = dead + ?3 WHERE id = ?1";
            execute(
                &self.db,
                sql,
                params![replay, state == Delivered, state == Dead],
            )?;
        }
        if state == Delivered {
            let tenant = TenantKey::of_lane(&change.tenant).name();
            self.shared.recorder.delivery(sink, tenant, now);
            self.retention.released(&self.db, hook)?;
        }

        let is_scheduled = state == Pending && change.tries.attempts > 0;
        let tally = effects.sink(sink);
        tally.counts += Counts {
            pending: -i64::from(state != Pending),
            scheduled: i64::from(is_scheduled) - i64::from(claimed.had_failed),
            dead: i64::from(state == Dead),
        };
        tally.events.delivered += i64::from(state == Delivered);
        tally.events.dead += i64::from(state == Dead);
        tally.events.failed += i64::from(change.failure.is_some());
        tally.last_failure = change.failure.or(tally.last_failure.take());
        Ok(())
    }

    /// Replaces a moved delivery with deliveries to its new sinks. Returns false if it stays.
    fn reroute(
        &self,
        change: &Transition,
        claimed: &Claimed,
        due: i64,
        effects: &mut Effects,
    ) -> rusqlite::Result<bool> {
        let (hook, replay) = (change.key.hook, change.replay.as_deref());
        let place = Place { due, hook };

        let (mut is_any_added, mut queued) = (false, 0);
        for target in &change.moved_to {
            let one = std::slice::from_ref(target);
            if self.add_deliveries(one, &change.tenant, place, replay, effects)? {
                is_any_added = true;
                queued += 1;
            } else if change.is_replaced {
                queued += self.merge(target, place, replay, effects)? as i64;
            } else {
                continue;
            }

            // Otherwise discarding the successor would hide the hook from replays of delivered ones.
            let inherit = "UPDATE deliveries SET delivered_at = old.delivered_at
                           FROM (SELECT delivered_at FROM deliveries WHERE hook = ?1 AND sink = ?2 AND delivered_at IS NOT NULL) old
                           WHERE hook = ?1 AND sink = ?3 AND +state = ?4 AND deliveries.delivered_at IS NULL";
            execute(
                &self.db,
                inherit,
                params![hook, change.sink, target.sink, Pending as i64],
            )?;
        }

        if !is_any_added {
            if !change.is_replaced {
                return Ok(false);
            }
            self.retention.released(&self.db, hook)?;
        }

        if let Some(replay) = replay.filter(|_| queued != 1 && !change.moved_to.is_empty()) {
            // It has split or merged, and each delivery of the replay will count as delivered or dead.
            let sql = format!(
                "UPDATE replays SET moved = moved + ?2, total = total + max(?2, 0) WHERE id = ?1 AND {COUNTS_DELIVERIES}"
            );
            execute(&self.db, &sql, params![replay, queued - 1])?;
        }

        if let Some(successors) = change.successors() {
            let sql = "INSERT OR IGNORE INTO reroutes(hook, sink, at, successors, delivered_at)
                       SELECT hook, sink, ?3, ?4, delivered_at FROM deliveries WHERE hook = ?1 AND sink = ?2";
            execute(
                &self.db,
                sql,
                params![hook, change.sink, self.now(), successors],
            )?;
        }

        let sql = "DELETE FROM deliveries WHERE hook = ?1 AND sink = ?2";
        execute(&self.db, sql, params![change.key.hook, change.sink])?;
        let counts = &mut effects.sink(&change.sink).counts;
        counts.pending -= 1;
        counts.scheduled -= i64::from(claimed.had_failed);
        Ok(true)
    }

    /// A moved delivery's backoff ends, and it regains its position.
    fn due_after_move(&self, change: &Transition, claimed: &Claimed) -> rusqlite::Result<i64> {
        // A replayed one would look late, and pass live ones. If it has failed, the time at which it
        // was requeued is lost.
        if change.replay.is_some() && !claimed.had_failed {
            if claimed.due != BLOCKED {
                return Ok(claimed.due);
            }
            let mut select = self
                .db
                .prepare_cached("SELECT due FROM key_queue WHERE hook = ?1 AND sink = ?2")?;
            let due = select.query_row(params![change.key.hook, change.sink], |row| row.get("due"));
            if let Some(due) = due.optional()? {
                return Ok(due);
            }
        }

        let mut select = self
            .db
            .prepare_cached("SELECT kept_at FROM hooks WHERE seq = ?1")?;
        let kept_at = select.query_row([change.key.hook], |row| row.get("kept_at"));
        Ok(kept_at.optional()?.unwrap_or(claimed.due))
    }

    /// Merges a moved delivery with the one that its hook has at the target. Returns 1 if that was
    /// requeued.
    fn merge(
        &self,
        target: &Target,
        place: Place,
        replay: Option<&str>,
        effects: &mut Effects,
    ) -> rusqlite::Result<usize> {
        // One that an operator directed there becomes the hook's own.
        let adopt =
            "UPDATE deliveries SET origin = ?3 WHERE hook = ?1 AND sink = ?2 AND origin = ?4";
        let row = params![
            place.hook,
            target.sink,
            target.origin as i64,
            Origin::Directed as i64
        ];
        // An earlier delivery is no substitute for a replay or resend if an operator directed either.
        let is_directed = execute(&self.db, adopt, row)? > 0 || target.origin == Origin::Directed;
        let states: &[_] = match is_directed && replay.is_some() {
            true => &[Delivered, Dead, Discarded],
            false => &[Dead, Discarded],
        };
        self.revive(target, states, place, replay, effects)
    }

    fn save(&self, change: &Transition, due: i64) -> rusqlite::Result<()> {
        let sql = "UPDATE deliveries
                   SET state = ?3, due = ?4, attempts = ?5, first_at = ?6, maybe_stored = ?7,
                       class = ?8, code = ?9, took = ?10, receipt = ?11, grace_at = ?12
                   WHERE hook = ?1 AND sink = ?2";
        let failure = change.failure.as_ref();
        let row = params![
            change.key.hook,
            change.sink,
            change.state as i64,
            due,
            change.tries.attempts,
            change.tries.first_at.map(|at| at as i64),
            change.tries.maybe_stored,
            failure.map(|failure| failure.class.as_str()),
            failure.map(|failure| &failure.code),
            change.took.as_millis() as i64,
            change.receipt,
            change.tries.grace_at.map(|at| at as i64),
        ];
        execute(&self.db, sql, row).map(drop)
    }

    fn record_failure(
        &self,
        change: &Transition,
        failure: &Failure,
        now: i64,
    ) -> rusqlite::Result<()> {
        let insert =
            "INSERT OR REPLACE INTO failures VALUES(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)";
        let row = params![
            change.key.hook,
            change.sink,
            now,
            change.tries.attempts,
            change.took.as_millis() as i64,
            failure.class.as_str(),
            failure.outcome.as_str(),
            failure.code,
            failure.reason,
            failure.status,
            failure.response.as_ref().map(|response| &response.0),
        ];
        execute(&self.db, insert, row)?;

        let trim = "DELETE FROM failures
                    WHERE hook = ?1 AND sink = ?2 AND (at, attempt) <= (
                        SELECT at, attempt FROM failures WHERE hook = ?1 AND sink = ?2
                        ORDER BY at DESC, attempt DESC LIMIT 1 OFFSET ?3)";
        let row = params![change.key.hook, change.sink, MAX_FAILURES];
        execute(&self.db, trim, row).map(drop)
    }

    /// Applies a portable update. Returns how many deliveries changed.
    pub(super) fn update(
        &self,
        mut update: Update,
        effects: &mut Effects,
    ) -> rusqlite::Result<usize> {
        let sql = update.statement.sql.to_mut();
        if let Some(sink) = &update.skip_claimed {
            let claimed = self.lanes.claimed.keys().filter(|(_, to)| to == sink);
            let claimed = list(claimed.map(|(hook, _)| *hook));
            let _ = write!(sql, " AND (hook IN ({claimed})) IS NOT TRUE");
        }
        *sql += " RETURNING hook, sink, tenant, due, attempts";

        let updated = query(&self.db, &update.statement, |row| {
            Ok(Updated {
                hook: row.get("hook")?,
                sink: row.get("sink")?,
                tenant: row.get("tenant")?,
                due: row.get("due")?,
                attempts: row.get("attempts")?,
            })
        })?;

        let (from, to) = (update.from, update.to);
        let mut moves =
            HashMap::<_, _>::from_iter(update.moves.drain(..).map(|it| (it.key.hook, it)));
        for row in &updated {
            let tally = effects.sink(&row.sink);
            tally.counts.pending += i64::from(to == Pending) - i64::from(from == Pending);
            tally.counts.dead += i64::from(to == Dead) - i64::from(from == Dead);
            tally.events.dead += i64::from(to == Dead);
            if from == Pending && to != Pending {
                tally.counts.scheduled -= i64::from(row.attempts > 0);
                let lane = Lane::new(&row.sink, &row.tenant);
                effects.shortened.insert(lane);
                self.leave_key_queue(row.hook, &row.sink, 0, effects)?;
            }

            if let Some(change) = moves.remove(&row.hook) {
                let requeued = Claimed {
                    tenant: Arc::clone(&row.tenant),
                    due: row.due,
                    had_failed: false,
                };
                self.apply(change, &requeued, effects)?;
                continue;
            }

            if update.is_requeue() {
                let mark = "INSERT OR IGNORE INTO requeued VALUES(?1, ?2, ?3)";
                execute(&self.db, mark, params![row.hook, row.sink, row.due])?;
                effects.has_requeued = true;
            }

            match to {
                Pending if row.due != BLOCKED => {
                    effects.wakes(
                        &row.sink,
                        &row.tenant,
                        Place {
                            due: row.due,
                            hook: row.hook,
                        },
                    );
                }
                Delivered | Discarded => self.retention.released(&self.db, row.hook)?,
                Pending | Dead => {}
            }
        }

        for statement in update.then.iter().chain(&update.progress(updated.len())) {
            run(&self.db, statement)?;
        }
        Ok(updated.len())
    }
}
