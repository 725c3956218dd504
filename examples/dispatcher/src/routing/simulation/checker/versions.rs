//! The store only holds routes that all nodes have agreed on, and in the end those of the last file.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Violation;
use crate::routing::simulation::history::{History, Load, Span, Version};
use crate::routing::simulation::model::{Entry, File, Order, Sink, followed_tenant};
use crate::routing::simulation::scenario::Scenario;

/// Returns the file of each version.
pub(super) fn check(scenario: &Scenario, history: &History) -> Result<Vec<Arc<File>>, Violation> {
    let mut files = Vec::<Arc<File>>::new();
    for version in &history.versions {
        let kept = files.last().filter(|file| is_stored_in(file, version));
        let file = kept
            .cloned()
            .or_else(|| agreed_file(history, version, files.last()));
        files.push(file.ok_or_else(|| Violation {
            rule: "only a file that all nodes have becomes active",
            hooks: Vec::new(),
            text: format!("epoch {}", version.epoch),
        })?);
    }
    let (file, last) = (&scenario.files[scenario.last_file], history.versions.last());
    match last.is_some_and(|last| is_stored_in(file, last) && has_specs(history, file, last)) {
        true => Ok(files),
        false => Err(Violation {
            rule: "the last configuration becomes active",
            hooks: Vec::new(),
            text: format!("{:?}", last.map(|last| &last.routes)),
        }),
    }
}

fn is_stored_in(file: &File, version: &Version) -> bool {
    let mut stored = version.routes.clone();
    stored.tenants.retain(|it, _| !version.managed.contains(it));
    stored.sources.retain(|it, _| followed_tenant(it).is_none());

    // The admin API can set the sinks of a tenant that the file only declares.
    let mut expected = file.routes();
    expected
        .tenants
        .retain(|it, sinks| sinks.is_some() || !version.managed.contains(it));
    expected == stored && file.sinks == version.catalog
}

fn agreed_file(history: &History, version: &Version, old: Option<&Arc<File>>) -> Option<Arc<File>> {
    let vote = Span {
        from: version.looked_at,
        until: version.span.from,
    };
    let loads_of = |node| {
        let is_cast =
            move |it: &&Load| it.node == node && !it.is_embedder && it.span.overlaps(vote);
        history.loads.iter().filter(is_cast).map(|load| &load.file)
    };
    let candidates = |file: &Arc<File>| {
        let partial = old.and_then(|old| partly_switched(old, file, version));
        [Arc::clone(file)].into_iter().chain(partial)
    };
    loads_of(version.writer).flat_map(candidates).find(|file| {
        let agrees = |voter: &i64| loads_of(*voter).any(|other| other.agrees_with(file));
        let moved = old.map(|old| moved_sinks(old, file)).unwrap_or_default();
        let is_abandoned = |sink: &&Sink| {
            let lacks_address = |other: &Arc<File>| {
                let has = |it: &Sink| it.name == sink.name && it.destination == sink.destination;
                !has_same_shape(other, file) || !other.sinks.iter().any(has)
            };
            let mut voters = version.voters.iter();
            voters.all(|voter| loads_of(*voter).any(lacks_address))
        };
        is_stored_in(file, version)
            && match moved.is_empty() {
                true => version.voters.iter().all(agrees),
                false => moved.iter().all(is_abandoned),
            }
    })
}

/// Each ordered sink changes its destination separately. Returns `new` without the changes that the
/// version omits, unless it omits all of them.
fn partly_switched(old: &File, new: &File, version: &Version) -> Option<Arc<File>> {
    let mut file = new.clone();
    let moved = moved_sinks(old, new).into_iter();
    for kept in moved.filter(|sink| version.catalog.contains(sink)) {
        *file.sinks.iter_mut().find(|it| it.name == kept.name)? = kept.clone();
    }
    (!moved_sinks(old, &file).is_empty()).then(|| Arc::new(file))
}

/// The sinks of `old` that keep order and get another destination, if only options change. That
/// needs no agreement, but waits until no node has the old destination.
fn moved_sinks<'a>(old: &'a File, new: &File) -> Vec<&'a Sink> {
    let is_moved = |sink: &&Sink| {
        let has_moved = |it: &Sink| it.name == sink.name && it.destination != sink.destination;
        sink.order != Order::None && new.sinks.iter().any(has_moved)
    };
    let moved = old.sinks.iter().filter(is_moved);
    moved.filter(|_| has_same_shape(old, new)).collect()
}

/// Unlike [`File::agrees_with`], this includes the sinks that no route has.
fn has_same_shape(one: &File, other: &File) -> bool {
    let shape =
        |file: &File| BTreeSet::from_iter(file.sinks.iter().map(|it| (it.name.clone(), it.filter)));
    one.agrees_with(other) && shape(one) == shape(other)
}

fn has_specs(history: &History, file: &File, version: &Version) -> bool {
    let sink = |entry: &Entry| match entry {
        Entry::Inline(sink) => Some(sink.clone()),
        Entry::Configured(name) => file.sinks.iter().find(|it| it.name == *name).cloned(),
    };
    let mut expected = file.routes();
    for (&tenant, entries) in history.specs.iter().filter(|(it, _)| !file.overrides(it)) {
        let sinks = entries
            .as_ref()
            .map(|it| it.iter().filter_map(sink).collect());
        expected.tenants.insert(tenant.into(), sinks);
    }
    for &source in &history.followers {
        let sinks = followed_tenant(source).and_then(|tenant| expected.own_sinks(tenant));
        let sinks = sinks.unwrap_or_default().to_vec();
        expected.sources.insert(source.into(), sinks);
    }
    expected == version.routes
}
