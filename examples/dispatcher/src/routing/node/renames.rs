//! Recognizes the sinks that a file has renamed, so that references to them can follow.
//!
//! The references are those of API-managed tenants and sources. A reload is rejected if it would
//! remove a referenced sink. It is also rejected if it would rename such a sink and give the old
//! name to another; that change takes two reloads. If a sink is removed and another takes its name,
//! the references pass to the new sink.
//!
//! At startup, a missing sink leaves the tenant broken. During a rollout, an API write is rejected
//! if it uses a name that the two configuration files give to different sinks.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};

use dispatch_api::__private::prelude::*;
use dispatch_api::routes::{NamedSink, RouteId};

use super::{RouterState, lock};
use crate::routing::rules::agreement::Mandate;
use crate::routing::table::log::RouteChanges;
use crate::routing::table::lookup::{CATALOG, Routes as _};
use crate::routing::table::pairing::Pairing;
use crate::routing::table::route::Member;
use crate::routing::table::route::Route;

fn members(sinks: &[NamedSink]) -> Vec<Member> {
    sinks.iter().map(|sink| sink.outline().into()).collect()
}

/// Each sink with the one that has its destination under another name.
fn renamed<'a>(old: &'a [Member], new: &'a [Member]) -> Vec<(&'a Member, &'a Member)> {
    let pairing = Pairing::by_definition(old, new);
    let pairs = pairing.pairs().filter_map(|(old, new)| Some((old, new?)));
    pairs
        .filter(|(old, new)| old.name != new.name && new.has_destination_of(old))
        .collect()
}

/// The sinks that a new file renames while it gives their names to others, with their new names.
pub(crate) fn reused_names(old: &[NamedSink], new: &[NamedSink]) -> BTreeMap<String, String> {
    let (old, new) = (members(old), members(new));
    let renamed = renamed(&old, &new).into_iter();
    let names = HashSet::<&str>::from_iter(new.iter().map(|sink| &*sink.name));
    let reused = renamed.filter(|(old, _)| names.contains(&*old.name));
    reused
        .map(|(old, new)| (old.name.to_string(), new.name.to_string()))
        .collect()
}

/// The names that a file has for the sinks which stored specifications refer to.
#[derive(Debug, Default)]
pub(crate) struct Renames {
    state: Arc<RouterState>,
    /// By the active names of the sinks.
    pending: Arc<BTreeMap<String, String>>,
}

/// The last comparison of one file's sinks with the active ones. Every node asks for it several
/// times a second, and it costs in proportion to the number of sinks.
#[derive(Default)]
pub(crate) struct RenameCache(Mutex<Option<Compared>>);

struct Compared {
    /// An epoch that changes the active sinks replaces this route.
    catalog: Arc<Route>,
    pending: Arc<BTreeMap<String, String>>,
}

/// An entry of a stored specification that names a sink of the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reference<'a> {
    pub(crate) route: &'a RouteId,
    /// The revision of the specification's last change, or zero if that is no longer known.
    pub(crate) changed_at: i64,
    /// Its place among the route's sinks.
    pub(crate) position: usize,
    pub(crate) name: &'a str,
}

impl Renames {
    pub(crate) fn new(state: &Arc<RouterState>, file: &[NamedSink]) -> Self {
        Self::cached(state, file, &RenameCache::default())
    }

    /// `cache` belongs to `file`.
    pub(crate) fn cached(
        state: &Arc<RouterState>,
        file: &[NamedSink],
        cache: &RenameCache,
    ) -> Self {
        let catalog = Arc::clone(state.view().active.table.source(CATALOG));
        let mut cache = lock(&cache.0);
        cache.take_if(|compared| !Arc::ptr_eq(&compared.catalog, &catalog));
        let compared = cache.get_or_insert_with(|| {
            let sinks = members(file);
            let renamed = renamed(catalog.sinks(), &sinks).into_iter();
            let pending = renamed.map(|(old, new)| (old.name.to_string(), new.name.to_string()));
            Compared {
                pending: Arc::new(pending.collect()),
                catalog: Arc::clone(&catalog),
            }
        });
        Self {
            state: Arc::clone(state),
            pending: Arc::clone(&compared.pending),
        }
    }

    /// For a program that has read the active routes without opening their store.
    pub(crate) fn of_routes(routes: Vec<(RouteId, Route)>, file: &[NamedSink]) -> Self {
        let state = Arc::<RouterState>::default();
        state.view_mut().active.apply(RouteChanges {
            routes,
            ..RouteChanges::default()
        });
        Self::new(&state, file)
    }

    /// The file's name for the sink that has this active name.
    pub(crate) fn own_name<'a>(&'a self, active: &'a str) -> &'a str {
        self.pending.get(active).map_or(active, String::as_str)
    }

    /// The active name of a sink that the file has renamed to this one.
    pub(crate) fn active_name(&self, name: &str) -> Option<&str> {
        let (active, _) = self.pending.iter().find(|(_, new)| *new == name)?;
        Some(active)
    }

    /// Whether the active file gives this name to another sink than the node's file does, and one of the
    /// two is in only one file.
    pub(crate) fn is_taken(&self, name: &str) -> bool {
        let view = self.state.view();
        view.active.table.source(CATALOG).named(name).is_some()
            && self.pending.contains_key(name) != self.active_name(name).is_some()
    }

    /// Whether the active file lacks this sink of the node's file, under any name.
    pub(crate) fn is_new(&self, name: &str) -> bool {
        let view = self.state.view();
        let active = view.active.table.source(CATALOG);
        active.exists()
            && active
                .named(self.active_name(name).unwrap_or(name))
                .is_none()
    }

    /// The file's name for the sink that a specification refers to, if it is another.
    pub(crate) fn follow(&self, reference: Reference<'_>) -> Option<String> {
        let view = self.state.view();
        let route = view.active.table.get(reference.route);
        // A route is stored together with a rename, and its specification only afterwards.
        let is_stored = route.is_managed && route.revision >= reference.changed_at;
        let stored = route.sinks().get(reference.position).filter(|_| is_stored);
        let active = stored.map_or(reference.name, |sink| &sink.name);
        let name = self.own_name(active);
        (name != reference.name).then(|| name.to_owned())
    }
}

impl RouterState {
    /// Whether all nodes have this node's file, and it is the active one.
    pub(crate) fn is_unanimous(&self) -> bool {
        let view = self.view();
        let presence = view.presence(&view.identity, &view.standing);
        presence.is_active && view.peers.mandate(&presence, view.active.author) == Mandate::All
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::plugin::{HostServices, Registry};

    use super::*;
    use crate::config::Config;
    use crate::routing::table::lookup::catalog_id;
    use crate::routing::table::route::State;

    #[tokio::test]
    async fn a_name_is_taken_if_a_reference_to_it_could_mean_two_sinks() {
        let sinks = |list: &str| {
            let mut text = String::new();
            for (name, path) in list.split(' ').filter_map(|sink| sink.split_once('=')) {
                text += &format!(
                    "sinks.{name} = {{ kind = 'http', url = 'https://example.com/{path}' }}\n"
                );
            }
            text += "[sources]";
            let config = Config::parse(
                &text,
                &Registry::linked().unwrap(),
                HostServices::new().with_environment(|_| None),
            );
            config.unwrap().definitions.routes.sinks.clone()
        };
        for (active, own, is_taken) in [
            ("a=1", "a=2", false),
            ("b=1", "a=1", false),
            ("a=1 b=2", "a=2 b=1", false),
            ("a=1", "a=2 b=1", true),
            ("a=1 b=2", "a=2", true),
        ] {
            let catalog = Route {
                state: State::Own,
                members: members(&sinks(active)).into_iter().collect(),
                ..Route::default()
            };
            let renames = Renames::of_routes(vec![(catalog_id(), catalog)], &sinks(own));
            assert_eq!(renames.is_taken("a"), is_taken, "{active} to {own}");
        }
    }

    #[tokio::test]
    async fn the_sinks_are_compared_again_only_after_the_active_ones_have_changed() {
        let text = "sinks.new = { kind = 'http', url = 'https://example.com/' }\n[sources]";
        let config = Config::parse(
            text,
            &Registry::linked().unwrap(),
            HostServices::new().with_environment(|_| None),
        );
        let file = config.unwrap().definitions.routes.sinks.clone();
        let (state, cache) = (Arc::<RouterState>::default(), RenameCache::default());
        let activate = |id: RouteId, name: &str| {
            let mut members = members(&file);
            members[0].name = name.into();
            let route = Route {
                state: State::Own,
                members: members.into_iter().collect(),
                ..Route::default()
            };
            state.view_mut().active.apply(RouteChanges {
                routes: vec![(id, route)],
                ..RouteChanges::default()
            });
            Renames::cached(&state, &file, &cache)
        };
        let first = activate(catalog_id(), "old");
        assert_eq!(first.active_name("new"), Some("old"));
        let second = activate(RouteId::Tenant("acme".into()), "old");
        assert!(Arc::ptr_eq(&first.pending, &second.pending));
        assert_eq!(activate(catalog_id(), "new").active_name("new"), None);
    }
}
