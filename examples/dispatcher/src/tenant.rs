//! The spellings of "no tenant".

use dispatch_api::Envelope;

/// The tenant that hooks without one belong to: for pauses, quotas, dedupe keys and the API.
pub(crate) const DEFAULT_TENANT: &str = "default";

/// The tenant of a hook or a lane, which may have none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TenantKey<'a>(Option<&'a str>);

impl<'a> TenantKey<'a> {
    pub(crate) fn of_hook(hook: &'a Envelope) -> Self {
        Self(hook.tenant_id())
    }

    /// Lanes and the table `deliveries` have an empty name for none.
    pub(crate) fn of_lane(tenant: &'a str) -> Self {
        Self(Some(tenant).filter(|tenant| !tenant.is_empty()))
    }

    /// As operators know it.
    pub(crate) fn name(self) -> &'a str {
        self.0.unwrap_or(DEFAULT_TENANT)
    }

    /// Whether the hook is this tenant's. An empty name counts as none, as it does in a lane.
    pub(crate) fn owns(self, hook: &Envelope) -> bool {
        self.name() == TenantKey::of_lane(hook.tenant_id().unwrap_or_default()).name()
    }

    pub(crate) fn is_default(self) -> bool {
        self.name() == DEFAULT_TENANT
    }
}

/// SQL expressions. The first two are [`TenantKey::name`].
pub(crate) mod sql {
    use super::DEFAULT_TENANT;

    /// For a column that is null for no tenant.
    pub(crate) fn hook_tenant(column: &str) -> String {
        format!("coalesce({column}, '{DEFAULT_TENANT}')")
    }

    /// For a column that is empty for no tenant.
    pub(crate) fn lane_tenant(column: &str) -> String {
        hook_tenant(&format!("nullif({column}, '')"))
    }

    /// [`Life::has_hook`](crate::model::Life::has_hook) for the tenant that has a name now. Qualify a
    /// column `tenant` with its table.
    pub(crate) fn is_of_current_life(hook: &str, name: &str) -> String {
        format!("{hook} > coalesce((SELECT last_hook FROM ended_tenants WHERE tenant = {name}), 0)")
    }
}
