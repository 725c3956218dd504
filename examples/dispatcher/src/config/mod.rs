//! The configuration: TOML, read raw, checked whole, then typed.

mod delivery;
mod dispatch;
mod listeners;
mod managed;
mod redact;
mod routes;
mod schema;
mod sinks;
mod store;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use dispatch_api::dispatch::DispatchSettings;
use dispatch_api::plugin::{HostServices, Problems, Registry, read_options};
use dispatch_api::routes::RouteTable;
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::Document;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use self::dispatch::RawDispatch;
use self::listeners::{RawAdmin, RawClaimCheck};
pub(crate) use self::redact::{referenced, source as redact_source};
pub(crate) use self::schema::{schema, sink_options_schema};
use self::sinks::{build_sinks, sink_info};
use self::store::RawStore;
pub(crate) use self::store::store_url;
use crate::claim_check::ClaimSettings;
use crate::http::auth::Access;
use crate::ingest::{HttpSettings, RawHttp, RawQuarantine, RawRateLimits, RawSource, Sources};
use crate::store::{MadeSource, Settings};

/// The configuration as it is written. It may hold secrets, so it has no `Debug`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawConfig {
    http: RawHttp,
    dispatch: RawDispatch,
    store: Option<RawStore>,
    admin: RawAdmin,
    rate_limits: RawRateLimits,
    quarantine: RawQuarantine,
    claim_check: Option<RawClaimCheck>,
    /// `None`: the file says nothing of them, and they are missing.
    sinks: Option<BTreeMap<String, Value>>,
    sources: Option<BTreeMap<String, RawSource>>,
    tenants: BTreeMap<String, RawTenant>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawTenant {
    /// `None`: those of its sources.
    sinks: Option<Vec<String>>,
}

/// A configuration that was checked, with its sinks built.
#[derive(Debug)]
#[non_exhaustive]
pub struct Config {
    /// How hooks are delivered.
    pub settings: DispatchSettings,
    /// Where hooks are kept; `None`: nothing is said.
    pub store: Option<Settings>,
    /// Where the page, the API and metrics are served.
    pub admin: SocketAddr,
    /// Where large bodies are kept; `None`: inside their messages.
    pub claim_check: Option<ClaimSettings>,
    /// Who may ask there.
    pub access: Access,
    /// What the sinks share.
    pub services: HostServices,
    /// Where hooks come in.
    pub http: HttpSettings,
    /// Who sends hooks.
    pub sources: Sources,
    /// Who receives what.
    pub routes: RouteTable,
    /// The sinks by name.
    pub sinks: Vec<SinkInfo>,
    /// The file as it is written, secrets hidden.
    pub shown: Value,
}

/// A sink as people are shown it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SinkInfo {
    /// Its name in the configuration.
    pub name: String,
    /// Its plugin.
    pub kind: String,
    /// Where it delivers to, such as a queue and its region.
    pub to: String,
}

impl Config {
    /// Reads and checks a configuration file and builds its sinks. No network is
    /// needed.
    ///
    /// # Errors
    ///
    /// Everything wrong with it, each with the path of its key.
    pub fn load(
        path: &Path,
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        Self::parse(&Self::read(path)?, registry, services)
    }

    /// Reads the text of a configuration file.
    pub(crate) fn read(path: &Path) -> Result<String, Problems> {
        std::fs::read_to_string(path).map_err(|error| {
            let mut problems = Problems::new();
            problems.add("", format!("cannot be read: {error}"));
            problems
        })
    }

    /// Checks a configuration and builds its sinks.
    ///
    /// # Errors
    ///
    /// Everything wrong with it, each with the path of its key.
    pub fn parse(
        text: &str,
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        Self::parse_with(text, &[], registry, services)
    }

    /// As [`Config::parse`], with sources that the API made.
    pub(crate) fn parse_with(
        text: &str,
        made: &[MadeSource],
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        let Document {
            mut value,
            written: mut shown,
            mut problems,
            ..
        } = Document::parse(text, &services)?;
        redact::file(&mut shown, registry);
        for source in made {
            source.add_to(&mut value, &mut problems);
        }
        let mut raw: RawConfig = read_options(&value, &mut problems);
        raw.require_some(&mut problems);

        let mut services = services;
        if let Some(concurrency) = raw.dispatch.sink_concurrency() {
            services = services.with_sink_concurrency(concurrency);
        }
        let settings = raw.dispatch.validate(&mut problems);
        let store = raw.store.as_ref();
        let store = store.map(|store| store.validate(&services, &mut problems));
        let (admin, access) = raw.admin.validate(&mut problems);
        let claim_check = raw.claim_check.as_ref();
        let claim_check = claim_check.and_then(|claims| claims.validate(&access, &mut problems));
        if let Some(claims) = &claim_check {
            services = services.with_claim_check(Arc::<ObjectClaimCheck>::clone(&claims.bodies));
        }
        let options = raw.sinks.take().unwrap_or_default();
        let sinks = build_sinks(&options, registry, &services, &mut problems);
        let infos = sinks.iter().flat_map(|(name, sink)| {
            let sink = sink.as_ref()?;
            Some(sink_info(name, &options[*name], sink))
        });
        let infos = infos.collect();
        let mut routes = raw.routes(&sinks, settings.retry, &mut problems);
        for source in made {
            routes = routes.with_own_sinks(&source.id());
        }
        let sources = raw.sources(&mut problems);
        sources.set_quotas(raw.rate_limits.validate(&mut problems));
        let mut http = raw.http.validate(&mut problems);
        http.quarantine = raw.quarantine.validate();
        if listeners::overlap(admin, http.address) {
            problems.add("admin.port", "is http.port too: choose another");
        }
        problems.into_result(Self {
            settings,
            store,
            admin,
            claim_check,
            access,
            services,
            http,
            sources,
            routes,
            sinks: infos,
            shown,
        })
    }
}

/// Runs `validate`, and reports its problems under `path`.
fn under<T>(path: &str, problems: &mut Problems, validate: impl FnOnce(&mut Problems) -> T) -> T {
    let mut found = Problems::new();
    let value = validate(&mut found);
    problems.add_all_under(path, found);
    value
}
