//! The settings of a consumer, and its final report.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use crate::contract::retry::{Draw, all_backoffs, exponential, jittered};
use crate::contract::source::delivery::{Received, Settlement};
use crate::support::rate_limit::RateLimit;

const DEFAULT_RETRY_PAUSE: Duration = Duration::from_secs(1);
const MIN_EXTENDED_RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A message's attempts should outlast an outage of this length.
const SHORT_OUTAGE: Duration = Duration::from_secs(60);

/// The settings of a [`Consumer`](super::Consumer).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerSettings {
    /// The maximum number of handlers that run at once. Default 8.
    pub concurrency: NonZeroUsize,
    /// How long a handler may run. It is then cancelled, and its delivery is retried later. Default
    /// 5 minutes; `Duration::MAX` means no limit.
    pub handler_timeout: Duration,
    /// Whether to stop once the source is empty. Default false.
    ///
    /// The source counts as empty when two receives in a row return nothing, and began after the
    /// last settlement and after this run's retry delays of up to a minute had elapsed. Each
    /// receive [waits](super::Subscription::limit_wait) for at most two seconds, or longer if the
    /// source knows that a backlog remains, as on Kafka. The consumer also waits for the deliveries
    /// that its circuit breaker holds.
    /// Delayed messages, those that other consumers hold and, rarely, visible ones can remain.
    ///
    /// Failed receives are retried without a limit, so also give a scheduled job a deadline.
    pub until_empty: bool,
    /// The backoff after the first failed receive. It doubles up to
    /// [`max_pause`](ConsumerSettings::max_pause). Default 200 ms.
    pub pause: Duration,
    /// The maximum backoff after failed receives, even if the broker requests a longer one. Default
    /// 30 s.
    pub max_pause: Duration,
    /// The delay before a message is redelivered after its handler failed, panicked or timed out.
    /// It doubles with each delivery up to [`max_retry_pause`](ConsumerSettings::max_retry_pause),
    /// with up to 20% jitter. Default 1 s.
    pub retry_pause: Duration,
    /// Whether `retry_pause` is extended if a message would otherwise use up its attempts within a
    /// minute. It then becomes 30 seconds, or 60 seconds for two attempts. This needs a known
    /// [limit](super::Properties::attempt_limit), and does not apply with `until_empty`.
    ///
    /// Default false. [`Consumer::default`](super::Consumer::default) turns it on until a
    /// [`retry_pause`](super::Consumer::retry_pause) is set.
    pub extends_retry_pause: bool,
    /// The maximum delay before a redelivery. Default 15 minutes.
    pub max_retry_pause: Duration,
    /// How long the [circuit breaker](super::Consumer#circuit-breaker) may stay open. This is the
    /// longest outage that it covers, and the longest time for which it holds a failed delivery.
    /// Default zero, which turns the breaker off.
    pub breaker_limit: Duration,
    /// The maximum rate at which this consumer starts handlers. It also restricts receives, so the
    /// excess stays in the queue and uses no attempt. Default: no limit.
    ///
    /// An open receive reserves its part of the burst, so the burst must cover two round trips to
    /// the broker. Messages that wait behind their group do not count until they start.
    pub rate_limit: Option<RateLimit>,
}

impl ConsumerSettings {
    /// Turns the [circuit breaker](super::Consumer#circuit-breaker) on, with a
    /// [limit](Self::breaker_limit) of 15 minutes.
    #[must_use]
    pub fn with_breaker(mut self) -> Self {
        self.breaker_limit = Duration::from_secs(900);
        self
    }

    /// Returns the settlement for a delivery whose handler failed: a retry after a delay that grows
    /// with the delivery count.
    #[must_use]
    pub fn retry_later(&self, received: &Received) -> Settlement {
        let attempt = received.redelivery_count().and_then(NonZeroU32::new);
        let attempt = attempt.unwrap_or(NonZeroU32::MIN);
        let first = self.first_pause(received.max_attempts());
        let pause = exponential(first, self.max_retry_pause, attempt);
        // The jitter is derived from the message's id, so that messages that failed together are
        // redelivered at different times, and a test sees the same delay in every run.
        let mut hasher = DefaultHasher::new();
        (received.id(), attempt).hash(&mut hasher);
        let draw = Draw::new(hasher.finish() as f64 / u64::MAX as f64);
        Settlement::RetryAfter(jittered(pause, draw).min(self.max_retry_pause))
    }

    /// Returns the sum of the delays between `max_attempts` attempts, without jitter.
    pub(super) fn retry_schedule(&self, max_attempts: u32) -> Duration {
        all_backoffs(
            self.first_pause(max_attempts),
            self.max_retry_pause,
            max_attempts,
        )
    }

    /// Returns the delay before the second of `max_attempts` attempts, where 0 means no known limit.
    fn first_pause(&self, max_attempts: u32) -> Duration {
        // The delay doubles, so all delays together are this multiple of the first.
        let multiple = 2_u32.saturating_pow(max_attempts.saturating_sub(1)) - 1;
        let is_too_short = multiple > 0 && self.retry_pause.saturating_mul(multiple) < SHORT_OUTAGE;
        match is_too_short && self.extends_retry_pause && !self.until_empty {
            true => MIN_EXTENDED_RETRY_PAUSE.max(SHORT_OUTAGE / multiple),
            false => self.retry_pause,
        }
    }
}

impl Default for ConsumerSettings {
    fn default() -> Self {
        Self {
            concurrency: NonZeroUsize::new(8).expect("8 is not zero"),
            handler_timeout: Duration::from_secs(300),
            until_empty: false,
            pause: Duration::from_millis(200),
            max_pause: Duration::from_secs(30),
            retry_pause: DEFAULT_RETRY_PAUSE,
            extends_retry_pause: false,
            max_retry_pause: Duration::from_secs(900),
            breaker_limit: Duration::ZERO,
            rate_limit: None,
        }
    }
}

/// The counts of a consumer's deliveries, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerReport {
    /// Deliveries received.
    pub received: u64,
    /// Deliveries settled with `ack`.
    pub acked: u64,
    /// Deliveries settled with `retry` or `retry_after`, because the handler returned it, panicked
    /// or timed out.
    pub retried: u64,
    /// Deliveries, with any result, whose message is redelivered only after more than a minute.
    /// [`until_empty`](super::ConsumerSettings::until_empty) does not wait for them.
    pub postponed: u64,
    /// Deliveries settled with `drop`.
    pub dropped: u64,
    /// [Last attempts](Received::is_last_attempt) that were retried, dropped or released, so that
    /// their message goes to the dead-letter queue. They are not counted under those results.
    pub dead_lettered: u64,
    /// Deliveries released without being handled.
    pub given_back: u64,
    /// Deliveries released because a shutdown cancelled their handler.
    pub abandoned: u64,
    /// Settlements of any kind that are not known to have taken effect.
    pub unsettled: u64,
    /// Receives that failed.
    pub failed_receives: u64,
}

impl ConsumerReport {
    /// Whether every delivery is known to be settled.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.received
            == self.acked
                + self.retried
                + self.dropped
                + self.dead_lettered
                + self.given_back
                + self.abandoned
    }
}
