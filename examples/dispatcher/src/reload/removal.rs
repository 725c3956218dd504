//! Deletes tenants and sources, and disposes of their backlog.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{ChangeError, Live, Removed, check_tenant, detached, warnings};
use crate::jobs;
use crate::model::{Backlog, ConfigKey, Filter, Lives as _};
use crate::store::StoreError;
use crate::tenant::DEFAULT_TENANT;

/// How long a deletion waits for deliveries in flight.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_COUNTED: usize = 1_000_000;
/// The store counts a [`Backlog`] up to this number.
const MAX_BACKLOG_COUNTED: i64 = 1_000;

/// What a deletion does with pending deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The deletion is rejected if there are any.
    IfDrained,
    DeadLetter,
    /// They are erased with all other data of the tenant. For a source, the same as `DeadLetter`.
    Erase,
}

impl Removal {
    fn check(self, backlog: Backlog) -> Result<(), ChangeError> {
        if self == Self::IfDrained && backlog.pending > 0 {
            return Err(ChangeError::HasDeliveries(backlog));
        }
        Ok(())
    }
}

/// The deletions in progress on this node, during which it does not create them again.
#[derive(Default)]
pub(super) struct Removals(Mutex<Vec<Weak<ConfigKey>>>);

impl Removals {
    /// The deletion is in progress until the result is dropped.
    fn begin(&self, key: ConfigKey) -> Arc<ConfigKey> {
        let key = Arc::new(key);
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|other| other.strong_count() > 0);
        running.push(Arc::downgrade(&key));
        key
    }

    pub(super) fn check(&self, key: &ConfigKey) -> Result<(), StoreError> {
        let tenant = ConfigKey::tenant(&key.tenant);
        let running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut removed = running.iter().filter_map(Weak::upgrade);
        if removed.any(|removed| *removed == *key || *removed == tenant) {
            let cause = "this tenant or source is still being deleted; retry afterwards";
            return Err(StoreError::Conflict(cause.into()));
        }
        Ok(())
    }
}

impl Live {
    /// Deletes a tenant with its API-managed sources. An interrupted deletion can be repeated.
    pub(crate) async fn delete_tenant(
        &self,
        tenant: &str,
        removal: Removal,
    ) -> Result<Removed, ChangeError> {
        check_tenant(tenant)?;
        detached(self.clone().remove_tenant(tenant.to_owned(), removal)).await
    }

    /// Deletes an API-managed source. Its backlog is dead-lettered when the call returns.
    pub(crate) async fn delete_source(
        &self,
        tenant: &str,
        name: &str,
        removal: Removal,
    ) -> Result<(), ChangeError> {
        let key = ConfigKey::source(tenant, name);
        detached(self.clone().remove_source(key, removal)).await
    }

    /// Reports what [`Live::delete_tenant`] would dead-letter or erase.
    pub(crate) async fn preview_tenant_deletion(
        &self,
        tenant: &str,
        removal: Removal,
    ) -> Result<Removed, ChangeError> {
        check_tenant(tenant)?;
        let backlog = self.check_tenant_removal(tenant, removal).await?;
        Ok(match removal {
            Removal::Erase => self.preview_erasure(tenant).await?,
            _ => preview_dead_lettering(tenant, backlog),
        })
    }

    /// Reports what [`Live::delete_source`] would dead-letter.
    pub(crate) async fn preview_source_deletion(
        &self,
        tenant: &str,
        name: &str,
        removal: Removal,
    ) -> Result<Removed, ChangeError> {
        let key = ConfigKey::source(tenant, name);
        let (_, backlog) = self.check_source_removal(&key, removal).await?;
        let mut preview = preview_dead_lettering(tenant, backlog);

        let is_last_definition = self.catalog().entries_of(tenant).count() == 1
            && !self.definitions().routes.tenants.contains_key(tenant);
        if is_last_definition && self.has_hooks(tenant).await? {
            preview.warnings.push(warnings::LAST_SOURCE.to_owned());
        }
        Ok(preview)
    }

    async fn check_tenant_removal(
        &self,
        tenant: &str,
        removal: Removal,
    ) -> Result<Backlog, ChangeError> {
        self.refresh().await?;
        if self.definitions().routes.tenants.contains_key(tenant) {
            return Err(ChangeError::DefinedInFile);
        }
        self.check_owned_by_api(&ConfigKey::tenant(tenant))?;

        let backend = self.0.store.backend();
        let backlog = backend.backlog_of(tenant, None).await?;
        removal.check(backlog)?;
        let is_paused = backend.paused_tenants().await?.contains_key(tenant);
        match removal == Removal::Erase
            || is_paused
            || backlog.pending > 0
            || self.is_stored(tenant)
            || self.has_past(tenant).await?
        {
            true => Ok(backlog),
            false => Err(self.missing_tenant(tenant).into()),
        }
    }

    /// Whether the next tenant with this name would continue an earlier one, which the file has removed
    /// or which was never declared.
    async fn has_past(&self, tenant: &str) -> Result<bool, StoreError> {
        let routing = self.router().state;
        // The default tenant has no successor, as every shared source serves it.
        if tenant == DEFAULT_TENANT {
            return Ok(false);
        }
        if routing.is_vacant(tenant) {
            // A deletion revokes a reuse that has defined nothing yet.
            return self.0.store.backend().is_name_reused(tenant).await;
        }
        Ok(routing.has_known(tenant) || self.has_hooks(tenant).await?)
    }

    fn is_stored(&self, tenant: &str) -> bool {
        self.catalog().entries_of(tenant).next().is_some()
    }

    /// Returns the source's id and backlog.
    async fn check_source_removal(
        &self,
        key: &ConfigKey,
        removal: Removal,
    ) -> Result<(String, Backlog), ChangeError> {
        self.refresh().await?;
        let id = self.find_source(key)?.source_id;
        let backlog = self
            .0
            .store
            .backend()
            .backlog_of(&key.tenant, Some(&id))
            .await?;
        removal.check(backlog)?;
        Ok((id, backlog))
    }

    async fn remove_tenant(self, tenant: String, removal: Removal) -> Result<Removed, ChangeError> {
        self.check_tenant_removal(&tenant, removal).await?;
        let (backend, deadline) = (self.0.store.backend(), Instant::now() + SETTLE_TIMEOUT);
        let filter = Filter {
            tenant: Some(tenant.clone()),
            ..Filter::default()
        };
        let dead_before = backend.count_dead_letters(&filter, MAX_COUNTED).await?;

        let _in_progress = self.0.removals.begin(ConfigKey::tenant(&tenant));
        match removal {
            Removal::Erase => backend.begin_erasure(&tenant).await?,
            _ => _ = backend.delete_tenant(&tenant).await?,
        }
        self.propagate(deadline).await?;
        let is_erased = removal == Removal::Erase;
        backend.complete_deletion(&tenant, is_erased).await?;
        self.refresh().await?;
        self.router().refresh().await?;

        let mut removed = Removed::default();
        if is_erased {
            removed.erased = self.erase(&tenant).await?;
            removed.warnings = self.warnings_of_erasure().await;
        } else {
            let ended_at = self.router().state.life(&tenant).began_after();
            self.dead_letter(&tenant, &filter, ended_at, deadline)
                .await?;
            let dead = backend.count_dead_letters(&filter, MAX_COUNTED).await?;
            removed.dead_lettered = u64::try_from(dead - dead_before).unwrap_or(0);
            self.lift_pauses(&tenant).await?;
        }

        let (dead_lettered, erased) = (removed.dead_lettered, removed.erased);
        tracing::info!(tenant, dead_lettered, erased, "deleted a tenant");
        Ok(Removed { tenant, ..removed })
    }

    /// Keeps a later tenant with this name from inheriting the pauses of a deleted one.
    pub(super) async fn lift_pauses(&self, tenant: &str) -> Result<(), StoreError> {
        let backend = self.0.store.backend();
        self.router().resume_former_sinks(tenant).await?;
        let paused_at = backend.paused_tenants().await?.remove(tenant);
        let life = self.router().state.life(tenant);
        // The successor may be in the file of another node.
        let has_successor =
            self.catalog().has_living_tenant(tenant) || backend.is_name_reused(tenant).await?;
        let is_of_successor = |at: &i64| has_successor && life.has_time(*at);
        if paused_at.is_some_and(|at| !is_of_successor(&at)) {
            backend.set_tenant_paused(tenant, false).await?;
        }
        Ok(())
    }

    async fn remove_source(self, key: ConfigKey, removal: Removal) -> Result<(), ChangeError> {
        let (id, _) = self.check_source_removal(&key, removal).await?;
        let backend = self.0.store.backend();

        let _in_progress = self.0.removals.begin(key.clone());
        let (deleted_at, deadline) = (backend.exact_time().await?, Instant::now() + SETTLE_TIMEOUT);
        backend.delete_config(&key).await?;
        self.propagate(deadline).await?;

        // Unless another node has created it again, the hooks accepted meanwhile are its last.
        let checked_at = backend.exact_time().await?;
        self.refresh().await?;
        let ended_at = match self.find_source(&key) {
            Ok(_) => deleted_at,
            Err(_) => checked_at,
        };

        if backend.backlog_of(&key.tenant, Some(&id)).await?.pending > 0 {
            let filter = Filter {
                tenant: Some(key.tenant.clone()),
                source_id: Some(id.clone()),
                ..Filter::default()
            };
            self.dead_letter(&key.tenant, &filter, Some(ended_at), deadline)
                .await?;
        }

        tracing::info!(source = id, "deleted a source");
        Ok(())
    }

    /// Applies a deletion here, and waits until no node still stores a hook by the old route.
    async fn propagate(&self, deadline: Instant) -> Result<(), StoreError> {
        self.refresh().await?;
        if self.0.store.backend().cluster().is_some() {
            // The other nodes close its URLs when they read the feed.
            sleep(2 * jobs::FOLLOW_CONFIG.interval).await;
        }
        self.router().wait_for_writes(deadline).await
    }

    /// Routing dead-letters the deliveries that lost their route. Those to shared sinks still have
    /// one, and are dead-lettered here, once their attempts in flight have ended. Hooks that were
    /// accepted after `ended_at` belong to a successor.
    async fn dead_letter(
        &self,
        tenant: &str,
        filter: &Filter,
        ended_at: Option<i64>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let backend = self.0.store.backend();
        if backend.backlog_of(tenant, None).await?.pending == 0 {
            return Ok(());
        }

        self.router().wait_for_transfers(tenant, deadline).await?;
        let mut as_of = ended_at;
        loop {
            let batch = backend.dead_letter(filter, as_of).await?;
            as_of = Some(batch.as_of);
            if batch.more && batch.dead_lettered > 0 {
                continue;
            }
            if batch.in_flight == 0 || Instant::now() >= deadline {
                return Ok(());
            }
            sleep(SETTLE_POLL_INTERVAL).await;
        }
    }
}

fn preview_dead_lettering(tenant: &str, backlog: Backlog) -> Removed {
    Removed {
        tenant: tenant.to_owned(),
        dead_lettered: u64::try_from(backlog.pending).unwrap_or(0),
        dry_run: true,
        truncated: backlog.pending >= MAX_BACKLOG_COUNTED,
        ..Removed::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_a_tenant_blocks_only_its_own_writes_until_it_ends() {
        let removals = Removals::default();
        let source = ConfigKey::source("acme", "shop");
        let in_progress = removals.begin(ConfigKey::tenant("acme"));
        removals.check(&source).unwrap_err();
        removals.check(&ConfigKey::tenant("globex")).unwrap();
        drop(in_progress);
        removals.check(&source).unwrap();
    }
}
