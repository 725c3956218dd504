//! Reloads the configuration file.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use dispatch_api::dispatch::Dispatcher;
use dispatch_api::plugin::Problems;
use host_common::terminal::{error, problems_in, tell, warn};
use serde_json::Value;
use tokio::runtime::Handle;

use super::catalog::Catalog;
use super::names::Vacant;
use super::{ChangeError, DeletedName, Live, blocking, compiler, update};
use crate::claim_check::MOVE_BODIES;
use crate::config::managed::Compiler;
use crate::config::{Config, ConfigFile, SinkFactory, is_exposed};
use crate::http::auth::Access;
use crate::routing::reused_names;
use crate::store::{Notes, Store};

/// One missing sink can break every tenant at once.
const MAX_REPORTED: usize = 20;
/// The status shows this much of the first error. The log has all of them.
const MAX_NOTED_CHARS: usize = 500;

/// A listener whose tokens a reload replaces.
pub(super) struct Listener {
    ip: IpAddr,
    pub(super) access: Arc<ArcSwap<Access>>,
}

impl Listener {
    pub(super) fn new(address: SocketAddr, access: &Access) -> Self {
        Self {
            ip: address.ip(),
            access: Arc::new(ArcSwap::from_pointee(access.clone())),
        }
    }

    /// The new file may drop the tokens together with `ip`, but the listener keeps its address.
    fn check(&self, section: &str, access: &Access, problems: &mut Problems) {
        if is_exposed(self.ip, access) {
            problems.add(
                format!("{section}.auth.tokens"),
                format!(
                    "are required until a restart moves the listener from {}",
                    self.ip
                ),
            );
        }
    }

    fn replace(&self, section: &str, access: Access) {
        let current = self.access.load();
        if access.is_open() && !current.is_open() {
            warn(&format!(
                "{section}.auth: a reload never opens a listener; it requires a token until a restart"
            ));
        }
        self.access.store(Arc::new(access.replacing(&current)));
    }
}

/// A new file together with the stored tenants and sources, ready to be applied.
struct Prepared {
    config: Config,
    catalog: Catalog,
}

impl Live {
    /// Reads the file and its secret files again. An invalid file changes nothing.
    pub(crate) async fn reload(&self, dispatcher: Arc<Dispatcher<Store>>) {
        // Both building and applying take time in proportion to the number of tenants.
        let (live, runtime) = (self.clone(), Handle::current());
        let result = blocking(move || runtime.block_on(live.replace_file(&dispatcher))).await;

        let store = self.0.store.backend();
        let cause = match result {
            Ok(()) => {
                let sections = self.definitions().sections_needing_restart(&self.0.initial);
                // The file may have repaired the sinks of `[notify]`, so their failures end too.
                let rejected_while_writable_at = store.own_notes().rejected_while_writable_at;
                *store.own_notes() = Notes {
                    rejected_while_writable_at,
                    pending_sections: sections.into_iter().map(str::to_owned).collect(),
                    ..Notes::default()
                };
                return tell(&"configuration reloaded");
            }
            Err(ChangeError::Invalid(problems)) => problems_in(&self.0.path, &problems),
            Err(other) => other.to_string(),
        };

        let first = cause.lines().next().unwrap_or_default();
        store.own_notes().reload_error = Some(first.chars().take(MAX_NOTED_CHARS).collect());
        error(&cause);
        error(&"reload failed; the previous configuration stays in effect");
    }

    async fn replace_file(&self, dispatcher: &Dispatcher<Store>) -> Result<(), ChangeError> {
        // The active file may have changed, and this one must not revive what that overrides.
        let mut writer = self.writer().await?;
        self.router().refresh().await?;
        writer.delete_overridden().await?;

        let Prepared {
            mut config,
            catalog,
        } = self.prepare()?;
        let vacant = Vacant::in_file(&catalog, self.router().state);
        check_names(vacant.deleted(&self.0.store).await?)?;
        config.sources.attach(self.router().state);

        config.warn(&self.0.path);
        for section in config.definitions.sections_needing_restart(&self.0.initial) {
            warn(&format!("the changes to [{section}] require a restart"));
        }
        let claim_url = |file: &Value| file["claim_check"]["url"].as_str().map(str::to_owned);
        if claim_url(&self.file()).is_some_and(|url| Some(url) != claim_url(&config.shown)) {
            warn(&format!("claim_check.url has changed; {MOVE_BODIES}"));
        }

        let change = update::full_change(&mut config, &catalog, writer.applied.revision);

        // Neither the old routes nor the new ones deliver unless their own file says so.
        let was_paused = dispatcher.is_paused();
        dispatcher.set_paused(was_paused || config.settings.paused);

        // A tenant's URLs close before its route goes, so that no hook takes the shared route.
        let (previous, sources) = (self.definitions(), self.sources().load_full());
        let tenants = previous.routes.tenants.keys();
        let removed: Vec<_> = tenants.filter(|name| !catalog.has_tenant(name)).collect();
        removed.iter().for_each(|name| sources.remove_tenant(name));
        if let Err(error) = self.apply(&change).await {
            dispatcher.set_paused(was_paused);
            removed.iter().for_each(|name| sources.insert_tenant(name));
            return Err(error.into());
        }

        self.0.sources.store(Arc::new(config.sources));
        let store = self.0.store.backend();
        if let Err(error) = store.record_delivery_pause(config.settings.paused).await {
            tracing::warn!(%error, "cannot record dispatch.paused; its time counts as retry time");
        }
        dispatcher.set_paused(config.settings.paused);
        if let Some(gateway) = &self.0.gateway {
            // A gateway that the file has dropped runs until a restart, but loses its own tokens.
            let access = match config.claim_check {
                Some(claims) => claims.access,
                None => Access::default().with_tokens_of(&config.access),
            };
            gateway.replace("claim_check", access);
        }
        self.0.admin.replace("admin", config.access);

        catalog.report(&self.broken());
        *self.catalog_mut() = catalog;

        if let Err(error) = writer.delete_overridden().await {
            tracing::warn!(%error, "cannot delete the definitions that the file overrides; retrying");
        }
        if let Err(error) = writer.store_renames().await {
            tracing::warn!(%error, "cannot store the new names of sinks; retrying");
        }
        Ok(())
    }

    fn prepare(&self) -> Result<Prepared, Problems> {
        let running = self.definitions();
        let mut factory = SinkFactory::new(&running.registry).reusing(self.routes());
        let mut config = ConfigFile::reread(&self.0.path, &self.0.initial)?.build(&factory)?;

        let mut problems = Problems::new();
        self.0.admin.check("admin", &config.access, &mut problems);
        if let (Some(gateway), Some(claims)) = (&self.0.gateway, &config.claim_check) {
            gateway.check("claim_check", &claims.access, &mut problems);
        }
        problems.into_result(())?;

        let is_restricted = !config.definitions.allows_all_of(&running);
        if is_restricted {
            // Plugins check their endpoints only when they build a sink.
            factory = SinkFactory::new(&running.registry);
        }

        let compiler = compiler(&config.definitions, factory, &self.0.store);
        let current = self.catalog();
        let entries = current.entries().iter();
        let rows = entries.map(|(key, entry)| entry.to_row(key));
        let catalog = update::extend(&mut config, &compiler, rows);
        check_stored(&current, &catalog, &compiler, is_restricted)?;
        Ok(Prepared { config, catalog })
    }
}

/// Rejects a file that names deleted tenants.
fn check_names(deleted: BTreeSet<String>) -> Result<(), Problems> {
    let mut problems = Problems::new();
    for name in deleted.into_iter().take(MAX_REPORTED) {
        problems.add("tenants", DeletedName(name).to_string());
    }
    problems.into_result(())
}

/// Rejects a file that would break or redirect a stored tenant or source. Stopping those that new
/// restrictions forbid is the purpose of the restrictions.
fn check_stored(
    old: &Catalog,
    new: &Catalog,
    compiler: &Compiler,
    is_restricted: bool,
) -> Result<(), Problems> {
    let sinks = &new.file.routes.sinks;
    let reused = reused_names(&old.file.routes.sinks, sinks);
    let is_missing = |name: &String| sinks.iter().all(|sink| sink.name() != name);

    let mut causes = Vec::new();
    for ((key, entry), before) in new.entries().iter().zip(old.entries().values()) {
        let error = entry.error.as_ref().filter(|_| before.error.is_none());
        // A rollback may drop the sinks that the file gave to a tenant of the API.
        if error.is_none() && reused.is_empty()
            || new.file.overrides(key)
            || entry.stored.is_cleared()
        {
            continue;
        }

        let label = match &key.source {
            Some(source) => format!("the source `{}.{source}`", key.tenant),
            None => format!("the tenant `{}`", key.tenant),
        };
        let references = entry
            .spec()
            .map(|spec| compiler.references(spec))
            .unwrap_or_default();
        if let Some(error) = error.filter(|_| !is_restricted || references.iter().any(is_missing)) {
            causes.push(format!(
                "would break {label}: {error}; change it through the admin API first"
            ));
        }

        let references = before
            .spec()
            .map(|spec| compiler.references(spec))
            .unwrap_or_default();
        if let Some((name, renamed)) = references
            .iter()
            .find_map(|name| reused.get_key_value(name))
        {
            causes.push(format!(
                "{label} uses `{name}`, which is renamed to `{renamed}` while another sink takes its name; \
                 rename it in one reload and reuse the name in the next"
            ));
        }
    }

    let mut problems = Problems::new();
    causes
        .iter()
        .take(MAX_REPORTED)
        .for_each(|cause| problems.add("sinks", cause));
    if causes.len() > MAX_REPORTED {
        problems.add("sinks", format!("and {} more", causes.len() - MAX_REPORTED));
    }
    problems.into_result(())
}
