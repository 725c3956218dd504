//! A node's copy of the routes that the store holds.

use std::collections::HashMap;
use std::sync::Arc;

use super::route::{Member, SinkId, may_be_equal};
use super::store::{Author, Ending, Epoch, RouteChanges};
use super::table::Table;

#[derive(Debug, Default)]
pub(super) struct Active {
    pub(super) epoch: Epoch,
    pub(super) author: Author,
    pub(super) table: Table,
    /// Every id that was ever given to a sink.
    sinks: HashMap<SinkId, Sink>,
    by_name: HashMap<Arc<str>, Vec<SinkId>>,
    pub(super) endings: HashMap<Arc<str>, Ending>,
}

#[derive(Debug, Default)]
struct Sink {
    name: Arc<str>,
    destination: Option<Arc<str>>,
    is_strict: bool,
    /// How many routes have it.
    uses: usize,
}

impl Active {
    /// Whether the store holds any routes yet.
    pub(super) fn exists(&self) -> bool {
        self.author != Author::Nobody
    }

    pub(super) fn apply(&mut self, changes: RouteChanges) {
        if changes.is_snapshot {
            *self = Self::default();
        }
        (self.epoch, self.author) = (changes.epoch, changes.author);
        self.endings.extend(changes.endings);
        for (id, name) in changes.names {
            self.set_name(id, name);
        }
        for (id, route) in changes.routes {
            for member in route.sinks() {
                let sink = self.sinks.entry(Arc::clone(&member.id)).or_default();
                sink.destination.clone_from(&member.destination);
                sink.is_strict = member.is_strict;
                sink.uses += 1;
            }
            for member in self.table.set(&id, Arc::new(route)).sinks() {
                self.sinks.entry(Arc::clone(&member.id)).or_default().uses -= 1;
            }
        }
    }

    fn set_name(&mut self, id: SinkId, name: Arc<str>) {
        let sink = self.sinks.entry(Arc::clone(&id)).or_default();
        if let Some(ids) = self.by_name.get_mut(&sink.name) {
            ids.retain(|other| *other != id);
        }
        sink.name = Arc::clone(&name);
        self.by_name.entry(name).or_default().push(id);
    }

    pub(super) fn name(&self, id: &str) -> Option<&Arc<str>> {
        Some(&self.sinks.get(id)?.name)
    }

    pub(super) fn destination(&self, id: &str) -> Option<&Arc<str>> {
        self.sinks.get(id)?.destination.as_ref()
    }

    /// How many routes have this sink.
    pub(super) fn uses(&self, id: &str) -> usize {
        self.sinks.get(id).map_or(0, |sink| sink.uses)
    }

    /// Whether the sink is in use, and requires no strict order.
    pub(super) fn is_lenient(&self, id: &str) -> bool {
        self.sinks
            .get(id)
            .is_some_and(|sink| sink.uses > 0 && !sink.is_strict)
    }

    /// The current and former sinks whose last name this is.
    pub(super) fn ids(&self, name: &str) -> &[SinkId] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// The sink in use that has this one's name and destination.
    pub(super) fn find(&self, wanted: &Member) -> Option<&SinkId> {
        self.ids(&wanted.name).iter().find(|id| {
            self.uses(id) > 0 && may_be_equal(self.destination(id), wanted.destination.as_ref())
        })
    }

    /// Whether the hook belongs to a tenant that has been deleted since.
    pub(super) fn has_ended(&self, tenant: &str, hook: i64) -> bool {
        self.ending(tenant)
            .is_some_and(|ending| hook <= ending.last_hook)
    }

    pub(super) fn ending(&self, tenant: &str) -> Option<Ending> {
        let tenant = if tenant.is_empty() { "default" } else { tenant };
        self.endings.get(tenant).copied()
    }
}
