//! Applies a change that the host has already committed to.

use super::{Retired, RouteChange, TenantRoutes};

/// Like [`TenantRoutes::apply`], but never rejects the change. If the change routes to a drained
/// sink that cannot be built again, its deliveries fail with a transient error until a later change
/// replaces it.
pub fn apply_forced(routes: &TenantRoutes, change: &RouteChange) -> Retired {
    routes.apply_with(change, |staged| staged.unusable.clear())
}
