//! The configuration file as a whole.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use dispatch_api::__private::{Concurrency, take_hazards};
use dispatch_api::plugin::{Fingerprint, HostServices, Problems, Registry, read_options};
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::Document;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::dispatch::RawDispatch;
use super::listeners::{RawAdmin, RawClaimCheck, overlap};
use super::notify::{NotifySettings, RawNotify};
use super::restrictions::{ManagedServices, RawRestrictions};
use super::routes::{FileRoutes, RawTenant, SourceDefaults};
use super::sinks::{SinkDefinition, SinkFactory};
use super::store::{RawStore, default_store};
use super::{Config, mistakes, redact, templates, under};
use crate::ingest::{RawHttp, RawQuarantine, RawRateLimits, RawSource};

/// The sections that SIGHUP does not apply, apart from their [`RELOADED_KEYS`].
const STARTUP_SECTIONS: [&str; 6] = [
    "admin",
    "claim_check",
    "dispatch",
    "http",
    "quarantine",
    "store",
];
/// `admin.auth`, `claim_check.auth` and `dispatch.paused`.
const RELOADED_KEYS: [&str; 2] = ["auth", "paused"];

/// The configuration file of `dispatcher`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawConfig {
    /// The listener for webhooks.
    http: RawHttp,
    /// Limits and retries of deliveries.
    dispatch: RawDispatch,
    /// Where hooks are stored. Without this table, `serve` uses its defaults and `send` uses memory.
    store: Option<RawStore>,
    /// The listener for the admin API, the dashboard and the metrics.
    admin: RawAdmin,
    /// Storage for bodies that are too large for a message. Default: none, so bodies are sent
    /// inline up to the sink's size limit.
    claim_check: Option<RawClaimCheck>,
    /// Quotas per tenant. Default: none.
    rate_limits: RawRateLimits,
    /// Limits on the requests that are held after a failed verification.
    quarantine: RawQuarantine,
    /// The resources of this host that sinks created through the admin API may use.
    managed_sinks: RawRestrictions,
    /// Sends a notification when a problem of the status opens or resolves. Default: none.
    notify: Option<RawNotify>,
    /// The destinations, by name. Required; the table may be empty if the admin API creates all
    /// sinks.
    sinks: Option<BTreeMap<String, Value>>,
    /// The webhook sources, by name. Required; the table may be empty if the admin API creates all
    /// sources.
    sources: Option<BTreeMap<String, RawSource>>,
    /// The tenants that a webhook URL may name, by name. The admin API can add more. Default: none.
    tenants: BTreeMap<String, RawTenant>,
}

/// A parsed file whose values are not validated yet.
pub(crate) struct ConfigFile {
    raw: RawConfig,
    document: Document,
    text: Fingerprint,
    services: HostServices,
    is_reload: bool,
}

/// The parts of a valid file that API-managed tenants and sources build on.
pub(crate) struct Definitions {
    pub(crate) registry: Registry,
    pub(crate) routes: FileRoutes,
    pub(crate) notify: Option<NotifySettings>,
    /// Identifies the text of the file.
    pub(crate) text: Fingerprint,
    pub(super) managed: ManagedServices,
    pub(super) services: HostServices,
    pub(super) sinks: BTreeMap<String, SinkDefinition>,
    pub(super) source_defaults: SourceDefaults,
    startup_sections: [Fingerprint; STARTUP_SECTIONS.len()],
}

impl ConfigFile {
    pub(crate) fn read(path: &Path, services: HostServices) -> Result<Self, Problems> {
        Self::parse(&Document::read(path)?, services)
    }

    /// Reads the file again for a running service, which keeps its claim-check store.
    pub(crate) fn reread(path: &Path, running: &Definitions) -> Result<Self, Problems> {
        Ok(Self {
            is_reload: true,
            ..Self::read(path, running.services.clone())?
        })
    }

    pub(super) fn parse(text: &str, services: HostServices) -> Result<Self, Problems> {
        let mut document = Document::parse(text, &services)?;
        Ok(Self {
            raw: read_options(&document.value, &mut document.problems),
            document,
            text: Fingerprint::of([text.as_bytes()]),
            services,
            is_reload: false,
        })
    }

    /// The name of this installation in metrics and health checks.
    pub(crate) fn instance(&self) -> &str {
        self.raw.dispatch.instance.as_deref().unwrap_or("default")
    }

    pub(crate) fn build(self, factory: &SinkFactory) -> Result<Config, Problems> {
        let (config, problems) = self.validate(factory);
        problems.into_result(config)
    }

    /// The configuration has defaults in place of the values that have problems.
    pub(super) fn validate(self, factory: &SinkFactory) -> (Config, Problems) {
        let Self {
            raw,
            mut document,
            text,
            mut services,
            is_reload,
        } = self;
        let problems = &mut document.problems;
        raw.require_tables(problems);

        let settings = raw.dispatch.validate(problems);
        let store = raw.store.map(|store| store.validate(&services, problems));
        let mut http = raw.http.validate(problems);
        http.quarantine = raw.quarantine.validate();
        let (admin, access) = raw.admin.validate(problems);
        if overlap(admin, http.address) {
            problems.add("admin.port", "must differ from http.port");
        }
        let keep = store
            .as_ref()
            .map_or_else(|| default_store().keep, |it| it.keep);
        let claim_check = raw
            .claim_check
            .and_then(|claims| claims.validate(&access, keep, problems));

        if let Some(claims) = &claim_check
            && !is_reload
        {
            services = services.with_claim_check(Arc::<ObjectClaimCheck>::clone(&claims.bodies));
        }
        let limit = raw.dispatch.sink_concurrency.and_then(Concurrency::fixed);
        services = services.with_adaptive_concurrency(limit.is_none());
        if let Some(limit) = limit {
            services = services.with_sink_concurrency(limit);
        }

        let (mut sinks, mut built) = (BTreeMap::new(), BTreeMap::new());
        for (name, table) in raw.sinks.unwrap_or_default() {
            under(&format!("sinks.{name}"), problems, |problems| {
                let definition = factory.define(&name, table, &services, problems);
                built.insert(name.clone(), factory.build(&definition, problems));
                sinks.insert(name, definition);
            });
        }

        let source_defaults = SourceDefaults {
            retry: settings.retry,
            http: http.clone(),
            keep,
            private_headers: settings.private_headers.as_slice().into(),
        };
        let mut routes = FileRoutes::default();
        for (id, source) in raw.sources.iter().flatten() {
            routes.add_source(id, source, &built, &source_defaults, problems);
        }
        for (id, tenant) in &raw.tenants {
            routes.add_tenant(id, tenant, &built, problems);
        }
        let sources = routes.source_table();
        sources.set_quotas(raw.rate_limits.validate(problems));

        templates::check_file(&routes, &sinks, problems);
        routes.set_sinks(&built);
        let notify = raw.notify.map(|it| it.validate(&built, &routes, problems));
        mistakes::warn_of_routes(&built, &routes, notify.as_ref(), problems);

        let hazards = take_hazards(problems);
        problems.add_all_under("", hazards);

        let definitions = Definitions {
            registry: factory.registry.clone(),
            notify,
            routes,
            text,
            managed: raw
                .managed_sinks
                .validate(sinks.values(), &services, problems),
            services: services.clone(),
            sinks,
            source_defaults,
            startup_sections: STARTUP_SECTIONS.map(|name| fingerprint(&document.value[name])),
        };

        let read = |file: &_, problems: &mut _| drop(read_options::<RawConfig>(file, problems));
        mistakes::explain(&document.value, read, problems);
        let config = Config {
            settings,
            store,
            admin,
            claim_check,
            access,
            services,
            http,
            sources,
            routes: definitions.routes.table.clone(),
            sinks: built.into_values().map(|sink| sink.info).collect(),
            shown: redact::file(document.written, &factory.registry),
            warnings: problems.take_warnings(),
            definitions: Arc::new(definitions),
        };
        (config, document.problems)
    }
}

impl RawConfig {
    fn require_tables(&self, problems: &mut Problems) {
        let hint = "or add an empty table if the admin API creates them";
        if self.sinks.is_none() {
            let text = "name at least one sink: [sinks.NAME] with kind = \"…\"";
            problems.add("sinks", format!("{text}; {hint}"));
        }
        if self.sources.is_none() {
            let text = "name at least one source: [sources.NAME] with sinks = [\"…\"]";
            problems.add("sources", format!("{text}; {hint}"));
        }
    }
}

fn fingerprint(section: &Value) -> Fingerprint {
    let members = section.as_object().into_iter().flatten();
    let mut lines: Vec<String> = members
        .filter(|(key, _)| !RELOADED_KEYS.contains(&key.as_str()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    lines.sort_unstable();
    Fingerprint::of(lines.iter().map(String::as_bytes))
}

impl Definitions {
    pub(crate) fn unix_ms(&self) -> i64 {
        self.services.unix_ms() as i64
    }

    /// Whether each tenant gets its own instance of this sink.
    pub(crate) fn is_template(&self, sink: &str) -> bool {
        self.sinks
            .get(sink)
            .is_some_and(SinkDefinition::is_template)
    }

    /// Whether API-managed sinks may still use every endpoint that `earlier` allowed.
    pub(crate) fn allows_all_of(&self, earlier: &Self) -> bool {
        let now = self.managed.for_stored.restrictions();
        now.zip(earlier.managed.for_stored.restrictions())
            .is_some_and(|(now, before)| now.includes(before))
    }

    /// The sections that differ from `running` and take effect only after a restart.
    pub(crate) fn sections_needing_restart(&self, running: &Self) -> Vec<&'static str> {
        (0..STARTUP_SECTIONS.len())
            .filter(|&index| self.startup_sections[index] != running.startup_sections[index])
            .map(|index| STARTUP_SECTIONS[index])
            .collect()
    }
}

impl fmt::Debug for Definitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Definitions").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pausing_requires_no_restart() {
        let absent = fingerprint(&Value::Null);
        assert!(fingerprint(&json!({"paused": true})) == absent);
        assert!(fingerprint(&json!({"paused": true, "max_inflight": 1})) != absent);
    }
}
