//! What `serve` works with, and how it is replaced while it runs: by the configuration file read
//! again, and by sources that the API makes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use dispatch_api::plugin::{HostServices, Problems, Registry};
use dispatch_api::routes::{RouteTable, TenantRoutes};
use futures_util::FutureExt as _;
use host_common::terminal::{problems_in, tell};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::config::{Config, SinkInfo};
use crate::ingest::Sources;
use crate::store::{MadeSource, Store, StoreError};

/// How long sinks that are replaced may take to finish what they have.
const DRAIN_TIME: Duration = Duration::from_secs(30);

/// How often it is looked whether other nodes made sources.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// The configuration in use.
#[derive(Debug)]
pub(crate) struct Live {
    path: PathBuf,
    pub(crate) registry: Registry,
    services: HostServices,
    store: Store,
    /// What the path of a source begins with.
    pub(crate) prefix: String,
    /// Where hooks come in.
    pub(crate) capture: OnceLock<SocketAddr>,
    pub(crate) routes: Arc<TenantRoutes>,
    pub(crate) sources: Arc<ArcSwap<Sources>>,
    pub(crate) shown: ArcSwap<Shown>,
    /// The text of the file, and the sources made beside it. Held while anything is replaced.
    used: Mutex<(String, Vec<MadeSource>)>,
}

/// What people may see of it.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) sinks: Vec<SinkInfo>,
    /// The file as it is written, secrets hidden.
    pub(crate) file: Value,
}

/// Why a source was not made, changed or deleted.
#[derive(Debug)]
pub(crate) enum Refused {
    Exists,
    NotFound,
    Invalid(Problems),
    Store(StoreError),
}

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl Live {
    /// Begins with this configuration, which was read from `text`.
    pub(crate) async fn new(
        path: &Path,
        used: (String, Vec<MadeSource>),
        registry: &Registry,
        services: HostServices,
        store: Store,
        config: &mut Config,
    ) -> Result<Self, StoreError> {
        let history = store.adopt_routes(&config.routes).await?;
        let routes = TenantRoutes::new(std::mem::take(&mut config.routes));
        routes.remember(history);
        Ok(Self {
            path: path.to_owned(),
            registry: registry.clone(),
            services,
            store,
            prefix: config.http.prefix.clone(),
            capture: OnceLock::new(),
            routes: Arc::new(routes),
            sources: Arc::new(ArcSwap::from_pointee(std::mem::take(&mut config.sources))),
            shown: ArcSwap::from_pointee(Shown {
                sinks: std::mem::take(&mut config.sinks),
                file: std::mem::take(&mut config.shown),
            }),
            used: Mutex::new(used),
        })
    }

    /// Reads the file again. A wrong one changes nothing.
    pub(crate) async fn reload(&self) {
        let mut used = self.used.lock().await;
        let read = std::fs::read_to_string(&self.path);
        let read = read.map_err(|error| format!("{}: {error}", self.path.display()));
        let replaced = async {
            let (read, made) = (read?, self.store.backend().sources().await);
            let made = made.map_err(|error| error.to_string())?;
            let config = self.parse(&read, &made);
            let config = config.map_err(|problems| problems_in(&self.path, &problems))?;
            let adopted = self.adopt(&config.routes).await;
            adopted.map_err(|error| error.to_string())?;
            self.replace(config);
            Ok::<_, String>((read, made))
        };
        match replaced.await {
            Ok(read) => {
                *used = read;
                tell(&"sources, sinks and tenants were read again; other changes need a restart");
            }
            Err(problem) => {
                tell(&problem);
                tell(&"the configuration stays as it was");
            }
        }
    }

    /// Makes a source, or changes one that was made. It works when this returns.
    pub(crate) async fn put(&self, source: MadeSource, is_new: bool) -> Result<(), Refused> {
        let used = self.used.lock().await;
        let mut made = self.store.backend().sources().await?;
        let known = made.iter().position(|known| known.id() == source.id());
        match known {
            Some(_) if is_new => return Err(Refused::Exists),
            // The file has one of this name.
            None if self.sources.load().has(&source.id()) => return Err(Refused::Exists),
            None if !is_new => return Err(Refused::NotFound),
            _ => {}
        }
        made.extend([source.clone()]);
        if let Some(known) = known {
            made.swap_remove(known);
        }
        let config = self.parse(&used.0, &made).map_err(Refused::Invalid)?;
        self.adopt(&config.routes).await?;
        self.store.backend().put_source(source).await?;
        self.replace(config);
        Ok(())
    }

    /// Deletes a source that was made. What waits for its sinks becomes dead letters.
    pub(crate) async fn delete(&self, source: &MadeSource) -> Result<(), Refused> {
        let used = self.used.lock().await;
        let mut made = self.store.backend().sources().await?;
        made.retain(|known| known.id() != source.id());
        let config = self.parse(&used.0, &made).map_err(Refused::Invalid)?;
        self.store.backend().delete_source(source).await?;
        self.replace(config);
        Ok(())
    }

    /// Uses the sources, too, that are made at other nodes, until it is dropped.
    pub(crate) async fn follow(&self) {
        while self.store.backend().cluster().is_some() {
            sleep(FOLLOW_EVERY).await;
            let mut used = self.used.lock().await;
            let Ok(made) = self.store.backend().sources().await else {
                continue;
            };
            if made != used.1 {
                match self.parse(&used.0, &made) {
                    Ok(config) => self.replace(config),
                    Err(problems) => tell(&problems_in(&self.path, &problems)),
                }
                used.1 = made;
            }
        }
        std::future::pending::<()>().await;
    }

    async fn adopt(&self, routes: &RouteTable) -> Result<(), StoreError> {
        self.routes.remember(self.store.adopt_routes(routes).await?);
        Ok(())
    }

    fn parse(&self, text: &str, made: &[MadeSource]) -> Result<Config, Problems> {
        Config::parse_with(text, made, &self.registry, self.services.clone())
    }

    /// Swaps sources, routes and sinks.
    fn replace(&self, config: Config) {
        let routes = Arc::clone(&self.routes);
        // First the routes: no source is there before its sinks.
        let mut swapping = Box::pin(async move {
            routes
                .swap(config.routes, Instant::now() + DRAIN_TIME)
                .await
        });
        let drained = (&mut swapping).now_or_never();
        self.sources.store(Arc::new(config.sources));
        self.shown.store(Arc::new(Shown {
            sinks: config.sinks,
            file: config.shown,
        }));
        if drained.is_none() {
            // Sinks that are replaced finish what they have, and nobody waits for them.
            tokio::spawn(swapping);
        }
    }
}
