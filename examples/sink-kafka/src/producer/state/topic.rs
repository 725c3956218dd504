//! What a producer knows about one of its topics, and what waits for that topic.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use dispatch_api::SinkError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::producer::backlog::Slot;
use crate::producer::client::{Found, Groups, Leftovers, ProducerClient, Report};
use crate::producer::record::Record;
use crate::producer::window::Turn;

/// Receives the result of a lookup.
pub(super) type Check = oneshot::Sender<Result<(), SinkError>>;

/// A record that has not entered the producer.
pub(super) struct Waiting {
    pub(super) record: Record,
    pub(super) slot: Slot,
    pub(super) caller: oneshot::Sender<Report>,
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    /// Whether the producer has rejected it once, for a reason that a lookup may remove.
    pub(super) was_rejected: bool,
}

/// What must happen next for a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Lookup,
    Entry,
}

pub(super) struct Topic<C> {
    pub(super) name: Arc<str>,
    /// `None` if the next record needs a lookup.
    pub(super) found: Option<Found>,
    /// [`Found::leaders`] of the last lookup.
    pub(super) leaders: Option<u32>,
    pub(super) is_being_looked_up: bool,
    /// The records by number, which is the order of their arrival.
    pub(super) waiting: BTreeMap<u64, Waiting>,
    pub(super) checks: Vec<Check>,
    /// The position in the producer's line. A topic keeps it until it is served, even if its
    /// callers give up, so that overload starves no topic.
    pub(super) rank: Option<u64>,
    /// The turn of each partition that further records can join, until its first report.
    pub(super) turns: BTreeMap<u32, Turn>,
    pub(super) groups: Groups<C>,
    /// The time until which one of its sinks counts as draining.
    pub(super) draining_until: Option<Instant>,
}

impl<C: ProducerClient> Topic<C> {
    pub(super) fn new(name: &str, leftovers: Arc<Leftovers<C>>) -> Self {
        Self {
            name: name.into(),
            found: None,
            leaders: None,
            is_being_looked_up: false,
            waiting: BTreeMap::new(),
            checks: Vec::new(),
            rank: None,
            turns: BTreeMap::new(),
            groups: Groups::new(leftovers),
            draining_until: None,
        }
    }

    pub(super) fn need(&self) -> Option<Need> {
        let (has_records, is_found) = (!self.waiting.is_empty(), self.found.is_some());
        let needs_lookup = !self.checks.is_empty() || (has_records && !is_found);
        if needs_lookup && !self.is_being_looked_up {
            return Some(Need::Lookup);
        }
        (has_records && is_found).then_some(Need::Entry)
    }

    /// Whether the record can join a turn that has begun.
    pub(super) fn has_turn_for(&self, record: &Record) -> bool {
        let partition = self.found.map(|it| record.likely_partition(it.partitions));
        partition.is_some_and(|partition| self.turns.contains_key(&partition))
    }

    /// Whether the topic must wait for its records in another client.
    pub(super) fn is_held_back(&self, client: &Arc<C>) -> bool {
        self.groups.hold_back(client)
    }

    /// Makes other clients wait for all records that have entered.
    pub(super) fn set_aside(&mut self) {
        self.groups.close();
        self.groups.set_aside();
    }

    /// Forgets everything that concerns the current client.
    pub(super) fn leave_client(&mut self) {
        self.groups.close();
        self.found = None;
        self.is_being_looked_up = false;
        self.turns.clear();
    }

    /// Fails all records that wait, because a later one must not overtake the retry of an earlier.
    pub(super) fn fail_waiting(&mut self, error: &SinkError) {
        for waiting in take(&mut self.waiting).into_values() {
            waiting.fail(error.clone());
        }
    }
}

impl Waiting {
    pub(super) fn fail(self, error: SinkError) {
        // The caller may send its next record at once.
        drop(self.slot);
        let _ = self.caller.send(Err(error));
    }
}
