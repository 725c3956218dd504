//! Chooses the *stored name* of each routed sink, under which an outbox stores its deliveries.
//!
//! An outbox knows a delivery's sink by that name and the hook's tenant alone, even after a restart
//! without the tenant. It is the sink's own name, unless that would be ambiguous:
//!
//! | The name also belongs to another sink of | Stored name |
//! |---|---|
//! | A source, and this sink is a tenant's | `NAME (own)` |
//! | Another source | `NAME (source ID)` |
//! | The same route, earlier in its list | One of the above or `NAME`, followed by ` (2)`, ` (3)`… |
//!
//! Different tenants can use one stored name for different sinks. `catalog` tells those apart.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::shards::ShardedMap;
use super::sink::Definition;
use super::{NamedSink, RouteId};

/// The stored name of a tenant's sink that has the name of a source's sink.
pub(super) fn of_own_sink(name: &str) -> String {
    format!("{name} (own)")
}

/// Whether two stored names can belong to one sink of this source.
pub(super) fn is_same_sink_of(source: &str, one: &str, other: &str) -> bool {
    let suffix = source_suffix(source);
    one.strip_suffix(&suffix).unwrap_or(one) == other.strip_suffix(&suffix).unwrap_or(other)
}

fn source_suffix(source: &str) -> String {
    format!(" (source {source})")
}

/// The sinks that have each name.
#[derive(Clone, Debug, Default)]
pub(super) struct Namesakes(ShardedMap<Arc<str>, Bearers>);

#[derive(Clone, Debug, Default)]
struct Bearers {
    /// The different sinks that sources list under the name.
    of_sources: Vec<Listed>,
    /// How often any route lists the name.
    uses: usize,
}

#[derive(Clone, Debug)]
struct Listed {
    sink: Definition,
    uses: usize,
}

/// The sinks of one route before and after a change.
pub(super) struct Revision<'a> {
    pub(super) id: &'a RouteId,
    pub(super) old: &'a [NamedSink],
    pub(super) new: &'a [NamedSink],
}

impl Namesakes {
    /// Applies a change. Returns whether it may alter stored names on the routes that it does not set.
    pub(super) fn apply(&mut self, revisions: &[Revision<'_>]) -> bool {
        let before = self.clone();
        for Revision { id, old, .. } in revisions {
            old.iter().for_each(|sink| self.remove(id, sink));
        }

        let of_sources = revisions.iter();
        let of_sources = of_sources.filter(|it| matches!(it.id, RouteId::Source(_)));
        let names = of_sources.flat_map(|it| it.old.iter().chain(it.new));
        let names = names.map(NamedSink::name);
        let used_elsewhere = BTreeSet::from_iter(names.filter(|it| self.0.get(*it).is_some()));

        for Revision { id, new, .. } in revisions {
            new.iter().for_each(|sink| self.add(id, sink));
        }
        used_elsewhere.into_iter().any(|name| {
            match (before.of_sources(name), self.of_sources(name)) {
                ([old], [new]) => old.sink != new.sink,
                (old, new) => old.len().min(2) != new.len().min(2),
            }
        })
    }

    fn add(&mut self, route: &RouteId, sink: &NamedSink) {
        self.0.update(Arc::clone(&sink.name), |bearers| {
            bearers.uses += 1;
            if let RouteId::Source(_) = route {
                let sink = sink.definition();
                match bearers.of_sources.iter_mut().find(|it| it.sink == sink) {
                    Some(listed) => listed.uses += 1,
                    None => bearers.of_sources.push(Listed { sink, uses: 1 }),
                }
            }
        });
    }

    fn remove(&mut self, route: &RouteId, sink: &NamedSink) {
        if self.0.get(sink.name()).is_some_and(|it| it.uses == 1) {
            return self.0.set(Arc::clone(&sink.name), None);
        }

        self.0.update(Arc::clone(&sink.name), |bearers| {
            bearers.uses -= 1;
            if let RouteId::Source(_) = route {
                let sink = sink.definition();
                bearers.of_sources.retain_mut(|listed| {
                    listed.uses -= usize::from(listed.sink == sink);
                    listed.uses > 0
                });
            }
        });
    }

    fn of_sources(&self, name: &str) -> &[Listed] {
        self.0.get(name).map_or(&[], |it| &it.of_sources)
    }

    /// Returns the stored name of each of a route's sinks.
    pub(super) fn stored_names(&self, route: &RouteId, sinks: &[NamedSink]) -> Vec<Arc<str>> {
        let mut earlier = HashMap::<Arc<str>, Vec<Definition>>::new();
        let stored_name = |sink: &NamedSink| {
            let (name, definition) = (sink.name(), sink.definition());
            let mut of_sources = self.of_sources(name).iter();
            let stored: Arc<str> = match route {
                _ if of_sources.all(|it| it.sink == definition) => Arc::clone(&sink.name),
                RouteId::Tenant(_) => of_own_sink(name).into(),
                RouteId::Source(id) => format!("{name}{}", source_suffix(id)).into(),
            };

            let twins = earlier.entry(Arc::clone(&stored)).or_default();
            if !twins.contains(&definition) {
                twins.push(definition.clone());
            }
            match twins.iter().position(|it| *it == definition) {
                None | Some(0) => stored,
                Some(index) => format!("{stored} ({})", index + 1).into(),
            }
        };
        sinks.iter().map(stored_name).collect()
    }
}
