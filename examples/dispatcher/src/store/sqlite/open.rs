//! Locks, opens and migrates the database.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use rustix::fs::Access;

use super::backlog;
use super::path::sibling;

/// A larger write-ahead log is truncated. It is twice the size at which SQLite checkpoints.
pub(super) const WAL_LIMIT: u64 = 8 << 20;

/// Each migrates the previous version to its own.
const MIGRATIONS: [&str; 9] = [
    include_str!("schema-1.sql"),
    include_str!("schema-2.sql"),
    include_str!("schema-3.sql"),
    include_str!("schema-4.sql"),
    include_str!("schema-5.sql"),
    include_str!("schema-6.sql"),
    include_str!("schema-7.sql"),
    include_str!("schema-8.sql"),
    include_str!("schema-9.sql"),
];
pub(super) const VERSION: i64 = MIGRATIONS.len() as i64;

/// Why a database file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("another dispatcher uses it: stop that one first")]
    InUse,
    #[error("cannot lock {}: {source}", path.display())]
    Lock { path: PathBuf, source: io::Error },
    #[error(
        "has schema version {0}, but this program supports up to {VERSION}: upgrade the program"
    )]
    TooNew(i64),
    #[error(
        "its volume does not support SQLite's write-ahead log: use a local or block volume, or PostgreSQL"
    )]
    NoWal,
    #[error("is not a dispatcher store")]
    NotAStore,
    #[error("is corrupt: {0}")]
    Corrupt(String),
    #[error("already exists: choose another name, or remove it")]
    Exists,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Sqlite(rusqlite::Error),
}

impl From<rusqlite::Error> for FileError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => {
                Self::Corrupt(error.to_string())
            }
            _ => Self::Sqlite(error),
        }
    }
}

/// Excludes other processes, each of which would deliver every hook, until the file is dropped.
pub(super) fn lock(database: &Path) -> Result<File, FileError> {
    let path = sibling(database, ".lock");
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).write(true);
    let opened = options.open(&path).map_err(TryLockError::Error);
    match opened.and_then(|file| file.try_lock().map(|()| file)) {
        Ok(file) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(FileError::InUse),
        Err(TryLockError::Error(source)) => Err(FileError::Lock { path, source }),
    }
}

/// Opens or creates the database, or a temporary one if there is no path.
pub(super) fn read_write(path: Option<&Path>) -> Result<Connection, FileError> {
    let pragmas = match path {
        Some(path) => {
            // The file holds payloads and secrets.
            let mut options = OpenOptions::new();
            options.create(true).truncate(false).write(true).mode(0o600);
            options.open(path)?;
            // A small cache, because SQLite scans all of it after a commit that reordered pages.
            // On macOS, only `fullfsync` makes the drive write its own cache.
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA cache_size = -2048;"
        }
        // Larger pages save a seventh of the CPU time per hook.
        None => {
            "PRAGMA page_size = 16384; PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF; PRAGMA cache_size = -32768;"
        }
    };

    let unnamed = if has_temporary_folder() {
        ""
    } else {
        ":memory:"
    };
    let db = Connection::open(path.unwrap_or(Path::new(unnamed)))?;
    db.set_prepared_statement_cache_capacity(64);
    db.execute_batch(pragmas)?;
    let journal: String = db.pragma_query_value(None, "journal_mode", |row| row.get(0))?;
    if path.is_some() && journal != "wal" {
        return Err(FileError::NoWal);
    }

    // Otherwise SQLite plans some statements again whenever their parameters change.
    db.set_db_config(SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    db.pragma_update(None, "journal_size_limit", WAL_LIMIT as i64)?;
    choose_temp_store(&db)?;

    for migration in MIGRATIONS.iter().skip(version(&db)? as usize) {
        db.execute_batch(&format!("BEGIN IMMEDIATE; {migration} COMMIT;"))?;
    }
    repair_inputs(&db)?;
    if backlog::unmeasured_to(&db)?.is_some() {
        backlog::create_triggers(&db)?;
    }
    Ok(db)
}

/// Replaces the table `inputs` of early version 1 stores. Its positions have no digest, and so cannot
/// be verified; `send` starts such an input from its first line.
fn repair_inputs(db: &Connection) -> rusqlite::Result<()> {
    let digest = "SELECT 1 FROM pragma_table_info('inputs') WHERE name = 'sha256'";
    if db.prepare(digest)?.exists([])? {
        return Ok(());
    }
    db.execute_batch(
        "BEGIN IMMEDIATE;
         DROP TABLE inputs;
         CREATE TABLE inputs(
             input TEXT PRIMARY KEY, line INTEGER NOT NULL, bytes INTEGER NOT NULL, sha256 BLOB NOT NULL
         ) WITHOUT ROWID;
         COMMIT;",
    )
}

pub(super) fn read_only(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = Connection::open_with_flags(path, flags)?;
    choose_temp_store(&db)?;
    Ok(db)
}

/// Large sorts and statement journals go to files, where there is a folder for them.
fn choose_temp_store(db: &Connection) -> rusqlite::Result<()> {
    let store = if has_temporary_folder() {
        "FILE"
    } else {
        "MEMORY"
    };
    db.pragma_update(None, "temp_store", store)
}

/// Whether one of the folders that SQLite tries is writable.
fn has_temporary_folder() -> bool {
    let chosen = ["SQLITE_TMPDIR", "TMPDIR"]
        .into_iter()
        .filter_map(std::env::var_os);
    let usual = ["/var/tmp", "/usr/tmp", "/tmp", "."].map(Into::into);
    chosen.chain(usual).any(|folder| {
        let access = Access::WRITE_OK | Access::EXEC_OK;
        Path::new(&folder).is_dir() && rustix::fs::access(&folder, access).is_ok()
    })
}

/// The schema version, if this program supports it. An empty database has version 0.
pub(super) fn version(db: &Connection) -> Result<i64, FileError> {
    match pragma(db, "user_version")? {
        version @ 0..=VERSION => Ok(version),
        version => Err(FileError::TooNew(version)),
    }
}

pub(super) fn pragma(db: &Connection, name: &str) -> rusqlite::Result<i64> {
    db.pragma_query_value(None, name, |row| row.get(0))
}

/// The size of the database without its free pages.
pub(super) fn used_bytes(db: &Connection) -> rusqlite::Result<u64> {
    let pages = pragma(db, "page_count")? - pragma(db, "freelist_count")?;
    Ok((pages * pragma(db, "page_size")?) as u64)
}

/// Where a rewrite builds the new file.
pub(super) fn copy_of(path: &Path) -> PathBuf {
    sibling(path, ".rewrite")
}

/// Removes the files of an interrupted rewrite.
pub(super) fn remove_copy(path: &Path) -> io::Result<()> {
    for suffix in ["", "-journal"] {
        match fs::remove_file(sibling(&copy_of(path), suffix)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::schema_file;

    #[test]
    fn schema_sql_is_current() {
        // Each table is followed by its indexes and triggers.
        let sql = "SELECT group_concat(iif(type = 'table', char(10), '') || sql || ';', char(10)
                       ORDER BY tbl_name, type <> 'table', type, name)
                   FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
        let db = read_write(None).unwrap();
        let definitions: String = db.query_row(sql, [], |row| row.get(0)).unwrap();
        let note = format!(
            "Version {VERSION}. `backlog.rs` adds its triggers when a backlog quota is first used."
        );
        schema_file::assert_current("sqlite", &note, &definitions);
    }
}
