//! The stored part of the dedupe index: rows of sorted entries, each for one range of hashes.

use rusqlite::{Connection, OptionalExtension as _, params};

use crate::store::sqlite::statements::execute;

const ENTRY_BYTES: usize = 16;
/// A larger bucket is split. Two full ones fit on a page.
const MAX_ENTRIES: usize = if cfg!(test) { 4 } else { 120 };
const SELECT: &str = "SELECT last_hash, entries FROM dedupe_buckets WHERE last_hash >= ?1 ORDER BY last_hash LIMIT 1";

/// Points from a hash to a row of `dedupe_keys`, which may be gone or have another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) hash: u32,
    pub(super) seq: i64,
    /// The key expires during this minute.
    last_minute: u32,
}

impl Entry {
    pub(super) fn new(hash: u32, seq: i64, expires: i64) -> Self {
        Self {
            hash,
            seq,
            last_minute: minute(expires),
        }
    }

    /// Sorts before all other entries with this hash.
    pub(super) fn first(hash: u32) -> Self {
        Self::new(hash, i64::MIN, 0)
    }

    pub(super) fn has_expired(&self, now: i64) -> bool {
        self.last_minute < minute(now)
    }

    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let seq = u128::from(self.seq.cast_unsigned());
        (u128::from(self.hash) << 96 | seq << 32 | u128::from(self.last_minute)).to_be_bytes()
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let bits = u128::from_be_bytes(*bytes);
        Self {
            hash: (bits >> 96) as u32,
            seq: (bits >> 32) as i64,
            last_minute: bits as u32,
        }
    }
}

fn minute(unix_ms: i64) -> u32 {
    u32::try_from(unix_ms.max(0) / 60_000).unwrap_or(u32::MAX)
}

/// The stored entries with this hash.
pub(super) fn find(db: &Connection, hash: u32) -> rusqlite::Result<Vec<Entry>> {
    let found = db.prepare_cached(SELECT)?.query_row([hash], |row| {
        let (entries, _) = row.get_ref(1)?.as_blob()?.as_chunks();
        let start = entries.partition_point(|entry| Entry::decode(entry).hash < hash);
        let rest = entries[start..].iter().map(Entry::decode);
        Ok(rest.take_while(|entry| entry.hash == hash).collect())
    });
    Ok(found.optional()?.unwrap_or_default())
}

pub(super) struct Bucket {
    pub(super) last_hash: u32,
    pub(super) entries: Vec<Entry>,
}

impl Bucket {
    /// The bucket that covers this hash.
    pub(super) fn read(db: &Connection, hash: u32) -> rusqlite::Result<Self> {
        let bucket = db.prepare_cached(SELECT)?.query_row([hash], |row| {
            let (entries, _) = row.get_ref("entries")?.as_blob()?.as_chunks();
            Ok(Self {
                last_hash: row.get("last_hash")?,
                entries: entries.iter().map(Entry::decode).collect(),
            })
        });
        Ok(bucket.optional()?.unwrap_or(Self {
            last_hash: u32::MAX,
            entries: Vec::new(),
        }))
    }

    /// Stores the entries that have not expired, in several buckets if necessary.
    pub(super) fn write(mut self, db: &Connection, now: i64) -> rusqlite::Result<()> {
        self.entries.retain(|entry| !entry.has_expired(now));
        self.entries.sort();
        // After a restart, some keys are merged a second time.
        self.entries.dedup();
        let mut rest = &*self.entries;
        while rest.len() > MAX_ENTRIES {
            let last_hash = rest[MAX_ENTRIES / 2].hash;
            if last_hash == self.last_hash {
                break;
            }
            let (lower, upper) =
                rest.split_at(rest.partition_point(|entry| entry.hash <= last_hash));
            write_row(db, last_hash, lower)?;
            rest = upper;
        }
        write_row(db, self.last_hash, rest)
    }
}

fn write_row(db: &Connection, last_hash: u32, entries: &[Entry]) -> rusqlite::Result<()> {
    let entries: Vec<_> = entries.iter().map(Entry::encode).collect();
    let sql = "INSERT OR REPLACE INTO dedupe_buckets VALUES(?1, ?2)";
    execute(db, sql, params![last_hash, entries.as_flattened()]).map(drop)
}
