//! Records what becomes of each record, and checks the invariants of [`crate::producer`].

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch_api::{Outcome, SinkError};

use super::cluster::Place;
use super::scenario::{MESSAGE_TIMEOUT, OVERSTAY, Patience};
use crate::producer::client::Report;
use crate::producer::topic_key::TopicKey;

/// The longest time that a record stays in a client.
const MAX_STAY: Duration = MESSAGE_TIMEOUT.saturating_add(OVERSTAY);

/// Records are numbered in the order of their submission.
pub(super) type RecordId = usize;

/// A topic's use of one producer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Membership {
    pub(super) producer: usize,
    pub(super) key: TopicKey,
}

pub(super) struct Submission {
    pub(super) sink: usize,
    pub(super) membership: Membership,
    pub(super) place: Place,
    pub(super) patience: Patience,
    pub(super) at: Duration,
}

/// How far a record has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Submitted,
    Entered,
    Rejected,
    Stored,
}

/// What a record's caller has learned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    Stored,
    NotStored,
    Unknown,
    /// The deadline passed after the record had entered.
    Expired,
    /// The caller left while the record waited.
    Withdrawn,
    /// The caller left after the record had entered.
    Cancelled,
}

struct Entry {
    submission: Submission,
    stage: Stage,
    told: Option<Told>,
}

/// A record that a client has not yet reported.
struct InClient {
    /// The client's number within its producer.
    client: usize,
    /// Whether the other sinks of its topic must wait for it.
    is_protected: bool,
}

/// What the sends of a partition may fail for. The manual lists each cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Excuse {
    Fault(Place),
    Recreation { topic: usize },
    Swap { topic: usize },
    Replacement { producer: usize },
    FatalError { producer: usize },
}

#[derive(Default)]
pub(super) struct Ledger {
    max_starvation: Option<Duration>,
    entries: Vec<Entry>,
    in_clients: BTreeMap<RecordId, InClient>,
    latest_stored: BTreeMap<(Place, Membership), RecordId>,
    /// The last time at which a send can begin and have each excuse.
    excuses: BTreeMap<Excuse, Duration>,
    failing_since: BTreeMap<Membership, Duration>,
}

impl Ledger {
    pub(super) fn new(max_starvation: Option<Duration>) -> Self {
        Self {
            max_starvation,
            ..Self::default()
        }
    }

    pub(super) fn submitted(&mut self, submission: Submission) -> RecordId {
        self.entries.push(Entry {
            submission,
            stage: Stage::Submitted,
            told: None,
        });
        self.entries.len() - 1
    }

    /// Checks that the record could not overtake one that must go first, whatever the brokers do.
    pub(super) fn entered(&mut self, id: RecordId, client: usize) {
        let Entry {
            submission, stage, ..
        } = &self.entries[id];
        assert_eq!(*stage, Stage::Submitted, "record {id} entered twice");

        for (earlier_id, earlier) in &self.in_clients {
            let Submission {
                membership, place, ..
            } = self.entries[*earlier_id].submission;
            let goes_first = membership == submission.membership
                || (earlier.is_protected && place.topic == submission.place.topic);
            let is_same_client =
                membership.producer == submission.membership.producer && earlier.client == client;
            assert!(
                !goes_first || is_same_client,
                "order: record {id} can overtake {earlier_id}"
            );
        }

        self.entries[id].stage = Stage::Entered;
        let is_protected = false;
        self.in_clients.insert(
            id,
            InClient {
                client,
                is_protected,
            },
        );
    }

    pub(super) fn left_client(&mut self, id: RecordId) {
        self.in_clients.remove(&id);
    }

    pub(super) fn has_entered(&self, id: RecordId) -> bool {
        self.entries[id].stage != Stage::Submitted
    }

    pub(super) fn rejected(&mut self, id: RecordId) {
        self.entries[id].stage = Stage::Rejected;
    }

    pub(super) fn stored(&mut self, id: RecordId) {
        let entry = &mut self.entries[id];
        let Submission {
            place, membership, ..
        } = entry.submission;
        entry.stage = Stage::Stored;

        let before = self.latest_stored.insert((place, membership), id);
        assert!(before < Some(id), "order: {before:?} overtook record {id}");
    }

    pub(super) fn reported(&mut self, id: RecordId, report: &Report, now: Duration) {
        match report {
            Ok(delivery) => {
                assert_eq!(delivery.offset, id as i64, "another record's result");
                self.tell(id, Told::Stored);
                let membership = self.entries[id].submission.membership;
                self.failing_since.remove(&membership);
            }
            Err(error) if error.outcome() == Outcome::NotStored => {
                self.tell(id, Told::NotStored);
                self.check_failure(id, error, now);
            }
            Err(error) => {
                self.tell(id, Told::Unknown);
                self.check_failure(id, error, now);
            }
        }
    }

    pub(super) fn expired(&mut self, id: RecordId, now: Duration) {
        assert!(self.has_entered(id), "record {id} has no result");
        self.tell(id, Told::Expired);
        self.check_failure(id, &crate::errors::timeout(), now);
    }

    pub(super) fn cancelled(&mut self, id: RecordId) {
        match self.has_entered(id) {
            true => self.tell(id, Told::Cancelled),
            false => self.tell(id, Told::Withdrawn),
        }
    }

    fn tell(&mut self, id: RecordId, told: Told) {
        let earlier = self.entries[id].told.replace(told);
        assert_eq!(earlier, None, "record {id} has two results");
    }

    /// From now on, no record may overtake the expired ones of this draining sink.
    pub(super) fn protect_expired(&mut self, sink: usize) {
        self.protect(sink, |entry| entry.told == Some(Told::Expired));
    }

    /// From now on, no record may overtake those that this sink has left in a client.
    pub(super) fn protect_all(&mut self, sink: usize) {
        self.protect(sink, |_| true);
    }

    fn protect(&mut self, sink: usize, is_selected: impl Fn(&Entry) -> bool) {
        for (id, record) in &mut self.in_clients {
            let entry = &self.entries[*id];
            record.is_protected |= entry.submission.sink == sink && is_selected(entry);
        }
    }

    pub(super) fn broke(&mut self, place: Place) {
        self.excuses.insert(Excuse::Fault(place), Duration::MAX);
    }

    pub(super) fn repaired(&mut self, topic: usize, now: Duration) {
        for place in Place::all_of(topic) {
            if let Some(until) = self.excuses.get_mut(&Excuse::Fault(place)) {
                *until = now.min(*until);
            }
        }
    }

    pub(super) fn recreated(&mut self, topic: usize, until: Duration) {
        self.excuses.insert(Excuse::Recreation { topic }, until);
    }

    /// Starts the recovery of a recreated topic again, if it has not ended.
    pub(super) fn leaders_changed(&mut self, topic: usize, now: Duration, recovery: Duration) {
        let until = self.excuses.get_mut(&Excuse::Recreation { topic });
        if let Some(until) = until.filter(|until| now < **until) {
            *until = now + recovery;
        }
    }

    /// A sender has changed producers. Their client may know the topic from before a recreation, and
    /// only this sender's timeouts can show that.
    pub(super) fn moved(&mut self, topic: usize, recovered_at: Duration) {
        if let Some(until) = self.excuses.get_mut(&Excuse::Recreation { topic }) {
            *until = recovered_at.max(*until);
        }
    }

    /// A sink of this topic is being drained or dropped.
    pub(super) fn swapping(&mut self, topic: usize, now: Duration) {
        self.excuses.insert(Excuse::Swap { topic }, now + MAX_STAY);
    }

    pub(super) fn replaced(&mut self, producer: usize, now: Duration) {
        let excuse = Excuse::Replacement { producer };
        self.excuses.insert(excuse, now + MAX_STAY);
    }

    pub(super) fn failed_fatally(&mut self, producer: usize, now: Duration) {
        self.excuses.insert(Excuse::FatalError { producer }, now);
    }

    /// Checks that a send has failed for a cause of its own, or because of a bounded overload.
    fn check_failure(&mut self, id: RecordId, error: &SinkError, now: Duration) {
        let submission = &self.entries[id].submission;
        if submission.patience != Patience::WholeTimeout || self.is_excused(submission) {
            self.failing_since.remove(&submission.membership);
            return;
        }

        let (place, at) = (submission.place, submission.at);
        let Some(limit) = self.max_starvation else {
            panic!("isolation: a send to {place:?} at {at:?} failed: {error}");
        };
        let since = *self
            .failing_since
            .entry(submission.membership)
            .or_insert(now);
        assert!(
            now - since <= limit,
            "starvation: {place:?} since {since:?}"
        );
    }

    fn is_excused(&self, submission: &Submission) -> bool {
        let (Place { topic, .. }, producer) = (submission.place, submission.membership.producer);
        let applies = |excuse, after| {
            let until = self.excuses.get(&excuse);
            until.is_some_and(|until| submission.at <= until.saturating_add(after))
        };
        let applies_now = |excuse| applies(excuse, Duration::ZERO);

        // A replacement delays only a topic that has stalled records in the old client.
        let was_stalled = Place::all_of(topic).any(|it| applies(Excuse::Fault(it), MAX_STAY));
        applies_now(Excuse::Fault(submission.place))
            || applies_now(Excuse::Recreation { topic })
            || applies_now(Excuse::Swap { topic })
            || applies_now(Excuse::FatalError { producer })
            || (was_stalled && applies_now(Excuse::Replacement { producer }))
    }

    /// Checks that every record has one result, and that it is true.
    pub(super) fn check_results(&self) {
        for (id, Entry { stage, told, .. }) in self.entries.iter().enumerate() {
            let is_true = match told {
                None => false,
                Some(Told::Stored) => *stage == Stage::Stored,
                Some(Told::NotStored) => matches!(stage, Stage::Submitted | Stage::Rejected),
                Some(Told::Withdrawn) => *stage == Stage::Submitted,
                Some(Told::Unknown | Told::Expired | Told::Cancelled) => *stage != Stage::Submitted,
            };
            assert!(is_true, "result: record {id} is {stage:?}, but {told:?}");
        }
    }

    /// Returns the number of records that were confirmed.
    pub(super) fn confirmed(&self) -> usize {
        let told = self.entries.iter().map(|entry| entry.told);
        told.filter(|told| *told == Some(Told::Stored)).count()
    }
}
