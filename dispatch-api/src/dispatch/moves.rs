//! Remembers which deliveries moved to another destination when they were claimed, for outboxes
//! that do not report such moves. A moved delivery needs a different deduplication id.
//!
//! This module is a fallback for custom outboxes: the dispatcher's own store does not need it. Do
//! not add routing rules here.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::outbox::{DueDelivery, End, Ended};
use crate::contract::envelope::EnvelopeId;
use crate::routes::{Address, RouteSnapshot, SinkRef, is_placeholder};

/// The maximum number of moved deliveries that are remembered. Beyond this number, the deliveries
/// of the oldest hooks are forgotten.
const MAX_MOVES: usize = 100_000;
const MAX_REMOVED_SINKS: usize = 1_024;

#[derive(Default)]
pub(super) struct Moves {
    /// The pending deliveries that have moved, by hook and new sink.
    pending: BTreeSet<(EnvelopeId, Arc<str>)>,
    /// The last destination of each removed sink, which distinguishes a rename from a move.
    removed: HashMap<Arc<str>, Arc<str>>,
}

impl Moves {
    /// Records the destination of a removed sink. `routes` is the last snapshot that had the sink.
    pub(super) fn sink_removed(&mut self, sink: &SinkRef, routes: &RouteSnapshot) {
        if self.removed.len() >= MAX_REMOVED_SINKS {
            self.removed.clear();
        }
        let only = routes.only(&sink.stored);
        match only.and_then(|entry| entry.sink.destination.clone()) {
            Some(destination) => self.removed.insert(Arc::clone(&sink.stored), destination),
            None => self.removed.remove(&sink.stored),
        };
    }

    pub(super) fn has_moved<K>(&self, delivery: &DueDelivery<K>) -> bool {
        match delivery.identity {
            Some(_) => delivery.has_moved,
            None => self.pending.contains(&key(delivery)),
        }
    }

    pub(super) fn ended<K>(&mut self, ended: &Ended<K>, routes: &RouteSnapshot) {
        let Ended { delivery, end, .. } = ended;
        if delivery.identity.is_some() || matches!(end, End::Retry(..) | End::NotTried) {
            return;
        }

        let had_moved = self.pending.remove(&key(delivery));
        let End::Moved(successors, _) = end else {
            return;
        };
        if is_placeholder(&delivery.sink) {
            return;
        }

        let from = match routes.only(&delivery.sink) {
            Some(entry) => entry.sink.destination.as_ref(),
            None => self.removed.get(&delivery.sink),
        };
        for sink in successors {
            let address = Address {
                sink,
                ..delivery.address()
            };
            let to = routes
                .sink_at(address)
                .and_then(|to| to.destination.as_ref());
            // If the old destination is unknown, assume that it differs from the new one, because a
            // duplicate message is better than a lost one.
            if had_moved || from.is_none() || from != to {
                self.pending
                    .insert((delivery.envelope.id(), Arc::clone(sink)));
            }
        }

        while self.pending.len() > MAX_MOVES {
            self.pending.pop_first();
        }
    }
}

fn key<K>(delivery: &DueDelivery<K>) -> (EnvelopeId, Arc<str>) {
    (delivery.envelope.id(), Arc::clone(&delivery.sink))
}
