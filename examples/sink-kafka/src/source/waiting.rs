//! The records that wait for a delay or a dead letter, and the partitions that have too many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::Instant;

use super::record::StoredRecord;
use super::record_id::RecordId;

/// The weight of a copy, a pending dead letter or a large record. A small record that is retried in
/// place weighs only its size, because a consumer limits those retries itself during an outage.
const FULL_WEIGHT: usize = 32 << 10;
/// At this total weight, the partitions that have their share of it are full.
const MAX_WEIGHT: usize = 1_000 * FULL_WEIGHT;
/// They resume at this weight, so that the client does not fetch again for every record.
const RESUME_WEIGHT: usize = MAX_WEIGHT - 64 * FULL_WEIGHT;

struct Entry {
    weight: usize,
    /// `None` if the record has used up its attempts, and waits for its dead letter.
    delayed: Option<Delayed>,
}

struct Delayed {
    due: Instant,
    record: Arc<StoredRecord>,
}

#[derive(Default)]
pub(super) struct Waiting {
    entries: BTreeMap<RecordId, Entry>,
    due: BTreeSet<(Instant, RecordId)>,
    weights: BTreeMap<i32, usize>,
    total_weight: usize,
    is_heavy: bool,
}

impl Waiting {
    /// Adds a record that is not waiting yet.
    pub(super) fn delay(
        &mut self,
        record_id: RecordId,
        due: Instant,
        record: Arc<StoredRecord>,
        is_in_place: bool,
    ) {
        let weight = match is_in_place {
            true => record.size.min(FULL_WEIGHT),
            false => FULL_WEIGHT,
        };
        self.due.insert((due, record_id));
        let delayed = Some(Delayed { due, record });
        self.insert(record_id, Entry { weight, delayed });
    }

    /// Adds a record that is not waiting yet, until it is removed.
    pub(super) fn mark_spent(&mut self, record_id: RecordId) {
        let (weight, delayed) = (FULL_WEIGHT, None);
        self.insert(record_id, Entry { weight, delayed });
    }

    fn insert(&mut self, record_id: RecordId, entry: Entry) {
        *self.weights.entry(record_id.partition).or_default() += entry.weight;
        self.total_weight += entry.weight;
        self.entries.insert(record_id, entry);
    }

    /// Returns the record if it was delayed.
    pub(super) fn remove(&mut self, record_id: RecordId) -> Option<Arc<StoredRecord>> {
        let Entry { weight, delayed } = self.entries.remove(&record_id)?;
        *self.weights.entry(record_id.partition).or_default() -= weight;
        self.total_weight -= weight;

        let Delayed { due, record } = delayed?;
        self.due.remove(&(due, record_id));
        Some(record)
    }

    pub(super) fn forget(&mut self, partition: i32) {
        self.entries.retain(|it, _| it.partition != partition);
        self.due.retain(|(_, it)| it.partition != partition);
        self.total_weight -= self.weights.remove(&partition).unwrap_or(0);
    }

    /// Takes a record whose delay is over.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(RecordId, Arc<StoredRecord>)> {
        let (_, record_id) = *self.due.first().filter(|(due, _)| *due <= now)?;
        Some((record_id, self.remove(record_id)?))
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    pub(super) fn delayed(&self) -> impl Iterator<Item = &Arc<StoredRecord>> {
        let delayed = self.entries.values().filter_map(|it| it.delayed.as_ref());
        delayed.map(|it| &it.record)
    }

    pub(super) fn is_spent(&self, record_id: RecordId) -> bool {
        (self.entries.get(&record_id)).is_some_and(|it| it.delayed.is_none())
    }

    pub(super) fn has_spent(&self) -> bool {
        self.entries.len() > self.due.len()
    }

    /// Whether the total weight had reached its limit at the last [`weigh`](Self::weigh).
    pub(super) fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    /// Determines whether the total weight has reached its limit. Returns whether any partition may
    /// be full, or may have stopped being full.
    pub(super) fn weigh(&mut self) -> bool {
        let was_heavy = self.is_heavy;
        self.is_heavy =
            self.total_weight >= MAX_WEIGHT || was_heavy && self.total_weight > RESUME_WEIGHT;
        was_heavy || self.is_heavy
    }

    /// Whether one of this number of `partitions` must pause.
    pub(super) fn is_full(&self, partition: i32, partitions: usize, was_full: bool) -> bool {
        let limit = if was_full { RESUME_WEIGHT } else { MAX_WEIGHT };
        let share = limit.div_ceil(partitions.max(1));
        self.is_heavy
            && self
                .weights
                .get(&partition)
                .is_some_and(|own| *own >= share)
    }
}
