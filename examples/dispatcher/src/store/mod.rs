//! Stores hooks and their deliveries: in SQLite for one process, in PostgreSQL for several.
//!
//! Open a store with [`Store::open`], and add hooks with [`Store::keep`]. [`Store`] implements
//! [`Outbox`], so a dispatcher can deliver from it.
//!
//! A claimed delivery is still pending, so a crash loses nothing, but the delivery may be sent
//! twice. Give all programs that share a store the same routes; otherwise order is not guaranteed.

// The host uses a store through the typed operations of `backend`, on the types of `model`. `sql`
// implements the operations that both databases share. `sqlite` and `postgres` each implement
// ingest, claims and retention. `contract` tests both against the same rules.

#![cfg_attr(
    not(feature = "postgres"),
    allow(dead_code, reason = "some shared code serves only PostgreSQL")
)]

mod backend;
mod backlog;
#[cfg(any(test, feature = "postgres"))]
pub(crate) mod claim;
mod clock;
#[cfg(test)]
mod contract;
mod lanes;
pub(crate) mod monitor;
pub(crate) mod newest;
mod observer;
mod overview;
#[cfg(feature = "postgres")]
mod postgres;
pub(crate) mod report;
#[cfg(feature = "postgres")]
mod restore;
#[cfg(test)]
mod schema_file;
mod secrets;
mod settings;
mod sql;
mod sqlite;

use dispatch_api::dispatch::{Claim, Ended, Outbox, OutboxError};
use dispatch_api::plugin::HostServices;
use tokio::time::Instant;

pub(crate) use self::backend::Backend;
pub(crate) use self::observer::{Observed, Observer};
pub(crate) use self::overview::{Overview, SinkState};
#[cfg(feature = "postgres")]
pub use self::postgres::Postgres;
#[cfg(feature = "postgres")]
pub(crate) use self::postgres::install;
#[cfg(feature = "postgres")]
pub(crate) use self::restore::{RestoreError, restore_into_postgres};
pub(crate) use self::secrets::SecretsKeys;
pub use self::settings::Settings;
pub use self::sqlite::{Position, Sqlite};
pub(crate) use self::sqlite::{backup, warn_about_path};
pub use crate::activity::Counts;
pub(crate) use crate::activity::{LastError, Notes};
pub use crate::location::Location;
pub(crate) use crate::model::reason;
pub use crate::model::{Kept, Key, NewHook, StoreError};
use crate::routing::Router;

/// A store of hooks and their deliveries. Clones refer to the same store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Store {
    /// An SQLite store, in a file or in memory, for a single process.
    Sqlite(Sqlite),
    /// A PostgreSQL store, which several processes can share.
    #[cfg(feature = "postgres")]
    Postgres(Postgres),
}

impl Store {
    /// Opens the store.
    ///
    /// # Errors
    ///
    /// Returns a description of the cause if the database is inaccessible, in use by another
    /// process, not a store, corrupt, or encrypted with a key that the settings lack.
    pub async fn open(settings: &Settings, services: &HostServices) -> Result<Self, String> {
        let (store, keys_checked) = match &settings.location {
            #[cfg(feature = "postgres")]
            Location::Postgres(server) => {
                let db = Postgres::open(server, settings).await;
                let db = db.map_err(|problem| settings.location.describe(problem))?;
                (
                    Self::Postgres(db.clone()),
                    sql::encryption::start(&db).await,
                )
            }
            Location::Memory | Location::File(_) => {
                let db = Sqlite::open(settings, services)?;
                (Self::Sqlite(db.clone()), sql::encryption::start(&db).await)
            }
        };

        if let Err(error) = keys_checked {
            // Releases the lock or the lease at once. The first error is the one to report.
            let _ = store.close().await;
            return Err(settings.location.describe(error));
        }
        Ok(store)
    }

    /// Stores a hook, and returns once it is durable. If the future is dropped, the hook may or may
    /// not be stored.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the write fails. The sender should retry. If a hook of another
    /// tenant has the same id, the error is [`StoreError::Conflict`], and the retry needs a new id.
    pub async fn keep(&self, hook: NewHook) -> Result<Kept, StoreError> {
        self.backend().insert(hook).await
    }

    /// Returns the numbers of pending and dead-lettered deliveries.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.backend().counts()
    }

    /// Shuts the store down for all clones. Call it after the dispatcher has stopped. An SQLite
    /// store is then complete in its main file, which can be copied or moved.
    ///
    /// # Errors
    ///
    /// Returns an error if the shutdown was not clean. No data is lost.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.backend().close().await
    }

    pub(crate) fn router(&self) -> Router<'_> {
        self.backend().router()
    }

    pub(crate) fn backend(&self) -> &(dyn Backend + 'static) {
        match self {
            Self::Sqlite(db) => db,
            #[cfg(feature = "postgres")]
            Self::Postgres(db) => db,
        }
    }
}

impl Outbox for Store {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        match self {
            Self::Sqlite(db) => db.claim(claim).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(db) => db.claim(claim).await,
        }
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        match self {
            Self::Sqlite(db) => db.settle(ended).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(db) => db.settle(ended).await,
        }
    }

    async fn wait(&self) {
        match self {
            Self::Sqlite(db) => db.wait().await,
            #[cfg(feature = "postgres")]
            Self::Postgres(db) => db.wait().await,
        }
    }

    fn supports_strict_order(&self) -> bool {
        true
    }

    // `keep` rejects another tenant's id. The outbox of `send` makes no such promise, because
    // separate runs do not share a store.
    fn has_unique_ids(&self) -> bool {
        true
    }

    fn leased_until(&self) -> Option<Instant> {
        self.backend().cluster()?.leased_until()
    }
}

/// Checks that a database server is reachable and has the schema. Returns false if the store has no
/// server.
pub(crate) async fn check_connection(location: &Location) -> Result<bool, String> {
    match location {
        #[cfg(feature = "postgres")]
        Location::Postgres(server) => {
            match postgres::connect_to(server, Settings::MIN_CONNECTIONS).await {
                Ok(_) => Ok(true),
                Err(problem) => Err(location.describe(problem)),
            }
        }
        Location::Memory | Location::File(_) => Ok(false),
    }
}

/// Waits for a database server that may still be starting.
pub(crate) async fn wait_until_reachable(location: &Location) -> Result<(), String> {
    match location {
        #[cfg(feature = "postgres")]
        Location::Postgres(server) => crate::connector::wait_for_server(server)
            .await
            .map_err(|error| location.describe(error)),
        Location::Memory | Location::File(_) => Ok(()),
    }
}

/// `dispatcher schema`, in a build that cannot run it.
#[cfg(not(feature = "postgres"))]
pub(crate) async fn install(_: &str, _: &[String], _: &[String]) -> Result<i64, String> {
    Err(crate::location::NO_POSTGRES.to_owned())
}
