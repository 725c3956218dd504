//! Tells an SQLite store which bodies will need space in a folder.

use std::sync::{Arc, Mutex, PoisonError};

use dispatch_api::__private::prelude::*;
use dispatch_api::routes::TenantRoutes;

use super::ClaimSettings;
use crate::jobs::{self, Runner, whole};
use crate::store::Store;

/// Makes the store reserve space for the bodies of its deliveries, from now until the process ends.
pub(crate) async fn reserve(claims: &ClaimSettings, store: &Store, routes: &Arc<TenantRoutes>) {
    let (Some(folder), Store::Sqlite(db)) = (claims.folder.clone(), store.clone()) else {
        return;
    };
    let (store, limit) = (store.clone(), InlineLimit::new(routes));
    // Before the first hook is accepted.
    let first = whole(db.reserve_for_claims(&folder, limit.get()));
    Runner::new(jobs::MEASURE_BODIES)
        .run(store.backend(), first)
        .await;
    tokio::spawn(async move {
        let measure = || whole(db.reserve_for_claims(&folder, limit.get()));
        let convert = || whole(db.convert_for_claims());
        tokio::join!(
            Runner::repeat(jobs::MEASURE_BODIES, store.backend(), measure),
            Runner::repeat(jobs::CONVERT_STORE, store.backend(), convert),
        );
    });
}

/// The lowest `inline_max_bytes` of any sink. A swap can move a pending delivery to that sink.
struct InlineLimit {
    routes: Arc<TenantRoutes>,
    cached: Mutex<Option<Cached>>,
}

#[derive(Clone, Copy)]
struct Cached {
    serial: u64,
    limit: Option<usize>,
}

impl InlineLimit {
    fn new(routes: &Arc<TenantRoutes>) -> Self {
        Self {
            routes: Arc::clone(routes),
            cached: Mutex::default(),
        }
    }

    fn get(&self) -> Option<usize> {
        let serial = self.routes.snapshot().serial();
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.is_none_or(|cached| cached.serial != serial) {
            let sinks = self.routes.sinks();
            let limits = sinks
                .iter()
                .filter_map(|sink| sink.guarantees().inline_max_bytes);
            let limit = limits.min().map(usize::from);
            *cached = Some(Cached { serial, limit });
        }
        cached.and_then(|cached| cached.limit)
    }
}
