//! Monitors the store's files and their file system, and truncates the write-ahead log.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::Connection;

use super::open::{WAL_LIMIT, pragma};
use super::path::sibling;

/// The space reserved for settling stored hooks; a twentieth of a smaller disk.
const RESERVE: u64 = 256 << 20;
/// How long a write waits for a lock held by another program.
pub(super) const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why new hooks are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DiskFault {
    #[error("the store's file was deleted or moved")]
    NoFile,
    #[error("the disk is nearly full")]
    NoSpace,
}

impl DiskFault {
    /// As `/ready` reports it.
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::NoFile => "no_file",
            Self::NoSpace => "no_space",
        }
    }
}

pub(super) struct DiskStatus {
    pub(super) fault: Option<DiskFault>,
    /// The bytes that new hooks may use.
    pub(super) available: u64,
    /// The bytes that quarantined requests may use. They run out before the disk is low.
    pub(super) for_quarantine: u64,
    /// The bytes that hooks may use whose bodies go to a claim-check folder on this disk. They run
    /// out before `available`, so that small hooks are still accepted.
    pub(super) for_claims: u64,
    /// The bytes that a temporary copy of the database may use.
    pub(super) for_copy: u64,
    /// Delivered hooks should be deleted early.
    pub(super) is_low: bool,
    /// Space outside the database is getting short.
    pub(super) needs_free_pages: bool,
}

pub(super) struct Disk {
    database: WatchedFile,
    wal: WatchedFile,
}

struct WatchedFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl WatchedFile {
    fn new(path: PathBuf) -> io::Result<Self> {
        let metadata = path.metadata()?;
        Ok(Self {
            path,
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }

    fn is_in_place(&self) -> bool {
        let metadata = self.path.metadata();
        metadata.is_ok_and(|now| now.dev() == self.device && now.ino() == self.inode)
    }
}

impl Disk {
    /// Monitors an open database at a resolved path.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self {
            database: WatchedFile::new(path.to_owned())?,
            wal: WatchedFile::new(sibling(path, "-wal"))?,
        })
    }

    /// `owed` is the size of the bodies that a claim-check folder on this disk has yet to receive, if
    /// there is such a folder.
    pub(super) fn status(&self, db: &Connection, owed: Option<u64>) -> io::Result<DiskStatus> {
        if !self.database.is_in_place() || !self.wal.is_in_place() {
            return Ok(DiskStatus {
                fault: Some(DiskFault::NoFile),
                available: 0,
                for_quarantine: 0,
                for_claims: 0,
                for_copy: 0,
                is_low: false,
                needs_free_pages: false,
            });
        }

        let disk = rustix::fs::statvfs(&self.database.path)?;
        let free = disk.f_bavail * disk.f_frsize;
        metrics::gauge!("ankusa_disk_free_bytes").set(free as f64);
        let free = free.saturating_sub(self.pending_growth(db)?);

        let capacity = disk.f_blocks * disk.f_frsize;
        let reserve = RESERVE.min(capacity / 20);
        // The log grows to half its limit, and must not do so at the expense of the bodies.
        let promised = owed.map_or(0, |owed| {
            let wal = self.wal.path.metadata().map_or(0, |wal| wal.len());
            owed + (WAL_LIMIT / 2).min(capacity / 8).saturating_sub(wal)
        });
        let unpromised = free.saturating_sub(promised);

        let free_pages = pragma(db, "freelist_count");
        let reusable = free_pages.and_then(|pages| Ok(pages * pragma(db, "page_size")?));
        // Free pages are of no use unless the write-ahead log has space too.
        let reusable = reusable.ok().filter(|_| unpromised > reserve / 8);
        let usable = unpromised + reusable.unwrap_or_default() as u64;

        Ok(DiskStatus {
            fault: (usable < reserve).then_some(DiskFault::NoSpace),
            available: usable.saturating_sub(reserve),
            for_quarantine: usable.saturating_sub(3 * reserve),
            for_claims: unpromised.saturating_sub(reserve + reserve / 2),
            for_copy: free.saturating_sub(reserve / 2),
            is_low: usable < 2 * reserve,
            needs_free_pages: unpromised < 4 * reserve,
        })
    }

    /// How much the next checkpoint adds to the database file. New pages take no space before that,
    /// because they overwrite the log.
    fn pending_growth(&self, db: &Connection) -> io::Result<u64> {
        let pages = pragma(db, "page_count").and_then(|pages| Ok(pages * pragma(db, "page_size")?));
        let size = pages.unwrap_or_default().cast_unsigned();
        Ok(size.saturating_sub(self.database.path.metadata()?.len()))
    }

    /// Truncates a log that grew while a reader was open. `journal_size_limit` alone would do so
    /// only after further writes.
    pub(super) fn shrink_wal(&self, db: &Connection) -> rusqlite::Result<()> {
        let wal = self.wal.path.metadata();
        if wal.is_ok_and(|wal| wal.len() > WAL_LIMIT) {
            checkpoint(db, Duration::ZERO)?;
        }
        Ok(())
    }
}

/// Copies the log into the database and truncates it. Returns false if a reader still needs the log
/// after `timeout`.
pub(super) fn checkpoint(db: &Connection, timeout: Duration) -> rusqlite::Result<bool> {
    db.busy_timeout(timeout)?;
    let sql = "PRAGMA wal_checkpoint(TRUNCATE)";
    let is_busy = db.query_row(sql, [], |row| row.get::<_, bool>("busy"));
    db.busy_timeout(BUSY_TIMEOUT)?;
    Ok(!is_busy?)
}
