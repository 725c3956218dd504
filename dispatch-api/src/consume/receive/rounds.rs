//! Decides how many polls a collecting call makes at once.

use std::num::NonZeroUsize;
use std::time::Duration;

const MAX_POLLS: usize = 32;

/// A slower round may have filled the link, on which more polls would time out together.
const QUICK_ROUND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Round {
    /// The maximum number of messages in a response. If it is unknown, the call polls in turn.
    size: Option<NonZeroUsize>,
    polls: usize,
    /// Whether a concurrent round has found no backlog. Only a full response then shows a new one.
    has_caught_up: bool,
}

impl Round {
    pub(super) fn first(size: Option<NonZeroUsize>) -> Self {
        Self {
            size,
            polls: 1,
            has_caught_up: false,
        }
    }

    /// Returns the round that follows responses with these numbers of messages.
    pub(super) fn next(self, counts: &[usize], took: Duration) -> Self {
        // A poll that had to wait returns one message. The average alone would hide such polls
        // behind one full response, and a steady stream would cost several times the requests.
        let singles = counts.iter().filter(|count| **count == 1).count();
        let needed = self
            .size
            .filter(|_| self.has_caught_up)
            .map_or(2, NonZeroUsize::get);
        let total: usize = counts.iter().sum();
        let has_backlog = total >= needed * counts.len() && 2 * singles < counts.len();

        Self {
            size: self.size,
            polls: if has_backlog && took <= QUICK_ROUND {
                MAX_POLLS.min(2 * self.polls)
            } else {
                1
            },
            has_caught_up: !has_backlog && (self.has_caught_up || self.polls > 1),
        }
    }

    /// Returns the `max` of each poll. Together they do not exceed `room`.
    pub(super) fn limits(self, room: NonZeroUsize) -> Vec<NonZeroUsize> {
        let size = self.size.unwrap_or(room);
        let offsets = (0..room.get()).step_by(size.get()).take(self.polls);
        offsets
            .filter_map(|offset| NonZeroUsize::new(size.get().min(room.get() - offset)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_response_restores_the_concurrency_that_a_single_message_ended() {
        let mut round = Round::first(NonZeroUsize::new(10));
        for (counts, polls) in [
            (&[1][..], 1),
            (&[2], 2),
            (&[10, 1], 1),
            (&[9], 1),
            (&[10], 2),
            (&[5, 2], 4),
        ] {
            round = round.next(counts, Duration::ZERO);
            assert_eq!(round.limits(NonZeroUsize::MAX).len(), polls, "{counts:?}");
        }
    }
}
