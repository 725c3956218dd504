//! Hooks and deliveries: statements that take and return many at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{Claim, DueDelivery, End, Ended, OutboxError, Tries};
use dispatch_api::message::EnvelopeId;
use dispatch_api::{Envelope, SinkError};
use metrics::histogram;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use super::{Known, PAUSE, Postgres};
use crate::store::backend::Backend as _;
use crate::store::figures::{Failure, Tally};
use crate::store::lanes::{Claimed, LONGEST_TURN, LaneKey, Place, optional};
use crate::store::model::DeliveryState::{Dead, Delivered, Discarded, Pending};
use crate::store::sql::{Database as _, Statement, Update, Value, values};
use crate::store::{Kept, Key, NewHook, StoreError, reason, request};

/// So many lanes have a turn in one claim.
const MOST_LANES: usize = 256;
/// So old a hook may be when its transaction is committed, and still come in its order.
const LATE_MS: i64 = 2_000;
/// Hooks wait so long for a database that restarts.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct New<'a> {
    id: String,
    source: &'a str,
    tenant: Option<&'a str>,
    request: String,
    sinks: &'a [Arc<str>],
    key: Option<String>,
    ttl_ms: Option<i64>,
}

/// What is asked for of a lane: so many deliveries, from this place on.
#[derive(Serialize)]
struct Turn {
    sink: Arc<str>,
    tenant: Arc<str>,
    due: i64,
    hook: i64,
    most: usize,
}

impl Turn {
    fn lane(&self) -> LaneKey {
        (Arc::clone(&self.sink), Arc::clone(&self.tenant))
    }
}

#[derive(Serialize)]
struct Settled<'a> {
    hook: i64,
    node: i64,
    sink: &'a str,
    state: i64,
    pause: i64,
    was_tried: bool,
    attempts: u32,
    first_at: Option<u64>,
    maybe_stored: bool,
    class: Option<&'static str>,
    outcome: Option<&'static str>,
    code: Option<String>,
    reason: Option<String>,
    took: i64,
    receipt: Option<String>,
    moved: &'a [Arc<str>],
}

impl<'a> Settled<'a> {
    fn new(key: Key, sink: &'a str, tries: Tries, end: &'a End, took: Duration) -> Self {
        let (state, pause, error) = match end {
            End::Delivered(_) => (Delivered, Duration::ZERO, None),
            End::Retry(pause, error) => (Pending, *pause, Some(error)),
            End::NotTried => (Pending, Duration::ZERO, None),
            End::Dead(error) | End::Moved(_, error) => (Dead, Duration::ZERO, Some(error)),
        };
        Self {
            hook: key.hook,
            node: key.node,
            sink,
            state: state as i64,
            pause: pause.as_millis() as i64,
            was_tried: !matches!(end, End::NotTried),
            attempts: tries.attempts,
            first_at: tries.first_at,
            maybe_stored: tries.maybe_stored,
            class: error.map(|error| error.class().as_str()),
            outcome: error.map(|error| error.outcome().as_str()),
            code: error.map(|error| error.code().replace('\0', "")),
            reason: error.map(reason),
            took: took.as_millis() as i64,
            receipt: match end {
                // The server takes no such character.
                End::Delivered(receipt) => {
                    let id = receipt.provider_id.as_deref();
                    id.map(|id| id.replace('\0', ""))
                }
                _ => None,
            },
            moved: match end {
                End::Moved(sinks, _) => sinks,
                _ => &[],
            },
        }
    }
}

pub(super) fn json(of: &impl Serialize) -> String {
    serde_json::to_string(of).expect("text and numbers are JSON")
}

impl Postgres {
    /// Keeps hooks in one transaction, but for those that repeat others. Returns whether each is kept.
    /// Waits a moment for a database that cannot be reached, and so long, as the server writes it, for
    /// a transaction that has the same event.
    pub(super) async fn keep_all(
        &self,
        hooks: &[NewHook],
        lock_timeout: &str,
    ) -> Result<Vec<bool>, StoreError> {
        let new = hooks.iter().map(|hook| {
            let envelope = &hook.envelope;
            let key = hook.dedupe_key();
            New {
                id: hex::encode(envelope.id().as_bytes()),
                source: envelope.source_id(),
                tenant: envelope.tenant_id(),
                request: request::encode(envelope),
                sinks: &hook.sinks,
                key: key.map(|key| hex::encode(Sha256::digest(key))),
                ttl_ms: hook.repeats_for.map(|ttl| ttl.as_millis() as i64),
            }
        });
        let new = json(&new.collect::<Vec<_>>());
        let bodies = hooks.iter().map(|hook| &**hook.envelope.body());
        let bodies: Vec<&[u8]> = bodies.collect();
        let begin = Instant::now();
        let rows = loop {
            match self
                .query(include_str!("keep.sql"), &[&new, &bodies, &lock_timeout])
                .await
            {
                Err(_) if begin.elapsed() < PATIENCE && self.fault().is_some() => {
                    sleep(PAUSE).await;
                }
                rows => break rows?,
            }
        };
        histogram!("ankusa_wal_commit_duration_seconds").record(begin.elapsed());
        let mut kept = vec![false; hooks.len()];
        for row in &rows {
            let (place, seq, at): (i64, i64, i64) = (row.get(0), row.get(1), row.get(2));
            let hook = &hooks[place as usize - 1];
            let tenant = hook.envelope.tenant_id().unwrap_or_default();
            for sink in &hook.sinks {
                self.known().lanes.wake(sink, tenant, (at, seq));
            }
            kept[place as usize - 1] = true;
        }
        self.0.due.notify_one();
        if begin.elapsed().as_millis() as i64 > LATE_MS / 2 {
            // Others may have looked behind them: what their senders send next has to come later.
            let late = "UPDATE deliveries SET due = now_ms() WHERE hook = ANY($1) AND state = 0 AND node IS NULL";
            let hooks: Vec<i64> = rows.iter().map(|row| row.get(1)).collect();
            // They are kept, whatever becomes of this.
            let _ = self.query(late, &[&hooks]).await;
        }
        Ok(kept)
    }

    /// The hook that this one repeats. Deliveries of it that were given up begin anew.
    pub(super) async fn repeat(&self, hook: &Envelope) -> Result<Kept, StoreError> {
        let first = "SELECT hook FROM repeats WHERE tenant = $1 AND source = $2 AND key = $3";
        let key = Sha256::digest(hook.dedupe_key().unwrap_or_default()).to_vec();
        let tenant = hook.tenant_id().unwrap_or("default").to_owned();
        let event = values![tenant, hook.source_id().to_owned(), key];
        let original = "hook = (SELECT seq FROM hooks WHERE id = \
                        (SELECT hook FROM repeats WHERE tenant = $3 AND source = $4 AND key = $5))";
        for state in [Dead, Discarded] {
            let values = [values![self.now(), Value::Null], event.clone()].concat();
            self.update(Update::requeue(state, original, values))
                .await?;
        }
        let first = self.read(Statement::new(first, event)).await?;
        // It has just expired or was deleted: whoever sends it tries again.
        let id = first.first().ok_or(StoreError::Overload)?.get("hook")?;
        Ok(Kept::Repeat(id))
    }

    pub(in crate::store) async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        if self.known().is_unsure {
            self.give_back().await?;
        }
        let (node, turns) = self.turns(claim);
        let turns = self.own(node, claim, turns).await?;
        if turns.is_empty() {
            return Ok(());
        }
        self.known().is_unsure = true;
        let (sql, lanes) = (include_str!("claim.sql"), json(&turns));
        let rows = self.query(sql, &[&lanes, &node]).await?;
        if !self.known().has_lease(node) {
            // Others have these by now, or soon.
            return Ok(());
        }
        let mut claimed = HashMap::<_, Vec<_>>::new();
        for row in rows {
            let place: Place = (row.get(3), row.get(1));
            let lane = claimed.entry(row.get::<_, i64>(0)).or_default();
            lane.push((place, row));
        }
        let (mut damaged, mut exhausted) = (Vec::new(), Vec::new());
        for (number, mut turn) in (1..).zip(turns) {
            let lane = turn.lane();
            let mut rows = claimed.remove(&number).unwrap_or_default();
            rows.sort_unstable_by_key(|(place, _)| *place);
            if let Some(((due, hook), _)) = rows.last() {
                (turn.due, turn.hook) = (*due, hook + 1);
            }
            let is_more = rows.len() == turn.most;
            let next = is_more.then_some((turn.due, turn.hook));
            self.served(&lane, rows.len(), next);
            if !is_more {
                exhausted.push(turn);
            }
            for (_, row) in rows {
                let mut tries = Tries::default();
                tries.attempts = row.get::<_, i32>(4) as u32;
                tries.first_at = row.get::<_, Option<i64>>(5).map(|at| at as u64);
                tries.maybe_stored = row.get::<_, i16>(6) != 0;
                let hook = row.get(1);
                let id = row.get::<_, Option<&[u8]>>(8).unwrap_or_default();
                let envelope = match id.try_into().map(EnvelopeId::from_bytes) {
                    Ok(id) => {
                        request::decode(id, row.get(9), row.get(10), row.get(11), row.get(12))
                    }
                    Err(_) => Err("its hook is gone"),
                };
                match envelope {
                    Ok(envelope) => {
                        let sink = Arc::clone(&lane.0);
                        let was = Claimed {
                            due: row.get(3),
                            had_failed: tries.attempts > 0,
                        };
                        let claimed = (hook, Arc::clone(&sink));
                        self.known().lanes.claimed.insert(claimed, was);
                        let due = DueDelivery::new(Key { hook, node }, envelope, sink);
                        claim.push(due.with_tries(tries).with_replay_id(row.get(7)));
                    }
                    Err(what) => {
                        tracing::error!(row = hook, sink = %lane.0, "damaged hook dead-lettered: {what}");
                        let dead = End::Dead(SinkError::permanent("Damaged", what));
                        damaged.push((Key { hook, node }, lane.clone(), tries, dead));
                    }
                }
            }
        }
        self.known().is_unsure = !damaged.is_empty();
        // When the next delivery of these lanes is due.
        let (sql, exhausted) = (include_str!("next.sql"), json(&exhausted));
        self.wake(&self.query(sql, &[&exhausted]).await?);
        let dead = damaged.iter().map(|(key, (sink, _), tries, end)| {
            Settled::new(*key, sink, *tries, end, Duration::ZERO)
        });
        let lanes = damaged.iter().map(|(_, lane, ..)| lane.clone());
        // Also releases lanes that had nothing due.
        self.write_down(dead.collect(), lanes.collect()).await?;
        self.known().is_unsure = false;
        Ok(())
    }

    /// Gives back what the database says this node has claimed, and it does not know of: the answer
    /// to a claim got lost.
    async fn give_back(&self) -> Result<(), StoreError> {
        let (node, claimed) = {
            let known = self.known();
            let claimed = known.lanes.claimed.keys();
            (known.node, json(&claimed.collect::<Vec<_>>()))
        };
        // Waits for a claim that still runs: the statement behind it sees what that took.
        let wait = Statement::new(
            "SELECT id FROM nodes WHERE id = $1 FOR UPDATE",
            values![node],
        );
        let give_back = "UPDATE deliveries SET node = NULL WHERE state = 0 AND node = $1 AND NOT EXISTS( \
                         SELECT 1 FROM json_array_elements($2::text::json) k WHERE (k ->> 0)::bigint = hook AND k ->> 1 = sink) \
                         RETURNING sink, tenant, due, hook";
        let give_back = Statement::new(give_back, values![node, claimed]);
        self.wake(&self.transact(vec![wait, give_back]).await?[1]);
        let mut known = self.known();
        // Those lanes are asked for again.
        known.owned.retain(|_, claimed| *claimed > 0);
        known.is_unsure = false;
        Ok(())
    }

    /// The lanes that have a turn now.
    fn turns(&self, claim: &Claim<Key>) -> (i64, Vec<Turn>) {
        let mut known = self.known();
        if !known.has_lease(known.node) {
            known.next_due = None;
            return (known.node, Vec::new());
        }
        let now = known.clock.now();
        let left = |sink: &str, tenant: &str| claim.left(sink, optional(tenant));
        let (mut due, next) = known.lanes.due(now, |sink| claim.left_at(sink), left);
        let pause = |due: i64| Duration::from_millis((due - now).max(0) as u64);
        known.next_due = next.map(|due| Instant::now() + pause(due));
        if due.len() > MOST_LANES {
            due.truncate(MOST_LANES);
            self.0.due.notify_one();
        }
        let mut lanes: HashMap<Arc<str>, usize> = HashMap::new();
        for ((sink, _), _) in &due {
            *lanes.entry(Arc::clone(sink)).or_default() += 1;
        }
        let turns = due.into_iter().map(|((sink, tenant), first)| {
            let share = claim.left_at(&sink) / lanes[&sink];
            let most = share.clamp(1, LONGEST_TURN).min(left(&sink, &tenant));
            let most = known.lanes.turn(&sink, most);
            let mut turn = Turn {
                sink,
                tenant,
                due: first.0,
                hook: first.1,
                most,
            };
            if claim.is_ordered(&turn.sink) {
                // Others keep earlier ones, too.
                (turn.due, turn.hook) = (first.0.min(known.polled_at - LATE_MS), 0);
            }
            turn
        });
        let turns = turns.collect();
        (known.node, turns)
    }

    /// Those of these lanes that are this node's: at a sink that keeps an order, all others have to
    /// wait until what one claimed has ended.
    async fn own(
        &self,
        node: i64,
        claim: &Claim<Key>,
        mut turns: Vec<Turn>,
    ) -> Result<Vec<Turn>, StoreError> {
        let is_free = |known: &Known, turn: &Turn| {
            !claim.is_ordered(&turn.sink) || known.owned.contains_key(&turn.lane())
        };
        let wanted = {
            let known = self.known();
            let wanted = turns.iter().filter(|turn| !is_free(&known, turn));
            wanted.collect::<Vec<_>>()
        };
        if wanted.is_empty() {
            return Ok(turns);
        }
        let wanted = json(&wanted);
        let rows = self
            .query(include_str!("own.sql"), &[&wanted, &node])
            .await?;
        let mut known = self.known();
        if known.node != node {
            // Its lease ended meanwhile, and these are no more its own.
            return Ok(Vec::new());
        }
        for row in rows {
            let (sink, tenant): (&str, &str) = (row.get(0), row.get(1));
            known.owned.insert((sink.into(), tenant.into()), 0);
            let is_it = |turn: &&mut Turn| *turn.sink == *sink && *turn.tenant == *tenant;
            if let Some(turn) = turns
                .iter_mut()
                .find(is_it)
                .filter(|_| !row.get::<_, bool>(2))
            {
                // Whoever had it may have given some back.
                turn.due = 0;
            }
        }
        turns.retain(|turn| {
            let is_free = is_free(&known, turn);
            if !is_free {
                // The next poll finds it again.
                known.lanes.served(&turn.lane(), 0, None);
            }
            is_free
        });
        Ok(turns)
    }

    fn served(&self, lane: &LaneKey, count: usize, next: Option<Place>) {
        let mut known = self.known();
        known.lanes.served(lane, count, next);
        if let Some(claimed) = known.owned.get_mut(lane) {
            *claimed += count;
        }
        if next.is_some() {
            self.0.due.notify_one();
        }
    }

    pub(in crate::store) async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        let lanes = ended.iter().map(|Ended { delivery, .. }| {
            let tenant = delivery.envelope.tenant_id().unwrap_or_default();
            (Arc::clone(&delivery.sink), Arc::from(tenant))
        });
        let lanes = lanes.collect();
        let settled = ended.iter().map(|ended| {
            let Ended { delivery, end, .. } = ended;
            Settled::new(
                delivery.key,
                &delivery.sink,
                delivery.tries,
                end,
                ended.took,
            )
        });
        self.write_down(settled.collect(), lanes).await?;
        let mut known = self.known();
        let now = known.clock.now();
        for Ended { delivery, end, .. } in ended {
            let (delivered, failed) = match end {
                End::Delivered(_) => (1, None),
                End::Retry(_, error) | End::Dead(error) => (0, Some(error)),
                End::NotTried | End::Moved(..) => continue,
            };
            // What the database counts replaces this soon.
            let tally = Tally {
                delivered,
                failed: failed.map(|error| Failure::new(delivery.envelope.id(), error)),
                ..Tally::default()
            };
            known.lanes.count(&delivery.sink, tally, now);
        }
        Ok(())
    }

    /// Settles deliveries of these lanes, and gives up the lanes where none is left.
    async fn write_down(
        &self,
        ended: Vec<Settled<'_>>,
        lanes: Vec<LaneKey>,
    ) -> Result<(), OutboxError> {
        let moved: Vec<_> = ended
            .iter()
            .filter(|ended| !ended.moved.is_empty())
            .collect();
        if !moved.is_empty() {
            let rows = self
                .query(include_str!("move.sql"), &[&json(&moved)])
                .await?;
            self.wake(&rows);
        }
        let (node, is_unsure, mut owned) = {
            let known = self.known();
            (known.node, known.is_unsure, known.owned.clone())
        };
        for lane in &lanes {
            if let Some(claimed) = owned.get_mut(lane) {
                *claimed -= 1;
            }
        }
        // Where more may be claimed than is known, nobody else may have the lane.
        let (released, owned): (HashMap<_, _>, _) = owned
            .into_iter()
            .partition(|(_, claimed)| *claimed == 0 && !is_unsure);
        if ended.is_empty() && released.is_empty() {
            return Ok(());
        }
        let (ended_json, released) = (json(&ended), json(&released.keys().collect::<Vec<_>>()));
        let sql = include_str!("settle.sql");
        let rows = self.query(sql, &[&ended_json, &released, &node]).await?;
        let mut known = self.known();
        if known.node == node {
            known.owned = owned;
            for (lane, ended) in lanes.into_iter().zip(&ended) {
                known.lanes.claimed.remove(&(ended.hook, lane.0));
            }
        }
        drop(known);
        self.wake(&rows);
        Ok(())
    }

    /// What waits at these places is delivered when it is due.
    pub(super) fn wake(&self, rows: &[tokio_postgres::Row]) {
        let mut known = self.known();
        for row in rows {
            let sink = Arc::from(row.get::<_, &str>(0));
            known
                .lanes
                .wake(&sink, row.get(1), (row.get(2), row.get(3)));
        }
        if !rows.is_empty() {
            self.0.due.notify_one();
        }
    }
}
