//! Lists all sources, and the sinks that a tenant uses.

use std::collections::BTreeSet;
use std::sync::Arc;

use dispatch_api::__private::prelude::*;
use dispatch_api::filter::Filter;
use dispatch_api::plugin::Registry;
use dispatch_api::routes::RouteId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Live, ManagedBy};
use crate::config::managed::source_id;
use crate::model::{Page, Tenant};
use crate::store::StoreError;

/// A source of the configuration file or the API.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SourceSummary {
    pub(crate) source_id: String,
    pub(crate) managed_by: ManagedBy,
    /// Its only tenant, or null if it is shared.
    pub(crate) tenant: Option<String>,
    /// The path at which it accepts hooks. For a shared source, it includes the requested tenant.
    /// Null if `verification` is `internal`.
    pub(crate) path: Option<String>,
    /// The path below `http.public_url`, or else below the listener's address.
    pub(crate) url: Option<String>,
    /// The provider, the mechanism, `none` or `internal`. Null if the source cannot be built.
    pub(crate) verification: Option<String>,
    /// When it last accepted a hook.
    pub(crate) last_hook_at: Option<i64>,
    /// Why this node cannot build the source or one of its sinks.
    pub(crate) error: Option<String>,
    /// Where the hooks at `path` go. Null if that is unknown, or the token may not read it.
    #[serde(default)]
    pub(crate) route: Option<SourceRoute>,
}

/// The sinks of a source, for one tenant.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SourceRoute {
    pub(crate) sinks: Vec<RoutedSink>,
    /// The tenant whose own sinks replace those of the source, if any.
    pub(crate) of_tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RoutedSink {
    pub(crate) name: String,
    /// Null if the sink receives every hook.
    #[schema(value_type = Option<Object>)]
    pub(crate) filter: Option<Filter>,
}

/// A source as the catalog records it.
struct Listed {
    id: String,
    managed_by: ManagedBy,
    owner: Option<String>,
    error: Option<String>,
}

impl Live {
    pub(crate) fn registry(&self) -> &Registry {
        &self.0.initial.registry
    }

    /// Lists, in order of id, the sources that serve `tenant` and whose id matches.
    pub(crate) async fn all_sources(
        &self,
        of_tenant: Option<&Tenant>,
        matches: impl Fn(&str) -> bool,
        limit: usize,
    ) -> Result<Page<SourceSummary, String>, StoreError> {
        self.refresh().await?;
        let tenant = of_tenant.map(|tenant| &*tenant.name);
        let mut sources = self.sources_serving(tenant);
        sources.retain(|source| matches(&source.id));
        sources.sort_by(|a, b| a.id.cmp(&b.id));

        let has_more = sources.len() > limit;
        sources.truncate(limit);
        let next = sources
            .last()
            .filter(|_| has_more)
            .map(|last| last.id.clone());

        let ids: Vec<&str> = sources.iter().map(|source| &*source.id).collect();
        let last_hooks = self.0.store.backend().last_hooks(&ids, of_tenant).await?;
        let (base, prefix) = (self.base_url(), &self.0.ingest_prefix);
        let summarize = |source: Listed| {
            let path = match tenant.filter(|_| source.owner.is_none()) {
                Some(tenant) => format!("{prefix}/{tenant}/{}", source.id),
                None => format!("{prefix}/{}", source.id),
            };
            let endpoint = self.sources().load().find(None, &source.id).ok();
            let route = endpoint
                .as_ref()
                .and_then(|it| self.route_of(&source.id, tenant.unwrap_or(&it.tenant)));
            let path =
                Some(path).filter(|_| endpoint.as_ref().is_none_or(|it| it.source.has_url()));
            SourceSummary {
                url: path.as_ref().map(|path| format!("{base}{path}")),
                path,
                verification: endpoint.map(|endpoint| endpoint.source.verification().to_owned()),
                last_hook_at: last_hooks.get(&source.id).copied(),
                source_id: source.id,
                managed_by: source.managed_by,
                tenant: source.owner,
                error: source.error,
                route,
            }
        };

        let entries = sources.into_iter().map(summarize).collect();
        Ok(Page { entries, next })
    }

    fn route_of(&self, source_id: &str, tenant: &str) -> Option<SourceRoute> {
        let routes = self.routes().snapshot();
        let source = routes.outline(&RouteId::Source(source_id.to_owned()))?;
        let own = routes.outline(&RouteId::Tenant(tenant.to_owned()));
        let own = own.filter(|own| own.sinks.is_some() && !source.keeps_sinks);
        let of_tenant = own.as_ref().map(|_| tenant.to_owned());
        let route = own.unwrap_or(source);
        let sinks = route.sinks.filter(|_| !route.is_suspended)?.into_iter();
        let sinks = sinks.map(|sink| RoutedSink {
            name: sink.name.to_string(),
            filter: sink.filter,
        });
        Some(SourceRoute {
            sinks: sinks.collect(),
            of_tenant,
        })
    }

    /// The tenant's API-managed sinks. Unlike those of the file, they never serve another tenant.
    pub(crate) fn own_sinks(&self, tenant: &str) -> BTreeSet<String> {
        let catalog = self.catalog();
        let sinks = catalog
            .entries_of(tenant)
            .flat_map(|(_, entry)| &entry.own_sinks);
        sinks.map(|sink| sink.name.clone()).collect()
    }

    /// The tenant's API-managed sinks, and those that the file routes only its hooks to.
    pub(crate) fn exclusive_sinks(&self, tenant: &str) -> BTreeSet<String> {
        let mut sinks = self.own_sinks(tenant);
        sinks.extend(self.catalog().file.routes.sinks_of_only(tenant).cloned());
        sinks
    }

    /// Whether the file gives this sink a destination per tenant.
    pub(crate) fn is_template(&self, sink: &str) -> bool {
        self.catalog().file.is_template(sink)
    }

    /// The tenant that defines this sink through the API, if any.
    pub(crate) async fn owner_of_sink(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.refresh().await?;
        let tenant = name.split([':', '.']).next().unwrap_or_default();
        Ok(self
            .own_sinks(tenant)
            .contains(name)
            .then(|| tenant.to_owned()))
    }

    /// Every sink that the tenant's hooks can reach.
    pub(crate) fn reachable_sinks(&self, tenant: &str) -> BTreeSet<Arc<str>> {
        self.sources_serving(Some(tenant))
            .iter()
            .filter_map(|source| self.routes().names(&source.id, Some(tenant)))
            .flatten()
            .collect()
    }

    fn sources_serving(&self, tenant: Option<&str>) -> Vec<Listed> {
        let (catalog, table) = (self.catalog(), self.sources().load());
        let mut sources = Vec::new();
        for (id, routed) in &catalog.file.routes.sources {
            // A tenant's own source hides a shared one with the same name.
            if table
                .find(tenant, id)
                .is_ok_and(|found| found.source.id() == id)
            {
                sources.push(Listed {
                    id: id.clone(),
                    managed_by: ManagedBy::File,
                    owner: routed.source.tenant().map(str::to_owned),
                    error: None,
                });
            }
        }

        let stored: Vec<_> = match tenant {
            Some(tenant) => catalog.entries_of(tenant).collect(),
            None => catalog.entries().iter().collect(),
        };
        for (key, _) in stored {
            sources.extend(source_id(key).map(|id| Listed {
                id,
                managed_by: ManagedBy::Api,
                owner: Some(key.tenant.clone()),
                error: catalog.error_of(key),
            }));
        }
        sources
    }

    fn base_url(&self) -> String {
        match (&self.0.public_url, self.0.ingest_address.get()) {
            (Some(url), _) => url.clone(),
            (None, Some(address)) if address.ip().is_unspecified() => {
                format!("http://localhost:{}", address.port())
            }
            (None, Some(address)) => format!("http://{address}"),
            (None, None) => String::new(),
        }
    }
}
