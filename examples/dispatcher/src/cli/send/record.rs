//! Chooses and opens the store in which a run keeps its hooks.

use std::path::Path;

use host_common::terminal;

use crate::config::{Config, default_store};
use crate::store::{Location, Observer, Settings, Sqlite};

/// Where a run keeps its hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// The run cannot be resumed.
    Memory,
    /// In the file of `--progress`.
    Progress,
    /// In the store of the configuration, which the run has locked.
    Configured,
}

/// What the run has read about the configured store.
pub(super) struct Found {
    pub(super) is_served: bool,
    pub(super) is_outdated: bool,
    /// It has an interrupted run of the same input.
    pub(super) is_unfinished: bool,
    /// A delivery in it could stay pending forever.
    pub(super) holds_deliveries: bool,
}

pub(super) async fn open_progress(path: &Path, config: &Config) -> Result<Sqlite, String> {
    let settings = Settings {
        location: Location::File(path.to_owned()),
        ..Settings::default()
    };
    let location = &settings.location;

    // The run would replace the service's pauses, and `serve` would deliver the run's hooks.
    let configured = config.store.clone().unwrap_or_else(default_store).location;
    let absolute = |path: &Path| std::path::absolute(path).ok();
    let is_configured = matches!(&configured, Location::File(it) if absolute(it) == absolute(path));
    let found = Observer::new(settings.clone()).poll().await.ok().flatten();
    if is_configured || found.is_some_and(|it| it.has_served_routes) {
        return Err(format!(
            "--progress: {location} is the store of a service or of this configuration: name \
             another file"
        ));
    }

    Sqlite::open(&settings, &config.services).map_err(|cause| format!("--progress: {cause}"))
}

/// Falls back to memory if the configured store is a service's, and the run cannot write to it.
pub(super) fn open_configured(config: &Config, found: &Found) -> Result<(Record, Sqlite), String> {
    if let Some(settings) = &config.store {
        let location = &settings.location;
        let opened = if location.is_shared() {
            Err(location.describe("`send` stores hooks only in SQLite"))
        } else if found.is_served && found.is_outdated {
            Err(location.describe("has an older format, which only `serve` migrates"))
        } else if found.holds_deliveries {
            Err(location.describe("has a paused or broken tenant, source or sink"))
        } else {
            Sqlite::open(settings, &config.services)
        };

        match opened {
            Ok(store) => return Ok((Record::Configured, store)),
            Err(cause) if found.is_unfinished => {
                return Err(format!("cannot resume the interrupted run: {cause}"));
            }
            Err(cause) if found.is_served || location.is_shared() => terminal::warn(&format!(
                "this run follows the store's tenants, but is not recorded there and cannot be \
                 resumed without --progress ({cause})"
            )),
            Err(cause) => return Err(cause),
        }
    }

    let store = Sqlite::open(&Settings::default(), &config.services)?;
    Ok((Record::Memory, store))
}

/// Fails if a service with tenants or pauses has its default store in this folder. A run that reads
/// another store would send their hooks to the shared sinks.
pub(super) async fn reject_default_store() -> Result<(), String> {
    let mut observer = Observer::new(default_store());
    // That store may belong to another service, so an error must not stop the run.
    match observer.poll().await {
        Ok(Some(found))
            if !(found.definitions.is_empty()
                && found.paused_tenants.is_empty()
                && found.paused_sinks.is_empty()) =>
        {
            Err(format!(
                "store.url: this run would not follow the tenants and pauses of {}: use the \
                 service's configuration, and `--progress FILE` to make the run resumable",
                observer.location()
            ))
        }
        _ => Ok(()),
    }
}
