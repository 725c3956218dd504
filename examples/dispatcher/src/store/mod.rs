//! Stores hooks and their deliveries: in SQLite for one process, in PostgreSQL for several.
//!
//! The host uses a store through the typed operations of `backend`, on the types of `model`. `sql`
//! implements the operations that both databases share. `sqlite` and `postgres` each implement
//! ingest, claims and retention. `contract` tests both against the same rules.

mod backend;
mod clock;
#[cfg(test)]
mod contract;
mod figures;
mod lanes;
mod location;
pub(crate) mod model;
mod postgres;
mod request;
mod settings;
mod sql;
mod sqlite;

use std::collections::BTreeSet;

use dispatch_api::dispatch::{Claim, Ended, Outbox, OutboxError};
use dispatch_api::plugin::HostServices;
use dispatch_api::routes::{RouteTable, TenantSink};
use tokio::time::Instant;

pub(crate) use self::backend::Backend;
pub use self::figures::Counts;
pub(crate) use self::figures::{SinkState, reason};
pub use self::location::Location;
pub(crate) use self::model::MadeSource;
pub use self::model::{Kept, Key, NewHook, StoreError};
pub use self::postgres::Postgres;
pub(crate) use self::postgres::{connect_to, install, wait_for_server};
pub use self::settings::Settings;
pub use self::sqlite::{Position, Sqlite};
pub(crate) use self::sqlite::{backup, warn_about_path};

/// Where hooks are stored. A clone is the same store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Store {
    /// In a file or in memory, for this process alone.
    Sqlite(Sqlite),
    /// For several processes.
    Postgres(Postgres),
}

impl Store {
    /// Opens the database.
    ///
    /// # Errors
    ///
    /// Why it cannot be used: no access, in use by another process, not a store, or corrupt.
    pub async fn open(settings: &Settings, services: &HostServices) -> Result<Self, String> {
        match &settings.location {
            Location::Postgres(server) => {
                let opened = Postgres::open(server, settings).await;
                let problem = |problem| format!("the store {}: {problem}", settings.location);
                opened.map(Self::Postgres).map_err(problem)
            }
            Location::Memory | Location::File(_) => {
                Sqlite::open(settings, services).map(Self::Sqlite)
            }
        }
    }

    /// Stores a hook, and returns once it is durable. If the future is dropped, the hook may or may
    /// not be stored.
    ///
    /// # Errors
    ///
    /// [`StoreError`]: the sender should retry.
    pub async fn keep(&self, hook: NewHook) -> Result<Kept, StoreError> {
        self.backend().insert(hook).await
    }

    /// The numbers of pending and dead-lettered deliveries.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.backend().counts()
    }

    /// Shuts the store down for all clones. Call it after the dispatcher has stopped. An SQLite store
    /// is then complete in its main file, which can be copied or moved.
    ///
    /// # Errors
    ///
    /// The shutdown was not clean. No data is lost.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.backend().close().await
    }

    /// Prepares the store for these routes, before they take effect. Returns the history for
    /// `TenantRoutes::remember`.
    pub(crate) async fn adopt_routes(
        &self,
        routes: &RouteTable,
    ) -> Result<BTreeSet<TenantSink>, StoreError> {
        let backend = self.backend();
        if let Some(cluster) = backend.cluster()
            && !routes.strict_sinks().is_empty()
        {
            cluster.require_strict_order().await?;
        }
        backend.record_tenant_sinks(routes.tenant_sinks()).await
    }

    pub(crate) fn backend(&self) -> &(dyn Backend + 'static) {
        match self {
            Self::Sqlite(db) => db,
            Self::Postgres(db) => db,
        }
    }
}

impl Outbox for Store {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        match self {
            Self::Sqlite(db) => db.claim(claim).await,
            Self::Postgres(db) => db.claim(claim).await,
        }
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        match self {
            Self::Sqlite(db) => db.settle(ended).await,
            Self::Postgres(db) => db.settle(ended).await,
        }
    }

    async fn wait(&self) {
        match self {
            Self::Sqlite(db) => db.wait().await,
            Self::Postgres(db) => db.wait().await,
        }
    }

    fn supports_strict_order(&self) -> bool {
        true
    }

    fn leased_until(&self) -> Option<Instant> {
        self.backend().cluster()?.leased_until()
    }
}
