//! The server's clock, which a test can move.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::Instant;

/// The wall clock of a server.
///
/// The server uses it for all time-dependent behavior: visibility timeouts, delays, retention,
/// deduplication, signature age and the `Date` header. It advances with Tokio's clock, so pausing
/// that clock stops it. A test can also move it explicitly, which wakes any waiting receive.
///
/// Clones share one clock, so two servers can be given the same one.
#[derive(Clone)]
pub struct Clock(watch::Sender<Anchor>);

/// The wall time at one instant, from which the clock computes the current time.
#[derive(Clone, Copy)]
struct Anchor {
    wall: Timestamp,
    instant: Instant,
}

impl Anchor {
    fn now(self) -> Timestamp {
        self.wall.plus(self.instant.elapsed())
    }
}

impl Clock {
    /// Creates a clock that starts at the system time.
    #[must_use]
    pub fn system() -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the one place where a server learns what day it is; from here on only tokio's time counts"
        )]
        let now = SystemTime::now();
        Self::starting_at(now)
    }

    /// Creates a clock that starts at `start`.
    #[must_use]
    pub fn starting_at(start: SystemTime) -> Self {
        Self(watch::Sender::new(Anchor {
            wall: Timestamp::from_system(start),
            instant: Instant::now(),
        }))
    }

    /// Returns the current time on this clock.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.timestamp().to_system()
    }

    /// Moves the clock forward.
    pub fn advance(&self, by: Duration) {
        self.0
            .send_modify(|anchor| anchor.wall = anchor.wall.plus(by));
    }

    /// Sets the clock, which may move it backward. A time before 1970 counts as 1970.
    pub fn set(&self, to: SystemTime) {
        self.0.send_replace(Anchor {
            wall: Timestamp::from_system(to),
            instant: Instant::now(),
        });
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        self.0.borrow().now()
    }

    /// Waits until the clock reaches `wake`, whether it runs or is moved there.
    pub(crate) async fn sleep_until(&self, wake: Timestamp) {
        let mut anchor = self.0.subscribe();
        loop {
            let now = anchor.borrow_and_update().now();
            if now >= wake {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(wake.since(now)) => {}
                _ = anchor.changed() => {}
            }
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock").field("now", &self.now()).finish()
    }
}

/// A moment on the server's clock, as the time since 1970.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Timestamp(Duration);

impl Timestamp {
    pub(crate) const MAX: Self = Self(Duration::MAX);

    pub(crate) fn from_system(time: SystemTime) -> Self {
        Self(time.duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    pub(crate) const fn from_seconds(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    pub(crate) fn to_system(self) -> SystemTime {
        UNIX_EPOCH.checked_add(self.0).unwrap_or(UNIX_EPOCH)
    }

    pub(crate) fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is in the future.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    pub(crate) fn seconds(self) -> u64 {
        self.0.as_secs()
    }

    pub(crate) fn millis(self) -> u128 {
        self.0.as_millis()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_clock_follows_tokios_time_and_wakes_sleepers_when_it_is_moved() {
        let clock = Clock::starting_at(UNIX_EPOCH - Duration::from_secs(1));
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.now(), UNIX_EPOCH + Duration::from_secs(5));
        let started = Instant::now();
        let sleeper = tokio::spawn({
            let clock = clock.clone();
            async move { clock.sleep_until(Timestamp::from_seconds(3_600)).await }
        });
        tokio::task::yield_now().await;
        clock.advance(Duration::from_secs(3_600));
        sleeper.await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
