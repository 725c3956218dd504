//! Erases deleted tenants. The store records how far each erasure has come, so that the leader can
//! complete one that was interrupted.

use std::time::Duration;

use host_common::__private::delete_tenant_until;
use tokio::time::Instant;

use super::{ChangeError, Live, Removed};
use crate::model::{ConfigKey, Erasure, ErasureStage, HookQuery, Order};
use crate::store::StoreError;

/// How long a preview counts the hooks that would be erased, and then the quarantined requests.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);
const COUNT_PAGE: usize = 1_000;
/// How long the leader leaves an erasure that has not failed to the node that took the request.
const TAKEOVER_DELAY_MS: i64 = 60_000;

impl Live {
    /// Runs the erasure that a request has just recorded. Returns the number of hooks that it erased.
    pub(super) async fn erase(&self, tenant: &str) -> Result<u64, ChangeError> {
        let mut erasures = self.0.store.backend().unfinished_erasures().await?;
        erasures.retain(|erasure| erasure.tenant == tenant);
        let Some(erasure) = erasures.pop() else {
            return Ok(0);
        };
        self.complete(erasure).await.map_err(|error| match error {
            ChangeError::Store(StoreError::Conflict(cause)) => {
                let text =
                    format!("the erasure is not complete, and the service retries it: {cause}");
                StoreError::Conflict(text.into()).into()
            }
            error => error,
        })
    }

    /// Continues the erasures that no request is running.
    pub(super) async fn resume_erasures(&self) -> Result<(), StoreError> {
        let backend = self.0.store.backend();
        let has_peers = backend.cluster().is_some_and(|cluster| cluster.has_peers());
        for erasure in backend.unfinished_erasures().await? {
            let age = self.0.initial.unix_ms() - erasure.cutoff.at;
            let may_run_elsewhere = has_peers && erasure.error.is_none() && age < TAKEOVER_DELAY_MS;
            let tenant = erasure.tenant.clone();
            if may_run_elsewhere || self.0.removals.check(&ConfigKey::tenant(&tenant)).is_err() {
                continue;
            }
            // The record holds a failure, and the status shows it.
            if self.complete(erasure).await.is_ok() {
                tracing::info!(tenant, "completed the erasure of a tenant");
            }
        }
        Ok(())
    }

    async fn complete(&self, mut erasure: Erasure) -> Result<u64, ChangeError> {
        let backend = self.0.store.backend();
        let mut hooks = 0;
        while erasure.stage != ErasureStage::Complete {
            match self.run_stage(&erasure, &mut hooks).await {
                Ok(next) => (erasure.stage, erasure.error) = (next, None),
                Err(error) => {
                    if erasure.error.replace(error.to_string()).is_none() {
                        let tenant = &erasure.tenant;
                        tracing::warn!(tenant, %error, "cannot complete an erasure; retrying");
                    }
                    backend.update_erasure(&erasure).await?;
                    return Err(error);
                }
            }
            backend.update_erasure(&erasure).await?;
        }
        Ok(hooks)
    }

    /// Returns the next stage.
    async fn run_stage(
        &self,
        erasure: &Erasure,
        hooks: &mut u64,
    ) -> Result<ErasureStage, ChangeError> {
        let (backend, tenant) = (self.0.store.backend(), &*erasure.tenant);
        // The name can be reused before the erasure is complete.
        let cutoff = erasure.cutoff;
        Ok(match erasure.stage {
            ErasureStage::Rows => {
                *hooks = backend.erase_tenant(tenant, cutoff).await?.hooks;
                // Not sooner, because the pauses may hold back the deliveries of a replay.
                self.refresh().await?;
                if !self.catalog().has_living_tenant(tenant) {
                    self.lift_pauses(tenant).await?;
                }
                ErasureStage::Bodies
            }
            ErasureStage::Bodies => {
                if let Some(bodies) = &self.0.bodies {
                    delete_tenant_until(bodies, tenant, cutoff.at).await?;
                }
                ErasureStage::Remnants
            }
            ErasureStage::Remnants | ErasureStage::Complete => {
                backend.remove_remnants().await?;
                ErasureStage::Complete
            }
        })
    }

    /// Names the copies of the store that an erasure does not reach.
    pub(super) async fn warnings_of_erasure(&self) -> Vec<String> {
        let files = self.0.store.backend().replaced_files().await;
        let warnings = files.iter().map(|file| {
            format!(
                "{} was left by a restore and may hold the tenant's data: delete it",
                file.display()
            )
        });
        warnings.collect()
    }

    /// Fails if the erasure would lack disk space.
    pub(super) async fn preview_erasure(&self, tenant: &str) -> Result<Removed, StoreError> {
        let backend = self.0.store.backend();
        let mut query = HookQuery {
            limit: COUNT_PAGE,
            ..HookQuery::default()
        };
        query.filter.tenant = Some(tenant.to_owned());

        let (mut hooks, mut bytes, deadline) = (0, 0, Instant::now() + COUNT_TIMEOUT);
        loop {
            let page = backend.list_hooks(&query).await?;
            hooks += page.entries.len() as u64;
            bytes += page.entries.iter().map(|it| it.stored_size).sum::<i64>();
            query.cursor = page.next;
            if query.cursor.is_none() || Instant::now() >= deadline {
                break;
            }
        }

        let (mut quarantined, mut after, deadline) = (0, None, Instant::now() + COUNT_TIMEOUT);
        loop {
            let page = backend
                .list_quarantined(&query.filter, Order::OldestFirst, after, COUNT_PAGE)
                .await?;
            quarantined += page.entries.len() as u64;
            bytes += page.entries.iter().map(|entry| entry.size).sum::<i64>();
            after = page.next;
            if after.is_none() || Instant::now() >= deadline {
                break;
            }
        }

        let truncated = query.cursor.is_some() || after.is_some();
        let mut warnings = self.warnings_of_erasure().await;
        match backend.check_space_for_erasure(bytes.unsigned_abs()).await {
            // The data that was not counted may free enough.
            Err(StoreError::Conflict(cause)) if truncated => {
                warnings.push(format!("the erasure may not complete: {cause}"));
            }
            checked => checked?,
        }

        Ok(Removed {
            tenant: tenant.to_owned(),
            dead_lettered: 0,
            erased: hooks,
            dry_run: true,
            truncated,
            erased_quarantined: Some(quarantined),
            warnings,
        })
    }
}
