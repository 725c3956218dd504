//! The record of which tenants, sources and sinks this node has applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dispatch_api::routes::RouteId;
use metrics::gauge;
use serde_json::Value;

use super::Broken;
use crate::config::managed::route_id;
use crate::config::{Config, Definitions, SinkInfo};
use crate::model::{ConfigKey, ConfigRow, Spec, Stored};

/// One missing sink or plugin can break every tenant at once.
const MAX_LOGGED: usize = 20;

pub(super) struct Catalog {
    pub(super) file: Arc<Definitions>,
    pub(super) redacted_file: Value,
    pub(super) sinks: BTreeMap<String, SinkInfo>,
    entries: BTreeMap<ConfigKey, Entry>,
    /// The keys of the entries that have an error.
    broken: BTreeSet<ConfigKey>,
    /// The keys of the entries that refer to a sink by its former name.
    outdated: BTreeSet<ConfigKey>,
}

/// A stored tenant or source.
pub(super) struct Entry {
    pub(super) stored: Stored,
    pub(super) changed_at: i64,
    /// The specification in use, if the file has renamed sinks that the stored one refers to.
    pub(super) followed: Option<Spec>,
    pub(super) sink_names: Vec<String>,
    pub(super) own_sinks: Vec<SinkInfo>,
    pub(super) warnings: Vec<String>,
    pub(super) error: Option<String>,
}

impl Entry {
    /// Whether this entry decides about its route, and not the file.
    pub(super) fn sets_route(&self, key: &ConfigKey, file: &Definitions) -> bool {
        !file.overrides(key) && !self.stored.is_cleared()
    }

    pub(super) fn to_row(&self, key: &ConfigKey) -> ConfigRow {
        ConfigRow {
            key: key.clone(),
            stored: self.stored.clone(),
            changed_at: self.changed_at,
        }
    }

    pub(super) fn spec(&self) -> Option<&Spec> {
        match &self.stored {
            Stored::Present(spec) => self.followed.as_ref().or(Some(spec)),
            Stored::Deleted | Stored::Unreadable(_) => None,
        }
    }
}

impl Catalog {
    pub(super) fn new(config: &Config) -> Self {
        let by_name = |sink: &SinkInfo| (sink.name.clone(), sink.clone());
        Self {
            file: Arc::clone(&config.definitions),
            redacted_file: config.shown.clone(),
            sinks: config.sinks.iter().map(by_name).collect(),
            entries: BTreeMap::new(),
            broken: BTreeSet::new(),
            outdated: BTreeSet::new(),
        }
    }

    pub(super) fn entries(&self) -> &BTreeMap<ConfigKey, Entry> {
        &self.entries
    }

    /// The tenant's own entry, if any, and then those of its sources.
    pub(super) fn entries_of(&self, tenant: &str) -> impl Iterator<Item = (&ConfigKey, &Entry)> {
        self.entries
            .range(ConfigKey::tenant(tenant)..)
            .take_while(move |(key, _)| key.tenant == tenant)
    }

    pub(super) fn has_tenant(&self, tenant: &str) -> bool {
        self.file.routes.tenants.contains_key(tenant) || self.entries_of(tenant).next().is_some()
    }

    /// If there is no such tenant yet, one whose name differs only in case.
    pub(super) fn other_spelling(&self, tenant: &str) -> Option<String> {
        if self.has_tenant(tenant) {
            return None;
        }

        let starts_a_name = |prefix: &String| {
            let in_file = self.file.routes.tenants.range(prefix.clone()..).next();
            let stored = self.entries().range(ConfigKey::tenant(prefix)..).next();
            in_file.is_some_and(|(name, _)| name.starts_with(prefix))
                || stored.is_some_and(|(key, _)| key.tenant.starts_with(prefix))
        };

        // Letter by letter, because a comparison with every name would slow a bulk import.
        let mut prefixes = BTreeSet::from([String::new()]);
        for letter in tenant.chars() {
            let cases = [letter.to_ascii_lowercase(), letter.to_ascii_uppercase()];
            let extend = |prefix: &String| cases.map(|case| format!("{prefix}{case}"));
            prefixes = prefixes
                .iter()
                .flat_map(extend)
                .filter(starts_a_name)
                .collect();
        }
        prefixes.into_iter().find(|name| self.has_tenant(name))
    }

    /// Adds, replaces or, with `None`, removes an entry.
    pub(super) fn set(&mut self, key: ConfigKey, entry: Option<Entry>) {
        self.broken.remove(&key);
        self.outdated.remove(&key);
        for sink in self
            .entries
            .remove(&key)
            .iter()
            .flat_map(|old| &old.own_sinks)
        {
            self.sinks.remove(&sink.name);
        }

        let Some(entry) = entry else { return };
        for sink in &entry.own_sinks {
            self.sinks.insert(sink.name.clone(), sink.clone());
        }
        if entry.error.is_some() {
            self.broken.insert(key.clone());
        }
        if entry.followed.is_some() {
            self.outdated.insert(key.clone());
        }
        self.entries.insert(key, entry);
    }

    pub(super) fn outdated_entries(&self) -> impl Iterator<Item = (&ConfigKey, &Entry)> {
        self.outdated
            .iter()
            .filter_map(|key| self.entries.get_key_value(key))
    }

    /// The routes that the admin API defines.
    pub(super) fn managed_routes(&self) -> BTreeSet<RouteId> {
        let entries = self.entries.iter();
        let managed = entries.filter(|(key, entry)| entry.sets_route(key, &self.file));
        managed.map(|(key, _)| route_id(key)).collect()
    }

    pub(super) fn broken_entries(&self) -> impl Iterator<Item = (&ConfigKey, &Entry)> {
        self.broken
            .iter()
            .filter_map(|key| self.entries.get_key_value(key))
    }

    /// Sorted.
    pub(super) fn broken(&self) -> Vec<Broken> {
        self.broken_entries()
            .map(|(key, entry)| Broken {
                tenant: key.tenant.clone(),
                source: key.source.clone(),
                error: entry.error.clone().unwrap_or_default(),
            })
            .collect()
    }

    /// Logs the differences from an earlier result of [`Catalog::broken`].
    pub(super) fn report(&self, before: &[Broken]) {
        let broken = self.broken();
        gauge!("ankusa_config_broken").set(broken.len() as f64);

        let new = broken.iter().filter(|it| before.binary_search(it).is_err());
        for new in new.take(MAX_LOGGED) {
            tracing::error!(
                tenant = new.tenant,
                source = new.source,
                error = new.error,
                broken = broken.len(),
                "cannot build a stored tenant or source; the affected deliveries stay pending"
            );
        }

        if broken.len() < before.len() {
            tracing::info!(
                resolved = before.len() - broken.len(),
                broken = broken.len(),
                "broken tenants or sources were repaired or deleted"
            );
        }
    }
}
