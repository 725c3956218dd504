//! What a node knows about the tenants that its routes lack, and how long it has missed them.
//!
//! An application may load its tenants after its dispatcher has started, and its replicas learn of a
//! tenant at different times. So:
//!
//! - An embedder keeps an active route that it lacks, unless it has seen the route removed. It stores
//!   the removal only after the patience.
//! - A delivery for a tenant's own sink that no route knows is judged by the library's
//!   [`Absence`](dispatch_api::__private::Absence).

use std::time::Duration;

use dispatch_api::__private::TenantState;
use dispatch_api::Envelope;
use dispatch_api::routes::RouteId;

use super::agreement::Role;
use super::missed::Missed;
use super::view::{Staged, View};
use crate::routing::table::lookup::{Resolved, Routes as _};

impl View {
    /// Call this before a change of the node's own routes takes effect.
    pub(crate) fn note_absences(&mut self, staged: &Staged, now: i64) {
        let absences = &mut self.absences;
        for id in staged.routes.ids() {
            let (old, new) = (self.own.get(&id), staged.routes.get(&id));
            if let RouteId::Tenant(tenant) = &id {
                if new.is_in_use() {
                    absences.lost_sinks_at.remove(tenant);
                } else if old.is_in_use() {
                    absences.lost_sinks_at.insert(tenant.clone(), now);
                }
            }
            absences.removed.remove(&id);
            absences.misses().forget(&Missed::Route(id));
        }
        absences.removed.extend(staged.removed.iter().cloned());
    }

    /// Whether the node lacks this route without knowing that it is gone.
    fn lacks(&self, id: &RouteId, staged: &Staged) -> bool {
        let own = staged.over(&self.own);
        staged.identity.role == Role::Embedder
            && !own.get(id).exists()
            && !staged.removed.contains(id)
            && !self.absences.removed.contains(id)
    }

    /// Whether the node must not store the removal of an active route yet.
    pub(super) fn awaits_route(&self, id: &RouteId, staged: &Staged, patience: Duration) -> bool {
        let wait = || {
            let mut misses = self.absences.misses();
            misses.record(Missed::Route(id.clone()), patience)
        };
        self.lacks(id, staged) && !wait().is_zero()
    }

    /// Whether the passage of time alone can make the node remove an active route.
    pub(crate) fn awaits_routes(&self) -> bool {
        let unchanged = Staged {
            identity: self.identity.clone(),
            ..Staged::default()
        };
        let mut differing = self.standing.differing.iter();
        !self.is_guest() && differing.any(|id| self.lacks(id, &unchanged))
    }

    /// The state of a hook's tenant in the route that would take its delivery.
    pub(super) fn tenant_state(&self, hook: &Envelope, route: Resolved<'_>) -> TenantState {
        let tenant = hook.tenant_id().unwrap_or_default();
        // The active routes record every source's sinks, so a hook without a tenant need not wait.
        if tenant.is_empty() || route.source.source.keeps_sinks || route.tenant.is_in_use() {
            return TenantState::Present;
        }

        // A later hook is for sinks that another node has given the tenant since.
        let lost_at = self.absences.lost_sinks_at.get(tenant);
        let is_backlog = lost_at.is_some_and(|at| hook.received_at() <= *at);
        let id = RouteId::Tenant(tenant.to_owned());
        if is_backlog && self.absences.removed.contains(&id) {
            TenantState::Removed
        } else if is_backlog && route.tenant.exists() && self.own.get(&id).exists() {
            TenantState::Present
        } else {
            TenantState::Missing
        }
    }
}
