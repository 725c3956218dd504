//! The consumer's rate limit: a token bucket from which each handler takes a token as it starts.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use super::intake::Next;
use crate::support::rate_limit::RateLimit;

/// The longest time that a receive waits for more tokens after the first.
const MAX_BATCH_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct TokenBucket {
    limit: RateLimit,
    full_at: Instant,
}

impl TokenBucket {
    pub(super) fn new(limit: RateLimit, now: Instant) -> Self {
        Self {
            limit,
            full_at: now,
        }
    }

    /// Takes a token, or returns when there will be one.
    pub(super) fn take(&mut self, now: Instant) -> Result<(), Instant> {
        if self.tokens(now) == 0 {
            return Err(self.time_of(1, now));
        }
        self.full_at = self.full_at.max(now) + self.limit.interval;
        Ok(())
    }

    /// Takes up to `max` tokens, and returns their number.
    pub(super) fn take_up_to(&mut self, max: usize, now: Instant) -> usize {
        (0..max).take_while(|_| self.take(now).is_ok()).count()
    }

    /// Returns tokens that were taken and not used.
    pub(super) fn refund(&mut self, tokens: usize) {
        self.full_at -= self.limit.interval * u32::try_from(tokens).unwrap_or(0);
    }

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

    fn burst(&self) -> usize {
        usize::try_from(self.limit.burst.get()).unwrap_or(usize::MAX)
    }

    fn tokens(&self, now: Instant) -> usize {
        let refill = self.full_at.saturating_duration_since(now).as_nanos();
        let missing = refill.div_ceil(self.limit.interval.as_nanos());
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);
        self.burst().saturating_sub(missing)
    }

    /// Returns when the bucket has `tokens` tokens, which must not exceed the burst.
    fn time_of(&self, tokens: usize, now: Instant) -> Instant {
        let missing = u32::try_from(self.burst() - tokens).unwrap_or(u32::MAX);
        let refill = self.full_at.saturating_duration_since(now);
        now + refill.saturating_sub(self.limit.interval * missing)
    }
}
