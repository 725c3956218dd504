//! Applies the service's tenants, sources and pauses to the hooks of a run.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use dispatch_api::__private::Membership;
use dispatch_api::__private::prelude::*;
use dispatch_api::plugin::shown;
use dispatch_api::routes::{RouteId, Routed, TenantRoutes, no_route};
use dispatch_api::{Envelope, SinkError};

use super::hook::Hook;
use crate::config::managed::{Compiler, source_id};
use crate::config::{Config, SinkFactory};
use crate::ingest::{NoEndpoint, Source, Sources};
use crate::model::ConfigKey;
use crate::reload::{Broken, add_stored_routes};
use crate::routing::{Renames, Route};
use crate::store::Observed;
use crate::tenant::{DEFAULT_TENANT, TenantKey};

const SEND_AGAIN: &str = "and then send the dead letters again";

/// What `serve` would know about the tenant and the source of a hook.
pub(super) struct Tenants {
    sources: Sources,
    /// Hooks without a tenant must take the route of `default`.
    has_default_route: bool,
    /// Why a stored definition cannot be built.
    broken: HashMap<RouteId, String>,
    /// The service has or had sinks for them, but neither the file nor the store defines them.
    lost: BTreeSet<String>,
    /// When each name was last deleted, or used again afterwards.
    endings: BTreeMap<String, i64>,
    /// The deleted names that have not been reused.
    vacant: BTreeSet<String>,
    /// The tenants that were deleted during the run.
    deleted: BTreeSet<String>,
    /// The active routes of the service's file.
    pub(super) file_routes: BTreeMap<RouteId, Route>,
    pub(super) paused: BTreeSet<String>,
    pub(super) paused_sinks: BTreeSet<String>,
}

impl Tenants {
    /// Sets the routes of `config` to those of its file and the store. Unchanged sinks are taken
    /// from `running`.
    pub(super) fn load(
        config: &mut Config,
        observed: Observed,
        running: Option<&Arc<TenantRoutes>>,
    ) -> Self {
        let file = Arc::clone(&config.definitions);
        let mut lost = observed.with_own_sinks;
        lost.retain(|tenant| {
            observed.is_served && tenant != DEFAULT_TENANT && !file.routes.declares(tenant)
        });
        for row in observed
            .definitions
            .iter()
            .filter(|row| row.key.source.is_none())
        {
            lost.remove(&row.key.tenant);
        }

        let routes = observed.routes.iter();
        let file_routes = routes.filter(|(_, route)| route.exists() && !route.is_managed);
        let file_routes = file_routes.cloned().collect();

        let renames = Renames::of_routes(observed.routes, &file.routes.sinks);
        let paused_sinks = observed.paused_sinks.iter();
        let paused_sinks = paused_sinks.map(|name| renames.own_name(name).to_owned());
        let paused_sinks = paused_sinks.collect();

        let mut factory = SinkFactory::new(&file.registry);
        if let Some(routes) = running {
            factory = factory.reusing(routes);
        }
        let compiler = Compiler::new(file, factory).with_renames(renames);
        config.reset_routes();
        let broken = add_stored_routes(config, &compiler, observed.definitions);
        let broken = broken.into_iter().map(
            |Broken {
                 tenant,
                 source,
                 error,
             }| {
                let key = ConfigKey { tenant, source };
                let id = source_id(&key).map_or(RouteId::Tenant(key.tenant), RouteId::Source);
                (id, error)
            },
        );

        let default = RouteId::Tenant(DEFAULT_TENANT.to_owned());
        let default = config.routes.outline(&default);
        Self {
            sources: std::mem::take(&mut config.sources),
            has_default_route: default.is_some_and(|it| it.sinks.is_some() || it.is_suspended),
            broken: broken.collect(),
            lost,
            endings: observed.endings,
            vacant: observed.vacant,
            deleted: BTreeSet::new(),
            file_routes,
            paused: observed.paused_tenants,
            paused_sinks,
        }
    }

    /// Continues from an earlier state. Returns the tenants that have been deleted since.
    pub(super) fn succeed(&mut self, earlier: &Self) -> Vec<String> {
        let changed = self
            .endings
            .iter()
            .filter(|(name, at)| earlier.endings.get(*name) != Some(at));
        let deleted = Vec::from_iter(changed.map(|(name, _)| name.clone()));
        self.deleted = earlier.deleted.iter().chain(&deleted).cloned().collect();
        deleted
    }

    /// Continues a run that began at this time. Returns the tenants that have been deleted since.
    pub(super) fn delete_since(&mut self, began_at: i64) -> &BTreeSet<String> {
        let later = self.endings.iter().filter(|(_, at)| **at >= began_at);
        self.deleted = later.map(|(name, _)| name.clone()).collect();
        &self.deleted
    }

    /// Whether a delivery in the service's store could stay pending forever.
    pub(super) fn holds_deliveries(&self) -> bool {
        !(self.broken.is_empty() && self.paused.is_empty() && self.paused_sinks.is_empty())
    }

    pub(super) fn source(&self, hook: &Envelope) -> Option<Arc<Source>> {
        Some(self.sources.get(None, hook.source_id()).ok()?.source)
    }

    pub(super) fn no_route(&self, hook: &Envelope) -> SinkError {
        let source = hook.source_id();
        let own = format!("{}.{source}", TenantKey::of_hook(hook).name());
        if !matches!(self.sources.get(None, &own), Err(NoEndpoint::Unknown)) {
            let text =
                format!("there is no source `{source}`: write `{own}`, the id of the tenant's own");
            return SinkError::config("NoRoute", text);
        }

        let Some(similar) = self.sources.similar_to(source) else {
            return no_route(source);
        };
        let source = shown(source, 64);
        let text =
            format!("there is no source `{source}`: write `{similar}`, or add [sources.{source}]");
        SinkError::config("NoRoute", text)
    }

    /// The tenant that a hook which names none must get, because its route or its key depend on it.
    pub(super) fn implied<'a>(&self, source: &'a Source) -> Option<&'a str> {
        source
            .tenant()
            .or(self.has_default_route.then_some(DEFAULT_TENANT))
    }

    fn membership(&self, tenant: &str, source: &Source) -> Membership {
        if self.vacant.contains(tenant) {
            Membership::Deleted
        } else if self.lost.contains(tenant) && source.tenant().is_none() {
            Membership::Removed
        } else if self.sources.declares(tenant, source) {
            Membership::Declared
        } else {
            Membership::Undeclared
        }
    }

    /// Fails if the hook is for an earlier tenant than the one that has its name now.
    pub(super) fn check_reuse(
        &self,
        hook: &Hook,
        source: Option<&Source>,
    ) -> Result<(), SinkError> {
        // A tenant's own source, `TENANT.NAME`, was deleted with it.
        let tenant = match hook.envelope.source_id().split_once('.') {
            Some((owner, _)) if source.is_none() && hook.envelope.tenant_id().is_none() => owner,
            _ => TenantKey::of_hook(&hook.envelope).name(),
        };
        let ending = self.endings.get(tenant);
        // A run can read a deleted tenant's hook after its name has been reused.
        let is_earlier =
            ending.is_some_and(|at| hook.is_of_removed_tenant || hook.envelope.received_at() < *at);
        if !self.vacant.contains(tenant) && (self.deleted.contains(tenant) || is_earlier) {
            let text = format!(
                "the hook belongs to a tenant `{tenant}` that was deleted: if it is meant for a later \
                 tenant with this name, send it again in a new run, without `received_at`"
            );
            return Err(SinkError::config("TenantRemoved", text));
        }
        Ok(())
    }

    /// Fails if the service would not deliver a hook of this tenant and source now.
    pub(super) fn check_tenant(
        &self,
        hook: &Envelope,
        source: Option<&Source>,
    ) -> Result<(), SinkError> {
        let tenant = TenantKey::of_hook(hook).name();
        if let Some(error) = self.broken_route(hook) {
            let text = format!(
                "a stored definition of tenant `{tenant}` is broken: use the service's \
                 configuration and environment or repair it, {SEND_AGAIN}: {error}"
            );
            return Err(SinkError::config("BrokenDefinition", text));
        }

        if let Some(source) = source {
            let checked = source.check_tenant(tenant, self.membership(tenant, source));
            checked.map_err(|denial| denial.error(tenant))?;
        }

        if self.paused.contains(tenant) {
            let text = format!("the tenant `{tenant}` is paused: resume it, {SEND_AGAIN}");
            return Err(SinkError::config("TenantPaused", text));
        }
        Ok(())
    }

    pub(super) fn check_sinks(&self, routed: &Routed) -> Result<(), SinkError> {
        let mut sinks = routed.sinks.iter().chain(&routed.undecided);
        match sinks.find(|sink| self.paused_sinks.contains(&***sink)) {
            Some(sink) => {
                let sink = shown(sink, 160);
                let text = format!("the sink `{sink}` is paused: resume it, {SEND_AGAIN}");
                Err(SinkError::config("SinkPaused", text))
            }
            None => Ok(()),
        }
    }

    fn broken_route(&self, hook: &Envelope) -> Option<&String> {
        if self.broken.is_empty() {
            return None;
        }
        let tenant = RouteId::Tenant(TenantKey::of_hook(hook).name().to_owned());
        let source = RouteId::Source(hook.source_id().to_owned());
        self.broken.get(&source).or(self.broken.get(&tenant))
    }
}
