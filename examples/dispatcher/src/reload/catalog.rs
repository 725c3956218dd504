//! The record of which tenants, sources and sinks this node has applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dispatch_api::routes::RouteId;
use metrics::gauge;
use serde_json::Value;

use super::{Broken, DeletedName};
use crate::config::managed::{TenantSecret, follows_tenant, route_id};
use crate::config::{Config, Definitions, SinkInfo};
use crate::model::{ConfigKey, ConfigRow, Spec, Stored};

/// One missing sink or plugin can break every tenant at once.
const MAX_LOGGED: usize = 20;

const AWAITS_SINKS: &str = "sinks: its tenant no longer has sinks, so its hooks are accepted and \
                            stay pending: run `dispatcher tenants set`, or give the source sinks";

impl Broken {
    /// Whether it is a source that has loaded, but follows a tenant without sinks.
    pub(crate) fn awaits_sinks(&self) -> bool {
        self.error == AWAITS_SINKS
    }

    /// Whether it is a deleted tenant that the file names.
    pub(crate) fn is_withheld(&self) -> bool {
        self.error == error_of_withheld(&self.tenant)
    }
}

fn error_of_withheld(tenant: &str) -> String {
    DeletedName(tenant.to_owned()).to_string()
}

pub(super) struct Catalog {
    pub(super) file: Arc<Definitions>,
    pub(super) redacted_file: Value,
    pub(super) sinks: BTreeMap<String, SinkInfo>,
    /// The deleted tenants that the file names.
    pub(super) withheld: BTreeSet<String>,
    entries: BTreeMap<ConfigKey, Entry>,
    /// The keys of the entries that have an error.
    broken: BTreeSet<ConfigKey>,
    /// The keys of the entries that refer to a sink by its former name.
    outdated: BTreeSet<ConfigKey>,
    /// The keys of the sources that follow a tenant without sinks.
    awaiting_sinks: BTreeSet<ConfigKey>,
    /// The keys of the entries that have each secret.
    holders: BTreeMap<TenantSecret, BTreeSet<ConfigKey>>,
}

/// A stored tenant or source.
pub(super) struct Entry {
    pub(super) stored: Stored,
    pub(super) changed_at: i64,
    /// The specification in use, if the file has renamed sinks that the stored one refers to.
    pub(super) followed: Option<Spec>,
    pub(super) sink_names: Vec<String>,
    pub(super) own_sinks: Vec<SinkInfo>,
    pub(super) secrets: Vec<TenantSecret>,
    pub(super) warnings: Vec<String>,
    pub(super) hazards: Vec<String>,
    pub(super) error: Option<String>,
}

impl Entry {
    /// Whether this entry decides about its route, and not the file.
    pub(super) fn sets_route(&self, key: &ConfigKey, file: &Definitions) -> bool {
        !file.overrides(key) && !self.stored.is_cleared()
    }

    /// For a source, whether it uses its tenant's sinks.
    pub(super) fn follows_tenant(&self) -> bool {
        self.spec().is_some_and(follows_tenant)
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
            withheld: BTreeSet::new(),
            entries: BTreeMap::new(),
            broken: BTreeSet::new(),
            outdated: BTreeSet::new(),
            awaiting_sinks: BTreeSet::new(),
            holders: BTreeMap::new(),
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

    pub(super) fn has_living_tenant(&self, tenant: &str) -> bool {
        self.has_tenant(tenant) && !self.withheld.contains(tenant)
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

    /// The names of the tenant's own sinks.
    pub(super) fn sinks_of(&self, tenant: &str) -> &[String] {
        let stored = || Some(&*self.entries.get(&ConfigKey::tenant(tenant))?.sink_names);
        self.file
            .routes
            .sinks_of(tenant)
            .or_else(stored)
            .unwrap_or_default()
    }

    /// A tenant other than this one that has the secret.
    pub(super) fn other_holder(&self, secret: &TenantSecret, tenant: &str) -> Option<String> {
        let stored = self.holders.get(secret).into_iter().flatten();
        let mut holders = stored
            .map(|key| &*key.tenant)
            .chain(self.file.holders_of(secret));
        holders.find(|holder| *holder != tenant).map(str::to_owned)
    }

    /// Why the hooks of a tenant or source are not delivered.
    pub(super) fn error_of(&self, key: &ConfigKey) -> Option<String> {
        if key.source.is_none() && self.withheld.contains(&key.tenant) {
            return Some(error_of_withheld(&key.tenant));
        }
        let error = self.entries.get(key)?.error.clone();
        error.or_else(|| {
            self.awaiting_sinks
                .contains(key)
                .then(|| AWAITS_SINKS.to_owned())
        })
    }

    /// Adds, replaces or, with `None`, removes an entry.
    pub(super) fn set(&mut self, key: ConfigKey, entry: Option<Entry>) {
        self.remove(&key);
        if let Some(entry) = entry {
            self.insert(key.clone(), entry);
        }

        // A broken tenant has its own error.
        let lacks_sinks = self.sinks_of(&key.tenant).is_empty()
            && !self.broken.contains(&ConfigKey::tenant(&key.tenant));
        let affected = match key.source {
            Some(_) => vec![key],
            None => Vec::from_iter(self.entries_of(&key.tenant).map(|(key, _)| key.clone())),
        };
        for key in affected {
            match lacks_sinks && self.entries.get(&key).is_some_and(Entry::follows_tenant) {
                true => self.awaiting_sinks.insert(key),
                false => self.awaiting_sinks.remove(&key),
            };
        }
    }

    fn remove(&mut self, key: &ConfigKey) {
        self.broken.remove(key);
        self.outdated.remove(key);
        let Some(old) = self.entries.remove(key) else {
            return;
        };

        for sink in &old.own_sinks {
            self.sinks.remove(&sink.name);
        }
        for secret in &old.secrets {
            if let Some(holders) = self.holders.get_mut(secret)
                && holders.remove(key)
                && holders.is_empty()
            {
                self.holders.remove(secret);
            }
        }
    }

    fn insert(&mut self, key: ConfigKey, entry: Entry) {
        for secret in &entry.secrets {
            let holders = self.holders.entry(secret.clone()).or_default();
            holders.insert(key.clone());
        }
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
        let withheld = self.withheld.iter().map(ConfigKey::tenant);
        let stored = self.broken.union(&self.awaiting_sinks).cloned();
        BTreeSet::from_iter(stored.chain(withheld))
            .iter()
            .map(|key| Broken {
                tenant: key.tenant.clone(),
                source: key.source.clone(),
                error: self.error_of(key).unwrap_or_default(),
            })
            .collect()
    }

    /// Logs the differences from an earlier result of [`Catalog::broken`].
    pub(super) fn report(&self, before: &[Broken]) {
        let broken = self.broken();
        gauge!("ankusa_config_broken").set(broken.len() as f64);

        let new = broken.iter().filter(|it| before.binary_search(it).is_err());
        for new in new.take(MAX_LOGGED) {
            let summary = match new.is_withheld() {
                true => "the configuration file names a deleted tenant; its hooks get 503",
                false => {
                    "cannot use a stored tenant or source; the affected deliveries stay pending"
                }
            };
            tracing::error!(
                tenant = new.tenant,
                source = new.source,
                error = new.error,
                broken = broken.len(),
                "{summary}"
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
