//! Keeps the name of a removed tenant taken until that tenant is deleted.
//!
//! A tenant is *removed* if it has stored hooks, but no definition and no source that still accepts
//! them. A new definition would continue that tenant, and a replay would then send one customer's
//! hooks to another. The API therefore rejects it. The configuration file may declare the tenant
//! again, because a rollback of the file must work.
//!
//! The state follows from the stored hooks, so it also covers what earlier releases have left, and
//! ends when retention has deleted the last hook.

use super::{ChangeError, Live, RemovedName};
use crate::model::{Filter, Lives as _, Order, Tenant};
use crate::store::StoreError;
use crate::tenant::DEFAULT_TENANT;

impl Live {
    /// Rejects a definition under the name of a removed tenant.
    pub(super) async fn check_not_removed(&self, tenant: &str) -> Result<(), ChangeError> {
        match self.is_removed(tenant).await? {
            true => Err(RemovedName(tenant.to_owned()).into()),
            false => Ok(()),
        }
    }

    pub(super) async fn is_removed(&self, tenant: &str) -> Result<bool, StoreError> {
        if self.catalog().has_tenant(tenant) {
            return Ok(false);
        }

        // An application may enqueue hooks before it declares their tenant for the first time.
        let is_routed_only = !self.router().state.has_known(tenant);
        let source = self.last_source(tenant, is_routed_only).await?;
        Ok(source.is_some_and(|source| self.router().lacks_route(&source, tenant)))
    }

    /// Whether the tenant that has this name now has stored hooks or quarantined requests.
    pub(super) async fn has_hooks(&self, tenant: &str) -> Result<bool, StoreError> {
        Ok(self.last_source(tenant, false).await?.is_some())
    }

    /// The source of the tenant's newest hook or, if it has none, of its newest quarantined request.
    async fn last_source(
        &self,
        tenant: &str,
        is_routed_only: bool,
    ) -> Result<Option<String>, StoreError> {
        let (backend, routing) = (self.0.store.backend(), self.router().state);
        // The default tenant has no successor, and the hooks of a vacant name are a deleted tenant's.
        if tenant == DEFAULT_TENANT || routing.is_vacant(tenant) {
            return Ok(None);
        }

        let (name, life) = (tenant.to_owned(), routing.life(tenant));
        let filter = Tenant { name, life }.restrict(Filter::default());
        if let Some(source) = backend.last_source(&filter, is_routed_only).await? {
            return Ok(Some(source));
        }

        let newest = backend.list_quarantined(&filter, Order::NewestFirst, None, 1);
        Ok(newest.await?.entries.pop().map(|entry| entry.source_id))
    }
}
