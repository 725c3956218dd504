//! The clock that measures how long a delivery has been retried.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// A forward jump of the outbox's clock by at least this much is a *step*: the clock was set. A
/// smaller jump counts as elapsed time.
const MIN_STEP_MS: u64 = 60_000;

/// A time in unix milliseconds, and the instant at which it was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    unix_ms: u64,
    at: Instant,
}

impl Reading {
    pub(super) fn now(unix_ms: u64) -> Self {
        let at = Instant::now();
        Self { unix_ms, at }
    }

    fn extrapolate(self) -> u64 {
        self.unix_ms + self.at.elapsed().as_millis() as u64
    }
}

/// A clock that follows the outbox's clock if the outbox reports one, and otherwise counts from one
/// reading of the wall clock. Setting either of those clocks forward does not use up a delivery's
/// retry time.
pub(super) struct RetryClock {
    reading: Reading,
    follows_outbox: bool,
    /// The range of times that the last step of the outbox's clock skipped.
    skipped: Range<u64>,
}

impl RetryClock {
    pub(super) fn new(wall: Reading) -> Self {
        Self {
            reading: wall,
            follows_outbox: false,
            skipped: 0..0,
        }
    }

    pub(super) fn follow(&mut self, outbox: Reading) {
        let step = self.now()..outbox.extrapolate();
        if self.follows_outbox && step.start + MIN_STEP_MS <= step.end {
            self.skipped = step;
        }
        (self.reading, self.follows_outbox) = (outbox, true);
    }

    pub(super) fn now(&self) -> u64 {
        self.reading.extrapolate()
    }

    /// Returns the time that has elapsed since `unix_ms`, excluding the time that the last step
    /// skipped.
    pub(super) fn since(&self, unix_ms: u64) -> Duration {
        let (now, Range { start, end }) = (self.now(), &self.skipped);
        // The skipped time is not subtracted if the clock has since been set back.
        let skipped = match unix_ms <= *start && *end <= now + MIN_STEP_MS / 2 {
            true => end - start,
            false => 0,
        };
        Duration::from_millis(now.saturating_sub(unix_ms.saturating_add(skipped)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_step_of_the_outbox_s_clock_ages_nothing() {
        const DAY: u64 = 86_400_000;
        let mut clock = RetryClock::new(Reading::now(DAY));
        for (shown, first_at, age) in [
            // The first reading is no step, however wrong the node's own clock is.
            (10 * DAY, DAY, 9 * DAY),
            (12 * DAY, 10 * DAY, 1_000),
            (12 * DAY + 1_000, 12 * DAY, 1_000),
            (10 * DAY + 3_000, 10 * DAY, 3_000),
        ] {
            tokio::time::advance(Duration::from_secs(1)).await;
            clock.follow(Reading::now(shown));
            assert_eq!(clock.since(first_at), Duration::from_millis(age), "{shown}");
        }
    }
}
