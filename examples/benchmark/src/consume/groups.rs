//! The groups of a FIFO queue, each of which is locked while it has messages in flight.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;

pub(super) struct GroupLocks {
    /// Has a permit for each free group.
    available: Semaphore,
    state: Mutex<State>,
}

struct State {
    free: VecDeque<usize>,
    /// The group of each message in flight, by its sequence number.
    in_flight: BTreeMap<usize, usize>,
}

impl GroupLocks {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            available: Semaphore::new(groups),
            state: Mutex::new(State {
                free: (0..groups).collect(),
                in_flight: BTreeMap::new(),
            }),
        }
    }

    /// Waits for a free group, and locks it until these messages are deleted.
    pub(super) async fn lock(&self, numbers: Range<usize>) -> Option<usize> {
        self.available.acquire().await.ok()?.forget();
        let mut state = self.state();
        let group = state.free.pop_front()?;
        state
            .in_flight
            .extend(numbers.map(|number| (number, group)));
        Some(group)
    }

    pub(super) fn deleted(&self, number: usize) {
        let mut state = self.state();
        if let Some(group) = state.in_flight.remove(&number)
            && !state.in_flight.values().any(|other| *other == group)
        {
            state.free.push_back(group);
            self.available.add_permits(1);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
