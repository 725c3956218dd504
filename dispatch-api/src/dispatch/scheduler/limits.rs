//! Enforces the concurrency and rate limits of a destination, and tracks which of them delays its
//! deliveries.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::departure::BatchLimit;
use crate::dispatch::report::Limit;
use crate::routes::RateLimit;
use crate::support::adaptive::{AdaptiveLimit, Bounds, MAX_LIMIT};

/// The time constant of the moving average in `Limiter::waiting_share`.
const WAITING_TIME_CONSTANT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dispatch) enum Concurrency {
    Fixed(usize),
    Adaptive {
        initial: usize,
    },
    /// The sink limits itself.
    Unlimited,
}

/// The limits that a sink's options specify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dispatch) struct Limits {
    pub(in crate::dispatch) concurrency: Concurrency,
    pub(in crate::dispatch) rate: Option<RateLimit>,
    /// The longest time that a request can take.
    pub(in crate::dispatch) timeout: Duration,
}

impl Limits {
    /// The limit on claims keeps the requests of all sinks within the limit of open files.
    fn bounds(self) -> Option<Bounds> {
        let Concurrency::Adaptive { initial } = self.concurrency else {
            return None;
        };
        Some(Bounds {
            initial,
            max: MAX_LIMIT,
            timeout: self.timeout,
        })
    }
}

#[derive(Clone)]
pub(super) struct Limiter {
    pub(super) limits: Limits,
    pub(super) adaptive: Option<Box<AdaptiveLimit>>,
    /// The concurrency limit that the sink's batcher last reported.
    batches: Option<BatchLimit>,
    /// How many dispatchers share a cluster-wide rate limit.
    pub(super) nodes: NonZeroU32,
    /// When the token bucket is full again.
    pub(super) bucket_full_at: Instant,
    /// The limit for which jobs are waiting, or last waited.
    waited_for: Limit,
    is_waiting: bool,
    /// The recent share of the time in which jobs were waiting.
    waiting_share: f64,
    waiting_share_at: Instant,
}

impl Limiter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limits: Limits {
                concurrency: Concurrency::Fixed(1),
                rate: None,
                timeout: Duration::MAX,
            },
            adaptive: None,
            batches: None,
            nodes: NonZeroU32::MIN,
            bucket_full_at: now,
            waited_for: Limit::Concurrency,
            is_waiting: false,
            waiting_share: 0.0,
            waiting_share_at: now,
        }
    }

    pub(super) fn configure(&mut self, limits: Limits, now: Instant) {
        if limits.rate != self.limits.rate {
            self.bucket_full_at = now;
        }
        let bounds = limits.bounds();
        if bounds != self.limits.bounds() {
            self.adaptive = bounds.map(|bounds| Box::new(AdaptiveLimit::new(bounds, now)));
        }
        self.limits = limits;
    }

    /// Resets the adaptive limit and the batcher's last report.
    pub(super) fn restart(&mut self, now: Instant) {
        self.batches = None;
        if let Some(adaptive) = &mut self.adaptive {
            **adaptive = AdaptiveLimit::new(adaptive.bounds(), now);
        }
    }

    /// Returns the number of request slots, or `None` if the sink limits itself.
    pub(super) fn slots(&self) -> Option<usize> {
        match self.limits.concurrency {
            Concurrency::Fixed(slots) => Some(slots),
            Concurrency::Adaptive { .. } | Concurrency::Unlimited => {
                Some(self.adaptive.as_ref()?.limit())
            }
        }
    }

    /// Returns the limit on requests in flight, whether the scheduler or the sink's batcher
    /// enforces it.
    pub(super) fn concurrency(&self) -> Option<usize> {
        self.slots().or(self.batches.map(|batches| batches.limit))
    }

    /// The value at which the adaptive limit starts, if there is one.
    pub(super) fn initial(&self) -> Option<usize> {
        Some(self.adaptive.as_ref()?.bounds().initial)
    }

    /// Whether the adaptive limit is above its initial value.
    pub(super) fn is_raised(&self) -> bool {
        self.initial().is_some_and(|it| self.slots() > Some(it))
    }

    pub(super) fn is_adaptive(&self) -> bool {
        self.adaptive.is_some() || self.batches.is_some_and(|batches| batches.is_adaptive)
    }

    /// This dispatcher's part of the rate limit.
    fn rate(&self) -> Option<RateLimit> {
        Some(self.limits.rate?.divided(self.nodes))
    }

    /// When the rate limit next allows a job, if it allows none now.
    pub(super) fn next_token(&self, now: Instant) -> Option<Instant> {
        let rate = self.rate()?;
        let tolerance = rate.interval * (rate.burst.get() - 1);
        let wait = (self.bucket_full_at - now).saturating_sub(tolerance);
        (!wait.is_zero()).then(|| now + wait)
    }

    /// Reduces the bucket to one token if other dispatchers share the rate limit, because they may
    /// have used the burst already.
    pub(super) fn forgo_shared_burst(&mut self, now: Instant) {
        let is_shared = self.limits.rate.is_some_and(|rate| rate.is_shared) && self.nodes.get() > 1;
        if let Some(rate) = self.rate().filter(|_| is_shared) {
            self.bucket_full_at = now + rate.interval * (rate.burst.get() - 1);
        }
    }

    pub(super) fn take_token(&mut self, now: Instant) {
        if let Some(rate) = self.rate() {
            self.bucket_full_at = self.bucket_full_at.max(now) + rate.interval;
        }
    }

    pub(super) fn batch_departed(&mut self, batches: BatchLimit, now: Instant) {
        self.batches = Some(batches);
        self.set_waiting(None, now);
    }

    /// Records the limit for which jobs are waiting now.
    pub(super) fn set_waiting(&mut self, limit: Option<Limit>, now: Instant) {
        let is_batcher_full = self.batches.is_some_and(|batches| batches.is_reached);
        let limit = limit.or(is_batcher_full.then_some(Limit::Concurrency));
        if limit.is_some() != self.is_waiting {
            self.waiting_share = self.waiting_share(now);
            self.waiting_share_at = now;
            self.is_waiting = limit.is_some();
        }
        self.waited_for = limit.unwrap_or(self.waited_for);
    }

    fn waiting_share(&self, now: Instant) -> f64 {
        let weight = (-(now - self.waiting_share_at).div_duration_f64(WAITING_TIME_CONSTANT)).exp();
        self.waiting_share * weight + f64::from(self.is_waiting) * (1.0 - weight)
    }

    /// The limit for which jobs have been waiting most of the time.
    pub(super) fn limited_by(&self, now: Instant) -> Option<Limit> {
        (self.waiting_share(now) > 0.5).then_some(self.waited_for)
    }
}
