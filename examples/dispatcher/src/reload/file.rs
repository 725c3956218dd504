//! Reloads the configuration file.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use dispatch_api::plugin::Problems;
use dispatch_api::routes::RouteChange;
use host_common::terminal::{error, problems_in, tell, warn};
use tokio::runtime::Handle;

use super::catalog::Catalog;
use super::{ChangeError, Live, blocking, update};
use crate::config::{Config, ConfigFile, SinkFactory, is_exposed};
use crate::http::auth::Access;
use crate::store::RoutesVersion;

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
}

/// A new file together with the stored tenants and sources, ready to be applied.
struct Prepared {
    config: Config,
    catalog: Catalog,
    fingerprint: String,
}

impl Live {
    /// Reads the file and its secret files again. An invalid file changes nothing.
    pub(crate) async fn reload(&self) {
        // Both building and applying take time in proportion to the number of tenants.
        let (live, runtime) = (self.clone(), Handle::current());
        match blocking(move || runtime.block_on(live.replace_file())).await {
            Ok(()) => return tell(&"configuration reloaded"),
            Err(ChangeError::Invalid(problems)) => error(&problems_in(&self.0.path, &problems)),
            Err(other) => error(&other),
        }
        error(&"reload failed; the previous configuration stays in effect");
    }

    async fn replace_file(&self) -> Result<(), ChangeError> {
        let mut writer = self.writer().await?;
        let Prepared {
            config,
            catalog,
            fingerprint,
        } = self.prepare()?;
        config.warn(&self.0.path);
        for section in config.definitions.sections_needing_restart(&self.0.initial) {
            warn(&format!("the changes to [{section}] require a restart"));
        }

        let change = RouteChange::replace_all(config.routes);
        let version = RoutesVersion {
            file: fingerprint,
            revision: writer.version.revision,
        };
        self.0.router.check(&change).await?;
        // A tenant's URLs close before its route goes, so that no hook takes the shared route.
        let (previous, sources) = (self.definitions(), self.sources().load_full());
        let tenants = previous.routes.tenants.keys();
        let removed: Vec<_> = tenants.filter(|name| !catalog.has_tenant(name)).collect();
        removed.iter().for_each(|name| sources.remove_tenant(name));
        if let Err(error) = self.0.router.apply(&change, version.clone()).await {
            removed.iter().for_each(|name| sources.insert_tenant(name));
            return Err(error.into());
        }
        self.0.sources.store(Arc::new(config.sources));
        *writer.version = version;
        self.0.admin.access.store(Arc::new(config.access));
        if let (Some(gateway), Some(claims)) = (&self.0.gateway, config.claim_check) {
            gateway.access.store(Arc::new(claims.access));
        }
        catalog.report(&self.broken());
        *self.catalog_mut() = catalog;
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

        if !config.definitions.allows_all_of(&running) {
            // Plugins check their endpoints only when they build a sink.
            factory = SinkFactory::new(&running.registry);
        }
        let fingerprint = config.routes.fingerprint();
        let current = self.catalog();
        let entries = current.entries().iter();
        let rows = entries.map(|(key, entry)| (key.clone(), entry.stored.clone()));
        Ok(Prepared {
            catalog: update::extend(&mut config, factory, rows),
            config,
            fingerprint,
        })
    }
}
