//! Maps hashes to rows of `dedupe_keys`. Recent entries are in memory, and the others in buckets.
//!
//! When memory holds too many, a cursor that cycles through the hashes moves some to their buckets.
//! Each page write therefore stores many entries. At startup, memory is rebuilt from `dedupe_keys`.
//!
//! The hashes are salted and have 32 bits, so every match is compared with the full key. The recent
//! entries take up to 16 MiB. Beyond 8 million live keys, the number of page writes per key grows
//! with the size of the index.

use std::collections::BTreeSet;

use rusqlite::{Connection, params};
use sha2::{Digest as _, Sha256};

use super::DedupeKey;
use super::bucket::{self, Bucket, Entry};
use crate::store::sqlite::statements::execute;

/// Memory holds one in so many keys, which keeps the page writes per key constant as the store grows.
const RECENT_SHARE: usize = 16;
const MIN_RECENT: usize = if cfg!(test) { 8 } else { 2_048 };
/// About 16 MiB.
const MAX_RECENT: usize = if cfg!(test) { 32 } else { 1 << 19 };
/// The fewest entries that one transaction merges.
const MERGE_STEP: usize = MIN_RECENT / 4;

pub(in crate::store::sqlite) struct KeyIndex {
    /// Keeps a sender from choosing keys that collide.
    salt: [u8; 16],
    recent: BTreeSet<Entry>,
    limit: usize,
    /// The entries that were added since the last call of `merge`.
    added: Vec<Entry>,
    progress: Progress,
}

/// The row of `dedupe_merge`.
#[derive(Clone, Copy)]
struct Progress {
    merged_to: i64,
    pass_to: i64,
    next_hash: u32,
}

impl KeyIndex {
    pub(in crate::store::sqlite) fn open(db: &Connection, now: i64) -> rusqlite::Result<Self> {
        let mut index = db.query_row("SELECT * FROM dedupe_merge", [], |row| {
            Ok(Self {
                salt: row.get("salt")?,
                recent: BTreeSet::new(),
                limit: recent_limit(db)?,
                added: Vec::new(),
                progress: Progress {
                    merged_to: row.get("merged_to")?,
                    pass_to: row.get("pass_to")?,
                    next_hash: row.get("next_hash")?,
                },
            })
        })?;

        let mut loaded_to = index.progress.merged_to;
        while let Some(last) = index.load(db, loaded_to)? {
            loaded_to = last;
            // Only a rebuild loads this many. An ordinary start writes nothing, and works on a full disk.
            if index.recent.len() > 4 * MAX_RECENT && last >= index.progress.pass_to {
                index.merge_entries(db, MAX_RECENT, last, now)?;
            }
        }
        Ok(index)
    }

    /// Loads some keys after this one. Returns the last that it read.
    fn load(&mut self, db: &Connection, after: i64) -> rusqlite::Result<Option<i64>> {
        let mut select = db.prepare(
            "SELECT seq, tenant, source, key, expires FROM dedupe_keys WHERE seq > ?1 ORDER BY seq LIMIT ?2",
        )?;
        let mut rows = select.query([after, MAX_RECENT as i64])?;

        let mut last = None;
        while let Some(row) = rows.next()? {
            let seq = row.get(0)?;
            let hash = self.hash(DedupeKey {
                tenant: row.get_ref(1)?.as_str()?,
                source: row.get_ref(2)?.as_str()?,
                key: row.get_ref(3)?.as_str()?,
            });
            if seq > self.progress.pass_to || hash >= self.progress.next_hash {
                self.recent.insert(Entry::new(hash, seq, row.get(4)?));
            }
            last = Some(seq);
        }
        Ok(last)
    }

    /// Part of the stored format.
    pub(super) fn hash(&self, key: DedupeKey<'_>) -> u32 {
        let mut hasher = Sha256::new_with_prefix(self.salt);
        for part in [key.tenant, "\0", key.source, "\0", key.key] {
            hasher.update(part);
        }
        let digest = hasher.finalize();
        u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
    }

    /// The entries with this hash that may not have expired, newest first. A key that recurs after
    /// each TTL leaves an entry every time, so this also drops the expired ones from memory.
    pub(super) fn candidates(
        &mut self,
        db: &Connection,
        hash: u32,
        now: i64,
    ) -> rusqlite::Result<Vec<Entry>> {
        let mut entries = bucket::find(db, hash)?;
        let recent = self.recent.range(Entry::first(hash)..);
        entries.extend(recent.take_while(|entry| entry.hash == hash));
        for expired in entries.extract_if(.., |entry| entry.has_expired(now)) {
            self.recent.remove(&expired);
        }
        entries.reverse();
        Ok(entries)
    }

    pub(super) fn add(&mut self, entry: Entry) {
        self.recent.insert(entry);
        self.added.push(entry);
    }

    /// Removes the entries after this hook, which would fill the memory while the disk is failing.
    pub(in crate::store::sqlite) fn roll_back(&mut self, last_hook: i64) {
        for entry in self.added.extract_if(.., |entry| entry.seq > last_hook) {
            self.recent.remove(&entry);
        }
    }

    /// Moves some entries out of memory if it holds too many. Call it after each transaction.
    pub(in crate::store::sqlite) fn merge(
        &mut self,
        db: &Connection,
        last_hook: i64,
        now: i64,
    ) -> rusqlite::Result<()> {
        let count = MERGE_STEP.max(2 * self.added.len());
        self.added.clear();
        if self.is_over_limit() {
            self.merge_entries(db, count, last_hook, now)?;
            self.limit = recent_limit(db)?;
        }
        Ok(())
    }

    pub(in crate::store::sqlite) fn is_over_limit(&self) -> bool {
        self.recent.len() > self.limit
    }

    /// Merges about `count` entries, or to the end of the pass. All keys up to `last_hook` must have
    /// been added.
    fn merge_entries(
        &mut self,
        db: &Connection,
        count: usize,
        last_hook: i64,
        now: i64,
    ) -> rusqlite::Result<()> {
        let transaction = db.unchecked_transaction()?;
        let start = Entry::first(self.progress.next_hash);
        let mut pending = self.recent.range(start..).peekable();
        let mut merged = 0;
        while merged < count
            && let Some(next) = pending.peek()
        {
            let mut bucket = Bucket::read(db, next.hash)?;
            while let Some(entry) = pending.next_if(|entry| entry.hash <= bucket.last_hash) {
                bucket.entries.push(*entry);
                merged += 1;
            }
            bucket.write(db, now)?;
        }

        let mut progress = self.progress;
        if progress.next_hash == 0 {
            progress.pass_to = last_hook;
        }
        match pending.peek() {
            Some(next) => progress.next_hash = next.hash,
            None => {
                progress.merged_to = progress.pass_to;
                progress.next_hash = 0;
            }
        }
        let sql = "UPDATE dedupe_merge SET merged_to = ?1, pass_to = ?2, next_hash = ?3";
        execute(
            db,
            sql,
            params![progress.merged_to, progress.pass_to, progress.next_hash],
        )?;
        transaction.commit()?;

        // Only after the commit, so that a failed merge leaves its entries in memory.
        self.progress = progress;
        self.recent
            .extract_if(start.., |_| true)
            .take(merged)
            .for_each(drop);
        Ok(())
    }
}

fn recent_limit(db: &Connection) -> rusqlite::Result<usize> {
    // An upper bound of the number of keys, which needs no scan.
    let sql = "SELECT coalesce((SELECT max(seq) FROM dedupe_keys) - (SELECT min(seq) FROM dedupe_keys), 0)";
    let keys: i64 = db.prepare_cached(sql)?.query_row([], |row| row.get(0))?;
    Ok((keys as usize / RECENT_SHARE).clamp(MIN_RECENT, MAX_RECENT))
}
