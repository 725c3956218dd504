//! Backs up a store that may be in use, and restores one that is not.
//!
//! Both write a temporary file, verify and sync it, and rename it last, so that an interrupted run
//! leaves nothing that looks complete.

mod actions;
mod definitions;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use self::actions::Actions;
pub(crate) use self::actions::{Action, Subject};
pub(crate) use self::definitions::Change;
use self::definitions::Definitions;
use super::open::{self, FileError};
use super::path::{resolve, sibling};
use crate::model::ConfigKey;
use crate::model::DeliveryState::{Dead, Pending};
use crate::store::SecretsKeys;

/// Follows the name of the store, and precedes the time, in the name of a store that was replaced.
const REPLACED: &str = ".replaced-";

/// A failure, and the file that it concerns.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub(crate) struct BackupError {
    path: PathBuf,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    File(FileError),
    #[error("{0}; nothing was restored")]
    Key(String),
}

pub(super) fn at<E: Into<FileError>>(path: &Path) -> impl FnOnce(E) -> BackupError {
    move |cause| BackupError {
        path: path.to_owned(),
        cause: Cause::File(cause.into()),
    }
}

/// What a backup holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contents {
    pub(crate) hooks: i64,
    pub(crate) pending: i64,
    pub(crate) dead: i64,
    /// When the newest hook was accepted, in Unix milliseconds.
    pub(crate) last_hook_at: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) contents: Contents,
    /// Where the previous store is now, if there was one.
    pub(crate) previous: Option<PathBuf>,
    /// The ids of the keys that the restored store needs.
    pub(crate) key_ids: Vec<String>,
    /// The changes that the restore has undone, or why the previous store cannot be read.
    pub(crate) undone: Result<Undone, BackupError>,
    /// What the restore has paused. `None` if it cannot pause anything in such a store.
    pub(crate) paused: Option<Vec<Subject>>,
}

#[derive(Debug, Default)]
pub(crate) struct Undone {
    pub(crate) definitions: Vec<(ConfigKey, Change)>,
    pub(crate) actions: Vec<Action>,
    /// The ids, in the backup, of the sinks that are paused in the previous store.
    paused_sinks: Vec<String>,
}

impl Undone {
    /// Whatever could now send hooks where or when the operator no longer wants them.
    fn subjects(&self) -> BTreeSet<Subject> {
        let redefined = self.definitions.iter();
        let redefined = redefined.map(|(key, _)| Subject::Tenant(key.tenant.to_string()));
        let stopped = self.actions.iter().filter_map(|action| match action {
            Action::Erased { tenant } | Action::Deleted { tenant } => {
                Some(Subject::Tenant(tenant.clone()))
            }
            Action::Cancelled { replay } | Action::FinishedOrCancelled { replay } => {
                Some(Subject::Replay(replay.clone()))
            }
            Action::Paused(subject) => Some(subject.clone()),
            Action::Resumed(_) => None,
        });
        redefined.chain(stopped).collect()
    }
}

/// Writes a consistent snapshot of `store` to the new file `output`. Writers are not blocked.
pub(crate) fn create(store: &Path, output: &Path) -> Result<Contents, BackupError> {
    let target = resolve(output).map_err(at(output))?;
    // SQLite would apply a leftover log to the backup.
    for path in [target.clone(), sibling(&target, "-wal")] {
        if path.exists() {
            return Err(at(&path)(FileError::Exists));
        }
    }
    copy_to(store, &target)
}

/// Replaces `store` with the contents of `backup`. The previous store is renamed, not deleted.
///
/// It pauses whatever the undone changes may concern. With `keys`, it replaces nothing unless they can
/// read the backup.
pub(crate) fn restore(
    backup: &Path,
    store: &Path,
    keys: Option<&SecretsKeys>,
    now_ms: u64,
) -> Result<Restored, BackupError> {
    let target = resolve(store).map_err(at(store))?;
    let lock = open::lock(&target).map_err(at(store))?;
    adopt_owner(&lock, &target).map_err(at(store))?;

    let snapshot = Snapshot::take(backup, &target)?;
    adopt_owner(snapshot.file.as_file(), &target).map_err(at(store))?;
    let restored = definitions_in(snapshot.file.path()).map_err(at(backup))?;
    check_keys(backup, &restored.key_ids, keys)?;

    // A corrupt store is a common reason to restore, so this failure is only reported.
    let undone = match target.exists() {
        true => compare(&target, snapshot.file.path(), keys).map_err(at(store)),
        false => Ok(Undone::default()),
    };
    let paused = match &undone {
        Ok(undone) if target.exists() => {
            snapshot.pause(undone.subjects(), &undone.paused_sinks, now_ms)
        }
        // Without the previous store, any tenant may have changed.
        _ => snapshot.pause(
            restored.tenants().map(Subject::Tenant).collect(),
            &[],
            now_ms,
        ),
    };
    let paused = paused.map_err(at(store))?;

    let previous = sibling(&target, &format!("{REPLACED}{now_ms}"));
    // The log must go too: SQLite would apply it to the restored file, and corrupt that.
    for suffix in ["-shm", "-wal", ""] {
        let file = sibling(&target, suffix);
        if file.exists() {
            fs::rename(&file, sibling(&previous, suffix)).map_err(at(&file))?;
        }
    }

    Ok(Restored {
        contents: snapshot.publish(&target).map_err(at(store))?,
        previous: previous.exists().then_some(previous),
        key_ids: restored.key_ids,
        undone,
        paused,
    })
}

/// What has happened in `store` since `backup` was taken.
fn compare(store: &Path, backup: &Path, keys: Option<&SecretsKeys>) -> Result<Undone, FileError> {
    let (store, backup) = (open_store(store)?, open_store(backup)?);
    let keys = keys.cloned().unwrap_or_default();
    let definitions = Definitions::read(&store)?.changes_since(&Definitions::read(&backup)?, &keys);
    let (latest, earlier) = (Actions::read(&store)?, Actions::read(&backup)?);
    let mut actions = latest.since(&earlier);

    let reports_deletion = |tenant: &str| {
        definitions.iter().any(|(key, change)| {
            key.tenant == tenant
                && key.source.is_none()
                && matches!(change, Change::Deleted | Change::Replaced)
        })
    };
    actions.retain(|it| !matches!(it, Action::Deleted { tenant } if reports_deletion(tenant)));
    Ok(Undone {
        definitions,
        actions,
        paused_sinks: latest.paused_sinks_in(&earlier),
    })
}

/// The files that restores have moved away from the resolved path `store`, in order of name.
pub(super) fn replaced_files(store: &Path) -> Vec<PathBuf> {
    let prefix = sibling(store, REPLACED);
    let prefix = prefix.as_os_str().as_encoded_bytes();
    let entries = fs::read_dir(directory_of(store)).into_iter().flatten();
    let mut files = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    files.retain(|file| file.as_os_str().as_encoded_bytes().starts_with(prefix));
    files.sort();
    files
}

/// Checks that `backup` is a store which `keys`, if any, can read. Returns the ids of the keys that
/// it needs.
pub(in crate::store) fn inspect(
    backup: &Path,
    keys: Option<&SecretsKeys>,
) -> Result<Vec<String>, BackupError> {
    let key_ids = definitions_in(backup).map_err(at(backup))?.key_ids;
    check_keys(backup, &key_ids, keys).map(|()| key_ids)
}

fn check_keys(
    backup: &Path,
    ids: &[String],
    keys: Option<&SecretsKeys>,
) -> Result<(), BackupError> {
    let checked = keys.map_or(Ok(()), |keys| ids.iter().try_for_each(|id| keys.check(id)));
    checked.map_err(|error| BackupError {
        path: backup.to_owned(),
        cause: Cause::Key(error.to_string()),
    })
}

pub(super) fn copy_to(source: &Path, target: &Path) -> Result<Contents, BackupError> {
    Snapshot::take(source, target)?
        .publish(target)
        .map_err(at(target))
}

fn definitions_in(path: &Path) -> Result<Definitions, FileError> {
    Ok(Definitions::read(&open_store(path)?)?)
}

/// A verified copy that does not have its final name yet. Only its owner can read it.
struct Snapshot {
    file: NamedTempFile,
    contents: Contents,
}

impl Snapshot {
    /// Copies `source` into the directory of `target`.
    fn take(source: &Path, target: &Path) -> Result<Self, BackupError> {
        let db = open_store(source).map_err(at(source))?;
        let file = NamedTempFile::with_prefix_in(".dispatcher-partial-", directory_of(target));
        let file = file.map_err(at(target))?;
        // One read transaction. The online backup API would restart at every write.
        let copied = db.execute("VACUUM INTO ?1", [file.path().to_string_lossy()]);
        drop(db);
        match copied
            .map_err(FileError::from)
            .and_then(|_| verify(file.path()))
        {
            Ok(contents) => Ok(Self { file, contents }),
            Err(cause @ FileError::Corrupt(_)) => Err(at(source)(cause)),
            Err(cause) => Err(at(target)(cause)),
        }
    }

    /// Returns what it has paused, or `None` if the backup's format cannot pause tenants.
    fn pause(
        &self,
        subjects: BTreeSet<Subject>,
        sink_ids: &[String],
        now_ms: u64,
    ) -> rusqlite::Result<Option<Vec<Subject>>> {
        let mut db = rusqlite::Connection::open(self.file.path())?;
        if !db.table_exists(None, "tenant_pauses")? {
            return Ok(None);
        }

        let (db, now) = (db.transaction()?, now_ms.cast_signed());
        for subject in &subjects {
            let (sql, name) = match subject {
                Subject::Tenant(name) => {
                    ("INSERT OR IGNORE INTO tenant_pauses VALUES(?1, ?2)", name)
                }
                Subject::Replay(id) => (
                    "UPDATE replays SET state = 'paused', updated_at = ?2 WHERE id = ?1",
                    id,
                ),
                // Several sinks can have had this name, so they are paused by their ids.
                Subject::Sink(_) => continue,
            };
            db.execute(sql, (name, now))?;
        }
        for sink in sink_ids {
            db.execute("INSERT OR IGNORE INTO pauses VALUES(?1, ?2)", (sink, now))?;
        }
        db.commit()?;
        Ok(Some(Vec::from_iter(subjects)))
    }

    fn publish(self, target: &Path) -> io::Result<Contents> {
        self.file.as_file().sync_all()?;
        self.file.persist_noclobber(target)?;
        File::open(directory_of(target))?.sync_all()?;
        Ok(self.contents)
    }
}

pub(super) fn open_store(path: &Path) -> Result<rusqlite::Connection, FileError> {
    let path = resolve(path)?;
    // SQLite's own error does not distinguish a missing file from a missing permission.
    rustix::fs::access(&path, rustix::fs::Access::READ_OK).map_err(io::Error::from)?;
    let db = open::read_only(&path)?;
    let tables = "SELECT 1 FROM sqlite_schema WHERE name = 'repeats'";
    if !db.prepare(tables)?.exists([])? || open::version(&db)? == 0 {
        return Err(FileError::NotAStore);
    }
    Ok(db)
}

fn verify(path: &Path) -> Result<Contents, FileError> {
    let db = open::read_only(path)?;
    let verdict: String = db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    if verdict != "ok" {
        return Err(FileError::Corrupt(verdict));
    }

    let count = |from: &str| {
        db.query_row(&format!("SELECT count(*) FROM {from}"), [], |row| {
            row.get(0)
        })
    };
    let last_hook = "SELECT (SELECT kept_at FROM hooks ORDER BY seq DESC LIMIT 1)";
    Ok(Contents {
        last_hook_at: db.query_row(last_hook, [], |row| row.get(0))?,
        hooks: count("hooks")?,
        pending: count(&format!("deliveries WHERE state = {Pending}"))?,
        dead: count(&format!("deliveries WHERE state = {Dead}"))?,
    })
}

/// Gives a file that root created to the owner of the store, so that the service can open it.
fn adopt_owner(file: &File, store: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = store
        .metadata()
        .or_else(|_| directory_of(store).metadata())?;
    fchown(file, Some(owner.uid()), Some(owner.gid()))
}

fn directory_of(resolved: &Path) -> &Path {
    resolved.parent().unwrap_or(resolved)
}
