//! Lets only a source that the store still has answer a request.
//!
//! The store checks that when it inserts a hook. Before any other response that depends on the source,
//! such as 401, the node reads the stored sources. If the source is outdated, the request starts
//! again from its URL.

use std::sync::Arc;

use super::deferral::{Deferral, Unanswered};
use super::service::Intake;
use super::sources::Endpoint;
use crate::model::{Arrival, Lives as _};

impl Intake {
    /// Whether other nodes can change the sources and tenants.
    pub(super) fn has_peers(&self) -> bool {
        self.store.backend().cluster().is_some()
    }

    /// Applies the stored changes to the source table.
    pub(super) async fn read_sources(&self) -> Result<(), Deferral> {
        let Some(refresh) = self.refresh.get() else {
            return Ok(());
        };
        // Boxed, to keep the future of every request small.
        match Box::pin(refresh.wait()).await {
            true => Ok(()),
            false => Err(Deferral::store_unavailable()),
        }
    }

    /// Prepares the next lookup of a path whose endpoint is outdated.
    pub(super) async fn catch_up(&self, endpoint: &Endpoint, path: &str) -> Result<(), Deferral> {
        match self.is_replaced(endpoint, path) {
            true => Ok(()),
            false => self.read_sources().await,
        }
    }

    /// Checks the source before a response that stores no hook. Many senders do not retry after 401.
    pub(super) async fn confirm(
        &self,
        endpoint: &Endpoint,
        path: &str,
        arrival: Arrival,
    ) -> Result<(), Unanswered> {
        if self.may_change_elsewhere(path) {
            self.read_sources().await?;
        }

        // A request for an earlier tenant must not enter the quarantine of this one.
        match self.is_replaced(endpoint, path) || self.is_for_predecessor(endpoint, arrival) {
            true => Err(Unanswered::Outdated),
            false => Ok(()),
        }
    }

    /// Whether the request began before the deletion of a tenant with this name.
    pub(super) fn is_for_predecessor(&self, endpoint: &Endpoint, arrival: Arrival) -> bool {
        arrival.precedes(self.store.router().state.life(&endpoint.tenant))
    }

    /// Whether another node can replace the source at this path. The URL of an API-managed source
    /// names its tenant.
    pub(super) fn may_change_elsewhere(&self, path: &str) -> bool {
        let names_tenant = |name: &str| name.contains(['/', '.']);
        self.has_peers() && self.below_prefix(path).is_some_and(names_tenant)
    }

    fn is_replaced(&self, endpoint: &Endpoint, path: &str) -> bool {
        let is_same = |current: Endpoint| Arc::ptr_eq(&current.source, &endpoint.source);
        !self.find(path).is_ok_and(is_same)
    }
}
