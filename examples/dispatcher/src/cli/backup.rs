//! `dispatcher backup` and `dispatcher restore`.

use std::path::{Path, PathBuf};

use dispatch_api::plugin::HostServices;
use host_common::terminal::{Exit, could_not_start, print, problems_in};

use crate::cli::args::StoreArgs;
use crate::config::{DEFAULT_STORE, store_url};
use crate::store::Location;
use crate::store::backup::{self, BackupError, Contents};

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
}

pub(crate) fn create(store: StoreArgs, output: &Path) -> Exit {
    let created = store_file(store).and_then(|store| Ok(backup::create(&store, output)?));
    match created {
        Ok(contents) => print(&format!("{}: {}\n", output.display(), describe(contents))),
        Err(error) => could_not_start(&error),
    }
}

pub(crate) fn restore(store: StoreArgs, input: &Path) -> Exit {
    let now = HostServices::new().unix_ms();
    match store_file(store).and_then(|store| Ok(backup::restore(input, &store, now)?)) {
        Ok(restored) => {
            let mut text = format!("restored {}\n", describe(restored.contents));
            if let Some(previous) = restored.previous {
                text += &format!("the previous store is now {}\n", previous.display());
            }
            print(&text)
        }
        Err(error) => could_not_start(&error),
    }
}

fn describe(
    Contents {
        hooks,
        pending,
        dead,
    }: Contents,
) -> String {
    format!("{hooks} hooks, {pending} pending deliveries, {dead} dead letters")
}

fn store_file(args: StoreArgs) -> Result<PathBuf, Error> {
    let url = match args.config {
        Some(path) => {
            store_url(&path).map_err(|problems| Error::Config(problems_in(&path, &problems)))?
        }
        None => args.store,
    };
    let url = url.unwrap_or_else(|| DEFAULT_STORE.to_owned());
    if url.starts_with("postgres") && url.contains("://") {
        return Err(Error::Postgres);
    }
    match url.parse::<Location>() {
        Ok(location) if location.is_shared() => Err(Error::Postgres),
        _ => Ok(url.strip_prefix("sqlite:").unwrap_or(&url).into()),
    }
}
