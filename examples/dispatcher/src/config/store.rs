//! `[store]`: where hooks are stored, and for how long.

use std::path::Path;

use dispatch_api::plugin::{HostServices, Problems};
use host_common::document::{environment, file};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::Config;
use crate::store::{Location, Settings};

/// The SQLite file that is used if `store.url` is not set.
pub(crate) const DEFAULT_STORE: &str = "dispatcher.db";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawStore {
    /// `sqlite:` followed by a path, or a PostgreSQL connection string. Default
    /// `sqlite:dispatcher.db`.
    url: Option<String>,
    /// How long a delivered hook is retained after its acceptance, such as `12h`. Default `3d`.
    keep: Option<String>,
    /// The size of the store, in bytes, above which the oldest delivered hooks are deleted early.
    /// Default 10 GiB.
    keep_bytes: Option<u64>,
}

impl RawStore {
    pub(super) fn validate(&self, services: &HostServices, problems: &mut Problems) -> Settings {
        let mut settings = default_store();
        if let Some(url) = &self.url {
            match Location::parse(url, |name| services.env(name)) {
                Ok(location) => settings.location = location,
                Err(error) => problems.add("store.url", error.to_string()),
            }
        }
        if let Some(keep) = &self.keep {
            match humantime::parse_duration(keep) {
                Ok(keep) => settings.keep = keep,
                Err(error) => problems.add("store.keep", error.to_string()),
            }
        }
        settings.keep_bytes = self.keep_bytes.unwrap_or(settings.keep_bytes);
        settings
    }
}

/// The settings of an empty `[store]`.
pub(crate) fn default_store() -> Settings {
    Settings {
        location: Location::File(DEFAULT_STORE.into()),
        ..Settings::default()
    }
}

/// Reads `store.url` alone, for commands that need neither the sinks nor their secrets.
pub(crate) fn store_url(path: &Path) -> Result<Option<String>, Problems> {
    let document = file::parse(&Config::read(path)?)?;
    let mut problems = Problems::new();
    let url = document["store"]["url"].clone();
    let url = environment::fill(url, "store.url", &HostServices::new(), &mut problems);
    if !matches!(url, Value::Null | Value::String(_)) {
        problems.add("store.url", "expected a string");
    }
    problems.into_result(url.as_str().map(str::to_owned))
}
