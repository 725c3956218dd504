//! Keeps reporting a source that rejected hooks hours ago and has accepted none since.

use std::collections::HashSet;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::model::{Rejections, Tenant};
use crate::status::rejections::{DAY_MS, is_unresolved};
use crate::status::{Inspector, REJECTION_WINDOW_MS};
use crate::store::StoreError;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Cached, because summing a day of rejections is too costly for every status.
#[derive(Debug, Default)]
pub(super) struct UnresolvedRejections(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    queried_at: Option<Instant>,
    entries: Vec<Rejections>,
}

impl Inspector {
    /// The rejections of the last hour, and the unresolved ones of the last day.
    pub(super) async fn rejections(
        &self,
        now: i64,
        tenant: Option<&Tenant>,
    ) -> Result<Vec<Rejections>, StoreError> {
        let store = self.store.backend();
        let recent = store.rejections(now - REJECTION_WINDOW_MS, tenant).await?;

        let mut cache = self.caches.unresolved.0.lock().await;
        if cache
            .queried_at
            .is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL)
        {
            // Set first, so that a query that times out is not repeated every second.
            cache.queried_at = Some(Instant::now());
            cache.entries = store.rejections(now - DAY_MS, None).await?;
            cache
                .entries
                .retain(|rejected| is_unresolved(rejected, now));
        }

        let listed: HashSet<_> = recent.iter().map(key).collect();
        let earlier: Vec<Rejections> = cache
            .entries
            .iter()
            .filter(|rejected| {
                tenant.is_none_or(|Tenant { name, life }| {
                    rejected.tenant_id.as_ref() == Some(name) && life.has_time(rejected.first_at)
                })
            })
            .filter(|rejected| !listed.contains(&key(rejected)))
            .cloned()
            .collect();
        Ok([recent, earlier].concat())
    }
}

fn key(rejected: &Rejections) -> (&Option<String>, &Option<String>, &str) {
    (&rejected.source_id, &rejected.tenant_id, &rejected.reason)
}
