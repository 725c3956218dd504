//! Decides how many polls a collecting call makes at once.

use std::num::NonZeroUsize;

const MAX_POLLS: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Round {
    /// The polls, each for up to `size` messages, double while there seems to be a backlog.
    Growing { polls: usize, size: NonZeroUsize },
    /// One poll at a time, for the rest of the call.
    InTurn,
}

impl Round {
    pub(super) fn first(max_receive: Option<NonZeroUsize>) -> Self {
        max_receive.map_or(Self::InTurn, |size| Self::Growing { polls: 1, size })
    }

    /// Returns the round that follows responses with these numbers of messages.
    pub(super) fn next(self, counts: &[usize]) -> Self {
        let Self::Growing { polls, size } = self else {
            return self;
        };

        // A poll that had to wait returns one message. The average alone would hide such polls
        // behind one full response, and a steady stream would cost several times the requests.
        let singles = counts.iter().filter(|count| **count == 1).count();
        let total: usize = counts.iter().sum();
        if total >= 2 * counts.len() && 2 * singles < counts.len() {
            let polls = MAX_POLLS.min(2 * polls);
            Self::Growing { polls, size }
        } else if polls == 1 {
            self
        } else {
            Self::InTurn
        }
    }

    /// Returns the `max` of each poll. Together they do not exceed `room`.
    pub(super) fn limits(self, room: NonZeroUsize) -> Vec<NonZeroUsize> {
        let Self::Growing { polls, size } = self else {
            return vec![room];
        };

        let offsets = (0..room.get()).step_by(size.get()).take(polls);
        offsets
            .filter_map(|offset| NonZeroUsize::new(size.get().min(room.get() - offset)))
            .collect()
    }
}
