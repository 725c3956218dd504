//! Orders the settlements of a group that was received as a batch.
//!
//! The group's handlers do not wait for acknowledgements. A release lets the broker deliver the
//! group again, so it waits here until those handlers and acknowledgements have finished.

use std::collections::HashMap;

use bytes::Bytes;

use super::settling::Retry;
use crate::contract::source::delivery::Delivery;

/// The deliveries of one group that go back to the broker.
#[derive(Default)]
pub(super) struct Releases {
    pub(super) failed: Vec<Retry>,
    pub(super) unhandled: Vec<Box<dyn Delivery>>,
}

#[derive(Default)]
struct GroupBatch {
    /// The number of settlements in progress.
    settling: usize,
    releases: Releases,
}

#[derive(Default)]
pub(super) struct Batches(HashMap<Bytes, GroupBatch>);

impl Batches {
    pub(super) fn settlement_started(&mut self, group: &Bytes) {
        self.batch(group).settling += 1;
    }

    pub(super) fn settlement_ended(&mut self, group: &Bytes) {
        if let Some(batch) = self.0.get_mut(group) {
            batch.settling -= 1;
        }
    }

    pub(super) fn releases(&mut self, group: &Bytes) -> &mut Releases {
        &mut self.batch(group).releases
    }

    /// Forgets the group and returns its releases, unless a settlement is in progress.
    pub(super) fn take_settled(&mut self, group: &Bytes) -> Option<Releases> {
        if self.0.get(group)?.settling > 0 {
            return None;
        }
        self.0.remove(group).map(|batch| batch.releases)
    }

    fn batch(&mut self, group: &Bytes) -> &mut GroupBatch {
        self.0.entry(group.clone()).or_default()
    }
}
