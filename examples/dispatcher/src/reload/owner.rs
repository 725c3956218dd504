//! Passes a tenant's name between its owners. The file or the API sets a tenant's sinks, never both.

use super::{ChangeError, Live};
use crate::config::Definitions;
use crate::model::{ConfigKey, ErasureStage, SinkNames as _, Stored};
use crate::routing::{BacklogMove, MoveOutcome};
use crate::store::{Store, StoreError};

/// The most pending deliveries of one sink that a preview counts.
const MAX_COUNTED: i64 = 10_000;

/// The epoch at which the active file overrides this stored definition, if it does. The file of a
/// canary does not count, because it can still be rolled back.
fn overridden_at(store: &Store, key: &ConfigKey) -> Option<i64> {
    let state = store.router().state;
    key.source
        .is_none()
        .then(|| state.owned_by_file(&key.tenant))?
}

/// Those of these stored definitions that the active file overrides.
pub(super) struct Overridden(Vec<(String, i64)>);

impl Overridden {
    pub(super) fn among<'a>(
        store: &Store,
        rows: impl Iterator<Item = (&'a ConfigKey, &'a Stored)>,
    ) -> Self {
        let keys = rows.filter(|(_, stored)| !stored.is_cleared());
        let found =
            keys.filter_map(|(key, _)| Some((key.tenant.clone(), overridden_at(store, key)?)));
        Self(found.collect())
    }

    /// Deletes their sinks, so that those cannot apply again when the file drops the tenants. The
    /// tenants remain, because only the API ends them. A node does this before it applies any file.
    /// Returns whether there were any.
    pub(super) async fn delete(self, store: &Store) -> Result<bool, StoreError> {
        for (tenant, epoch) in &self.0 {
            if store.backend().delete_overridden(tenant, *epoch).await? {
                tracing::warn!(
                    tenant,
                    "deleted the sinks that were set through the API, because the configuration file sets this tenant's sinks"
                );
            }
        }
        Ok(!self.0.is_empty())
    }
}

impl Live {
    /// Rejects a write of the sinks of a tenant that this node's file or the active one owns.
    pub(super) fn check_owned_by_api(&self, key: &ConfigKey) -> Result<(), ChangeError> {
        if self.definitions().overrides(key) || overridden_at(&self.0.store, key).is_some() {
            return Err(ChangeError::DefinedInFile);
        }
        Ok(())
    }

    /// Whether a write for this tenant creates the successor of a deleted one.
    fn reuses_name(&self, tenant: &str) -> bool {
        !self.catalog().has_tenant(tenant) && self.router().state.is_vacant(tenant)
    }

    /// If a write reuses a name, what becomes of the hooks that have arrived since the deletion.
    pub(super) async fn preview_reuse(
        &self,
        tenant: &str,
    ) -> Result<Option<Vec<BacklogMove>>, StoreError> {
        if !self.reuses_name(tenant) {
            return Ok(None);
        }

        let backend = self.0.store.backend();
        if self.has_rows_to_erase(tenant).await? {
            let cause =
                "the previous tenant with this name is still being erased; retry afterwards";
            return Err(StoreError::Conflict(cause.into()));
        }

        let backlogs = backend.pending_by_sink(tenant, MAX_COUNTED).await?;
        let moves = backlogs.into_iter().map(|(sink, pending)| BacklogMove {
            from: self.router().state.label(&sink).to_string(),
            to: Vec::new(),
            from_destination: None,
            to_destinations: Vec::new(),
            outcome: MoveOutcome::DeadLettered,
            pending: pending.unsigned_abs(),
            dead_letters: 0,
            truncated: pending == MAX_COUNTED,
        });
        Ok(Some(moves.collect()))
    }

    /// Leaves the hooks that have arrived since a deletion to the deleted tenant, before the API
    /// creates another with its name.
    pub(super) async fn prepare_name(&self, tenant: &str) -> Result<(), StoreError> {
        if self.reuses_name(tenant) {
            self.0.store.backend().reuse_name(tenant).await?;
            self.router().refresh().await?;
        }
        Ok(())
    }

    /// The same for the tenants of a file. During a rollout, only its first node does it.
    pub(super) async fn prepare_names(&self, file: &Definitions) -> Result<(), StoreError> {
        let backend = self.0.store.backend();
        for tenant in file.routes.tenants.keys() {
            if self.router().state.is_vacant(tenant) && !backend.is_name_reused(tenant).await? {
                backend.reuse_name(tenant).await?;
                // The erasure lifts the pauses only while the name is vacant.
                if self.has_rows_to_erase(tenant).await? {
                    self.lift_pauses(tenant).await?;
                }
            }
        }
        Ok(())
    }

    async fn has_rows_to_erase(&self, tenant: &str) -> Result<bool, StoreError> {
        let mut erasures = self
            .0
            .store
            .backend()
            .unfinished_erasures()
            .await?
            .into_iter();
        Ok(erasures.any(|it| it.tenant == tenant && it.stage == ErasureStage::Rows))
    }
}
