//! Reads the route history of schema versions up to 5, in which a sink's id is its name.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use dispatch_api::routes::RouteId;
use serde::Deserialize;

use super::log::{Author, RouteChanges};
use super::lookup::{Routes, catalog_id};
use super::route::{Former, Member, Route, SourceOptions, State, Successors};
use crate::model::SinkId;

/// The tables `route_history` and `tenant_sinks`.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Each as JSON.
    pub(crate) routes: Vec<(RouteId, String)>,
    /// The latest revision of the stored configuration that they reflect.
    pub(crate) revision: i64,
    /// Each tenant with a sink that it had of its own.
    pub(crate) tenant_sinks: Vec<(String, SinkId)>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredRoute {
    is_active: bool,
    tenant: Option<String>,
    sinks: Vec<StoredSink>,
    former: Vec<StoredFormer>,
}

#[derive(Deserialize)]
struct StoredSink {
    name: Arc<str>,
    destination: Option<Arc<str>>,
}

#[derive(Deserialize)]
struct StoredFormer {
    name: SinkId,
    successors: Vec<SinkId>,
}

impl History {
    /// The routes in use are `Suspended`, because their filters are unknown. What else the
    /// history lacks comes from the node's `own` routes, so that an unchanged file changes nothing.
    pub(crate) fn into_routes(self, own: &dyn Routes) -> RouteChanges {
        // Only `serve` recorded a history.
        let author = if self.routes.is_empty() {
            Author::Nobody
        } else {
            Author::Serve
        };

        let mut routes = BTreeMap::new();
        for (id, json) in self.routes {
            match serde_json::from_str(&json) {
                Ok(stored) => _ = routes.insert(id.clone(), convert(&id, stored, own.get(&id))),
                Err(error) => {
                    tracing::warn!(route = ?id, %error, "ignoring a corrupt route history");
                }
            }
        }

        for (tenant, id) in self.tenant_sinks {
            let route = routes.entry(RouteId::Tenant(tenant)).or_default();
            if route.member(&id).is_none() && route.formers.iter().all(|former| former.id != id) {
                route.formers.push(Former {
                    id,
                    ..Former::default()
                });
            }
        }

        let ids = routes.values().flat_map(Route::history);
        let names = BTreeMap::from_iter(ids.map(|id| (id.clone(), Arc::clone(id.text()))));
        if let Some(catalog) = catalog(&routes, &names, own) {
            routes.insert(catalog_id(), catalog);
        }

        RouteChanges {
            author,
            routes: routes.into_iter().collect(),
            names: names.into_iter().collect(),
            ..RouteChanges::default()
        }
    }
}

/// A catalog that gives their ids back to the sinks which have left their routes but not the file.
fn catalog(
    routes: &BTreeMap<RouteId, Route>,
    names: &BTreeMap<SinkId, Arc<str>>,
    own: &dyn Routes,
) -> Option<Route> {
    let sinks = routes.values().flat_map(Route::sinks);
    let in_use = HashSet::<&SinkId>::from_iter(sinks.map(|sink| &sink.id));
    let in_file = own.get(&catalog_id()).sinks().iter();
    let unused = in_file.filter(|sink| names.contains_key(&sink.id) && !in_use.contains(&sink.id));
    let formers = Vec::from_iter(unused.map(|sink| Former {
        id: sink.id.clone(),
        ..Former::default()
    }));
    (!formers.is_empty()).then(|| Route {
        formers,
        ..Route::default()
    })
}

fn convert(id: &RouteId, stored: StoredRoute, own: &Route) -> Route {
    let members = stored.sinks.into_iter().map(|sink| Member {
        id: SinkId::first_named(&sink.name),
        name: sink.name,
        destination: sink.destination,
        ..Member::default()
    });
    let formers = stored.former.into_iter().map(|former| Former {
        id: former.name,
        successors: Successors {
            pair: None,
            heirs: former.successors,
        },
        ..Former::default()
    });

    Route {
        state: if stored.is_active {
            State::Suspended
        } else {
            State::Removed
        },
        members: members.collect(),
        source: SourceOptions {
            tenant: stored.tenant.filter(|_| matches!(id, RouteId::Source(_))),
            keeps_sinks: own.source.keeps_sinks,
            ..SourceOptions::default()
        },
        formers: formers.collect(),
        ..Route::default()
    }
}
