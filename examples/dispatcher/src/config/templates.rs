//! Finds the tenants that a route gives a template which rejects their id for its capitals.

use std::collections::{BTreeMap, BTreeSet};

use dispatch_api::__private::prelude::*;
use dispatch_api::__private::value;
use dispatch_api::filter::Filter;
use dispatch_api::plugin::Problems;
use dispatch_api::routes::RouteId;

use super::routes::FileRoutes;
use super::sinks::SinkDefinition;

type Sinks = BTreeMap<String, SinkDefinition>;

/// Checks each tenant that the file names against the sinks that the file gives it.
pub(super) fn check_file(routes: &FileRoutes, sinks: &Sinks, problems: &mut Problems) {
    for (name, tenant) in routes.tenants.iter().filter(|(name, _)| has_capitals(name)) {
        let ids = match tenant.sinks {
            Some(_) => vec![RouteId::Tenant(name.clone())],
            None => sources_of(routes, name, tenant.is_declared),
        };
        check_routes(&ids, name, routes, sinks, problems);
    }
}

/// Checks a tenant of the admin API that has no sinks of its own.
pub(super) fn check_source_sinks(
    tenant: &str,
    routes: &FileRoutes,
    sinks: &Sinks,
    problems: &mut Problems,
) {
    if has_capitals(tenant) {
        let ids = sources_of(routes, tenant, true);
        check_routes(&ids, tenant, routes, sinks, problems);
    }
}

/// Checks one sink of a tenant's route. The paths of the problems are those of the sink's options.
pub(super) fn check_sink(sink: &SinkDefinition, filter: Option<&Filter>, tenant: &str) -> Problems {
    // Such a filter may exclude the tenant.
    if !has_capitals(tenant) || filter.is_some_and(Filter::uses_tenant) {
        return Problems::new();
    }
    sink.options_of(tenant).err().unwrap_or_default()
}

/// A name that no template accepts has a warning of its own.
fn has_capitals(tenant: &str) -> bool {
    tenant.contains(char::is_uppercase) && value::name(tenant).is_ok()
}

fn sources_of(routes: &FileRoutes, tenant: &str, is_declared: bool) -> Vec<RouteId> {
    let sources = routes.sources.iter();
    sources
        .filter(|(_, it)| it.source.tenant().map_or(is_declared, |own| own == tenant))
        .map(|(id, _)| RouteId::Source(id.clone()))
        .collect()
}

fn check_routes(
    ids: &[RouteId],
    tenant: &str,
    routes: &FileRoutes,
    sinks: &Sinks,
    problems: &mut Problems,
) {
    let entries = ids.iter().filter_map(|id| routes.table.outline(id)?.sinks);
    let mut found = BTreeSet::new();
    for entry in entries.flatten() {
        let Some(sink) = sinks.get(&*entry.name) else {
            continue;
        };
        for problem in check_sink(sink, entry.filter.as_ref(), tenant).iter() {
            let path = format!("sinks.{}.{}", entry.name, problem.path);
            found.insert((path, problem.text.clone()));
        }
    }

    for (path, text) in found {
        problems.add(path, format!("for the tenant `{tenant}`, {text}"));
    }
}
