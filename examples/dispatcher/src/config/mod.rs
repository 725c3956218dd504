//! The configuration: TOML, read raw, checked whole, then typed.

mod delivery;
mod listeners;
mod managed;
mod redact;
mod sinks;
mod store_url;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::DispatchSettings;
use dispatch_api::message::{HeaderForwarding, Origin};
use dispatch_api::plugin::{HostServices, Problems, Registry, read_options, unknown};
use dispatch_api::retry::RetryPolicy;
use dispatch_api::routes::{NamedSink, RouteTable};
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::Document;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use self::listeners::{RawAdmin, RawClaimCheck};
pub(crate) use self::redact::{referenced, source as redact_source};
use self::sinks::{build_sinks, sink_info};
pub(crate) use self::store_url::store_url;
use crate::claim_check::ClaimSettings;
use crate::http::auth::Access;
use crate::ingest::{HttpSettings, RawHttp, RawSource, Sources};
use crate::store::{self, MadeSource};

/// The configuration as it is written. It may hold secrets, so it has no `Debug`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawConfig {
    http: RawHttp,
    dispatch: RawDispatch,
    store: Option<RawStore>,
    admin: RawAdmin,
    claim_check: Option<RawClaimCheck>,
    /// `None`: the file says nothing of them, and they are missing.
    sinks: Option<BTreeMap<String, Value>>,
    sources: Option<BTreeMap<String, RawSource>>,
    tenants: BTreeMap<String, RawTenant>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawDispatch {
    sink_concurrency: Option<usize>,
    max_inflight: Option<usize>,
    max_inflight_bytes: Option<usize>,
    max_retrying_per_sink: Option<usize>,
    retry: RawRetry,
    instance: Option<String>,
    region: Option<String>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawRetry {
    base_ms: Option<u64>,
    max_ms: Option<u64>,
    max_attempts: Option<u32>,
    max_elapsed_ms: Option<u64>,
    jitter: Option<bool>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawStore {
    url: Option<String>,
    keep: Option<String>,
    keep_bytes: Option<u64>,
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
    pub store: Option<store::Settings>,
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
        if let Some(concurrency) = raw.dispatch.sink_concurrency(&mut problems) {
            services = services.with_sink_concurrency(concurrency);
        }
        let settings = raw.dispatch.settings(&mut problems);
        let store = raw.store.as_ref();
        let store = store.and_then(|store| store.settings(&services, &mut problems));
        let (admin, access) = raw.admin.settings(&mut problems);
        let claim_check = raw.claim_check.as_ref();
        let claim_check = claim_check.and_then(|claims| claims.settings(&access, &mut problems));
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
        let http = raw.http.validate(&mut problems);
        let ips = (admin.ip(), http.address.ip());
        let is_shared = ips.0 == ips.1 || ips.0.is_unspecified() || ips.1.is_unspecified();
        if is_shared && admin.port() == http.address.port() && admin.port() != 0 {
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

impl RawRetry {
    /// `policy`, less what is written here.
    fn validate(&self, mut policy: RetryPolicy, problems: &mut Problems) -> RetryPolicy {
        let millis = Duration::from_millis;
        policy.base = self.base_ms.map_or(policy.base, millis);
        policy.max = self.max_ms.map_or(policy.max, millis);
        policy.max_elapsed = self.max_elapsed_ms.map_or(policy.max_elapsed, millis);
        policy.jitter = self.jitter.unwrap_or(policy.jitter);
        if policy.base.is_zero() {
            problems.add("base_ms", "expected 1 or more (milliseconds)");
        }
        if policy.max < policy.base {
            let least = policy.base.as_millis();
            problems.add("max_ms", format!("expected base_ms ({least}) or more"));
        }
        if let Some(attempts) = self.max_attempts {
            policy.max_attempts = NonZeroU32::new(attempts);
            if attempts == 0 {
                problems.add("max_attempts", "expected 1 or more");
            }
        }
        policy
    }
}

/// More would not make anything faster, and cannot be counted at some point.
const MOST_AT_ONCE: usize = 1_024;
const MOST_HOOKS: usize = 1_000_000;
const MOST_BYTES: usize = 64 << 30;

impl RawDispatch {
    fn sink_concurrency(&self, problems: &mut Problems) -> Option<NonZeroUsize> {
        let path = "dispatch.sink_concurrency";
        within(self.sink_concurrency, MOST_AT_ONCE, path, problems)
    }

    fn settings(&self, problems: &mut Problems) -> DispatchSettings {
        let mut settings = DispatchSettings::default();
        let hooks = within(
            self.max_inflight,
            MOST_HOOKS,
            "dispatch.max_inflight",
            problems,
        );
        settings.max_inflight = hooks.unwrap_or(settings.max_inflight);
        let path = "dispatch.max_inflight_bytes";
        let bytes = within(self.max_inflight_bytes, MOST_BYTES, path, problems);
        settings.max_inflight_bytes = bytes.unwrap_or(settings.max_inflight_bytes);
        if self.max_retrying_per_sink.is_some() {
            problems.add(
                "dispatch.max_retrying_per_sink",
                "is gone: a hook that waits for a retry takes nothing from others any more; \
                 remove the key",
            );
        }
        let mut found = Problems::new();
        settings.retry = self.retry.validate(settings.retry, &mut found);
        problems.add_all_under("dispatch.retry", found);
        settings.origin = self.origin(problems);
        settings
    }

    fn origin(&self, problems: &mut Problems) -> Option<Arc<Origin>> {
        match (&self.instance, &self.region) {
            (Some(instance), region) => Some(Arc::new(Origin::new(instance, region.clone()))),
            (None, Some(_)) => {
                problems.add(
                    "dispatch.region",
                    "is given without dispatch.instance: name both",
                );
                None
            }
            (None, None) => None,
        }
    }
}

fn within(
    value: Option<usize>,
    most: usize,
    path: &str,
    problems: &mut Problems,
) -> Option<NonZeroUsize> {
    let value = value?;
    let number = NonZeroUsize::new(value).filter(|number| number.get() <= most);
    if number.is_none() {
        problems.add(path, format!("expected 1 to {most}"));
    }
    number
}

impl RawConfig {
    fn require_some(&self, problems: &mut Problems) {
        let hint = "; or leave an empty table for those that the API makes";
        if self.sinks.is_none() {
            let text = "name at least one sink: [sinks.NAME] with kind = \"…\"";
            problems.add("sinks", format!("{text}{hint}"));
        }
        if self.sources.is_none() {
            let text = "name at least one source: [sources.NAME] with sinks = [\"…\"]";
            problems.add("sources", format!("{text}{hint}"));
        }
    }

    fn routes(
        &self,
        sinks: &BTreeMap<&str, Option<NamedSink>>,
        retry: RetryPolicy,
        problems: &mut Problems,
    ) -> RouteTable {
        let mut table = RouteTable::new();
        for (source, route) in self.sources.iter().flatten() {
            let path = format!("sources.{source}");
            let forwarding = forwarding(route.forward_headers.as_ref(), &path, problems);
            let receivers = receivers(&route.sinks, sinks, &path, problems);
            table = table.with_source(source, receivers, forwarding);
            if let Some(tenant) = &route.tenant {
                table = table.with_only_tenant(source, tenant);
            }
            if let Some(own) = &route.retry {
                let mut found = Problems::new();
                let own: RawRetry = read_options(own, &mut found);
                table = table.with_retry(source, own.validate(retry, &mut found));
                problems.add_all_under(&format!("{path}.retry"), found);
            }
        }
        for (tenant, route) in &self.tenants {
            let path = format!("tenants.{tenant}");
            if let Some(names) = &route.sinks {
                table = table.with_tenant(tenant, receivers(names, sinks, &path, problems));
            } else {
                table = table.with_shared_tenant(tenant);
            }
        }
        table
    }

    fn sources(&self, problems: &mut Problems) -> Sources {
        let sources = self.sources.iter().flatten().map(|(id, source)| {
            let mut found = Problems::new();
            let source = source.validate(id, &mut found);
            problems.add_all_under(&format!("sources.{id}"), found);
            source
        });
        Sources::new(sources, self.tenants.keys().cloned())
    }
}

fn receivers(
    names: &[String],
    sinks: &BTreeMap<&str, Option<NamedSink>>,
    path: &str,
    problems: &mut Problems,
) -> Vec<NamedSink> {
    let path = format!("{path}.sinks");
    if names.is_empty() {
        problems.add(&path, "name at least one sink, or the hooks reach nobody");
    }
    let mut receivers: Vec<NamedSink> = Vec::new();
    for (index, name) in names.iter().enumerate() {
        match sinks.get(name.as_str()) {
            None => problems.add(&path, unknown("sink", name, sinks.keys().copied())),
            Some(_) if names[..index].contains(name) => {
                problems.add(&path, format!("names `{name}` twice"));
            }
            // One that could not be built has its own problems.
            Some(built) => receivers.extend(built.clone()),
        }
    }
    receivers
}

fn forwarding(value: Option<&Value>, path: &str, problems: &mut Problems) -> HeaderForwarding {
    let names = match value {
        None => return HeaderForwarding::Default,
        Some(Value::String(word)) if word == "default" => return HeaderForwarding::Default,
        Some(Value::Array(names)) => names
            .iter()
            .map(|name| name.as_str().map(str::to_owned))
            .collect(),
        Some(_) => None,
    };
    match names {
        Some(names) => HeaderForwarding::Only(names),
        None => {
            problems.add(
                format!("{path}.forward_headers"),
                "expected \"default\", or a list of header names, or []",
            );
            HeaderForwarding::none()
        }
    }
}

impl RawStore {
    fn settings(
        &self,
        services: &HostServices,
        problems: &mut Problems,
    ) -> Option<store::Settings> {
        let mut settings = store::Settings::default();
        let url = self.url.as_deref().unwrap_or_default();
        let location = store::Location::parse(url, |name| services.env(name));
        let location = location.map_err(|error| error.to_string());
        settings.location = problems.ok_at("store.url", location)?;
        if let Some(keep) = &self.keep {
            match duration(keep) {
                Some(keep) => settings.keep = keep,
                None => problems.add(
                    "store.keep",
                    "expected a number and s, m, h or d, such as 3d",
                ),
            }
        }
        settings.keep_bytes = self.keep_bytes.unwrap_or(settings.keep_bytes);
        Some(settings)
    }
}

/// Reads `90s`, `15m`, `12h` and `3d`.
fn duration(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(|unit: char| unit.is_ascii_alphabetic());
    let unit = match &text[number.len()..] {
        "s" => 1,
        "m" => 60,
        "h" => 60 * 60,
        "d" => 24 * 60 * 60,
        _ => return None,
    };
    let seconds = number.parse::<u64>().ok()?.checked_mul(unit)?;
    Some(Duration::from_secs(seconds))
}
