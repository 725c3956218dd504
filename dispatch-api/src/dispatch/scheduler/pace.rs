//! Limits how quickly a lane or a sink that keeps failing takes deliveries from the outbox.
//!
//! Each claimed delivery has a price in time. A first attempt is cheap, because a healthy destination
//! would get it too, and because only a request can find a good hook among poison hooks. A retry is
//! expensive. A dead destination thus gets each hook once, at 100 per second, and otherwise 30 retries
//! per minute.

use std::time::Duration;

use tokio::time::Instant;

const CHEAP: Duration = Duration::from_millis(10);
const EXPENSIVE: Duration = Duration::from_secs(2);
/// This much can be spent in advance, so that each success is worth 30 retries of poison hooks.
const CREDIT: Duration = Duration::from_secs(60);

/// The number of first attempts that take as long as one retry.
pub(super) const FIRST_ATTEMPTS_PER_RETRY: usize =
    (EXPENSIVE.as_millis() / CHEAP.as_millis()) as usize;

/// What an attempt costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dispatch) enum Price {
    First,
    Retry,
    /// The hook's time has run out. This last attempt is cheap, or a backlog could never shrink.
    Overdue,
    /// The first of one or two attempts. It gets no credit, and costs as much as a retry, so that
    /// untried hooks remain as probes.
    ScarceFirst,
    /// A retry of a hook whose attempts are limited. It gets no credit, and costs more as the outage
    /// lasts, which must not use them up.
    ScarceRetry,
}

impl Price {
    /// Returns the price of a hook's next attempt, if its time has not run out.
    pub(in crate::dispatch) fn of(attempts: u32, max_attempts: Option<u32>) -> Self {
        match (attempts, max_attempts) {
            (0, None | Some(3..)) => Self::First,
            (0, Some(_)) => Self::ScarceFirst,
            (_, None) => Self::Retry,
            (_, Some(_)) => Self::ScarceRetry,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// When the deliveries so far have been paid for.
    paid_at: Option<Instant>,
}

impl Pace {
    /// `probe_delay` is `None` unless the breaker is open. A few failing hooks do not open it, and
    /// are not saved from their own retry policy.
    pub(super) fn pay(&mut self, price: Price, probe_delay: Option<Duration>, now: Instant) {
        let (earliest, time) = match (price, probe_delay) {
            (Price::First | Price::Overdue, _) => (now, CHEAP),
            (Price::Retry, _) | (_, None) => (now, EXPENSIVE),
            (Price::ScarceFirst, Some(_)) => (now + CREDIT, EXPENSIVE),
            (Price::ScarceRetry, Some(delay)) => (now + CREDIT, delay.max(2 * EXPENSIVE)),
        };
        self.paid_at = Some(self.paid_at.map_or(earliest, |at| at.max(earliest)) + time);
    }

    /// Admits the next delivery at once.
    pub(super) fn skip_wait(&mut self, now: Instant) {
        self.paid_at = self.paid_at.min(Some(now + CREDIT));
    }

    /// When the next delivery may be claimed, if that is still ahead.
    pub(super) fn next_claim(self, now: Instant) -> Option<Instant> {
        let debt = (self.paid_at? - now).saturating_sub(CREDIT);
        (!debt.is_zero()).then(|| now + debt)
    }
}
