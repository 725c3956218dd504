//! The consumer's rate limit: a token bucket from which each handler takes a token as it starts.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::intake::Next;
use crate::support::rate_limit::TokenBucket;

/// The longest time that a receive waits for more tokens after the first.
const MAX_BATCH_WAIT: Duration = Duration::from_secs(1);

impl TokenBucket {
    /// Limits the size of a receive to the available tokens, less the `promised` tokens that are
    /// needed for messages that have already been received or requested.
    ///
    /// The receive waits for several tokens, so that a backlog is not received one message at a
    /// time. It waits for no more tokens than half of the burst, which keeps the bucket from
    /// overflowing during the round trip.
    pub(super) fn restrict(&self, wanted: NonZeroUsize, promised: usize, now: Instant) -> Next {
        let worth_waiting = MAX_BATCH_WAIT.div_duration_f64(self.limit.interval) as usize;
        let batch = self.burst().div_ceil(2).min(worth_waiting.max(1));
        let needed = promised + wanted.get().min(batch);
        let tokens = self.tokens(now);
        match NonZeroUsize::new(tokens.saturating_sub(promised)) {
            Some(left) if tokens >= needed => Next::Receive(wanted.min(left)),
            _ if needed <= self.burst() => Next::At(self.time_of(needed, now)),
            _ => Next::Later,
        }
    }
}
