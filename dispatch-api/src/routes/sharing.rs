//! Decides whether a hook may use the sinks that a source's tenants share.
//!
//! Both engines and every entrance of the service ask [`check_shared`]. Each of them supplies only
//! what it knows about the tenant. `absence` has the rule for a sink that the routes do not know.

use std::sync::Arc;

use super::history::{RouteId, find};
use super::naming::of_own_sink;
use super::{NamedSink, RouteSnapshot, is_placeholder};
use crate::contract::envelope::Envelope;
use crate::contract::error::SinkError;
use crate::plugin::shown;

/// What the routes know about the tenant of a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The routes have the tenant, or the source belongs to it.
    Declared,
    /// The routes lack the tenant.
    Undeclared,
    /// The tenant was deleted, and its name has not been reused.
    Deleted,
    /// The hook was meant for the tenant's own sinks, and the tenant has been removed since.
    Removed,
}

/// Why a hook must not use the sinks of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The source admits only declared tenants.
    Undeclared,
    /// See [`Membership::Deleted`].
    Deleted,
    /// See [`Membership::Removed`].
    Removed,
}

/// Checks that a hook of this tenant may use the sinks of its source.
///
/// # Errors
///
/// The reason why it may not.
pub fn check_shared(
    tenant: &str,
    membership: Membership,
    admits_any_tenant: bool,
) -> Result<(), Denial> {
    match membership {
        Membership::Declared => Ok(()),
        Membership::Removed => Err(Denial::Removed),
        _ if tenant == "default" => Ok(()),
        Membership::Deleted => Err(Denial::Deleted),
        Membership::Undeclared if admits_any_tenant => Ok(()),
        Membership::Undeclared => Err(Denial::Undeclared),
    }
}

impl Denial {
    /// The error of a hook of this tenant.
    #[must_use]
    pub fn error(self, tenant: &str) -> SinkError {
        let tenant = shown(tenant, 64);
        match self {
            Self::Undeclared => SinkError::config(
                "UnknownTenant",
                format!(
                    "there is no tenant `{tenant}`: correct the name, declare the tenant, or set \
                     `trust_url_tenant` on the source, and then replay the hook or send it again"
                ),
            ),
            Self::Deleted => SinkError::config(
                "TenantRemoved",
                format!(
                    "the tenant `{tenant}` was deleted: stop its senders, or undo the deletion with \
                     `dispatcher tenants set {tenant} FILE --reuse`"
                ),
            ),
            Self::Removed => tenant_removed(),
        }
    }
}

/// The error of a delivery whose tenant no longer exists.
#[must_use]
pub fn tenant_removed() -> SinkError {
    let text = "the hook's tenant was removed: configure it again, and then replay the hook or \
                send it again";
    SinkError::config("TenantRemoved", text)
}

impl RouteSnapshot {
    /// Lets a new hook reach the sinks that it has been routed to.
    pub(super) fn record_fallback(&self, hook: &Envelope, sinks: &[Arc<str>]) {
        let is_ambiguous = |sink: &Arc<str>| self.check_delivery(hook, sink).is_err();
        if let Some(tenant) = hook.tenant_id()
            && sinks.iter().any(is_ambiguous)
        {
            self.fallbacks.insert(hook.id(), tenant);
        }
    }

    /// Applies [`check_shared`] to a hook that is in progress. A library's source admits any tenant.
    pub(super) fn check_in_progress(
        &self,
        hook: &Envelope,
        was_for_own_sinks: impl FnOnce(&str) -> bool,
    ) -> Result<(), SinkError> {
        let Some(tenant) = hook.tenant_id().filter(|_| !self.is_drained) else {
            return Ok(());
        };

        let membership = match self.tenants.get(tenant) {
            Some(_) => Membership::Declared,
            None if was_for_own_sinks(tenant) => Membership::Removed,
            None => Membership::Undeclared,
        };
        check_shared(tenant, membership, true).map_err(|denial| denial.error(tenant))
    }

    /// Like [`RouteSnapshot::check_in_progress`], for a delivery, which records only its sink's name.
    pub(super) fn check_delivery(&self, hook: &Envelope, sink: &str) -> Result<(), SinkError> {
        self.check_in_progress(hook, |tenant| {
            let Some(source) = self.sources.get(hook.source_id()) else {
                return self.had_own_sink(tenant, sink);
            };

            let is_fallback = || self.fallbacks.contains(hook.id(), tenant);
            match find(&source.sinks, sink) {
                Some(_) if source.keeps_sinks => false,
                // A sink of the tenant can have had the name of a shared one.
                Some(shared) => {
                    self.had_own_sink(tenant, sink)
                        && !self.had_listed(tenant, shared)
                        && !is_fallback()
                }
                // Every shared source serves the default tenant, declared or not.
                None if is_placeholder(sink) => {
                    !source.keeps_sinks
                        && source.tenant.is_none()
                        && tenant != "default"
                        && self.current_and_former_sinks(tenant).next().is_some()
                        && !is_fallback()
                }
                None => self.had_own_sink(tenant, sink),
            }
        })
    }

    /// A caller that does not take the name from the routes stores it without its suffix.
    fn had_own_sink(&self, tenant: &str, sink: &str) -> bool {
        self.current_and_former_sinks(tenant)
            .any(|own| own == sink || own == of_own_sink(sink))
    }

    /// Whether the tenant's last sinks included this very sink.
    fn had_listed(&self, tenant: &str, sink: &NamedSink) -> bool {
        let history = self.histories.get(&RouteId::Tenant(tenant.to_owned()));
        let own = history.and_then(|history| history.member(sink.stored_name()));
        own.is_some_and(|own| own.has_destination_of(sink))
    }

    /// Returns the names of the tenant's own sinks, both current and former.
    fn current_and_former_sinks(&self, tenant: &str) -> impl Iterator<Item = &str> {
        let history = self.histories.get(&RouteId::Tenant(tenant.to_owned()));
        history.into_iter().flat_map(|history| history.names())
    }
}
