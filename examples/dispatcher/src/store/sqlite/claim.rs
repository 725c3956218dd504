//! Claims due deliveries for the dispatcher, and reads their hooks.
//!
//! Claims are recorded only in memory, in `Lanes::claimed`. A claimed row stays pending until it is
//! settled, so the code that reads a lane must skip it.
//!
//! - A *lane* is the deliveries of one sink and tenant, sorted by due time and then by hook.
//! - A lane's *cursor* is a position (`Place`) before which it has no delivery to claim.
//! - A *turn* is the number of deliveries that a lane may supply before the next lane is served.
//! - A *key queue* lists the deliveries of an ordering key that has strict order or a failure. Those
//!   behind its head are *parked* with the due time `BLOCKED`.
//! - The `Gate` collects the claimed deliveries, and reports how many more the dispatcher accepts.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{DueDelivery, Tries};
use dispatch_api::message::EnvelopeId;
use rusqlite::{Connection, ErrorCode, Row, params};

use super::key_queue::Role;
use super::search::Read;
use super::writer::Writer;
use crate::database::body;
use crate::model::DeliveryState::Pending;
use crate::model::{BLOCKED, Delivery, Lane, Origin, Place, SinkId, Target, corrupt, request};
use crate::routing::Gate;
use crate::store::Key;
use crate::store::lanes::{Claimed, LONGEST_TURN};

/// Limits the work of a claim, because ingest waits meanwhile. `claim_lanes` stops after the pass
/// that reaches this many deliveries, and `assign_keys` divides this many among its lanes.
const MAX_PER_CLAIM: usize = 1_024;
/// The most body bytes that one claim reads to compute ordering keys.
const MAX_KEYED_BYTES: usize = 8 << 20;

/// The deliveries of a lane that are not blocked, from a position on.
static LANE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT due, hook, attempts, first_at, maybe_stored, replay, origin, grace_at FROM deliveries INDEXED BY due
         WHERE state = {Pending} AND sink = ?1 AND tenant = ?2 AND (due, hook) >= (?3, ?4) AND due < {BLOCKED}
         ORDER BY due, hook"
    )
});

/// A pending delivery.
struct PendingRow {
    due: i64,
    hook: i64,
    tries: Tries,
    replay: Option<String>,
    origin: Origin,
}

impl PendingRow {
    fn decode(row: &Row<'_>) -> rusqlite::Result<Self> {
        let (due, hook, attempts, first_at, maybe_stored, replay, origin, grace_at) =
            row.try_into()?;
        let mut tries = Tries::default();
        tries.attempts = attempts;
        tries.first_at = Option::map(first_at, i64::cast_unsigned);
        tries.maybe_stored = maybe_stored;
        tries.grace_at = Option::map(grace_at, i64::cast_unsigned);
        Ok(Self {
            due,
            hook,
            tries,
            replay,
            origin: Origin::from_number(origin),
        })
    }

    fn place(&self) -> Place {
        Place {
            due: self.due,
            hook: self.hook,
        }
    }

    fn key(&self) -> Key {
        Key::new(self.hook, 0)
    }

    fn claimed(&self, tenant: &Arc<str>) -> Claimed {
        Claimed {
            tenant: Arc::clone(tenant),
            due: self.due,
            had_failed: self.tries.attempts > 0,
        }
    }

    fn into_delivery(self, envelope: Envelope, sink: SinkId) -> Delivery {
        let origin = self.origin;
        let delivery = Delivery::of(self.key(), envelope, Target { sink, origin });
        Delivery {
            tries: self.tries,
            replay: self.replay,
            ..delivery
        }
    }
}

/// The progress of one claim.
struct Round {
    now: i64,
    claimed: usize,
    /// The earliest future due time at which a lane stopped.
    next_due: Option<i64>,
    /// The lanes that stopped at a delivery which must first enter its key queue, or be parked.
    unkeyed: Vec<(Lane, Place)>,
    /// The last error of a lane. Other lanes are still served.
    error: Option<rusqlite::Error>,
}

impl Writer {
    /// Hands out what is due: tenants round-robin, and each tenant's deliveries in order.
    pub(super) fn claim(&mut self, claim: &mut Gate) -> rusqlite::Result<()> {
        self.lanes.report_recalls(claim);
        let mut round = Round {
            now: self.now(),
            claimed: 0,
            next_due: None,
            unkeyed: Vec::new(),
            error: None,
        };

        self.claim_lanes(claim, &mut round);
        if !round.unkeyed.is_empty() {
            self.transact(|writer, _| writer.assign_keys(claim, &round))?;
            self.claim_lanes(claim, &mut round);
        }

        if round.claimed >= MAX_PER_CLAIM || !round.unkeyed.is_empty() {
            self.shared.due.notify_one();
        }
        round.error.map_or(Ok(()), Err)
    }

    /// Gives each due lane a turn, and repeats until a pass claims nothing or reaches
    /// `MAX_PER_CLAIM`. Then records when the next delivery is due.
    fn claim_lanes(&mut self, claim: &mut Gate, round: &mut Round) {
        loop {
            let before = round.claimed;
            round.unkeyed.clear();
            let left = |sink: &SinkId, tenant: &str| claim.left(sink, tenant);
            let (due, next) = self.lanes.due(round.now, |sink| claim.left_at(sink), left);
            for (remaining, (lane, first)) in (1..=due.len()).rev().zip(due) {
                let left = claim.left(&lane.sink, &lane.tenant);
                if left == 0 {
                    continue;
                }

                // Share the capacity with the remaining lanes. A paused sink gets only its probes.
                let turn = (left / remaining).clamp(1, LONGEST_TURN);
                let turn = self.lanes.turn(&lane.sink, turn);
                if let Err(error) = self.claim_lane(claim, &lane, first, turn, round) {
                    round.error = Some(error);
                }
            }

            if round.claimed == before || round.claimed >= MAX_PER_CLAIM {
                let next = next.into_iter().chain(round.next_due).min();
                return self.shared.set_next_due(next.map(|due| due - round.now));
            }
        }
    }

    /// Claims up to `turn` deliveries from a lane whose cursor is `first`, and updates the cursor.
    /// Dead-letters the deliveries whose hooks are corrupt.
    fn claim_lane(
        &mut self,
        claim: &mut Gate,
        lane: &Lane,
        first: Place,
        turn: usize,
        round: &mut Round,
    ) -> rusqlite::Result<()> {
        let Lane { sink, tenant } = lane;
        let is_strict = claim.is_strict(sink, tenant);
        let has_keys = is_strict || self.has_key_queues(lane)?;
        let skipped = claim.skipped_sources(sink, tenant);
        let (mut claimed, mut next, mut unreadable) = (0, None, Vec::new());

        let Read { start, turn } =
            self.choose_read(claim, lane, Read { start: first, turn }, round.now)?;

        let mut statement = self.db.prepare_cached(&LANE)?;
        let from = params![sink, tenant, start.due, start.hook];
        for row in statement.query_map(from, PendingRow::decode)? {
            let mut row = row?;
            let key = (row.hook, sink.clone());
            if self.lanes.claimed.contains_key(&key) || is_of_source(&self.db, row.hook, &skipped)?
            {
                continue;
            }

            // If the loop stops at this row, the row becomes the lane's cursor.
            next = Some(row.place());
            if row.due > round.now {
                round.next_due = Some(round.next_due.map_or(row.due, |due| due.min(row.due)));
                break;
            }
            if claimed == turn || claim.left(sink, tenant) == 0 {
                break;
            }
            let is_head = has_keys && self.key_role(row.hook, sink)? == Some(Role::Head);
            if is_strict && !is_head {
                round.unkeyed.push((lane.clone(), row.place()));
                break;
            }

            // `fresh` caches the hooks that were stored last.
            let envelope = match self.fresh.take(row.hook) {
                Some(envelope) => Ok(envelope),
                None => read_hook(&self.db, row.hook)?,
            };
            if has_keys
                && !is_head
                && let Ok(hook) = &envelope
                && self.blocked_key(claim, lane, row.hook, hook)?.is_some()
            {
                round.unkeyed.push((lane.clone(), row.place()));
                break;
            }

            let has_followers =
                is_head && row.tries.attempts > 0 && self.has_followers(row.hook, sink)?;

            next = None;
            row.tries = self.shared.clock.to_steady(row.tries);
            match envelope {
                Ok(envelope) => {
                    self.lanes.claimed.insert(key, row.claimed(tenant));
                    let waited = Duration::from_millis(round.now.abs_diff(row.due));
                    let mut delivery = row.into_delivery(envelope, sink.clone());
                    delivery.key.waited = waited;
                    (delivery.key.is_head, delivery.key.has_followers) = (is_head, has_followers);
                    claim.push(delivery);
                    claimed += 1;
                }
                Err(cause) => unreadable.push((row, cause)),
            }
        }
        drop(statement);

        // After a jump past failing deliveries, those remain, so the cursor stays.
        let next = if start == first { next } else { Some(first) };
        self.lanes.served(lane, claimed, next);
        round.claimed += claimed;

        for (row, cause) in unreadable {
            if let Err(error) = self.dead_letter_corrupt(lane, row, cause) {
                round.error = Some(error);
            }
        }
        Ok(())
    }

    /// Returns the hook's ordering key, if an older hook is its head.
    fn blocked_key(
        &self,
        claim: &Gate,
        lane: &Lane,
        hook: i64,
        envelope: &Envelope,
    ) -> rusqlite::Result<Option<String>> {
        let Some(key) = claim.ordering_key(&lane.sink, envelope) else {
            return Ok(None);
        };
        let head = self.key_head(lane, &key)?;
        Ok(head.is_some_and(|head| head < hook).then_some(key))
    }

    /// Enters the next due deliveries of the stopped lanes in their key queues. Without strict
    /// order, it enters only those that must be parked.
    fn assign_keys(&self, claim: &Gate, round: &Round) -> rusqlite::Result<()> {
        let share = MAX_PER_CLAIM.div_ceil(round.unkeyed.len());
        for (lane, first) in &round.unkeyed {
            let Lane { sink, tenant } = lane;
            let mut statement = self.db.prepare_cached(&LANE)?;
            let from = params![sink, tenant, first.due, first.hook];
            let rows = statement.query_map(from, PendingRow::decode)?.take(share);

            let mut bytes = 0;
            for row in rows.collect::<rusqlite::Result<Vec<_>>>()? {
                if row.due > round.now || bytes > MAX_KEYED_BYTES / round.unkeyed.len() {
                    break;
                }
                let role = self.key_role(row.hook, sink)?;
                let is_claimed = self.lanes.claimed.contains_key(&(row.hook, sink.clone()));
                if is_claimed || role == Some(Role::Head) {
                    continue;
                }

                let envelope = read_hook(&self.db, row.hook)?.ok();
                bytes += envelope.as_ref().map_or(0, |hook| hook.body().len());
                match (claim.is_strict(sink, tenant), role) {
                    (true, Some(_)) => self.park(row.hook, sink)?,
                    (true, None) => {
                        // Corrupt hooks share the empty key, and are dead-lettered when they are claimed.
                        let key = envelope.and_then(|hook| claim.ordering_key(sink, &hook));
                        let key = key.unwrap_or_default();
                        self.join_key_queue(lane, row.place(), &key, row.replay.is_some())?;
                    }
                    (false, _) => {
                        if let Some(hook) = &envelope
                            && let Some(key) = self.blocked_key(claim, lane, row.hook, hook)?
                        {
                            self.enter_key_queue(lane, row.place(), &key, Role::Follower)?;
                            self.park(row.hook, sink)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// The position of the lane's first delivery that is not claimed.
    pub(super) fn first_of(&self, Lane { sink, tenant }: &Lane) -> rusqlite::Result<Option<Place>> {
        let mut statement = self.db.prepare_cached(&LANE)?;
        for row in statement.query_map(params![sink, tenant, 0, 0], PendingRow::decode)? {
            let row = row?;
            if !self.lanes.claimed.contains_key(&(row.hook, sink.clone())) {
                return Ok(Some(row.place()));
            }
        }
        Ok(None)
    }

    /// Claims a delivery and settles it as a dead letter. If that fails, releases the claim.
    fn dead_letter_corrupt(
        &mut self,
        lane: &Lane,
        row: PendingRow,
        cause: String,
    ) -> rusqlite::Result<()> {
        let (key, place) = ((row.hook, lane.sink.clone()), row.place());
        let id = "SELECT id FROM hooks WHERE seq = ?1";
        let id = self.db.query_row(id, [row.hook], |row| row.get("id"));
        let id = EnvelopeId::from_bytes(id.unwrap_or_default());
        self.lanes
            .claimed
            .insert(key.clone(), row.claimed(&lane.tenant));

        let dead = corrupt(row.key(), id, lane.clone(), row.tries, row.replay, cause);
        let settled = self.transact(|writer, effects| writer.settle(dead, effects));
        if settled.is_err() {
            self.lanes.claimed.remove(&key);
            self.lanes.wake(&lane.sink, &lane.tenant, place);
        }
        settled
    }
}

/// Up to 100 pending deliveries after this one, ordered by hook and sink.
pub(super) fn pending_after(
    db: &Connection,
    hook: i64,
    sink: &SinkId,
) -> rusqlite::Result<Vec<DueDelivery<Key>>> {
    let mut statement = db.prepare_cached(&format!(
        "SELECT due, hook, attempts, first_at, maybe_stored, NULL AS replay, origin, grace_at, sink FROM deliveries
         WHERE state = {Pending} AND (hook, sink) > (?1, ?2)
         ORDER BY hook, sink LIMIT 100"
    ))?;
    let rows = statement.query_map(params![hook, sink], |row| {
        let (pending, sink) = (PendingRow::decode(row)?, row.get::<_, Arc<str>>("sink")?);
        let envelope = read_hook(db, pending.hook)?.ok();
        Ok(envelope.map(|envelope| {
            DueDelivery::new(pending.key(), envelope, sink).with_tries(pending.tries)
        }))
    })?;
    rows.filter_map(Result::transpose).collect()
}

fn is_of_source(db: &Connection, hook: i64, sources: &[String]) -> rusqlite::Result<bool> {
    for source in sources {
        let mut select = db.prepare_cached("SELECT 1 FROM hooks WHERE seq = ?1 AND source = ?2")?;
        if select.exists(params![hook, source])? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads a hook. The inner error describes a corrupt or missing hook. The outer error is any other
/// failure of the database.
fn read_hook(db: &Connection, hook: i64) -> rusqlite::Result<Result<Envelope, String>> {
    let select = "SELECT id, source, tenant, request, body, body_size FROM hooks WHERE seq = ?1";
    let read = db.prepare_cached(select)?.query_row([hook], |row| {
        let id = EnvelopeId::from_bytes(row.get(0)?);
        let request = row.get_ref(3)?.as_str()?;
        let body = match body::decompress(row.get(4)?, row.get(5)?) {
            Ok(body) => body,
            Err(error) => return Ok(Err(error.to_string())),
        };
        Ok(request::decode(id, row.get(1)?, row.get(2)?, request, body).map_err(str::to_owned))
    });

    match read {
        Ok(decoded) => Ok(decoded),
        Err(error @ rusqlite::Error::SqliteFailure(..))
            if error.sqlite_error_code() != Some(ErrorCode::DatabaseCorrupt) =>
        {
            Err(error)
        }
        Err(error) => Ok(Err(error.to_string())),
    }
}
