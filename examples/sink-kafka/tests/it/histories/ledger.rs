//! Records what the handlers and the brokers saw, and checks it.

use std::collections::{BTreeMap, BTreeSet};

use dispatch_api::consume::Received;

pub(super) struct Original {
    pub(super) key: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

/// The partition and the offset of a record's first dead letter.
pub(super) type Places = BTreeMap<usize, (usize, i64)>;

/// A record's body is its index in `originals`.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) originals: Vec<Original>,
    pub(super) calls: usize,
    pub(super) handled: BTreeSet<usize>,
    pub(super) dead: Places,
    /// The keys that each member is handling.
    running: BTreeSet<(usize, String)>,
    /// Records that had attempts left when a later one of their key succeeded.
    overtaken: BTreeSet<usize>,
    /// Records that were committed unhandled, with the ends of the dead-letter topic at that time.
    /// Their dead letters must lie before those.
    committed: BTreeMap<usize, Vec<i64>>,
    /// Records that were the first of their key in a failed call. No other may lose an attempt.
    tried: BTreeSet<usize>,
    /// Records that have failed their last attempt in a call of their own. No other may be
    /// dead-lettered or overtaken.
    spent: BTreeSet<usize>,
    /// The keys that have had no success at a member since they failed a last attempt there.
    exhausted: BTreeSet<(usize, String)>,
    /// Records of such keys that have failed without a batch. They may be dead-lettered early.
    overdue: BTreeSet<usize>,
    pub(super) faults: Vec<String>,
}

pub(super) fn number_of(body: &[u8]) -> usize {
    str::from_utf8(body).unwrap().parse().unwrap()
}

pub(super) fn keys_of(all: &[Received]) -> BTreeSet<String> {
    all.iter()
        .map(|it| it.group().unwrap().to_owned())
        .collect()
}

impl Ledger {
    pub(super) fn call_started(&mut self, member: usize, all: &[Received]) {
        self.calls += 1;
        for received in all.iter().filter(|it| it.redelivery_count() > Some(1)) {
            if !self.tried.contains(&number_of(received.body())) {
                self.faults
                    .push(format!("retried without a failure: {received:?}"));
            }
        }
        for key in keys_of(all) {
            if !self.running.insert((member, key)) {
                self.faults.push(format!("a key runs twice: {all:?}"));
            }
        }
    }

    pub(super) fn call_ended(&mut self, member: usize, all: &[Received]) {
        for key in keys_of(all) {
            self.running.remove(&(member, key));
        }
    }

    pub(super) fn call_failed(&mut self, member: usize, all: &[Received], is_batch: bool) {
        let mut keys = BTreeSet::new();
        let firsts = all.iter().filter(|it| keys.insert(it.group()));
        self.tried.extend(firsts.map(|it| number_of(it.body())));

        let [one] = all else { return };
        let key = (member, one.group().unwrap().to_owned());
        if one.is_last_attempt() {
            self.spent.insert(number_of(one.body()));
            self.exhausted.insert(key);
        } else if !is_batch && self.exhausted.contains(&key) {
            self.overdue.insert(number_of(one.body()));
        }
    }

    pub(super) fn succeeded(&mut self, member: usize, received: &Received) {
        let number = number_of(received.body());
        let key = received.group().unwrap();
        let earlier = self.unhandled(|other, it| other < number && it.key == key);
        self.overtaken
            .extend(earlier.into_iter().filter(|it| !self.spent.contains(it)));
        self.handled.insert(number);
        self.exhausted.remove(&(member, key.to_owned()));
    }

    /// `ends` must have been read after `offset`.
    pub(super) fn committed(&mut self, partition: i32, offset: i64, ends: &[i64]) {
        for number in self.unhandled(|_, it| it.partition == partition && it.offset < offset) {
            self.committed
                .entry(number)
                .or_insert_with(|| ends.to_vec());
        }
    }

    fn unhandled(&self, is_wanted: impl Fn(usize, &Original) -> bool) -> Vec<usize> {
        let numbers = (0..self.originals.len()).filter(|it| !self.handled.contains(it));
        Vec::from_iter(numbers.filter(|it| is_wanted(*it, &self.originals[*it])))
    }

    /// Returns all faults of a finished run.
    pub(super) fn check(&self) -> Vec<String> {
        let faults = (0..self.originals.len())
            .filter_map(|number| Some(format!("record {number} was {}", self.fault(number)?)));
        self.faults.iter().cloned().chain(faults).collect()
    }

    fn fault(&self, number: usize) -> Option<&'static str> {
        let dead = self.dead.get(&number);
        let is_stored =
            |ends: &[i64]| dead.is_some_and(|(partition, offset)| *offset < ends[*partition]);

        let has_left_early = dead.is_some() && self.overdue.contains(&number);

        if dead.is_some() && !self.spent.contains(&number) && !has_left_early {
            Some("dead-lettered")
        } else if dead.is_none() && !self.handled.contains(&number) {
            Some("lost")
        } else if self.committed.get(&number).is_some_and(|it| !is_stored(it)) {
            Some("committed")
        } else if self.overtaken.contains(&number) && !has_left_early {
            Some("overtaken")
        } else {
            None
        }
    }
}
