//! Reads and validates the configuration: the TOML file, and the specifications of the admin API.
//!
//! Each section has a `Raw…` struct that mirrors the file and provides its schema. Validation
//! collects all problems instead of stopping at the first. Raw structs may hold secrets, so they do
//! not implement `Debug`.

mod dispatch;
mod file;
mod listeners;
pub(crate) mod managed;
mod mistakes;
mod notify;
pub(crate) mod redact;
mod restrictions;
mod routes;
mod schema;
mod sinks;
mod store;
mod templates;
mod unchanged;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use dispatch_api::dispatch::DispatchSettings;
use dispatch_api::plugin::{HostServices, Problem, Problems, Registry};
use dispatch_api::routes::RouteTable;
use host_common::terminal::warn;
use serde_json::Value;

pub(crate) use self::file::{ConfigFile, Definitions};
pub(crate) use self::listeners::{DEFAULT_ADMIN_PORT, admin_port, is_exposed};
pub(crate) use self::mistakes::differs_in_case;
pub(crate) use self::notify::{NotifyLevel, NotifySettings};
pub(crate) use self::schema::{schema, sink_options_schema};
pub(crate) use self::sinks::SinkFactory;
pub(crate) use self::store::{
    DEFAULT_STORE, default_store, reject_missing_store, reject_second_store, store_keys, store_url,
};
pub(crate) use self::unchanged::restore_sinks;
use crate::claim_check::ClaimSettings;
use crate::http::auth::Access;
use crate::ingest::{HttpSettings, Sources};
use crate::store::Settings;

/// The keys of a source that matter only to HTTP requests.
const VERIFICATION_KEYS: [&str; 5] = [
    "handshakes",
    "public_key",
    "secret",
    "verify",
    "verify_token",
];

/// A validated configuration, with its sinks built.
#[derive(Debug)]
#[non_exhaustive]
pub struct Config {
    /// The settings of the delivery engine.
    pub settings: DispatchSettings,
    /// The settings of the store. `None` if the file has no `[store]`.
    pub store: Option<Settings>,
    /// The address of the admin API, the dashboard and the metrics.
    pub admin: SocketAddr,
    /// The settings of the claim check. With `None`, large bodies are sent inline.
    pub claim_check: Option<ClaimSettings>,
    /// The access rules of the admin listener.
    pub access: Access,
    /// The services that the sinks share.
    pub services: HostServices,
    /// The settings of the webhook listener.
    pub http: HttpSettings,
    /// The webhook sources.
    pub sources: Sources,
    /// The sinks of each source and tenant.
    pub routes: RouteTable,
    /// The sinks, ordered by name.
    pub sinks: Vec<SinkInfo>,
    /// The file as written, with its secrets redacted.
    pub shown: Value,
    /// Values that are accepted but probably unintended.
    pub warnings: Vec<Problem>,
    pub(crate) definitions: Arc<Definitions>,
}

/// A description of a sink, without secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SinkInfo {
    /// The name of the sink in the configuration.
    pub name: String,
    /// The kind of its plugin, such as `sqs`.
    pub kind: String,
    /// The destination, such as a queue and its region.
    pub to: String,
    /// Whether a delivered hook is stored at the destination. `None` if the sink cannot be built.
    pub durable: Option<bool>,
}

impl Config {
    /// Reads and validates a configuration file, and builds its sinks. This uses no network.
    ///
    /// # Errors
    ///
    /// Returns all problems, each with the path of its key.
    pub fn load(
        path: &Path,
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        ConfigFile::read(path, services)?.build(&SinkFactory::new(registry))
    }

    /// Validates the text of a configuration file, and builds its sinks.
    ///
    /// # Errors
    ///
    /// Returns all problems, each with the path of its key.
    pub fn parse(
        text: &str,
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        ConfigFile::parse(text, services)?.build(&SinkFactory::new(registry))
    }

    /// Like [`Config::load`], but does not require the secrets that only listeners need. The result
    /// must not be used to accept requests.
    pub(crate) fn load_for_routing(
        path: &Path,
        registry: &Registry,
        services: HostServices,
    ) -> Result<Self, Problems> {
        let file = ConfigFile::read(path, services)?;
        let (mut config, all) = file.validate(&SinkFactory::new(registry));
        config.warnings.retain(affects_routing);
        let mut problems = Problems::new();
        for problem in all.iter().filter(|problem| affects_routing(problem)) {
            problems.add(&problem.path, &problem.text);
        }
        problems.into_result(config)
    }

    /// Sets the routes and the sources to those of the file alone, without quotas.
    pub(crate) fn reset_routes(&mut self) {
        self.routes = self.definitions.routes.table.clone();
        self.sources = self.definitions.routes.source_table();
    }

    /// Writes the warnings to standard error.
    pub(crate) fn warn(&self, path: &Path) {
        for warning in &self.warnings {
            warn(&format!("{}: {warning}", path.display()));
        }
    }
}

fn affects_routing(problem: &Problem) -> bool {
    let keys: Vec<&str> = problem.path.split(['.', '[']).collect();
    match &keys[..] {
        ["admin" | "notify", ..] | ["claim_check", "auth" | "ip", ..] => false,
        // The name of a source may contain dots.
        ["sources", _, rest @ ..] => !rest.iter().any(|key| VERIFICATION_KEYS.contains(key)),
        _ => true,
    }
}

/// Runs `validate`, and reports its problems under `path`.
fn under<T>(path: &str, problems: &mut Problems, validate: impl FnOnce(&mut Problems) -> T) -> T {
    let mut found = Problems::new();
    let value = validate(&mut found);
    problems.add_all_under(path, found);
    value
}
