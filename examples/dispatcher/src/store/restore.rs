//! Copies an SQLite backup into an empty PostgreSQL store.

use std::path::Path;

use indicatif::ProgressBar;
use tokio::sync::mpsc;
use tokio::task::{JoinError, spawn_blocking};
use tokio_postgres::Config;

use super::postgres::{Import, ImportError};
use super::secrets::SecretsKeys;
use super::sqlite::FileError;
use super::sqlite::backup::{self, BackupError, Restored, Undone};
use super::sqlite::export::Export;
use crate::database::Value;

/// One `COPY` ends at either limit. They bound the memory of this process, and that of the
/// server's triggers.
const BATCH_ROWS: usize = 5_000;
const BATCH_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("cannot read the backup: {0}; nothing was restored")]
    Read(#[from] FileError),
    #[error("cannot restore into PostgreSQL: {0}; nothing was restored")]
    Refused(ImportError),
    #[error(
        "cannot copy the backup into its folder or into TMPDIR: {0}; nothing was restored, and no node starts on the store until a restore succeeds"
    )]
    NoFolder(std::io::Error),
    #[error(
        "cannot restore into PostgreSQL: {0}; nothing was restored, and no node starts on the store until a restore succeeds"
    )]
    Import(#[from] ImportError),
    #[error(transparent)]
    Aborted(#[from] JoinError),
}

/// With `keys`, it copies nothing unless they can read the backup. `progress` counts rows.
pub(crate) async fn restore_into_postgres(
    backup: &Path,
    server: &Config,
    keys: Option<&SecretsKeys>,
    progress: &ProgressBar,
) -> Result<Restored, RestoreError> {
    let key_ids = backup::inspect(backup, keys)?;
    let import = Import::reserve(server)
        .await
        .map_err(RestoreError::Refused)?;

    let folder = Export::folder(backup).map_err(RestoreError::NoFolder)?;
    let (backup, copy) = (backup.to_owned(), folder.path().join("store.db"));
    let present = import.present().await?;
    let mut export = spawn_blocking(move || Export::of(&backup, &copy, present)).await??;

    import.begin(export.last_accepted_at).await?;
    progress.set_length(export.tables.iter().map(|table| table.rows as u64).sum());
    for (index, table) in export.tables.clone().into_iter().enumerate() {
        import.clear(table.name).await?;
        let (sender, mut batches) = mpsc::channel(1);
        let reading =
            spawn_blocking(move || read_batches(&export, index, &sender).map(|()| export));
        while let Some(rows) = batches.recv().await {
            progress.inc(rows.len() as u64);
            import.copy(table.name, &table.columns, rows).await?;
        }
        export = reading.await??;
    }

    for table in &export.tables {
        import.verify(table.name, table.rows).await?;
    }
    import.commit().await?;
    Ok(Restored {
        contents: export.contents,
        previous: None,
        key_ids,
        undone: Ok(Undone::default()),
        paused: None,
    })
}

fn read_batches(
    export: &Export,
    table: usize,
    sender: &mpsc::Sender<Vec<Vec<Value>>>,
) -> Result<(), FileError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    export.read(&export.tables[table], |row| {
        bytes += row.iter().map(size).sum::<usize>();
        batch.push(row);
        if batch.len() < BATCH_ROWS && bytes < BATCH_BYTES {
            return true;
        }
        bytes = 0;
        sender.blocking_send(std::mem::take(&mut batch)).is_ok()
    })?;
    if !batch.is_empty() {
        // The receiver reports why it has stopped.
        let _ = sender.blocking_send(batch);
    }
    Ok(())
}

fn size(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Blob(bytes) => bytes.len(),
        Value::Null | Value::Integer(_) => 0,
    }
}
