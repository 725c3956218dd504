//! `RateLimit`, which applies to a sink's deliveries or to a consumer, and its token bucket.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

/// The parameters of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RateLimit {
    pub(crate) interval: Duration,
    pub(crate) burst: NonZeroU32,
    pub(crate) is_shared: bool,
}

impl RateLimit {
    /// Allows `rate` deliveries per second, and `burst` at once after an idle period.
    /// Returns `None` unless `rate` is between 0.001 and 1,000,000.
    #[must_use]
    pub fn new(rate: f64, burst: NonZeroU32) -> Option<Self> {
        (0.001..=1e6).contains(&rate).then(|| Self {
            interval: Duration::from_secs_f64(rate.recip()),
            burst,
            is_shared: false,
        })
    }

    /// Returns the share of one of `nodes` dispatchers. A limit that is not shared is unchanged.
    pub(crate) fn divided(self, nodes: NonZeroU32) -> Self {
        match self.is_shared {
            true => Self {
                interval: self.interval * nodes.get(),
                burst: NonZeroU32::new(self.burst.get() / nodes).unwrap_or(NonZeroU32::MIN),
                ..self
            },
            false => self,
        }
    }
}

/// The methods that only the programs of this workspace use.
#[easy_ext::ext(RateLimitExt)]
pub impl RateLimit {
    /// Applies the limit to all dispatchers together. The host divides it with
    /// `DispatcherExt::share_rates`.
    fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }
}

#[derive(Debug)]
pub(crate) struct TokenBucket {
    pub(crate) limit: RateLimit,
    full_at: Instant,
}

impl TokenBucket {
    pub(crate) fn new(limit: RateLimit, now: Instant) -> Self {
        Self {
            limit,
            full_at: now,
        }
    }

    /// Takes a token, or returns when there will be one.
    pub(crate) fn take(&mut self, now: Instant) -> Result<(), Instant> {
        if self.tokens(now) == 0 {
            return Err(self.time_of(1, now));
        }
        self.full_at = self.full_at.max(now) + self.limit.interval;
        Ok(())
    }

    /// Takes up to `max` tokens, and returns their number.
    pub(crate) fn take_up_to(&mut self, max: usize, now: Instant) -> usize {
        (0..max).take_while(|_| self.take(now).is_ok()).count()
    }

    /// Returns tokens that were taken and not used.
    pub(crate) fn refund(&mut self, tokens: usize) {
        self.full_at -= self.limit.interval * u32::try_from(tokens).unwrap_or(0);
    }

    pub(crate) fn burst(&self) -> usize {
        usize::try_from(self.limit.burst.get()).unwrap_or(usize::MAX)
    }

    pub(crate) fn tokens(&self, now: Instant) -> usize {
        let refill = self.full_at.saturating_duration_since(now).as_nanos();
        let missing = refill.div_ceil(self.limit.interval.as_nanos());
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);
        self.burst().saturating_sub(missing)
    }

    /// Returns when the bucket has `tokens` tokens, which must not exceed the burst.
    pub(crate) fn time_of(&self, tokens: usize, now: Instant) -> Instant {
        let missing = u32::try_from(self.burst() - tokens).unwrap_or(u32::MAX);
        let refill = self.full_at.saturating_duration_since(now);
        now + refill.saturating_sub(self.limit.interval * missing)
    }
}
