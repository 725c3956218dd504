//! Records what the handlers and the brokers saw, and checks it.

use std::collections::{BTreeMap, BTreeSet};

use dispatch_api::consume::Received;

pub(super) struct Original {
    pub(super) key: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

/// A record's body is its index in `originals`.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) originals: Vec<Original>,
    pub(super) calls: usize,
    pub(super) handled: BTreeSet<usize>,
    pub(super) dead: BTreeSet<usize>,
    pub(super) copied: BTreeSet<usize>,
    /// The keys that each member is handling.
    running: BTreeSet<(usize, String)>,
    /// Records that were passed over unhandled, which only a copy or a dead letter excuses.
    passed: BTreeMap<usize, &'static str>,
    /// Records that were the first of their key in a failed call. No other may lose an attempt.
    tried: BTreeSet<usize>,
    /// Records that have failed in a call of their own. No other may be dead-lettered.
    failed_alone: BTreeSet<usize>,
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

    pub(super) fn call_failed(&mut self, all: &[Received]) {
        let mut keys = BTreeSet::new();
        let firsts = all.iter().filter(|it| keys.insert(it.group()));
        self.tried.extend(firsts.map(|it| number_of(it.body())));
        if let [one] = all {
            self.failed_alone.insert(number_of(one.body()));
        }
    }

    pub(super) fn succeeded(&mut self, received: &Received) {
        let number = number_of(received.body());
        let key = received.group().unwrap();
        self.pass("overtaken", |other, it| other < number && it.key == key);
        self.handled.insert(number);
    }

    pub(super) fn committed(&mut self, partition: i32, offset: i64) {
        self.pass("committed", |_, it| {
            it.partition == partition && it.offset < offset
        });
    }

    fn pass(&mut self, how: &'static str, is_passed: impl Fn(usize, &Original) -> bool) {
        for (number, original) in self.originals.iter().enumerate() {
            if is_passed(number, original) && !self.handled.contains(&number) {
                self.passed.insert(number, how);
            }
        }
    }

    /// Returns all faults of a finished run.
    pub(super) fn check(&self) -> Vec<String> {
        let mut faults = self.faults.clone();
        for number in 0..self.originals.len() {
            let is_dead = self.dead.contains(&number);
            let fault = match self.passed.get(&number) {
                _ if is_dead && !self.failed_alone.contains(&number) => "dead-lettered",
                _ if self.copied.contains(&number) && !self.tried.contains(&number) => "retried",
                _ if !is_dead && !self.handled.contains(&number) => "lost",
                Some(how) if !is_dead && !self.copied.contains(&number) => how,
                _ => continue,
            };
            faults.push(format!("record {number} was {fault}"));
        }
        faults
    }
}
