//! Notices that other consumers succeed where this one fails, at a broker that locks groups.
//!
//! Such a broker delivers a group's next message only after the previous one is gone. If that one
//! had used only its first attempt here, another consumer has probably handled it.

use std::collections::VecDeque;

use bytes::Bytes;

use super::breaker::{Identity, Verdict};

/// Bounds the memory if every message has its own group.
const MAX_GROUPS: usize = 1_000;

struct Failure {
    group: Bytes,
    message: Identity,
}

/// The groups whose latest delivery was a failed first attempt, since the last success.
#[derive(Default)]
pub(super) struct FailedGroups(VecDeque<Failure>);

impl FailedGroups {
    /// Records a handler's result. Returns whether it is a failure in a group that has moved on
    /// from an earlier failure without this consumer.
    pub(super) fn record(&mut self, group: &Bytes, verdict: &Verdict) -> bool {
        if *verdict == Verdict::Success {
            self.0.clear();
        }

        let index = self.0.iter().position(|failure| failure.group == group);
        let earlier = index.and_then(|index| self.0.remove(index));
        let Verdict::Failure(message) = verdict else {
            return false;
        };

        if message.is_first_of_several() {
            self.0.truncate(MAX_GROUPS - 1);
            self.0.push_front(Failure {
                group: group.clone(),
                message: message.clone(),
            });
        }
        earlier.is_some_and(|earlier| !message.is_attempt_of(&earlier.message))
    }
}
