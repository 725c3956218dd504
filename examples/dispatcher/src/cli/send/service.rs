//! Follows the changes of the service's store during a run.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use dispatch_api::routes::{RouteChange, TenantRoutes};
use host_common::terminal;
use indicatif::ProgressBar;
use tokio::time::{Instant, sleep};

use super::record::{self, Found, Record};
use super::tenants::Tenants;
use crate::config::{Config, default_store};
use crate::store::{Backend, Observer, Sqlite, StoreError};

/// How long a replaced sink may take to finish its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Reading a store with many tenants gets at most about this fraction of the time.
const POLL_SHARE: u32 = 20;

/// The configuration of a run: its file, and what the service has stored.
pub(super) struct Service {
    pub(super) config: Config,
    pub(super) record: Record,
    pub(super) routes: Arc<TenantRoutes>,
    pub(super) tenants: Arc<ArcSwap<Tenants>>,
    observer: Observer,
}

impl Service {
    /// Also opens the store in which the run keeps the hooks of `input`.
    pub(super) async fn open(
        mut config: Config,
        input: &str,
        progress: Option<&Path>,
    ) -> Result<(Self, Sqlite), String> {
        // Before the tenants are read, so that no deletion falls between the two.
        let now = config.services.unix_ms().cast_signed();
        let mut observer = Observer::new(config.store.clone().unwrap_or_else(default_store));
        let observed = observer.poll().await.map_err(|error| {
            let location = observer.location();
            format!(
                "cannot read the tenants of the store {location}: {}",
                cause(&error)
            )
        })?;

        let observed = observed.unwrap_or_default();
        let mut found = Found {
            is_served: observed.is_served,
            is_outdated: observed.is_outdated,
            is_unfinished: observed.unfinished_inputs.contains(input),
            holds_deliveries: false,
        };
        if !found.is_served && config.store.is_some() {
            record::reject_default_store().await?;
        }
        let mut tenants = Tenants::load(&mut config, observed, None);
        found.holds_deliveries = tenants.holds_deliveries();

        let (record, store) = match progress {
            Some(path) => (
                Record::Progress,
                record::open_progress(path, &config).await?,
            ),
            None => record::open_configured(&config, &found)?,
        };
        if record == Record::Progress {
            let resumed = resume(&store, now, &mut tenants).await;
            resumed.map_err(|error| format!("--progress: {}", cause(&error)))?;
        }

        let service = Self {
            routes: Arc::new(TenantRoutes::new(std::mem::take(&mut config.routes))),
            tenants: Arc::new(ArcSwap::from_pointee(tenants)),
            config,
            record,
            observer,
        };
        Ok((service, store))
    }

    /// Applies the service's changes to the routes, and to the deliveries in the run's `store`.
    pub(super) async fn follow(&mut self, store: &dyn Backend, bar: &ProgressBar) -> Infallible {
        if self.record == Record::Configured {
            // The run has locked the store.
            return std::future::pending().await;
        }

        let (mut delay, mut last_took, mut is_failing) = (POLL_INTERVAL, Duration::ZERO, false);
        loop {
            sleep(delay).await;
            let started = Instant::now();
            let result = self.catch_up(store, bar).await;

            // A busy machine slows some reads, and a large store all of them.
            let took = started.elapsed();
            let cost = took.min(std::mem::replace(&mut last_took, took));
            delay = match &result {
                Ok(()) => (cost * POLL_SHARE).clamp(POLL_INTERVAL, 30 * POLL_INTERVAL),
                Err(_) => {
                    self.observer.forget();
                    POLL_INTERVAL
                }
            };

            if let Err(error) = &result
                && !is_failing
            {
                let location = self.observer.location();
                let text = format!(
                    "cannot follow the store {location}: {}; retrying",
                    cause(error)
                );
                bar.suspend(|| terminal::warn(&text));
            }
            is_failing = result.is_err();
        }
    }

    async fn catch_up(&mut self, store: &dyn Backend, bar: &ProgressBar) -> Result<(), StoreError> {
        let Some(observed) = self.observer.poll().await? else {
            return Ok(());
        };

        let mut new = Tenants::load(&mut self.config, observed, Some(&self.routes));
        let deleted = new.succeed(&self.tenants.load());
        let new = Arc::new(new);

        // Before the routes change: another tenant may already have the name, and a backlog that
        // was paused first must not move on.
        let old = self.tenants.swap(Arc::clone(&new));
        for tenant in &deleted {
            store.end_tenant(tenant).await?;
        }
        for tenant in new.paused.difference(&old.paused) {
            store.set_tenant_paused(tenant, true).await?;
        }

        store.router().refresh().await?;
        let change = RouteChange::replace_all(std::mem::take(&mut self.config.routes));
        tokio::spawn(
            self.routes
                .apply(&change)
                .drain(Instant::now() + DRAIN_TIMEOUT),
        );

        copy_pauses(store, &new).await?;

        if !old.file_routes.is_empty() && new.file_routes != old.file_routes {
            let text = "the service has loaded a file with other routes, and this run keeps those \
                        of its own file: to follow them, stop it and send the rest again";
            bar.suspend(|| terminal::warn(&text));
        }
        let tenants = new.paused.difference(&old.paused);
        for name in tenants.chain(new.paused_sinks.difference(&old.paused_sinks)) {
            bar.suspend(|| terminal::warn(&pause_warning(name)));
        }
        Ok(())
    }
}

/// Applies to the hooks of an earlier run what the service has changed since they were read. A run
/// with a new file records that it began at `now`.
async fn resume(store: &Sqlite, now: i64, tenants: &mut Tenants) -> Result<(), StoreError> {
    // A store that `send` used without `--progress` has hooks, but no recorded start.
    let accepted_at = store.first_accepted_at().await?;
    let recorded = store.record_run_start(accepted_at.unwrap_or(now)).await?;
    let Some(began_at) = recorded.or(accepted_at) else {
        return Ok(());
    };

    let deleted = tenants.delete_since(began_at);
    if accepted_at.is_none() {
        return Ok(());
    }

    let store: &dyn Backend = store;
    for tenant in deleted {
        store.end_tenant(tenant).await?;
    }
    store.router().refresh().await?;
    copy_pauses(store, tenants).await?;

    for name in tenants.paused.iter().chain(&tenants.paused_sinks) {
        terminal::warn(&pause_warning(name));
    }
    Ok(())
}

/// Routing passes a pause on to a successor, so the store may have any others.
async fn copy_pauses(store: &dyn Backend, tenants: &Tenants) -> Result<(), StoreError> {
    let paused = store.paused_tenants().await?.into_keys();
    let paused = BTreeSet::from_iter(paused.map(|tenant| tenant.to_string()));
    for tenant in paused.symmetric_difference(&tenants.paused) {
        store
            .set_tenant_paused(tenant, tenants.paused.contains(tenant))
            .await?;
    }

    let sinks = store.overview().await?.sinks.into_iter();
    let paused = sinks.filter(|sink| sink.paused_at.is_some());
    let paused = BTreeSet::from_iter(paused.map(|sink| sink.name.to_string()));
    for sink in paused.symmetric_difference(&tenants.paused_sinks) {
        store
            .set_paused(sink, tenants.paused_sinks.contains(sink))
            .await?;
    }
    Ok(())
}

fn pause_warning(name: &str) -> String {
    let name = terminal::escape(name);
    format!("the service has paused `{name}`: its pending deliveries wait until it is resumed")
}

/// The message of an error, without the words that every store error begins with.
fn cause(error: &StoreError) -> String {
    match error {
        StoreError::Unavailable(cause) => cause.to_string(),
        error => error.to_string(),
    }
}
