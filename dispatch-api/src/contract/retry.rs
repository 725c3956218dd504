//! The retry policy: exponential backoff with jitter.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::contract::error::ErrorClass;

/// The longest delay that a destination can request: one hour.
pub const RETRY_AFTER_CEILING: Duration = Duration::from_secs(60 * 60);

const THROTTLE_BASE: Duration = Duration::from_millis(500);
const THROTTLE_CAP: Duration = Duration::from_secs(20);

/// A random number in [0, 1) that determines the jitter of a backoff.
///
/// A value outside the range is clamped, and NaN becomes 0, so that no draw can make a backoff
/// negative or infinite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Draw(f64);

impl Draw {
    /// Creates a draw with this value.
    #[must_use]
    pub fn new(value: f64) -> Self {
        Self(if value.is_nan() {
            0.0
        } else {
            value.clamp(0.0, 1.0)
        })
    }

    /// Returns this fraction of `whole`.
    #[must_use]
    pub fn of(self, whole: Duration) -> Duration {
        whole.mul_f64(self.0)
    }
}

/// Returns the backoff for a throttled message whose destination did not specify a delay.
///
/// The backoff uses full jitter: it lies between zero and a window that starts at 500 ms and
/// doubles with each attempt, up to 20 s.
///
/// Full jitter spreads callers that were throttled together over the whole window.
#[must_use]
pub fn throttle_after(attempt: NonZeroU32, draw: Draw) -> Duration {
    draw.of(exponential(THROTTLE_BASE, THROTTLE_CAP, attempt))
}

/// Returns `base`, doubled for every attempt after the first, up to `cap`.
pub(crate) fn exponential(base: Duration, cap: Duration, attempt: NonZeroU32) -> Duration {
    let doublings = attempt.get() - 1;
    let factor = 1_u32.checked_shl(doublings).unwrap_or(u32::MAX);
    base.saturating_mul(factor).min(cap)
}

/// Returns 0.8 to 1.2 times the backoff, so that its average is unchanged.
pub(crate) fn jittered(pause: Duration, draw: Draw) -> Duration {
    let spread = draw.of(pause / 5).saturating_mul(2);
    (pause - pause / 5).saturating_add(spread)
}

/// A host's retry policy: capped exponential backoff with jitter, by default for one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryPolicy {
    /// The backoff after the first attempt. Default 100 ms.
    pub base: Duration,
    /// The maximum backoff, unless the destination requests a longer one. Default 300 s.
    pub max: Duration,
    /// The maximum number of attempts per message, including the first. Default: no limit.
    pub max_attempts: Option<NonZeroU32>,
    /// How long a message is retried, counted from its first attempt. The last attempt is made at
    /// the end of that time. Default 24 hours.
    ///
    /// A dispatcher counts from a hook's arrival instead, if the hook has waited behind one of its
    /// ordering key that ran out of retries.
    pub max_elapsed: Duration,
    /// Whether each backoff varies by up to 20% in either direction, so that messages that failed
    /// together are not retried together. Default true.
    pub jitter: bool,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            base: Duration::from_millis(100),
            max: Duration::from_secs(300),
            max_attempts: None,
            max_elapsed: Duration::from_secs(24 * 60 * 60),
            jitter: true,
        }
    }
}

impl RetryPolicy {
    /// Returns the backoff before the next attempt, or `None` if the message must be dead-lettered.
    ///
    /// `attempt` is the attempt that failed with `class`, and `elapsed` is the time since the first
    /// attempt.
    ///
    /// If the destination requests a delay, the backoff is the longer of that delay and the
    /// policy's own. Jitter only lengthens a requested delay. Only [`RETRY_AFTER_CEILING`] and the
    /// end of [`max_elapsed`](RetryPolicy::max_elapsed) shorten it.
    #[must_use]
    pub fn pause(
        &self,
        attempt: NonZeroU32,
        elapsed: Duration,
        class: ErrorClass,
        draw: Draw,
    ) -> Option<Duration> {
        let left = self.max_elapsed.saturating_sub(elapsed);
        let is_last = self.max_attempts.is_some_and(|max| attempt >= max) || left.is_zero();
        if !class.is_retryable() || is_last {
            return None;
        }

        let own = self.own_backoff(attempt, draw);
        let pause = match class {
            ErrorClass::RetryAfter(requested) => {
                let requested = requested.min(RETRY_AFTER_CEILING);
                let spread = if self.jitter {
                    draw.of(requested / 5)
                } else {
                    Duration::ZERO
                };
                own.max((requested + spread).min(RETRY_AFTER_CEILING))
            }
            _ => own,
        };
        Some(pause.min(left))
    }

    /// Returns the time from the first attempt to the last, if only backoffs without jitter pass
    /// between them.
    pub(crate) fn span(&self) -> Duration {
        let backoffs = |attempts: NonZeroU32| all_backoffs(self.base, self.max, attempts.get());
        (self.max_attempts).map_or(self.max_elapsed, |it| backoffs(it).min(self.max_elapsed))
    }

    fn own_backoff(&self, attempt: NonZeroU32, draw: Draw) -> Duration {
        let pause = exponential(self.base, self.max, attempt);
        match self.jitter {
            true => jittered(pause, draw).min(self.max),
            false => pause,
        }
    }
}

/// Returns the sum of the [`exponential`] backoffs between this number of attempts.
pub(crate) fn all_backoffs(base: Duration, max: Duration, attempts: u32) -> Duration {
    // A backoff doubles at most 32 times.
    let backoffs = attempts.saturating_sub(1);
    let growing = backoffs.min(u32::BITS);
    let backoff = |earlier| exponential(base, max, NonZeroU32::MIN.saturating_add(earlier));

    let constant = backoff(growing).saturating_mul(backoffs - growing);
    (0..growing)
        .map(backoff)
        .fold(constant, Duration::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3_600;

    fn attempt(number: u32) -> NonZeroU32 {
        NonZeroU32::new(number).unwrap()
    }

    #[test]
    fn backoffs_double_up_to_the_cap_and_the_last_attempt_comes_a_day_after_the_first() {
        let plain = RetryPolicy {
            jitter: false,
            max_attempts: NonZeroU32::new(500),
            ..RetryPolicy::default()
        };
        let requested = |millis| ErrorClass::RetryAfter(Duration::from_millis(millis));
        let transient = ErrorClass::Transient;
        for (number, elapsed, class, millis) in [
            (1, 0, transient, Some(100)),
            (2, 0, transient, Some(200)),
            (12, 0, transient, Some(204_800)),
            (13, 0, transient, Some(300_000)),
            (499, 0, transient, Some(300_000)),
            (500, 0, transient, None),
            (u32::MAX, 0, transient, None),
            (300, DAY - 10, transient, Some(10_000)),
            (300, DAY, transient, None),
            (1, 0, ErrorClass::Permanent, None),
            (1, 0, ErrorClass::Config, None),
            // The longer of the requested delay and the backoff applies, up to an hour.
            (13, 0, requested(1), Some(300_000)),
            (1, 0, requested(7_000), Some(7_000)),
            (1, 0, requested(u64::MAX), Some(3_600_000)),
        ] {
            let elapsed = Duration::from_secs(elapsed);
            let pause = plain.pause(attempt(number), elapsed, class, Draw::new(0.5));
            let millis = millis.map(Duration::from_millis);
            assert_eq!(pause, millis, "attempt {number}, {elapsed:?}, {class}");
        }
    }

    #[test]
    fn jitter_stays_within_a_fifth_and_under_the_cap_and_never_undercuts_a_request() {
        let policy = RetryPolicy::default();
        let requested = ErrorClass::RetryAfter(Duration::from_secs(120));
        let years = ErrorClass::RetryAfter(Duration::MAX);
        for step in 0..=1_000 {
            let draw = Draw::new(f64::from(step) / 1_000.0);
            for (number, class, min, max) in [
                (2, ErrorClass::Transient, 160, 240),
                (13, ErrorClass::Transient, 240_000, 300_000),
                (9, requested, 120_000, 144_000),
                (1, years, 3_600_000, 3_600_000),
            ] {
                let pause = policy.pause(attempt(number), Duration::ZERO, class, draw);
                let millis = pause.unwrap().as_millis();
                assert!((min..=max).contains(&millis), "{draw:?} gave {millis}");
            }
        }
    }

    #[test]
    fn the_largest_numbers_saturate() {
        let policy = RetryPolicy {
            base: Duration::MAX,
            max: Duration::MAX,
            max_elapsed: Duration::MAX,
            ..RetryPolicy::default()
        };
        for draw in [0.0, 0.5, 1.0].map(Draw::new) {
            for number in [1, 31, 32, 33, 64, u32::MAX].map(attempt) {
                let pause = policy.pause(number, Duration::ZERO, ErrorClass::Transient, draw);
                assert!(pause.unwrap() >= Duration::MAX / 5 * 3, "{draw:?}");
                assert!(throttle_after(number, draw) <= THROTTLE_CAP);
            }
        }
    }

    #[test]
    fn a_throttled_message_draws_from_the_whole_window() {
        assert_eq!(throttle_after(attempt(1), Draw::new(0.0)), Duration::ZERO);
        assert_eq!(
            throttle_after(attempt(3), Draw::new(0.5)),
            Duration::from_secs(1)
        );
    }

    #[test]
    fn a_draw_out_of_range_is_brought_into_it() {
        assert_eq!(Draw::new(f64::NAN), Draw::new(0.0));
        assert_eq!(Draw::new(-3.0), Draw::new(0.0));
        assert_eq!(Draw::new(f64::INFINITY), Draw::new(1.0));
    }

    #[test]
    fn a_schedule_spans_its_backoffs_or_its_time_limit() {
        let day = 86_400_000;
        for (attempts, millis) in [
            (0, day),
            (1, 0),
            (4, 700),
            (50, 11_509_500),
            (u32::MAX, day),
        ] {
            let policy = RetryPolicy {
                max_attempts: NonZeroU32::new(attempts),
                ..RetryPolicy::default()
            };
            assert_eq!(policy.span(), Duration::from_millis(millis), "{attempts}");
        }
    }
}
