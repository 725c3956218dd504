//! Settings of a store.
//!
//! # Retention
//!
//! `store.keep` counts from a hook's acceptance, or from the last time that a route change moved it
//! or filtered it out.
//!
//! `store.keep_bytes` measures the used part of the SQLite file without the quarantine, or
//! PostgreSQL's hooks before compression. The effective limit is at least the uncompressed size of
//! all pending deliveries and dead letters plus a quarter of `keep_bytes`, so that a failing tenant
//! leaves the others some history.
//!
//! Early deletion takes the oldest delivered and discarded hooks first, and filtered or moved hooks
//! last. The event id of a discarded or filtered hook is deleted with it, so that the sender can
//! send the hook again.

use std::time::Duration;

use super::secrets::SecretsKeys;
use crate::location::Location;

/// The location and retention settings of a store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The database. Default: in memory.
    pub location: Location,
    /// How long a delivered hook is retained after its acceptance. Default: 3 days.
    pub keep: Duration,
    /// The size of the store, in bytes, above which the oldest delivered hooks are deleted early.
    /// Default: 10 GiB.
    pub keep_bytes: u64,
    /// The most connections to PostgreSQL. At least [`Settings::MIN_CONNECTIONS`].
    pub(crate) max_connections: usize,
    /// The keys that encrypt stored tenants and sources. Default: none.
    pub(crate) secrets_keys: SecretsKeys,
}

impl Settings {
    pub(crate) const MIN_CONNECTIONS: usize = 4;
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            location: Location::default(),
            keep: Duration::from_secs(3 * 24 * 60 * 60),
            keep_bytes: 10 << 30,
            max_connections: 16,
            secrets_keys: SecretsKeys::default(),
        }
    }
}
