//! The identities of sinks. A sink at one URL keeps its id through renames, on every route.

use std::collections::BTreeMap;

use super::route::{Sink, SinkId, pair_by_definition};
use crate::routing::operation::{Tenant, Url};

/// The id of a sink that a change has yet to identify.
const UNASSIGNED: SinkId = SinkId::MAX - 1;

/// A list of sinks. If two lists would pass one id to different sinks, the first decides.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ListId {
    Source(String),
    Tenant(Tenant),
    /// All sinks of the file.
    File,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identities {
    /// By id.
    last_names: Vec<String>,
    current: BTreeMap<(String, Url), SinkId>,
    /// The definitions that each list has had, oldest first.
    histories: BTreeMap<ListId, Vec<Vec<Sink>>>,
}

impl Identities {
    pub(super) fn id(&self, name: &str, url: Url) -> SinkId {
        let id = self.current.get(&(name.to_owned(), url));
        id.copied().unwrap_or(UNASSIGNED)
    }

    pub(super) fn last_name(&self, id: SinkId) -> Option<&String> {
        self.last_names.get(id)
    }

    /// Identifies the sinks of a new configuration. A sink that is new takes over a free id at its
    /// URL: that of its partner in a list, or else one that a list had under its name.
    pub(super) fn assign(&mut self, mut lists: BTreeMap<ListId, Vec<Sink>>) {
        let kept = lists.values().flatten().map(|sink| (sink, sink.id));
        let mut offers = Vec::from_iter(kept.filter(|(_, id)| *id != UNASSIGNED));
        let mut returning = Vec::new();
        for (list, sinks) in &lists {
            let history = self.histories.get(list).map_or(&[][..], Vec::as_slice);
            let last = history.last().map_or(&[][..], Vec::as_slice);
            for (old, partner) in last.iter().zip(pair_by_definition(last, sinks)) {
                let partner = partner.map(|index| &sinks[index]);
                offers.extend(partner.filter(|it| it.url == old.url).zip(Some(old.id)));
            }
            for sink in sinks {
                let former = history.iter().rev().flatten().filter(|old| {
                    sink.is(&self.last_names[old.id], old.url)
                        && last.iter().all(|it| it.id != old.id)
                });
                returning.extend(former.map(|old| (sink, old.id)));
            }
        }
        self.current.clear();
        for (sink, id) in offers.into_iter().chain(returning) {
            if self.current.values().all(|taken| *taken != id) {
                let key = (sink.name.clone(), sink.url);
                self.current.entry(key).or_insert(id);
            }
        }
        for sink in lists.values_mut().flatten() {
            let (key, unused) = ((sink.name.clone(), sink.url), self.last_names.len());
            sink.id = *self.current.entry(key).or_insert(unused);
            match self.last_names.get_mut(sink.id) {
                Some(name) => name.clone_from(&sink.name),
                None => self.last_names.push(sink.name.clone()),
            }
        }
        for (list, sinks) in lists {
            self.record(list, sinks);
        }
    }

    pub(super) fn record(&mut self, list: ListId, sinks: Vec<Sink>) {
        let history = self.histories.entry(list).or_default();
        if history.last() != Some(&sinks) {
            history.push(sinks);
        }
    }
}
