//! Stores dedupe keys, and finds the hook that has a key.
//!
//! Keys are random, so a table ordered by key would write one page per hook, and another when the key
//! expires. Instead, the hook's transaction appends its key to `dedupe_keys`, and an index of hashes
//! that is derived from that table finds it. Keys from before schema version 5 are in `repeats`.

mod bucket;
mod index;
#[cfg(test)]
mod tests;

use dispatch_api::message::EnvelopeId;
use rusqlite::{Connection, OptionalExtension as _, Params, params};

use self::bucket::Entry;
pub(super) use self::index::KeyIndex;
use super::statements::execute;
use crate::tenant::sql::{hook_tenant, is_of_current_life};

/// The most keys that one statement expires.
const EXPIRY_BATCH: i64 = 128;
/// How many keys one transaction of an erase examines.
const ERASE_WINDOW: i64 = if cfg!(test) { 100 } else { 5_000 };

#[derive(Clone, Copy, Debug)]
pub(super) struct DedupeKey<'a> {
    pub(super) tenant: &'a str,
    pub(super) source: &'a str,
    pub(super) key: &'a str,
}

/// A hook that takes a key until `expires`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) seq: i64,
    pub(super) id: EnvelopeId,
    pub(super) expires: i64,
}

/// Returns the hook that already has this key. Otherwise `holder` takes it.
pub(super) fn register(
    db: &Connection,
    index: &mut KeyIndex,
    key: DedupeKey<'_>,
    holder: Holder,
    now: i64,
) -> rusqlite::Result<Option<EnvelopeId>> {
    let hash = index.hash(key);
    let DedupeKey {
        tenant,
        source,
        key,
    } = key;

    for candidate in index.candidates(db, hash, now)? {
        let sql = format!(
            "SELECT hook FROM dedupe_keys
             WHERE tenant = ?1 AND source = ?2 AND key = ?3 AND expires > ?4 AND seq = ?5 AND {}",
            is_of_current_life("seq", "?1")
        );
        if let Some(original) =
            select_hook(db, &sql, params![tenant, source, key, now, candidate.seq])?
        {
            return Ok(Some(original));
        }
    }

    let sql =
        "SELECT hook FROM repeats WHERE tenant = ?1 AND source = ?2 AND key = ?3 AND expires > ?4";
    if let Some(original) = select_hook(db, sql, params![tenant, source, key, now])? {
        return Ok(Some(original));
    }

    let Holder { seq, id, expires } = holder;
    let sql = "INSERT INTO dedupe_keys VALUES(?1, ?2, ?3, ?4, ?5, ?6)";
    execute(
        db,
        sql,
        params![seq, tenant, source, key, id.as_bytes(), expires],
    )?;
    index.add(Entry::new(hash, seq, expires));
    Ok(None)
}

fn select_hook(
    db: &Connection,
    sql: &str,
    params: impl Params,
) -> rusqlite::Result<Option<EnvelopeId>> {
    let id = db
        .prepare_cached(sql)?
        .query_row(params, |row| row.get("hook"));
    Ok(id.optional()?.map(EnvelopeId::from_bytes))
}

/// New hooks must have higher sequence numbers than this, even if the store is empty.
pub(super) fn last_seq(db: &Connection) -> rusqlite::Result<i64> {
    let sql =
        "SELECT max(pass_to, coalesce((SELECT max(seq) FROM dedupe_keys), 0)) FROM dedupe_merge";
    db.query_row(sql, [], |row| row.get(0))
}

/// Keeps a new key whose hook turned out to be stored already, and frees its sequence number.
pub(super) fn detach(db: &Connection, seq: i64) -> rusqlite::Result<()> {
    let sql = "INSERT OR REPLACE INTO repeats SELECT tenant, source, key, hook, expires FROM dedupe_keys WHERE seq = ?1";
    execute(db, sql, [seq])?;
    execute(db, "DELETE FROM dedupe_keys WHERE seq = ?1", [seq]).map(drop)
}

/// Deletes the key of a hook that is still stored.
pub(super) fn release(db: &Connection, hook: i64) -> rusqlite::Result<()> {
    execute(db, "DELETE FROM dedupe_keys WHERE seq = ?1", [hook])?;
    let sql = format!(
        "DELETE FROM repeats WHERE (tenant, source, key, hook) = (
             SELECT {}, source, iif(json_valid(request), request ->> 'dedupe_key', NULL), id
             FROM hooks WHERE seq = ?1)",
        hook_tenant("tenant")
    );
    execute(db, &sql, [hook]).map(drop)
}

/// Deletes some expired keys. Returns whether there may be more.
pub(super) fn expire(db: &Connection, now: i64) -> rusqlite::Result<bool> {
    let sql = "DELETE FROM dedupe_keys WHERE seq IN (SELECT seq FROM dedupe_keys WHERE expires <= ?1 LIMIT ?2)";
    if execute(db, sql, [now, EXPIRY_BATCH])? == EXPIRY_BATCH {
        return Ok(true);
    }
    // One key at a time: for `(…) IN (SELECT …)`, SQLite scans the whole table.
    let sql = "DELETE FROM repeats WHERE (tenant, source, key) = (
                   SELECT tenant, source, key FROM repeats WHERE expires <= ?1 LIMIT 1)";
    Ok(execute(db, sql, [now])? > 0)
}

/// Deletes a tenant's keys from a window that ends at `last`. Returns the end of the window before it.
pub(super) fn erase(db: &Connection, tenant: &str, last: i64) -> rusqlite::Result<Option<i64>> {
    let sql = "SELECT seq FROM dedupe_keys WHERE seq <= ?1 ORDER BY seq DESC LIMIT 1 OFFSET ?2";
    let rest = db.query_row(sql, [last, ERASE_WINDOW], |row| row.get("seq"));
    let rest: Option<i64> = rest.optional()?;
    let sql = "DELETE FROM dedupe_keys WHERE seq > ?1 AND seq <= ?2 AND tenant = ?3";
    execute(db, sql, params![rest.unwrap_or(0), last, tenant])?;
    Ok(rest)
}
