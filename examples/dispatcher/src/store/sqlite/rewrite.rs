//! Replaces the database file with a copy of its live rows, while the store keeps working.
//!
//! This is how deleted data leaves the file. `VACUUM` would stop ingest for its whole duration.
//! `secure_delete` would slow all retention, and miss what was deleted before it was turned on.
//!
//! The original stays authoritative until one atomic rename, so a crash at any point loses nothing.
//!
//! A rewrite follows an erasure, a change of the encryption key, or the addition of a claim-check
//! folder. It needs disk space for the copy, which the dry run of an erasure checks, and it waits
//! while another process has the file open.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rusqlite::{Connection, ErrorCode};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::disk::{BUSY_TIMEOUT, Disk};
use super::open::{self, FileError, copy_of, remove_copy};
use super::writer::Writer;
use super::{Sqlite, mirror};
use crate::store::StoreError;

/// How long the first step of catching up may delay ingest.
const FIRST_STEP: Duration = Duration::from_millis(10);
/// Each further step may take this much longer, so that catching up outpaces any ingest.
const STEP_GROWTH: Duration = Duration::from_millis(1);
/// How long another process may keep the file open.
const READER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
enum RewriteError {
    #[error("it needs another {0} bytes of free disk space")]
    NoSpace(u64),
    #[error("another process, such as a backup, has the file open")]
    InUse,
    #[error("the file cannot be opened again, so the service must be restarted: {0}")]
    Reopen(FileError),
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Aborted(#[from] JoinError),
}

impl From<RewriteError> for StoreError {
    fn from(error: RewriteError) -> Self {
        let problem = format!("cannot rewrite the SQLite file: {error}");
        match error {
            RewriteError::NoSpace(_) | RewriteError::InUse => Self::Conflict(problem.into()),
            _ => Self::Unavailable(problem.into()),
        }
    }
}

type Result<T, E = RewriteError> = std::result::Result<T, E>;

impl Sqlite {
    /// Returns once the files contain nothing that was deleted before the call. Concurrent calls
    /// share a rewrite.
    pub(super) async fn rewrite(&self) -> Result<(), StoreError> {
        let Some(path) = self.shared.path.clone() else {
            return Ok(());
        };

        let (store, requested) = (self.clone(), Instant::now());
        // A task, so that it cleans up even if the caller goes away.
        let task = tokio::spawn(async move {
            let mut last_start = store.shared.last_rewrite.lock().await;
            if last_start.is_some_and(|start| start > requested) {
                return Ok(());
            }

            let start = Instant::now();
            let result = store.copy_and_replace(&path).await;
            match result {
                Ok(()) => *last_start = Some(start),
                // If this fails too, the next rewrite or start cleans up.
                Err(_) => _ = store.on_writer(&path, abandon).await,
            }
            result
        });
        Ok(task.await.map_err(RewriteError::from)??)
    }

    /// Fails if a rewrite would lack disk space once this many bytes have been deleted.
    pub(super) async fn check_space_for_rewrite(&self, deleted: u64) -> Result<(), StoreError> {
        let check = move |writer: &mut Writer| Ok(check_space(writer, deleted));
        Ok(self.call(check).await??)
    }

    async fn copy_and_replace(&self, path: &Path) -> Result<()> {
        self.on_writer(path, begin).await?;
        let shares_disk = self.shared.claim_space.owed().is_some();
        let waiting = Arc::new(());
        let (original, waiter) = (path.to_owned(), Arc::downgrade(&waiting));
        spawn_blocking(move || take_snapshot(&original, shares_disk, waiter)).await??;

        let (mut step, mut in_use_since) = (FIRST_STEP, None);
        loop {
            let readers = self.shared.readers.exclude().await;
            let replaced = self.on_writer(path, move |writer, path| {
                let _readers = readers;
                match mirror::catch_up(&writer.db, &copy_of(path), Instant::now() + step)? {
                    true => replace(writer, path).map(Some),
                    false => Ok(None),
                }
            });

            match replaced.await {
                // Closing frees the old file, which takes a while if it is large.
                Ok(Some(old)) => return Ok(spawn_blocking(move || drop(old)).await?),
                Ok(None) => step += STEP_GROWTH,
                Err(RewriteError::InUse)
                    if in_use_since.get_or_insert_with(Instant::now).elapsed() < READER_TIMEOUT =>
                {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn on_writer<T: Send + 'static>(
        &self,
        path: &Path,
        step: impl FnOnce(&mut Writer, &Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let path = path.to_owned();
        self.call(move |writer| Ok(step(writer, &path))).await?
    }
}

fn abandon(writer: &mut Writer, path: &Path) -> Result<()> {
    remove_copy(path)?;
    Ok(mirror::stop_log(&writer.db)?)
}

fn check_space(writer: &Writer, deleted: u64) -> Result<()> {
    let Some(disk) = &writer.disk else {
        return Ok(());
    };
    let needed = open::used_bytes(&writer.db)?.saturating_sub(deleted);
    match needed.saturating_sub(disk.status(&writer.db, None)?.for_copy) {
        0 => Ok(()),
        missing => Err(RewriteError::NoSpace(missing)),
    }
}

fn begin(writer: &mut Writer, path: &Path) -> Result<()> {
    abandon(writer, path)?;
    check_space(writer, 0)?;
    let mut options = OpenOptions::new();
    options.create_new(true).write(true).mode(0o600);
    let copy = options.open(copy_of(path))?;
    copy.set_permissions(path.metadata()?.permissions())?;
    Ok(mirror::start_log(&writer.db)?)
}

/// Stops early if `waiter` is dropped, so that it does not delay a shutdown.
/// If a claim-check folder `shares_disk`, the copy will be able to return its free pages.
fn take_snapshot(path: &Path, shares_disk: bool, waiter: Weak<()>) -> Result<()> {
    let (mut db, copy) = (open::read_only(path)?, copy_of(path));
    db.progress_handler(1_000, Some(move || waiter.strong_count() == 0))?;
    if shares_disk && open::pragma(&db, "auto_vacuum")? == 0 {
        db.execute_batch("PRAGMA auto_vacuum = INCREMENTAL")?;
    }
    db.execute("VACUUM INTO ?1", [copy.to_string_lossy()])?;
    Ok(File::open(copy)?.sync_all()?)
}

/// Switches to a copy that is up to date. Returns the connection to the old file.
fn replace(writer: &mut Writer, path: &Path) -> Result<Connection> {
    let copy = copy_of(path);
    File::open(&copy)?.sync_all()?;
    let directory = File::open(path.parent().unwrap_or(path))?;
    remove_wal(&writer.db)?;

    // A write on this connection would be lost from here on.
    writer.db.pragma_update(None, "query_only", true)?;
    // After a power failure, the old log must not reappear beside the new file.
    let renamed = directory.sync_all().and_then(|()| fs::rename(copy, path));

    // Also after a failed rename, because the old connection can no longer write.
    let reopen = || {
        directory.sync_all()?;
        Ok((open::read_write(Some(path))?, Disk::new(path)?))
    };
    let (db, disk) = reopen().map_err(RewriteError::Reopen)?;
    writer.disk = Some(disk);
    let old = std::mem::replace(&mut writer.db, db);
    renamed?;
    Ok(old)
}

/// Checkpoints and deletes the write-ahead log, which SQLite does only for a sole connection.
fn remove_wal(db: &Connection) -> Result<()> {
    db.busy_timeout(Duration::ZERO)?;
    let mode = db.query_row("PRAGMA main.journal_mode = DELETE", [], |row| {
        row.get::<_, String>(0)
    });
    db.busy_timeout(BUSY_TIMEOUT)?;
    match mode {
        Ok(mode) if mode == "delete" => Ok(()),
        Err(error) if error.sqlite_error_code() != Some(ErrorCode::DatabaseBusy) => {
            Err(error.into())
        }
        _ => Err(RewriteError::InUse),
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::plugin::HostServices;

    use super::*;
    use crate::store::{Location, Settings};

    #[tokio::test]
    async fn the_file_is_not_replaced_while_another_connection_has_it_open() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hooks.db");
        fs::write(copy_of(&path), "left by a crash").unwrap();
        let settings = Settings {
            location: Location::File(path.clone()),
            ..Settings::default()
        };
        let store = Sqlite::open(&settings, &HostServices::new()).unwrap();
        assert!(!copy_of(&path).exists());

        let backup = open::read_only(&path).unwrap();
        open::version(&backup).unwrap();
        store.on_writer(&path, begin).await.unwrap();
        let replaced = store.on_writer(&path, replace).await;
        assert!(matches!(replaced, Err(RewriteError::InUse)), "{replaced:?}");

        drop(backup);
        store.rewrite().await.unwrap();
        store.forget_position("still writable").await.unwrap();
    }
}
