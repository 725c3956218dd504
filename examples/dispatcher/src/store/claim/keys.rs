//! Strict order: a claim hands out only the heads of ordering keys.

use std::collections::HashSet;

use serde::Serialize;

use super::plan::Plan;
use crate::model::{Lane, SinkId};
use crate::routing::Gate;

/// A claimed delivery that the store must enter in the queue of its ordering key.
#[derive(Serialize)]
pub(crate) struct KeyEntry {
    #[serde(flatten)]
    pub(crate) lane: Lane,
    pub(crate) hook: i64,
    pub(crate) key: String,
}

impl Plan {
    /// The found deliveries of strict lanes that are not known to be heads, and the heads that an older
    /// one of them may displace.
    pub(crate) fn key_entries(&self, claim: &Gate) -> Vec<KeyEntry> {
        let mut entries = Vec::new();
        for read in &self.reads {
            let lane = &read.start.cursor.lane;
            let unknown = read.found.iter().filter(|found| !found.is_head);
            let Some(oldest) = unknown.map(|found| found.delivery.key.hook).min() else {
                continue;
            };

            for found in read
                .found
                .iter()
                .filter(|it| it.delivery.key.hook >= oldest)
            {
                let hook = found.delivery.envelope.as_ref();
                let key = hook.and_then(|hook| claim.strict_key(&lane.sink, hook));
                entries.extend(key.map(|key| KeyEntry {
                    lane: lane.clone(),
                    hook: found.delivery.key.hook,
                    key,
                }));
            }
        }
        entries
    }

    /// Drops the deliveries that the store has parked: those of `entries` that are not among `heads`.
    pub(crate) fn retain_heads(&mut self, entries: &[KeyEntry], heads: &HashSet<(i64, SinkId)>) {
        // Not the strict lanes of now: the routes may have changed during the query.
        let entered = HashSet::<_>::from_iter(entries.iter().map(|it| (it.hook, &it.lane.sink)));
        let strict = HashSet::<&Lane>::from_iter(entries.iter().map(|entry| &entry.lane));
        for read in &mut self.reads {
            let lane = &read.start.cursor.lane;
            if strict.contains(lane) {
                read.found.retain(|found| {
                    let hook = found.delivery.key.hook;
                    found.is_head && !entered.contains(&(hook, &lane.sink))
                        || heads.contains(&(hook, lane.sink.clone()))
                });
            }
        }
    }
}
