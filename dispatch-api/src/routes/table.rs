//! Routes as a host declares them, and changes to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;

use super::{NamedSink, RouteId};
use crate::contract::message::headers::HeaderForwarding;
use crate::contract::message::signatures::SignatureHeaders;
use crate::contract::retry::RetryPolicy;
use crate::field::Field;
use crate::support::encoding::sha256_hex;

/// A declaration of routes: the sinks of each source, and the sinks that replace them for
/// individual tenants.
#[derive(Clone, Debug, Default)]
pub struct RouteTable {
    pub(super) sources: BTreeMap<String, SourceRoute>,
    pub(super) tenants: BTreeMap<String, TenantRoute>,
}

#[derive(Clone, Debug)]
pub(super) struct SourceRoute {
    pub(super) sinks: Arc<[NamedSink]>,
    pub(super) forward_headers: Arc<HeaderForwarding>,
    pub(super) signatures: Option<Arc<SignatureHeaders>>,
    pub(super) retry: Option<RetryPolicy>,
    pub(super) event_type: Vec<Field>,
    pub(super) event_id: Vec<Field>,
    /// A tenant's own sinks do not replace those of this source.
    pub(super) keeps_sinks: bool,
    /// The source has no sinks of its own, and uses those of its only tenant. It is suspended while
    /// that tenant has none either.
    pub(super) follows_tenant: bool,
    pub(super) tenant: Option<String>,
    pub(super) is_suspended: bool,
    pub(super) admits_any_tenant: bool,
    pub(super) dead_letters_unreadable: bool,
}

#[derive(Clone, Debug)]
pub(super) enum TenantRoute {
    Own(Arc<[NamedSink]>),
    /// The tenant is declared, and uses its sources' sinks.
    Shared,
    Suspended,
}

impl TenantRoute {
    pub(super) fn sinks(&self) -> &[NamedSink] {
        match self {
            Self::Own(sinks) => sinks,
            Self::Shared | Self::Suspended => &[],
        }
    }
}

impl RouteTable {
    /// Creates an empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Routes the hooks of a source to these sinks, and sets which of their headers are forwarded.
    #[must_use]
    pub fn with_source(
        mut self,
        source_id: impl Into<String>,
        sinks: impl IntoIterator<Item = NamedSink>,
        forward_headers: HeaderForwarding,
    ) -> Self {
        let route = SourceRoute {
            sinks: sinks.into_iter().collect(),
            forward_headers: Arc::new(forward_headers),
            signatures: None,
            retry: None,
            keeps_sinks: false,
            follows_tenant: false,
            tenant: None,
            event_type: Vec::new(),
            event_id: Vec::new(),
            is_suspended: false,
            admits_any_tenant: false,
            dead_letters_unreadable: true,
        };
        self.sources.insert(source_id.into(), route);
        self
    }

    /// Lets a sink whose filter cannot read a hook's body receive that hook, for a source that is
    /// already in the table. By default, the send fails or the delivery is dead-lettered, with the
    /// code `UnreadableBody`. Do not use this method if the filters separate customers.
    #[must_use]
    pub fn with_unreadable_delivered(mut self, source_id: &str) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.dead_letters_unreadable = false;
        }
        self
    }

    /// Sets the retry policy of a source that is already in the table.
    #[must_use]
    pub fn with_retry(mut self, source_id: &str, retry: RetryPolicy) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.retry = Some(retry);
        }
        self
    }

    /// Sets the fields that hold the event type, for a source that is already in the table. The
    /// first field with a value is used, and otherwise the
    /// [envelope's event type](crate::Envelope::with_event_type).
    #[must_use]
    pub fn with_event_type(
        mut self,
        source_id: &str,
        fields: impl IntoIterator<Item = Field>,
    ) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.event_type = fields.into_iter().collect();
        }
        self
    }

    /// Makes a source that is already in the table use its own sinks for every tenant.
    #[must_use]
    pub fn with_own_sinks(mut self, source_id: &str) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.keeps_sinks = true;
        }
        self
    }

    /// Restricts a source that is already in the table to one tenant. Hooks of other tenants have
    /// no route.
    #[must_use]
    pub fn with_only_tenant(mut self, source_id: &str, tenant_id: impl Into<String>) -> Self {
        if let Some(route) = self.sources.get_mut(source_id) {
            route.tenant = Some(tenant_id.into());
        }
        self
    }

    /// Replaces the sinks of every source for one tenant, except for [sources that keep their
    /// own](RouteTable::with_own_sinks).
    #[must_use]
    pub fn with_tenant(
        mut self,
        tenant_id: impl Into<String>,
        sinks: impl IntoIterator<Item = NamedSink>,
    ) -> Self {
        self.tenants.insert(
            tenant_id.into(),
            TenantRoute::Own(sinks.into_iter().collect()),
        );
        self
    }

    /// Declares a tenant that uses its sources' sinks. If the tenant had sinks of its own, their
    /// backlog and the retries of their sends move to the sources' sinks. In contrast, those of a
    /// tenant that the table omits fail with `TenantRemoved`. With an outbox of your own, a backlog
    /// follows this move across a restart only if you [restore](super::TenantRoutes::restore) the
    /// tenant's history.
    #[must_use]
    pub fn with_shared_tenant(mut self, tenant_id: impl Into<String>) -> Self {
        self.tenants
            .entry(tenant_id.into())
            .or_insert(TenantRoute::Shared);
        self
    }

    /// Declares a tenant whose sinks are unknown, for example because its configuration cannot be
    /// read. Its deliveries stay pending, and its new hooks are
    /// [unrouted](super::UNROUTED).
    #[must_use]
    pub fn with_suspended_tenant(mut self, tenant_id: impl Into<String>) -> Self {
        self.tenants
            .insert(tenant_id.into(), TenantRoute::Suspended);
        self
    }

    /// Like [`RouteTable::with_suspended_tenant`], for one source of a tenant.
    #[must_use]
    pub fn with_suspended_source(
        mut self,
        source_id: impl Into<String>,
        tenant_id: impl Into<String>,
    ) -> Self {
        let route = SourceRoute {
            sinks: Arc::default(),
            forward_headers: Arc::new(HeaderForwarding::Default),
            signatures: None,
            retry: None,
            event_type: Vec::new(),
            event_id: Vec::new(),
            keeps_sinks: true,
            follows_tenant: false,
            tenant: Some(tenant_id.into()),
            is_suspended: true,
            admits_any_tenant: false,
            dead_letters_unreadable: true,
        };
        self.sources.insert(source_id.into(), route);
        self
    }

    /// Adds the sources and tenants of another table. They replace those with the same id.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.sources.extend(other.sources);
        self.tenants.extend(other.tenants);
        self
    }

    /// The names of the routed sinks that require [strict order](super::DeliveryOptions::ordered).
    #[must_use]
    pub fn strict_sinks(&self) -> BTreeSet<&str> {
        self.sinks()
            .filter(|sink| sink.options().ordered)
            .map(NamedSink::name)
            .collect()
    }

    /// Whether any sink has a filter.
    #[must_use]
    pub fn has_filters(&self) -> bool {
        self.sinks().any(|sink| sink.filter.is_some())
    }

    /// A digest of the names of the sources, the tenants and their sinks. Nodes with the same
    /// fingerprint agree on whether a delivery's sink is on its route.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        fn names(sinks: &[NamedSink]) -> BTreeSet<&str> {
            sinks.iter().map(NamedSink::name).collect()
        }

        let sources = self.sources.iter().map(|(id, source)| {
            json!([id, names(&source.sinks), source.tenant, source.keeps_sinks])
        });
        let tenants = self
            .tenants
            .iter()
            .map(|(id, tenant)| json!([id, names(tenant.sinks())]));

        let routes: serde_json::Value = sources.chain(tenants).collect();
        sha256_hex(routes.to_string().as_bytes())
    }

    pub(super) fn sinks_of(&self, id: &RouteId) -> &[NamedSink] {
        let sinks = match id {
            RouteId::Source(id) => self.sources.get(id).map(|source| &*source.sinks),
            RouteId::Tenant(id) => self.tenants.get(id).map(TenantRoute::sinks),
        };
        sinks.unwrap_or_default()
    }

    fn sinks(&self) -> impl Iterator<Item = &NamedSink> {
        let of_sources = self.sources.values().flat_map(|source| source.sinks.iter());
        of_sources.chain(self.tenants.values().flat_map(TenantRoute::sinks))
    }
}

/// Makes a source that is in the table, with one tenant and no sinks, use that tenant's own sinks.
#[must_use]
pub fn with_sinks_of_tenant(mut table: RouteTable, source_id: &str) -> RouteTable {
    if let Some(route) = table.sources.get_mut(source_id) {
        route.follows_tenant = true;
    }
    table
}

/// Tells an outbox that routes hooks itself where a source that is in the table has their event ids.
#[must_use]
pub fn with_event_id(mut table: RouteTable, source_id: &str, fields: Vec<Field>) -> RouteTable {
    if let Some(route) = table.sources.get_mut(source_id) {
        route.event_id = fields;
    }
    table
}

/// Makes the engines withhold the signatures of a source that is in the table.
#[must_use]
pub fn with_signature_headers(
    mut table: RouteTable,
    source_id: &str,
    signatures: Arc<SignatureHeaders>,
) -> RouteTable {
    if let Some(route) = table.sources.get_mut(source_id) {
        route.signatures = Some(signatures);
    }
    table
}

/// Sources and tenants to set or remove in one step.
#[derive(Clone, Debug, Default)]
pub struct RouteChange {
    table: RouteTable,
    removed: BTreeSet<RouteId>,
    replaces_all: bool,
}

impl RouteChange {
    /// Sets the sources and tenants of this table, and leaves the others as they are.
    #[must_use]
    pub fn set(table: RouteTable) -> Self {
        Self {
            table,
            ..Self::default()
        }
    }

    /// Sets the sources and tenants of this table, and removes all others.
    #[must_use]
    pub fn replace_all(table: RouteTable) -> Self {
        Self {
            replaces_all: true,
            ..Self::set(table)
        }
    }

    /// Also removes a source, unless the table sets it.
    #[must_use]
    pub fn without_source(mut self, source_id: impl Into<String>) -> Self {
        self.removed.insert(RouteId::Source(source_id.into()));
        self
    }

    /// Also removes a tenant, unless the table sets it. The backlog of its own sinks is
    /// dead-lettered, and the sends that wait for them fail. New hooks use their source's sinks.
    #[must_use]
    pub fn without_tenant(mut self, tenant_id: impl Into<String>) -> Self {
        self.removed.insert(RouteId::Tenant(tenant_id.into()));
        self
    }

    /// Returns the routes that the change sets.
    #[must_use]
    pub fn table(&self) -> &RouteTable {
        &self.table
    }

    /// Whether the change removes every route that it does not set.
    #[must_use]
    pub fn replaces_all(&self) -> bool {
        self.replaces_all
    }

    /// Returns the routes that the change sets, or removes by name.
    pub fn ids(&self) -> impl Iterator<Item = RouteId> {
        let sources = self.table.sources.keys().cloned().map(RouteId::Source);
        let tenants = self.table.tenants.keys().cloned().map(RouteId::Tenant);
        sources.chain(tenants).chain(self.removed.iter().cloned())
    }
}
