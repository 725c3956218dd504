//! Strict ordering: of the pending deliveries of one key, only the head can be claimed.
//!
//! A delivery joins its key's queue when a claim first reaches it, so ingest needs no key. Unless
//! it is the head, it leaves its lane until its turn, so a blocked key costs other keys nothing.

use rusqlite::{OptionalExtension as _, params};

use super::statements::execute;
use super::writer::{Effects, Writer};
use crate::model::{BLOCKED, Lane, Place, SinkId};

impl Writer {
    pub(super) fn is_in_key_queue(&self, hook: i64, sink: &SinkId) -> rusqlite::Result<bool> {
        let sql = "SELECT 1 FROM key_queue WHERE hook = ?1 AND sink = ?2";
        self.db.prepare_cached(sql)?.exists(params![hook, sink])
    }

    /// Makes a delivery the head of its key, or blocks it if the key has a head. The oldest hook of a
    /// key takes the place of a head that is not in flight, unless it is replayed.
    pub(super) fn join_key_queue(
        &self,
        Lane { sink, tenant }: &Lane,
        Place { due, hook }: Place,
        key: &str,
        is_replayed: bool,
    ) -> rusqlite::Result<()> {
        let mut select = self.db.prepare_cached(
            "SELECT hook FROM key_queue WHERE is_head = 1 AND sink = ?1 AND tenant = ?2 AND key = ?3",
        )?;
        let head = select.query_row(params![sink, tenant, key], |row| row.get::<_, i64>("hook"));
        let is_claimed = |head| self.lanes.claimed.contains_key(&(head, sink.clone()));
        let is_oldest = || {
            let sql = "SELECT 1 FROM key_queue WHERE is_head = 0 AND sink = ?1 AND tenant = ?2 AND key = ?3 AND hook < ?4";
            let older = self
                .db
                .prepare_cached(sql)?
                .exists(params![sink, tenant, key, hook]);
            older.map(|exists| !exists)
        };

        let blocked = match head.optional()? {
            Some(head) if head > hook && !is_replayed && !is_claimed(head) && is_oldest()? => {
                let sql = "UPDATE key_queue SET is_head = 0 WHERE hook = ?1 AND sink = ?2";
                execute(&self.db, sql, params![head, sink])?;
                Some(head)
            }
            head => head.and(Some(hook)),
        };

        let sql = "INSERT INTO key_queue VALUES(?1, ?2, ?3, ?4, ?5, ?6)";
        execute(
            &self.db,
            sql,
            params![hook, sink, tenant, key, due, blocked != Some(hook)],
        )?;
        if let Some(blocked) = blocked {
            let sql = "UPDATE deliveries SET due = ?3 WHERE hook = ?1 AND sink = ?2";
            execute(&self.db, sql, params![blocked, sink, BLOCKED])?;
        }
        Ok(())
    }

    /// Removes a delivery that is no longer pending. If it was a head, the next takes its place.
    pub(super) fn leave_key_queue(
        &self,
        hook: i64,
        sink: &SinkId,
        effects: &mut Effects,
    ) -> rusqlite::Result<()> {
        if !self.is_in_key_queue(hook, sink)? {
            return Ok(());
        }

        let mut successor = self.db.prepare_cached(
            "SELECT next.hook, next.tenant, next.due
             FROM key_queue own JOIN key_queue next INDEXED BY key_followers USING (sink, tenant, key)
             WHERE own.hook = ?1 AND own.sink = ?2 AND own.is_head = 1 AND next.is_head = 0
             ORDER BY next.hook LIMIT 1",
        )?;
        let next = match successor.query(params![hook, sink])?.next()? {
            Some(row) => {
                let place = Place {
                    due: row.get("due")?,
                    hook: row.get("hook")?,
                };
                effects.wakes(sink, row.get_ref("tenant")?.as_str()?, place);
                Some(place)
            }
            None => None,
        };

        let sql = "DELETE FROM key_queue WHERE hook = ?1 AND sink = ?2";
        execute(&self.db, sql, params![hook, sink])?;

        if let Some(Place { due, hook: next }) = next {
            let sql = "UPDATE key_queue SET is_head = 1 WHERE hook = ?1 AND sink = ?2";
            execute(&self.db, sql, params![next, sink])?;
            // The same bulk update may have dead-lettered it; then it leaves the queue next.
            let sql = "UPDATE deliveries SET due = ?3 WHERE hook = ?1 AND sink = ?2 AND due = ?4";
            execute(&self.db, sql, params![next, sink, due, BLOCKED])?;
        }
        Ok(())
    }
}
