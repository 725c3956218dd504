//! The realistic mode: the random choices, request quotas and lagging counts of one queue.

use std::collections::HashMap;
use std::time::Duration;

use super::answer::{ErrorCode, ServiceError};
use super::clock::Timestamp;
use super::record::Operation;

/// Responses get no fuller beyond this number of visible messages.
pub(crate) const LARGE_BACKLOG: usize = 1_000;
const DUPLICATE_ONE_IN: u32 = 1_000;
const FALSELY_EMPTY_ONE_IN: u32 = 500;
const MAX_FALSELY_EMPTY_WAIT: Duration = Duration::from_secs(2);
const MAX_COUNT_AGE: Duration = Duration::from_secs(1);
const FIFO_REQUESTS_PER_SECOND: u32 = 300;

/// How the server treats a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Treatment {
    /// The default, and always that of [`SqsServer::call`](super::SqsServer::call).
    Exact,
    Realistic,
}

/// The number of messages in each state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) visible: usize,
    pub(crate) delayed: usize,
    pub(crate) in_flight: usize,
}

#[derive(Debug)]
pub(crate) struct Realism {
    random: fastrand::Rng,
    quotas: HashMap<Operation, TokenBucket>,
    counts: Counts,
    counted_at: Option<Timestamp>,
}

impl Realism {
    pub(crate) fn new(random: fastrand::Rng) -> Self {
        Self {
            random,
            quotas: HashMap::new(),
            counts: Counts::default(),
            counted_at: None,
        }
    }

    /// Draws the size of a response: at least one, and at most `maximum`.
    pub(crate) fn response_size(&mut self, maximum: usize, visible: usize) -> usize {
        let percent = match visible {
            0..10 => 15,
            10..100 => 50,
            100..LARGE_BACKLOG => 80,
            _ => 98,
        };
        let further = 1..maximum.min(visible);
        1 + further.filter(|_| self.random.u8(..100) < percent).count()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        self.random.shuffle(items);
    }

    pub(crate) fn draws_duplicate(&mut self) -> bool {
        self.random.u32(..DUPLICATE_ONE_IN) == 0
    }

    pub(crate) fn draws_empty_response(&mut self, wait: Duration) -> bool {
        wait <= MAX_FALSELY_EMPTY_WAIT && self.random.u32(..FALSELY_EMPTY_ONE_IN) == 0
    }

    /// Counts a request against the FIFO quota. A batch shares the quota of its single action.
    pub(crate) fn use_quota(
        &mut self,
        operation: Operation,
        now: Timestamp,
    ) -> Result<(), ServiceError> {
        let action = match operation {
            Operation::SendMessage | Operation::SendMessageBatch => Operation::SendMessage,
            Operation::DeleteMessage | Operation::DeleteMessageBatch => Operation::DeleteMessage,
            Operation::ChangeMessageVisibility | Operation::ChangeMessageVisibilityBatch => {
                Operation::ChangeMessageVisibility
            }
            Operation::ReceiveMessage => Operation::ReceiveMessage,
            _ => return Ok(()),
        };
        if self.quotas.entry(action).or_default().take(now) {
            return Ok(());
        }

        // SQS has both codes, and their HTTP statuses differ.
        let code = match self.random.bool() {
            true => ErrorCode::RequestThrottled,
            false => ErrorCode::Throttling,
        };
        Err(ServiceError::new(
            code,
            "the request rate exceeds the quota of a FIFO queue",
        ))
    }

    pub(crate) const fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn needs_counts(&self, now: Timestamp) -> bool {
        self.counted_at
            .is_none_or(|at| !(at..at.plus(MAX_COUNT_AGE)).contains(&now))
    }

    pub(crate) const fn set_counts(&mut self, counts: Counts, now: Timestamp) {
        self.counts = counts;
        self.counted_at = Some(now);
    }
}

/// Holds one second's requests, and starts full.
#[derive(Debug, Default)]
struct TokenBucket {
    time_to_refill: Duration,
    updated_at: Timestamp,
}

impl TokenBucket {
    fn take(&mut self, now: Timestamp) -> bool {
        const SECOND: Duration = Duration::from_secs(1);

        let elapsed = now.since(self.updated_at);
        self.time_to_refill = self.time_to_refill.saturating_sub(elapsed);
        self.updated_at = now;

        let after = self.time_to_refill + SECOND / FIFO_REQUESTS_PER_SECOND;
        let has_token = after <= SECOND;
        if has_token {
            self.time_to_refill = after;
        }
        has_token
    }
}
