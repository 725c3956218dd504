//! Keeps the later records of a key behind one that is retried in place.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU32;

use bytes::Bytes;

use super::record::{Buffered, StoredRecord};

/// The keys of one partition that have a record which is retried in place.
#[derive(Default)]
pub(super) struct HeldKeys {
    /// The records that are retried in place, by offset, until they are done.
    retried: BTreeMap<i64, Retried>,
    keys: HashMap<Bytes, HeldKey>,
}

struct Retried {
    key: Option<Bytes>,
    next_attempt: NonZeroU32,
}

#[derive(Default)]
struct HeldKey {
    /// The offsets of its retried records. A caller that handles a key concurrently can have several.
    retried: BTreeSet<i64>,
    parked: BTreeMap<i64, Buffered>,
}

impl HeldKeys {
    /// Holds the key of a record that waits for its next attempt.
    pub(super) fn hold(&mut self, offset: i64, record: &StoredRecord) {
        let (key, next_attempt) = (record.key.clone(), record.count());
        if let Some(key) = key.clone() {
            self.keys.entry(key).or_default().retried.insert(offset);
        }
        self.retried.insert(offset, Retried { key, next_attempt });
    }

    /// Parks a record behind an earlier one of its key, or returns it if there is none.
    pub(super) fn park(&mut self, next: Buffered) -> Option<Buffered> {
        let offset = next.record_id.offset;
        let held = next
            .record
            .key
            .as_ref()
            .and_then(|it| self.keys.get_mut(it));
        match held.filter(|it| it.retried.first().is_some_and(|first| *first < offset)) {
            Some(held) => {
                held.parked.insert(offset, next);
                None
            }
            None => Some(next),
        }
    }

    /// Ends the hold of a record, if it has one, and returns the records that were parked behind it.
    pub(super) fn release(&mut self, offset: i64) -> BTreeMap<i64, Buffered> {
        let key = self.retried.remove(&offset).and_then(|it| it.key);
        let Some((key, mut held)) = key.and_then(|key| self.keys.remove_entry(&key)) else {
            return BTreeMap::new();
        };

        held.retried.remove(&offset);
        let parked = std::mem::take(&mut held.parked);
        if !held.retried.is_empty() {
            self.keys.insert(key, held);
        }
        parked
    }

    /// Takes the parked records from `offset` on.
    pub(super) fn take_from(&mut self, offset: i64) -> Vec<Buffered> {
        let parked = self
            .keys
            .values_mut()
            .map(|it| it.parked.split_off(&offset));
        parked.flat_map(BTreeMap::into_values).collect()
    }

    pub(super) fn is_retried(&self, offset: i64) -> bool {
        self.retried.contains_key(&offset)
    }

    pub(super) fn has_parked(&self) -> bool {
        self.keys.values().any(|it| !it.parked.is_empty())
    }

    /// Whether the oldest retried record has failed this often.
    pub(super) fn has_failed(&self, times: u32) -> bool {
        (self.retried.values().next()).is_some_and(|it| it.next_attempt.get() > times)
    }
}
