//! Lists, changes and pauses tenants.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde_json::Value;

use super::catalog::Catalog;
use super::feed::{Effects, Writer};
use super::warnings::{of_followers, of_own_sources};
use super::{
    ChangeError, DeletedName, IfDeleted, Live, ManagedBy, RemovedName, SinkCheck, TenantChange,
    TenantPage, TenantSummary, TenantView, check_tenant, detached,
};
use crate::config::managed::{Compiled, NO_EVENT_TYPE, source_id};
use crate::config::{redact, restore_sinks};
use crate::model::{ConfigKey, Expect, Spec};

/// The fields of a [`TenantView`] that a request may send back, and that are ignored.
const READ_ONLY: [&str; 4] = ["error", "managed_by", "paused", "tenant"];

/// A validated change of a tenant.
struct Plan {
    /// `None` if the request only reuses the name.
    definition: Option<Definition>,
    reuses_name: bool,
    report: TenantChange,
}

struct Definition {
    spec: Spec,
    compiled: Compiled,
}

impl Live {
    /// Lists, in order of name, the tenants that are configured or paused.
    pub(crate) async fn tenants(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<TenantPage, ChangeError> {
        self.refresh().await?;
        let paused = self.0.store.backend().paused_tenants().await?;
        let catalog = self.catalog();
        let after = after.unwrap_or_default();
        let later = (Bound::Excluded(after), Bound::Unbounded);

        // One name more than the limit shows whether there is another page.
        let mut names = BTreeSet::new();
        let stored = catalog.entries().range(ConfigKey::tenant(after)..);
        for (key, _) in stored.filter(|(key, _)| key.tenant != after) {
            names.insert(key.tenant.as_str());
            if names.len() > limit {
                break;
            }
        }
        let in_file = catalog.file.routes.tenants.range::<str, _>(later);
        names.extend(in_file.map(|(name, _)| name.as_str()).take(limit + 1));
        names.extend(paused.range::<str, _>(later).map(|(name, _)| &**name));

        let summary = |name: &&str| summarize(&catalog, name, paused.contains_key(*name));
        let entries: Vec<_> = names.iter().take(limit).map(summary).collect();
        let last = entries.last().filter(|_| names.len() > limit);
        Ok(TenantPage {
            next: last.map(|last| last.tenant.clone()),
            entries,
        })
    }

    pub(crate) async fn tenant(&self, tenant: &str) -> Result<TenantView, ChangeError> {
        let paused = self.find_tenant(tenant).await?;
        let removed = self.is_removed(tenant).await?;

        let catalog = self.catalog();
        let entry = catalog.entries().get(&ConfigKey::tenant(tenant));
        let in_file = catalog.redacted_file["tenants"][tenant]["sinks"].as_array();
        let stored = || match entry?.spec() {
            Some(spec) if !spec.is_empty() => self.redacted_sinks(spec),
            _ => entry?.error.is_some().then(Vec::new),
        };
        Ok(TenantView {
            tenant: tenant.to_owned(),
            managed_by: managed_by(&catalog, tenant),
            sinks: in_file.cloned().or_else(stored),
            paused,
            error: match removed {
                true => Some(RemovedName(tenant.to_owned()).to_string()),
                false => catalog.error_of(&ConfigKey::tenant(tenant)),
            },
            removed,
        })
    }

    /// Creates a tenant or replaces its sinks. This node uses them when the call returns.
    ///
    /// With [`IfDeleted::Reuse`], an empty `spec` only reuses the name, so that the file or a source
    /// can define the tenant.
    pub(crate) async fn put_tenant(
        &self,
        tenant: &str,
        spec: Spec,
        if_deleted: IfDeleted,
    ) -> Result<TenantChange, ChangeError> {
        let (live, key) = (self.clone(), ConfigKey::tenant(tenant));
        detached(async move {
            let (mut writer, plan) = live.plan(&key, spec, if_deleted).await?;
            if plan.reuses_name {
                live.reuse_name(&key.tenant).await?;
            }

            if let Some(Definition { spec, .. }) = &plan.definition {
                // An update must not undo a deletion that another node has made since the check.
                let expect = match live.catalog().entries().contains_key(&key) {
                    true => Expect::Present,
                    false => Expect::Any,
                };
                if !writer.put(&key, spec, expect).await? {
                    return Err(DeletedName(key.tenant).into());
                }
                let created = plan.report.created;
                tracing::info!(tenant = key.tenant, created, "set the sinks of a tenant");
            }

            // Last, because the file may give the tenant the shared sinks.
            if live.catalog().withheld.contains(&key.tenant) {
                writer.withhold_deleted().await?;
            }
            Ok(plan.report)
        })
        .await
    }

    /// Reports what [`Live::put_tenant`] would do, and checks the destinations.
    pub(crate) async fn preview_tenant(
        &self,
        tenant: &str,
        spec: Spec,
        if_deleted: IfDeleted,
    ) -> Result<TenantChange, ChangeError> {
        let (live, key) = (self.clone(), ConfigKey::tenant(tenant));
        let plan = detached(async move {
            let planned = live.plan(&key, spec, if_deleted).await;
            planned.map(|(_, plan)| plan)
        });
        let mut plan = plan.await?;
        let checks = match plan.definition {
            Some(definition) => self.check_change(tenant, definition.compiled).await,
            None => Vec::new(),
        };
        let warnings = checks.iter().flat_map(SinkCheck::labelled_warnings);
        plan.report.warnings.extend(warnings);
        Ok(TenantChange {
            dry_run: true,
            checks,
            ..plan.report
        })
    }

    /// Pauses or resumes all deliveries of a tenant. Its hooks are still accepted.
    pub(crate) async fn pause_tenant(&self, tenant: &str, paused: bool) -> Result<(), ChangeError> {
        self.find_tenant(tenant).await?;
        let (store, tenant) = (self.0.store.clone(), tenant.to_owned());
        detached(async move {
            store.backend().set_tenant_paused(&tenant, paused).await?;
            let action = if paused { "paused" } else { "resumed" };
            tracing::info!(tenant, "{action} a tenant");
            Ok(())
        })
        .await
    }

    /// Fails where [`Live::pause_tenant`] would, and changes nothing.
    pub(crate) async fn preview_pause(&self, tenant: &str) -> Result<(), ChangeError> {
        self.find_tenant(tenant).await.map(drop)
    }

    /// Returns whether the tenant is paused. A tenant also exists without configuration, if a source
    /// accepts its hooks or some are stored.
    async fn find_tenant(&self, tenant: &str) -> Result<bool, ChangeError> {
        // The file tolerates names that the API does not create.
        if !self.catalog().has_tenant(tenant) {
            check_tenant(tenant)?;
        }
        self.refresh().await?;
        let backend = self.0.store.backend();
        let is_paused = backend.paused_tenants().await?.contains_key(tenant);
        if is_paused || self.serves(tenant) || backend.backlog_of(tenant, None).await?.pending > 0 {
            return Ok(is_paused);
        }

        if self.is_deleted(tenant).await? {
            return Err(ChangeError::Gone(DeletedName(tenant.to_owned())));
        }
        match self.has_hooks(tenant).await? {
            true => Ok(is_paused),
            false => Err(self.missing_tenant(tenant).into()),
        }
    }

    fn serves(&self, tenant: &str) -> bool {
        let (catalog, sources) = (self.catalog(), self.sources().load());
        let mut ids = catalog.file.routes.sources.keys();
        catalog.has_tenant(tenant) || ids.any(|id| sources.find(Some(tenant), id).is_ok())
    }

    /// The plan holds until the writer is dropped.
    async fn plan(
        &self,
        key: &ConfigKey,
        spec: Spec,
        if_deleted: IfDeleted,
    ) -> Result<(Writer<'_>, Plan), ChangeError> {
        check_tenant(&key.tenant)?;
        let (writer, reuses_name) = match if_deleted {
            IfDeleted::Reject => (self.writer_for(&key.tenant).await?, false),
            IfDeleted::Reuse => {
                let writer = self.writer_for_reuse(&key.tenant).await?;
                (writer, self.is_deleted(&key.tenant).await?)
            }
        };

        let plan = if if_deleted == IfDeleted::Reuse && spec.is_empty() {
            self.plan_name(&writer, &key.tenant, reuses_name).await?
        } else if reuses_name && self.definitions().overrides(key) {
            let cause = format!(
                "the configuration file sets this tenant's sinks, so reuse only its name: run \
                 `dispatcher tenants set {} --reuse` without a file (the body `{{}}` in the API)",
                key.tenant
            );
            return Err(ChangeError::invalid("sinks", cause));
        } else {
            self.plan_sinks(&writer, key, spec, reuses_name).await?
        };
        Ok((writer, plan))
    }

    /// A request that defines nothing. It can be repeated.
    async fn plan_name(
        &self,
        writer: &Writer<'_>,
        tenant: &str,
        reuses_name: bool,
    ) -> Result<Plan, ChangeError> {
        let effects = match reuses_name {
            true => writer.preview_reuse(tenant).await?,
            false => Effects::default(),
        };

        let report = TenantChange {
            tenant: tenant.to_owned(),
            dry_run: false,
            created: reuses_name,
            sinks: None,
            warnings: effects.warnings,
            checks: Vec::new(),
            moves: effects.moves,
        };
        Ok(Plan {
            definition: None,
            reuses_name,
            report,
        })
    }

    async fn plan_sinks(
        &self,
        writer: &Writer<'_>,
        key: &ConfigKey,
        mut spec: Spec,
        reuses_name: bool,
    ) -> Result<Plan, ChangeError> {
        self.check_owned_by_api(key)?;

        spec.retain(|field, _| !READ_ONLY.contains(&field.as_str()));
        if spec.remove("keep_unchanged") == Some(Value::Bool(true))
            && let Some(stored) = self.stored_spec(key)
        {
            restore_sinks(&mut spec, &stored, &self.0.initial.registry);
        }

        let compiled = writer.validate(key, &spec).await?;
        let effects = writer.preview(key, &compiled).await?;

        let mut warnings = compiled.warnings();
        warnings.extend(effects.warnings);
        self.review_sources(key, &spec, &mut warnings);

        let report = TenantChange {
            tenant: key.tenant.clone(),
            dry_run: false,
            created: !self.catalog().has_living_tenant(&key.tenant),
            sinks: self.redacted_sinks(&spec),
            warnings,
            checks: Vec::new(),
            moves: effects.moves,
        };
        Ok(Plan {
            definition: Some(Definition { spec, compiled }),
            reuses_name,
            report,
        })
    }

    /// Adapts the warnings about a tenant's new sinks to its API-managed sources.
    fn review_sources(&self, key: &ConfigKey, spec: &Spec, warnings: &mut Vec<String>) {
        let (mut followers, mut others) = (Vec::new(), Vec::new());
        for (key, entry) in self.catalog().entries_of(&key.tenant) {
            match entry.follows_tenant() {
                true => followers.extend(source_id(key)),
                false => others.extend(source_id(key)),
            }
        }

        // The compiler knows only the sources of the file.
        let sources = self.sources().load();
        let mut endpoints = followers.iter().filter_map(|id| sources.get(None, id).ok());
        if endpoints.any(|it| !it.source.event_type().is_empty()) {
            warnings.retain(|warning| !warning.ends_with(NO_EVENT_TYPE));
        }

        let sinks_of = |spec: &Spec| spec.get("sinks").filter(|it| !it.is_null()).cloned();
        if sinks_of(spec) != self.stored_spec(key).and_then(|stored| sinks_of(&stored)) {
            warnings.extend(of_own_sources(&others));
        }
        if sinks_of(spec).is_none() {
            warnings.extend(of_followers(&followers));
        }
    }

    fn redacted_sinks(&self, spec: &Spec) -> Option<Vec<Value>> {
        match redact::spec(spec.clone(), &self.0.initial.registry).remove("sinks") {
            Some(Value::Array(sinks)) => Some(sinks),
            _ => None,
        }
    }
}

fn managed_by(catalog: &Catalog, tenant: &str) -> ManagedBy {
    let entry = catalog.entries().get(&ConfigKey::tenant(tenant));
    let is_stored = entry.is_some_and(|entry| !entry.stored.is_cleared());
    match catalog.file.routes.tenants.get(tenant) {
        Some(in_file) if in_file.sinks.is_some() || !is_stored => ManagedBy::File,
        _ => ManagedBy::Api,
    }
}

fn summarize(catalog: &Catalog, tenant: &str, paused: bool) -> TenantSummary {
    let sinks_in_file = catalog.file.routes.sinks_of(tenant);
    let mut summary = TenantSummary {
        tenant: tenant.to_owned(),
        managed_by: managed_by(catalog, tenant),
        sinks: sinks_in_file.unwrap_or_default().to_vec(),
        sources: Vec::new(),
        paused,
        error: catalog.error_of(&ConfigKey::tenant(tenant)),
    };

    for (key, entry) in catalog.entries_of(tenant) {
        match &key.source {
            Some(name) => summary.sources.push(name.clone()),
            None => summary.sinks.extend_from_slice(&entry.sink_names),
        }
        if let Some(error) = catalog.error_of(key) {
            summary.error.get_or_insert_with(|| match &key.source {
                Some(name) => format!("source {name}: {error}"),
                None => error,
            });
        }
    }
    summary
}
