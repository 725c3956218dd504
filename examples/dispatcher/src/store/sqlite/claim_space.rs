//! Reserves space for the bodies that a claim-check folder on the store's disk has yet to receive.
//!
//! A large hook takes its size twice: in the database when it is accepted, and in the folder when it
//! is delivered. Acceptance adds the second part to `owed`, and a periodic measurement corrects that
//! for the bodies that have been written since, or are no longer needed.

use std::error::Error;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Sqlite;
use super::open::{pragma, used_bytes};
use super::writer::Writer;
use crate::activity::Counts;
use crate::database::row::first;
use crate::database::{Database as _, Statement, values};
use crate::model::DeliveryState::{Dead, Pending};
use crate::model::{Result, StoreError};

/// Ingest waits while a store is converted to incremental vacuum in place, so a larger one is rewritten.
const MAX_CONVERTED_BYTES: u64 = 32 << 20;
/// A rewrite copies the whole store, so one that has failed is not repeated sooner.
const REWRITE_BACKOFF: Duration = Duration::from_secs(3_600);
/// The store may grow by this much while an operator makes room for its copy.
const MARGIN_MIB: u64 = 4;
const RELEASED_PAGES_PER_STEP: i64 = 256;

#[derive(Debug, Default)]
pub(super) struct ClaimSpace {
    /// A larger body may go to the folder. Zero if no folder shares the disk.
    inline_max: AtomicUsize,
    /// At least the size of the bodies that stored deliveries may still write.
    owed: AtomicI64,
    /// The bytes that large hooks may take until the disk is examined again.
    available: AtomicI64,
    /// The state after the last scan, which need not be repeated while that lasts.
    scanned: Mutex<Option<State>>,
    failed_rewrite: Mutex<Option<FailedRewrite>>,
}

#[derive(Debug)]
struct FailedRewrite {
    at: Instant,
    error: StoreError,
}

/// A store that shares its disk with a folder, but cannot return free pages yet.
struct Unconverted {
    /// The space that the disk lacks for a copy of the store.
    missing_bytes: u64,
    needs_free_pages: bool,
}

#[derive(Debug, PartialEq)]
struct State {
    inline_max: usize,
    owed: i64,
    counts: Counts,
}

impl ClaimSpace {
    /// `None` if no folder shares the disk.
    pub(super) fn owed(&self) -> Option<u64> {
        (self.inline_max.load(Relaxed) > 0).then(|| self.owed.load(Relaxed).max(0) as u64)
    }

    pub(super) fn set_available(&self, bytes: u64) {
        self.available.store(bytes as i64, Relaxed);
    }

    /// Reserves space in the folder for bodies of these sizes, and returns it. `None` if the disk
    /// lacks it.
    pub(super) fn reserve(&self, sizes: &[usize]) -> Option<i64> {
        let inline_max = self.inline_max.load(Relaxed);
        let sizes = sizes.iter().copied();
        let large = sizes.filter(|size| inline_max > 0 && *size > inline_max);
        let bytes = large.sum::<usize>() as i64;
        if bytes > 0 {
            let take = |available: i64| Some(available - 2 * bytes).filter(|rest| *rest >= 0);
            self.available.fetch_update(Relaxed, Relaxed, take).ok()?;
            self.owed.fetch_add(bytes, Relaxed);
        }
        Some(bytes)
    }
}

impl Sqlite {
    /// Measures the space that bodies over `inline_max` bytes still need in `folder`, if that is on
    /// the store's disk. Without `inline_max`, no sink uses the folder.
    pub(crate) async fn reserve_for_claims(
        &self,
        folder: &Path,
        inline_max: Option<usize>,
    ) -> Result<()> {
        let (space, database) = (&self.shared.claim_space, self.shared.path.as_deref());
        let is_shared = database.is_some_and(|database| device(database) == device(folder));
        let inline_max = inline_max.filter(|_| is_shared).unwrap_or(0);
        let is_counted = space.inline_max.swap(inline_max, Relaxed) == inline_max;
        if inline_max == 0 {
            return Ok(());
        }

        if !is_counted {
            // Once hooks have filled the disk, it has no room to convert the store to incremental
            // vacuum. The periodic job repeats this step, and reports a failure.
            self.call(|writer| Ok(release_pages(writer).ok())).await?;
        }

        let mut scanned = space.scanned.lock().await;
        let mut state = State {
            inline_max,
            owed: space.owed.load(Relaxed),
            counts: self.counts(),
        };
        if scanned.as_ref() == Some(&state) {
            return Ok(());
        }

        // This also waits for the hooks that `state` counts to be written.
        let owed = state.owed;
        let bound = self
            .call(move |writer| affordable_bound(writer, owed))
            .await?;
        // Compressed bodies of an earlier run may exceed the size of the database.
        let bound = bound.filter(|_| is_counted);
        let owed = match bound {
            Some(bound) => bound,
            None => first(&self.read(unwritten(inline_max)).await?, "bytes")?.unwrap_or(0),
        };

        space.owed.fetch_add(owed - state.owed, Relaxed);
        state.owed = owed;
        *scanned = bound.is_none().then_some(state);
        self.call(|writer| Ok(writer.measure_disk()))
            .await?
            .map_err(|error| StoreError::Unavailable(error.to_string().into()))
    }

    /// Rewrites a store that is too large to convert to incremental vacuum in place. Fails if that is
    /// impossible while the folder is short of space.
    pub(crate) async fn convert_for_claims(&self) -> Result<()> {
        let Some(store) = self.call(|writer| unconverted(writer)).await? else {
            return Ok(());
        };

        let mut failed = self.shared.claim_space.failed_rewrite.lock().await;
        failed.take_if(|it| it.at.elapsed() >= REWRITE_BACKOFF);
        if store.missing_bytes == 0 && failed.is_none() {
            let error = self.rewrite().await.err();
            if let Some(error) = &error {
                tracing::warn!(%error, "the store cannot return freed space yet; retrying in an hour");
            }
            *failed = error.map(|error| FailedRewrite {
                at: Instant::now(),
                error,
            });
        }

        let remedy = match (store.missing_bytes, &*failed) {
            _ if !store.needs_free_pages => return Ok(()),
            (0, None) => return Ok(()),
            (0, Some(failed)) => format!(
                "The next attempt is within an hour, or after a restart: {}",
                failed.error
            ),
            (bytes, _) => format!(
                "Free or add {} MiB on its disk. The service then rewrites it, and returns that space.",
                bytes.div_ceil(1 << 20) + MARGIN_MIB
            ),
        };
        let cause =
            "The store cannot return space to the claim check's folder until it is rewritten.";
        Err(StoreError::Conflict(format!("{cause} {remedy}").into()))
    }
}

fn unconverted(writer: &Writer) -> rusqlite::Result<Option<Unconverted>> {
    let (db, owed) = (&writer.db, writer.shared.claim_space.owed());
    if owed.is_none() || pragma(db, "auto_vacuum")? != 0 {
        return Ok(None);
    }

    // The job that measures the disk reports its errors.
    let status = writer.disk.as_ref().and_then(|it| it.status(db, owed).ok());
    let used = used_bytes(db)?;
    Ok(status.map(|status| Unconverted {
        missing_bytes: used.saturating_sub(status.for_copy),
        needs_free_pages: status.needs_free_pages,
    }))
}

/// The device of the path, or of the folder in which it would be created.
fn device(path: &Path) -> Option<u64> {
    let mut existing = path.ancestors().filter_map(|path| path.metadata().ok());
    Some(existing.next()?.dev())
}

/// The size of the database or what is `owed`, whichever is larger, if the disk can spare that much.
/// The backlog is then not scanned.
fn affordable_bound(writer: &mut Writer, owed: i64) -> rusqlite::Result<Option<i64>> {
    let used = used_bytes(&writer.db)?.max(owed.max(0).cast_unsigned());
    let status = writer
        .disk
        .as_ref()
        .map(|disk| disk.status(&writer.db, Some(2 * used)));
    let is_affordable = matches!(status, Some(Ok(status)) if !status.needs_free_pages);
    Ok(is_affordable.then_some(used as i64))
}

fn unwritten(inline_max: usize) -> Statement {
    let size = Sqlite::BODY_SIZE;
    let sql = format!(
        "SELECT coalesce(sum({size}), 0) AS bytes FROM hooks h
         WHERE seq IN (SELECT hook FROM deliveries WHERE state = {Pending}
                       UNION ALL SELECT hook FROM deliveries WHERE state = {Dead})
             AND {size} > $1 AND NOT EXISTS(SELECT 1 FROM claims WHERE hook = +h.id)"
    );
    Statement::new(sql, values![inline_max as i64])
}

/// Returns some free pages of the database to a file system that is short of space, because the
/// folder cannot use them otherwise. Returns whether there may be more.
pub(super) fn release_pages(writer: &mut Writer) -> Result<bool, Box<dyn Error>> {
    let (Some(disk), Some(owed)) = (&writer.disk, writer.shared.claim_space.owed()) else {
        return Ok(false);
    };
    // A rewrite relies on row ids, which `VACUUM` may change.
    let Ok(_no_rewrite) = writer.shared.last_rewrite.try_lock() else {
        return Ok(false);
    };

    let (db, status) = (&writer.db, disk.status(&writer.db, Some(owed))?);
    if pragma(db, "auto_vacuum")? == 0 {
        // It makes one temporary copy, and another in the log.
        if used_bytes(db)? > MAX_CONVERTED_BYTES.min(status.for_copy / 2) {
            return Ok(false);
        }
        db.execute_batch("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")?;
    } else if status.needs_free_pages && pragma(db, "freelist_count")? > 0 {
        db.pragma(None, "incremental_vacuum", RELEASED_PAGES_PER_STEP, |_| {
            Ok(())
        })?;
    } else {
        return Ok(false);
    }

    // The file shrinks at a checkpoint.
    db.pragma(None, "wal_checkpoint", "PASSIVE", |_| Ok(()))?;
    Ok(true)
}
