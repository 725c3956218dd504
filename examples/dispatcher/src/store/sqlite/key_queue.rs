//! The queues of ordering keys. [`KeyEffect`] defines the terms.
//!
//! Under strict order, a delivery joins its key's queue when a claim first reaches it, so ingest
//! needs no key. Otherwise a key has a queue only from a failure until its backlog is released. A
//! parked delivery leaves its lane, so a blocked key costs other keys nothing.

use dispatch_api::__private::KeyEffect;
use rusqlite::{OptionalExtension as _, params};

use super::statements::execute;
use super::writer::{Effects, Writer};
use crate::model::DeliveryState::Pending;
use crate::model::{BLOCKED, Lane, Place, SinkId, Transition};

/// A delivery's place in the queue of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Head,
    Follower,
}

impl Writer {
    pub(super) fn key_role(&self, hook: i64, sink: &SinkId) -> rusqlite::Result<Option<Role>> {
        let sql = "SELECT is_head FROM key_queue WHERE hook = ?1 AND sink = ?2";
        let mut select = self.db.prepare_cached(sql)?;
        let is_head = select.query_row(params![hook, sink], |row| row.get("is_head"));
        Ok(is_head.optional()?.map(|is_head| match is_head {
            true => Role::Head,
            false => Role::Follower,
        }))
    }

    pub(super) fn has_key_queues(&self, Lane { sink, tenant }: &Lane) -> rusqlite::Result<bool> {
        let sql = "SELECT 1 FROM key_queue WHERE is_head = 1 AND sink = ?1 AND tenant = ?2";
        self.db.prepare_cached(sql)?.exists(params![sink, tenant])
    }

    pub(super) fn has_followers(&self, head: i64, sink: &SinkId) -> rusqlite::Result<bool> {
        let sql = "SELECT 1 FROM key_queue head JOIN key_queue q USING (sink, tenant, key)
                   WHERE head.hook = ?1 AND head.sink = ?2 AND q.is_head = 0";
        self.db.prepare_cached(sql)?.exists(params![head, sink])
    }

    /// The hook of a key's head.
    pub(super) fn key_head(&self, lane: &Lane, key: &str) -> rusqlite::Result<Option<i64>> {
        let mut select = self.db.prepare_cached(
            "SELECT hook FROM key_queue WHERE is_head = 1 AND sink = ?1 AND tenant = ?2 AND key = ?3",
        )?;
        let head = select.query_row(params![lane.sink, lane.tenant, key], |row| row.get("hook"));
        head.optional()
    }

    /// Adds a delivery to the queue of its key, unless it is in one.
    pub(super) fn enter_key_queue(
        &self,
        Lane { sink, tenant }: &Lane,
        Place { due, hook }: Place,
        key: &str,
        role: Role,
    ) -> rusqlite::Result<()> {
        let sql = "INSERT INTO key_queue VALUES(?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT (hook, sink) DO NOTHING";
        let row = params![hook, sink, tenant, key, due, role == Role::Head];
        execute(&self.db, sql, row).map(drop)
    }

    fn set_key_role(&self, hook: i64, sink: &SinkId, role: Role) -> rusqlite::Result<()> {
        let sql = "UPDATE key_queue SET is_head = ?3 WHERE hook = ?1 AND sink = ?2";
        execute(&self.db, sql, params![hook, sink, role == Role::Head]).map(drop)
    }

    /// Takes a follower out of its lane.
    pub(super) fn park(&self, hook: i64, sink: &SinkId) -> rusqlite::Result<()> {
        let sql = "UPDATE deliveries SET due = ?3 WHERE hook = ?1 AND sink = ?2";
        execute(&self.db, sql, params![hook, sink, BLOCKED]).map(drop)
    }

    /// Under strict order, makes a delivery the head of its key, or parks it if the key has a head.
    /// The oldest hook of a key takes the place of a head that is not in flight, unless it is replayed.
    pub(super) fn join_key_queue(
        &self,
        lane: &Lane,
        place: Place,
        key: &str,
        is_replayed: bool,
    ) -> rusqlite::Result<()> {
        let (Lane { sink, tenant }, hook) = (lane, place.hook);
        let is_claimed = |head| self.lanes.claimed.contains_key(&(head, sink.clone()));
        let is_oldest = || {
            let sql = "SELECT 1 FROM key_queue WHERE is_head = 0 AND sink = ?1 AND tenant = ?2 AND key = ?3 AND hook < ?4";
            let older = self
                .db
                .prepare_cached(sql)?
                .exists(params![sink, tenant, key, hook]);
            older.map(|exists| !exists)
        };

        match self.key_head(lane, key)? {
            None => self.enter_key_queue(lane, place, key, Role::Head),
            Some(head) if head > hook && !is_replayed && !is_claimed(head) && is_oldest()? => {
                self.set_key_role(head, sink, Role::Follower)?;
                self.park(head, sink)?;
                self.enter_key_queue(lane, place, key, Role::Head)
            }
            Some(_) => {
                self.enter_key_queue(lane, place, key, Role::Follower)?;
                self.park(hook, sink)
            }
        }
    }

    /// Applies the effect of a claimed delivery on its key. Call it before settling the delivery.
    pub(super) fn apply_key_effect(
        &self,
        change: &Transition,
        portion: usize,
        effects: &mut Effects,
    ) -> rusqlite::Result<()> {
        let (hook, sink) = (change.key.hook, &change.sink);
        let claimed = || self.lanes.claimed.get(&(hook, sink.clone()));
        match &change.key_effect {
            KeyEffect::Block(key) if self.key_role(hook, sink)?.is_none() => {
                let place = claimed().map(|it| Place { due: it.due, hook });
                place.map_or(Ok(()), |place| self.block_key(&change.lane(), place, key))
            }
            KeyEffect::Release if claimed().is_some() => {
                self.leave_key_queue(hook, sink, portion, effects)
            }
            KeyEffect::Exhaust(key) if claimed().is_some() => {
                self.leave_key_queue(hook, sink, 0, effects)?;
                self.pass_on_exhaustion(change, key)
            }
            _ => Ok(()),
        }
    }

    /// Begins the retry schedule of the key's new head, unless it has been tried.
    fn pass_on_exhaustion(&self, ended: &Transition, key: &str) -> rusqlite::Result<()> {
        let Some(head) = self.key_head(&ended.lane(), key)? else {
            return Ok(());
        };

        let not_before = self.shared.clock.to_stored(ended.tries).first_at;
        let not_before = not_before.unwrap_or_default().cast_signed();
        let sql = "UPDATE deliveries SET first_at = max(due, ?3) WHERE hook = ?1 AND sink = ?2 AND attempts = 0";
        execute(&self.db, sql, params![head, ended.sink, not_before]).map(drop)
    }

    /// A follower need not be parked yet: a claim does that if the follower becomes due.
    fn block_key(&self, lane: &Lane, failed: Place, key: &str) -> rusqlite::Result<()> {
        let role = match self.key_head(lane, key)? {
            Some(head) if head < failed.hook => Role::Follower,
            Some(head) => {
                self.set_key_role(head, &lane.sink, Role::Follower)?;
                Role::Head
            }
            None => Role::Head,
        };
        self.enter_key_queue(lane, failed, key, role)
    }

    /// Removes a delivery from its queue. If it was the head, `portion` followers leave with it, and
    /// the next one takes its place.
    pub(super) fn leave_key_queue(
        &self,
        hook: i64,
        sink: &SinkId,
        portion: usize,
        effects: &mut Effects,
    ) -> rusqlite::Result<()> {
        if self.key_role(hook, sink)?.is_none() {
            return Ok(());
        }

        let mut select = self.db.prepare_cached(
            "SELECT next.hook, next.tenant, next.due
             FROM key_queue own JOIN key_queue next INDEXED BY key_followers USING (sink, tenant, key)
             WHERE own.hook = ?1 AND own.sink = ?2 AND own.is_head = 1 AND next.is_head = 0
             ORDER BY next.hook LIMIT ?3 + 1",
        )?;
        let followers = select.query_map(params![hook, sink, portion as i64], |row| {
            let place = Place {
                due: row.get("due")?,
                hook: row.get("hook")?,
            };
            effects.wakes(sink, row.get_ref("tenant")?.as_str()?, place);
            Ok(place)
        });
        let followers = followers?.collect::<rusqlite::Result<Vec<_>>>()?;

        let leaving = followers.iter().take(portion).map(|place| place.hook);
        for hook in leaving.chain([hook]) {
            let sql = "DELETE FROM key_queue WHERE hook = ?1 AND sink = ?2";
            execute(&self.db, sql, params![hook, sink])?;
        }
        if let Some(next) = followers.get(portion) {
            self.set_key_role(next.hook, sink, Role::Head)?;
        }

        for Place { due, hook } in followers {
            // The same bulk update may have dead-lettered it; then it leaves the queue next.
            let sql =
                "UPDATE deliveries SET due = ?3 WHERE hook = ?1 AND sink = ?2 AND +state = ?4";
            execute(&self.db, sql, params![hook, sink, due, Pending as i64])?;
        }
        Ok(())
    }
}
