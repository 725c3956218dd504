//! A snapshot of the routed sinks, by name.

use std::collections::HashMap;
use std::sync::Arc;

use super::scheduler::DestinationId;
use crate::plugin::registry::SinkKey;
use crate::routes::{DeliveryOptions, TenantRoutes};
use crate::sink::Ordering;

#[derive(Debug, Default)]
pub(super) struct Catalog(HashMap<Arc<str>, Profile>);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Profile {
    key: SinkKey,
    is_per_tenant: bool,
    pub(super) options: DeliveryOptions,
    /// True for every template, because its instances may not exist yet.
    pub(super) may_order: bool,
}

impl Catalog {
    pub(super) fn of(routes: &TenantRoutes) -> Self {
        let profiles = routes.sinks().into_iter().map(|sink| {
            let profile = Profile {
                key: sink.key().clone(),
                is_per_tenant: sink.is_per_tenant(),
                options: sink.options().clone(),
                may_order: sink.options().ordered
                    || sink.is_per_tenant()
                    || sink.guarantees().ordering != Ordering::None,
            };
            (Arc::from(sink.name()), profile)
        });
        Self(profiles.collect())
    }

    pub(super) fn get(&self, sink: &str) -> Option<&Profile> {
        self.0.get(sink)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Profile)> {
        self.0.iter()
    }

    pub(super) fn destination(&self, sink: &Arc<str>, tenant: &Arc<str>) -> DestinationId {
        let is_per_tenant = self.get(sink).is_some_and(|sink| sink.is_per_tenant);
        DestinationId {
            sink: Arc::clone(sink),
            tenant: is_per_tenant.then(|| Arc::clone(tenant)),
        }
    }
}
