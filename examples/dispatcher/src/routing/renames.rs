//! Recognizes the sinks that a file has renamed, so that references to them can follow.

use std::collections::BTreeMap;

use dispatch_api::routes::NamedSink;

use super::RouterState;
use super::agreement::Mandate;
use super::pairing::Pairing;
use super::route::Member;
use super::table::{CATALOG, Routes as _};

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
    let reused = renamed.filter(|(old, _)| new.iter().any(|sink| sink.name == old.name));
    reused
        .map(|(old, new)| (old.name.to_string(), new.name.to_string()))
        .collect()
}

impl RouterState {
    /// The file's names for the active sinks, by those of their names that the file does not have.
    pub(crate) fn renames(&self, file: &[NamedSink]) -> BTreeMap<String, String> {
        let (view, file) = (self.view(), members(file));
        let pairing = Pairing::by_definition(view.active.table.source(CATALOG).sinks(), &file);
        let mut renames = BTreeMap::new();
        for (old, new) in pairing.pairs() {
            let Some(new) = new.filter(|new| new.has_destination_of(old)) else {
                continue;
            };
            // The id is its first name, which a reference has until it is stored again.
            let first_name = old.id.split('#').next().unwrap_or_default();
            renames
                .entry(first_name.to_owned())
                .or_insert_with(|| new.name.to_string());
            renames.insert(old.name.to_string(), new.name.to_string());
        }
        renames.retain(|old, _| file.iter().all(|sink| *sink.name != **old));
        renames
    }

    /// Whether all nodes have this node's file, and it is the active one.
    pub(crate) fn is_unanimous(&self) -> bool {
        let view = self.view();
        let presence = view.presence(&view.identity, &view.standing);
        presence.is_active && view.peers.mandate(&presence, view.active.author) == Mandate::All
    }
}
