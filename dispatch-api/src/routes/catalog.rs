//! The different sinks of all routes, each under the [`SinkRef`] by which a dispatcher schedules it.
//!
//! Routes share a sink if they list the same definition under the same stored name. A sink that
//! replaces all uses of another under its name inherits the reference, and with it the order of the
//! deliveries in flight.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::find;
use super::shards::ShardedMap;
use super::sink::{NamedSink, Profile, SinkRef};
use crate::plugin::registry::SinkKey;

#[derive(Clone, Debug, Default)]
pub(super) struct Catalog {
    entries: ShardedMap<SinkRef, Entry>,
    by_key: ShardedMap<(Arc<str>, SinkKey), Vec<SinkRef>>,
    by_stored_name: ShardedMap<Arc<str>, Variants>,
    last_variant: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The sink as it was last routed.
    pub(crate) sink: NamedSink,
    pub(crate) profile: Profile,
    /// The tenant, if only one tenant's routes have used the sink.
    pub(crate) owner: Option<String>,
    uses: usize,
    /// How many of the uses are those of sources, and of sources that keep their sinks.
    source_uses: usize,
    kept_uses: usize,
}

/// The sinks that have one stored name.
#[derive(Clone, Debug)]
struct Variants {
    count: usize,
    /// The one that was routed last. It may have left since.
    last: SinkRef,
}

/// A route's list of sinks.
pub(super) struct Listing {
    pub(super) sinks: Vec<NamedSink>,
    pub(super) lister: Lister,
    /// The only tenant whose hooks take the route.
    pub(super) tenant: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lister {
    Tenant,
    Source,
    /// A source whose sinks no tenant's own replace.
    KeepingSource,
}

/// The list of one route before and after a change.
pub(super) struct Relisting {
    pub(super) old: Listing,
    pub(super) new: Listing,
}

impl Entry {
    /// Whether some source leads to the sink for a tenant with, or without, sinks of its own.
    pub(super) fn serves(&self, has_own_sinks: bool) -> bool {
        match has_own_sinks {
            true => self.kept_uses > 0,
            false => self.source_uses > 0,
        }
    }
}

impl Catalog {
    pub(super) fn get(&self, sink: &SinkRef) -> Option<&Entry> {
        self.entries.get(sink)
    }

    pub(super) fn has(&self, stored: &str) -> bool {
        self.by_stored_name.get(stored).is_some()
    }

    /// The sink with this stored name, if it is known to be the only one.
    pub(super) fn only(&self, stored: &str) -> Option<&Entry> {
        let variants = self.by_stored_name.get(stored)?;
        self.get(&variants.last).filter(|_| variants.count == 1)
    }

    /// The own name of the sinks with this stored name.
    pub(super) fn name(&self, stored: &str) -> Option<&Arc<str>> {
        Some(&self.by_stored_name.get(stored)?.last.name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NamedSink> {
        self.entries.iter().map(|(_, entry)| &entry.sink)
    }

    /// The sinks that were added, removed or reconfigured since an earlier catalog.
    pub(super) fn changed_since(&self, earlier: &Self) -> BTreeSet<SinkRef> {
        let written = self.entries.written_keys(&earlier.entries).into_iter();
        let has_changed = |sink: &&SinkRef| {
            self.get(sink).map(|it| &it.profile) != earlier.get(sink).map(|it| &it.profile)
        };
        written.filter(has_changed).cloned().collect()
    }

    /// Applies a change, and gives each sink of the new lists its reference.
    pub(super) fn apply(&mut self, routes: &mut [Relisting]) {
        // Sinks that stay are counted first, so that only the others give up their references.
        let mut joining = Vec::new();
        for (route, Relisting { new, .. }) in routes.iter_mut().enumerate() {
            for index in 0..new.sinks.len() {
                match self.find(&new.sinks[index]) {
                    Some(known) => self.retain(new, index, known),
                    None => joining.push((route, index)),
                }
            }
        }

        for Relisting { old, .. } in &*routes {
            for sink in &old.sinks {
                self.release(sink, old.lister);
            }
        }

        for (route, index) in joining {
            let Relisting { old, new } = &mut routes[route];
            let sink = &new.sinks[index];
            let id = self.find(sink).unwrap_or_else(|| {
                let replaced = find(&old.sinks, sink.stored_name());
                self.add(sink, replaced.map(|it| &it.id))
            });
            self.retain(new, index, id);
        }
    }

    fn find(&self, sink: &NamedSink) -> Option<SinkRef> {
        let (mut of_key, definition) = (self.by_key.get(&key_of(sink))?.iter(), sink.definition());
        let is_same = |id: &&SinkRef| {
            self.get(id)
                .is_some_and(|it| it.profile.definition == definition)
        };
        of_key.find(is_same).cloned()
    }

    /// Chooses the reference of a sink that no route has yet.
    fn add(&mut self, sink: &NamedSink, replaced: Option<&SinkRef>) -> SinkRef {
        let first = sink.id.with_variant(0);
        let mut candidates = replaced.into_iter().chain([&first]);
        let id = match candidates.find(|id| self.get(id).is_none()) {
            Some(free) => free.clone(),
            None => {
                self.last_variant += 1;
                sink.id.with_variant(self.last_variant)
            }
        };

        self.by_key.update(key_of(sink), |ids| ids.push(id.clone()));
        self.count_variant(&id, 1);
        id
    }

    fn retain(&mut self, listing: &mut Listing, index: usize, id: SinkRef) {
        let sink = &mut listing.sinks[index];
        sink.id = id.clone();

        let known = self.get(&id);
        let count = |uses: fn(&Entry) -> usize, is_added: bool| {
            known.map_or(0, uses) + usize::from(is_added)
        };
        let is_only_tenant = known.is_none_or(|known| known.owner == listing.tenant);
        let entry = Entry {
            sink: sink.clone(),
            profile: sink.profile(),
            owner: listing.tenant.clone().filter(|_| is_only_tenant),
            uses: count(|it| it.uses, true),
            source_uses: count(|it| it.source_uses, listing.lister != Lister::Tenant),
            kept_uses: count(|it| it.kept_uses, listing.lister == Lister::KeepingSource),
        };

        let variants = self.by_stored_name.get(&id.stored);
        if variants.is_some_and(|variants| variants.last != id) {
            self.count_variant(&id, 0);
        }
        self.entries.set(id, Some(entry));
    }

    fn release(&mut self, sink: &NamedSink, lister: Lister) {
        let Some(mut entry) = self.get(&sink.id).cloned() else {
            return;
        };
        entry.uses -= 1;
        entry.source_uses -= usize::from(lister != Lister::Tenant);
        entry.kept_uses -= usize::from(lister == Lister::KeepingSource);
        if entry.uses > 0 {
            return self.entries.set(sink.id.clone(), Some(entry));
        }

        let mut of_key = self.by_key.get(&key_of(sink)).cloned().unwrap_or_default();
        of_key.retain(|id| *id != sink.id);
        self.by_key
            .set(key_of(sink), (!of_key.is_empty()).then_some(of_key));
        self.count_variant(&sink.id, -1);
        self.entries.set(sink.id.clone(), None);
    }

    fn count_variant(&mut self, id: &SinkRef, change: isize) {
        let known = self.by_stored_name.get(&id.stored);
        let variants = Variants {
            count: known.map_or(0, |it| it.count).saturating_add_signed(change),
            last: known
                .filter(|_| change < 0)
                .map_or(id, |it| &it.last)
                .clone(),
        };
        let variants = (variants.count > 0).then_some(variants);
        self.by_stored_name.set(Arc::clone(&id.stored), variants);
    }
}

fn key_of(sink: &NamedSink) -> (Arc<str>, SinkKey) {
    (Arc::clone(sink.stored_name()), sink.slot.key.clone())
}
