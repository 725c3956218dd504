//! Estimates how many subscribers share the consumer, from the gaps between the delivery numbers.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// An estimate covers at least this many deliveries of this subscription.
const SAMPLE: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Subscribers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    others: usize,
    /// The number of the delivery before the current sample.
    began_after: Option<u64>,
    received: u64,
}

impl Subscribers {
    pub(super) fn others(&self) -> usize {
        self.state().others
    }

    /// Records a response with `count` deliveries, of which the last has the number `last`.
    pub(super) fn received(&self, count: usize, last: u64) {
        let mut state = self.state();
        let Some(began_after) = state.began_after else {
            state.began_after = Some(last);
            return;
        };

        state.received += count as u64;
        if state.received >= SAMPLE {
            let all = last.saturating_sub(began_after) + state.received / 2;
            let others = (all / state.received).saturating_sub(1);
            *state = State {
                others: usize::try_from(others).unwrap_or(usize::MAX),
                began_after: Some(last),
                received: 0,
            };
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_share_of_the_deliveries() {
        let (subscribers, mut last) = (Subscribers::default(), 5_000);
        for all in [1, 3, 10, 1] {
            for _ in 0..30 {
                last += 8 * all;
                subscribers.received(8, last);
            }
            assert_eq!(subscribers.others() as u64, all - 1);
        }
    }
}
