//! Ordering keys: a claim hands out no delivery that is behind the head of its key.

use std::collections::HashSet;

use serde::Serialize;

use super::claims::Ordering;
use super::plan::Plan;
use crate::model::{Lane, SinkId};
use crate::routing::Gate;

/// A claimed delivery that the store must compare with the queue of its ordering key.
#[derive(Serialize)]
pub(crate) struct KeyEntry {
    #[serde(flatten)]
    pub(crate) lane: Lane,
    pub(crate) hook: i64,
    pub(crate) key: String,
    /// It enters the queue even if the key is not blocked.
    pub(crate) is_strict: bool,
}

impl Plan {
    /// In the ordered lanes that have key queues, the found deliveries that are not known to be heads,
    /// and the heads that an older one of them may displace.
    pub(crate) fn key_entries(&self, claim: &Gate) -> Vec<KeyEntry> {
        let mut entries = Vec::new();
        for read in self.reads.iter().filter(|read| read.must_check_keys()) {
            let lane = &read.start.cursor.lane;
            let unknown = read.found.iter().filter(|found| !found.key.is_head);
            let Some(oldest) = unknown.map(|found| found.key.hook).min() else {
                continue;
            };

            let is_strict = read.ordering == Ordering::Strict;
            for found in read.found.iter().filter(|it| it.key.hook >= oldest) {
                let hook = found.envelope.as_ref();
                let key = hook.and_then(|hook| claim.ordering_key(&lane.sink, hook));
                entries.extend(key.map(|key| KeyEntry {
                    lane: lane.clone(),
                    hook: found.key.hook,
                    key,
                    is_strict,
                }));
            }
        }
        entries
    }

    /// Drops the deliveries that the store has parked: those of `entries` that are not `admitted`.
    pub(crate) fn drop_parked(&mut self, entries: &[KeyEntry], admitted: &HashSet<(i64, SinkId)>) {
        let entered = HashSet::<_>::from_iter(entries.iter().map(|it| (it.hook, &it.lane.sink)));
        for read in &mut self.reads {
            let sink = &read.start.cursor.lane.sink;
            read.found.retain(|found| {
                let hook = found.key.hook;
                !entered.contains(&(hook, sink)) || admitted.contains(&(hook, sink.clone()))
            });
        }
    }
}
