//! `dispatcher backup` and `dispatcher restore`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dispatch_api::plugin::HostServices;
use host_common::terminal::{Exit, could_not_start, escape, print, problems_in, tell, warn};

use crate::cli::args::StoreArgs;
use crate::cli::client::output::time;
use crate::cli::plural::counted;
use crate::config::{DEFAULT_STORE, reject_second_store, store_keys, store_url};
use crate::model::ConfigKey;
use crate::status::text::argument;
use crate::store::backup::{self, Action, BackupError, Change, Contents, Restored, Subject};
use crate::store::{Location, SecretsKeys};

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Config(String),
    #[error(
        "the store is in PostgreSQL: use that database's own tools, such as pg_dump and pg_restore"
    )]
    Postgres,
    #[error(transparent)]
    File(#[from] BackupError),
    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Restore(#[from] crate::store::RestoreError),
    #[cfg(feature = "postgres")]
    #[error("interrupted: no node starts on the store until a restore succeeds")]
    Interrupted,
}

pub(crate) fn create(store: StoreArgs, output: &Path) -> Exit {
    let created = location(store).and_then(|store| match store {
        Location::File(store) => Ok(backup::create(&store, output)?),
        _ => Err(Error::Postgres),
    });
    match created {
        Ok(contents) => print(&format!("{}: {}\n", output.display(), describe(contents))),
        Err(error) => could_not_start(&error),
    }
}

pub(crate) async fn restore(store: StoreArgs, input: &Path) -> Exit {
    let keys = match store.store {
        None => store_keys(&store.config).map_err(|problems| problems_in(&store.config, &problems)),
        Some(_) => Err("--store names no configuration".to_owned()),
    };

    let written = input
        .metadata()
        .map(|file| time(file.mtime().saturating_mul(1_000)));
    let written = written.map(|at| format!("; the backup's file was written on {at}"));
    let restored = match restore_into(store, input, keys.as_ref().ok()).await {
        Ok(restored) => restored,
        Err(error) => return could_not_start(&error),
    };

    let mut text = format!(
        "restored {}{}\n",
        describe(restored.contents),
        written.unwrap_or_default()
    );
    if let Ok(undone) = &restored.undone {
        // A deletion must be repeated before the changes that define the tenant's successor.
        let (deletions, others): (Vec<_>, Vec<_>) = (undone.actions.iter())
            .partition(|it| matches!(it, Action::Erased { .. } | Action::Deleted { .. }));
        let deletions = deletions.into_iter().map(describe_action);
        let others = others.into_iter().map(describe_action);
        let changes = undone.definitions.iter();
        let changes = changes.map(|(key, change)| describe_change(key, *change));
        for line in deletions.chain(changes).chain(others) {
            text += &format!("{}\n", escape(&line));
        }
    }
    if let Some(previous) = restored.previous {
        text += &format!("the previous store is now {}\n", previous.display());
    }
    let exit = print(&text);

    if let Err(error) = restored.undone {
        warn(&format!(
            "could not compare the backup with the previous store: {error}"
        ));
    }
    if let Err(cause) = keys
        && !restored.key_ids.is_empty()
    {
        warn(&format!(
            "could not check store.secrets_key, which must include the key with id {}: {cause}",
            restored.key_ids.join(" and ")
        ));
    }

    match restored.paused.as_deref() {
        Some([]) => {}
        Some(subjects) => {
            tell(
                &"the restore has paused the following: repeat their changes, and then resume or cancel them as needed",
            );
            for subject in subjects {
                let (command, name) = match subject {
                    Subject::Tenant(name) => ("tenants resume", name),
                    Subject::Sink(name) => ("resume", name),
                    Subject::Replay(id) => ("replays --cancel", id),
                };
                tell(&format!("dispatcher {command} {}", argument(&escape(name))));
            }
        }
        None => tell(
            &"pending hooks go to the destinations in the backup as soon as the service starts: start \
              it with `paused = true` under `[dispatch]`, repeat the changes made since the backup, then \
              remove the setting and send SIGHUP",
        ),
    }
    exit
}

async fn restore_into(
    store: StoreArgs,
    input: &Path,
    keys: Option<&SecretsKeys>,
) -> Result<Restored, Error> {
    match location(store)? {
        Location::File(store) => Ok(backup::restore(
            input,
            &store,
            keys,
            HostServices::new().unix_ms(),
        )?),
        #[cfg(feature = "postgres")]
        Location::Postgres(server) => {
            use indicatif::{ProgressBar, ProgressFinish};
            let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
            tokio::select! {
                restored = crate::store::restore_into_postgres(input, &server, keys, &bar) => Ok(restored?),
                // Dropping the restore removes its copy of the backup.
                Ok(()) = tokio::signal::ctrl_c() => Err(Error::Interrupted),
            }
        }
        Location::Memory => Err(Error::Config("the store is in memory".to_owned())),
    }
}

fn describe_change(key: &ConfigKey, change: Change) -> String {
    let effect = match change {
        Change::Created => "created after the backup; it no longer exists",
        Change::Changed => "changed after the backup; its earlier definition applies again",
        Change::Deleted => "deleted after the backup; it exists again",
        Change::Replaced => {
            "deleted and created again after the backup; the deleted one exists again: delete the tenant before you create its successor"
        }
        Change::Unknown => "possibly changed after the backup; its definition cannot be read",
    };
    match &key.source {
        Some(name) => format!("source {}.{name}: {effect}", key.tenant),
        None => format!("tenant {}: {effect}", key.tenant),
    }
}

fn describe_action(action: &Action) -> String {
    let name = |subject: &Subject| match subject {
        Subject::Tenant(name) => format!("tenant {name}"),
        Subject::Sink(name) => format!("sink {name}"),
        Subject::Replay(id) => format!("replay {id}"),
    };
    match action {
        Action::Erased { tenant } => format!(
            "tenant {tenant}: erased after the backup; its data in the backup is stored again"
        ),
        Action::Deleted { tenant } => format!(
            "tenant {tenant}: deleted after the backup; its backlog in the backup is pending again"
        ),
        Action::Paused(subject) => format!("{}: paused after the backup", name(subject)),
        Action::Resumed(subject) => {
            format!(
                "{}: resumed after the backup; it is paused again",
                name(subject)
            )
        }
        Action::Cancelled { replay } => {
            format!("replay {replay}: cancelled after the backup; it is unfinished again")
        }
        Action::FinishedOrCancelled { replay } => format!(
            "replay {replay}: finished or cancelled after the backup; it is unfinished again"
        ),
    }
}

fn describe(contents: Contents) -> String {
    let hooks = counted(contents.hooks, "hook");
    let pending = counted(contents.pending, "pending delivery");
    let dead = counted(contents.dead, "dead letter");
    // Unlike the time of the file, this survives a copy.
    let last = contents.last_hook_at.map(time);
    let last = last.map_or_else(String::new, |at| format!("; the last hook arrived on {at}"));
    format!("{hooks}, {pending}, {dead}{last}")
}

fn location(args: StoreArgs) -> Result<Location, Error> {
    let config = args.store.is_none().then_some(&args.config);
    let url = match config {
        Some(path) => {
            store_url(path).map_err(|problems| Error::Config(problems_in(path, &problems)))?
        }
        None => args.store,
    };
    let url = url.unwrap_or_else(|| DEFAULT_STORE.to_owned());

    let services = HostServices::new();
    match Location::parse(&url, |name| services.env(name)) {
        Ok(location) if location.is_shared() => Ok(location),
        Err(error) if url.starts_with("postgres") && url.contains("://") => {
            Err(Error::Config(format!("store.url: {error}")))
        }
        _ => {
            let location = Location::File(url.strip_prefix("sqlite:").unwrap_or(&url).into());
            if let Some(config) = config {
                reject_second_store(config, &location).map_err(Error::Config)?;
            }
            Ok(location)
        }
    }
}
