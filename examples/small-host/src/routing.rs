//! Builds the routes from the configuration, and changes them while the service runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteChange, RouteTable, TenantRoutes};
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::config::Config;

pub(crate) const SOURCE: &str = "webhooks";
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Routing {
    pub(crate) routes: Arc<TenantRoutes>,
    /// A reload keeps an unchanged sink running only if it builds with the same services.
    services: HostServices,
    /// Locked during a swap, so that a reload cannot undo a concurrent move.
    current: Mutex<Plan>,
}

/// Everything that determines the routes.
struct Plan {
    config: Config,
    sinks: BTreeMap<String, NamedSink>,
    /// The sink of each tenant that [`Routing::move_tenant`] has moved.
    moved: BTreeMap<String, String>,
}

impl Routing {
    /// Checks no sink, so that the service can start while a destination is down.
    pub(crate) fn new(config: Config, services: HostServices) -> Result<Self> {
        let plan = Plan::build(config, &services)?;
        Ok(Self {
            routes: Arc::new(TenantRoutes::new(plan.table()?)),
            services,
            current: Mutex::new(plan),
        })
    }

    /// Replaces all routes. After an error, nothing has changed.
    pub(crate) async fn reload(&self, config: Config) -> Result<()> {
        let mut next = Plan::build(config, &self.services)?;

        // An unchanged sink may be down, which must not prevent an edit that moves its tenants.
        let old = self.current.lock().await.config.sinks.clone();
        let is_changed = |name| old.get(name) != next.config.sinks.get(name);
        let changed = next.sinks.values().filter(|sink| is_changed(sink.name()));
        check(&Vec::from_iter(changed.cloned())).await?;

        let mut current = self.current.lock().await;
        let mut moved = current.moved.clone();
        moved.retain(|tenant, _| !next.config.tenants.contains_key(tenant));
        next.moved = moved;

        self.apply(&RouteChange::replace_all(next.table()?))?;
        *current = next;
        Ok(())
    }

    /// Moves a tenant until the service restarts, or reloads a file that assigns the tenant.
    /// Returns `false` if no sink has this name.
    pub(crate) async fn move_tenant(&self, tenant: String, name: String) -> Result<bool> {
        let mut current = self.current.lock().await;
        let Some(sink) = current.sinks.get(&name) else {
            return Ok(false);
        };

        let table = RouteTable::new().with_tenant(&tenant, [sink.clone()]);
        self.apply(&RouteChange::set(table))?;
        current.moved.insert(tenant, name);
        Ok(true)
    }

    /// Drains the old sinks in the background, so that a silent one delays no other change.
    fn apply(&self, change: &RouteChange) -> Result<()> {
        let retired = self.routes.apply(change);
        if let Some((name, error)) = retired.rejected().first_key_value() {
            bail!("sinks.{name}: {error}");
        }

        tokio::spawn(retired.drain(Instant::now() + DRAIN_TIMEOUT));
        Ok(())
    }
}

impl Plan {
    fn build(config: Config, services: &HostServices) -> Result<Self> {
        let registry = Registry::linked()?;
        let mut sinks = BTreeMap::new();
        for (name, table) in &config.sinks {
            let sink = NamedSink::from_table(name.as_str(), table, &registry, services);
            sinks.insert(name.clone(), sink.context(format!("sinks.{name}"))?);
        }

        Ok(Self {
            config,
            sinks,
            moved: BTreeMap::new(),
        })
    }

    fn table(&self) -> Result<RouteTable> {
        let find = |name: &String| {
            let sink = self.sinks.get(name).cloned();
            sink.with_context(|| format!("no such sink: `{name}`"))
        };

        let default = find(&self.config.default_sink).context("default_sink")?;
        let mut table = RouteTable::new().with_source(SOURCE, [default], HeaderForwarding::Default);
        for (tenant, name) in &self.config.tenants {
            table = table.with_tenant(tenant, [find(name).context(format!("tenants.{tenant}"))?]);
        }
        for (tenant, name) in &self.moved {
            let advice = format!("keep the sink of moved tenant {tenant:?}, or assign it another");
            table = table.with_tenant(tenant, [find(name).context(advice)?]);
        }
        Ok(table)
    }
}

/// Checks the sinks' destinations, and reports every failure. An inconclusive check passes: for
/// example, credentials may permit sending and nothing else. Returns the names of those sinks.
pub(crate) async fn check(sinks: &[NamedSink]) -> Result<Vec<&str>> {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let results = join_all(sinks.iter().map(|sink| sink.check(deadline))).await;

    let (mut failures, mut unverified) = (Vec::new(), Vec::new());
    for (sink, result) in sinks.iter().zip(results) {
        match result {
            Some(Ok(())) => {}
            Some(Err(error)) => failures.push(format!("sinks.{}: {error}", sink.name())),
            None => unverified.push(sink.name()),
        }
    }
    ensure!(failures.is_empty(), failures.join("; "));
    Ok(unverified)
}
