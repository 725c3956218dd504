//! The clock of a store.
//!
//! Retry limits, the expiry of event ids and retention all use this clock. On PostgreSQL it is the
//! server's clock, regardless of the node's own. A forward step of the server's clock ages
//! everything that is stored, but running nodes do not count the step toward retry limits. For
//! SQLite, see `sqlite/clock_steps.rs`.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use dispatch_api::dispatch::Tries;
use dispatch_api::plugin::HostServices;
use tokio::time::Instant;

/// The store's clock: unix milliseconds that never go back while it runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub(super) began: i64,
    pub(super) since: Option<Instant>,
}

impl Clock {
    pub(super) fn now(self) -> i64 {
        let passed = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        self.began + passed.as_millis() as i64
    }
}

/// The clock of an SQLite store. It follows the wall clock forward, and never goes back.
#[derive(Debug)]
pub(super) struct WallClock {
    wall: HostServices,
    started: Clock,
    /// How far the wall clock has been stepped forward.
    correction: AtomicI64,
}

impl WallClock {
    /// A smaller lead of the wall clock is rounding or slewing.
    const MIN_STEP_MS: i64 = 500;

    pub(super) fn new(wall: HostServices, not_before: i64) -> Self {
        Self {
            started: Clock {
                began: unix_ms(&wall).max(not_before),
                since: Some(Instant::now()),
            },
            wall,
            correction: AtomicI64::new(0),
        }
    }

    pub(super) fn began(&self) -> i64 {
        self.started.began
    }

    pub(super) fn now(&self) -> i64 {
        self.steady() + self.correction()
    }

    /// The time without this run's steps. The dispatcher uses it, so no step ages a claimed delivery.
    pub(super) fn steady(&self) -> i64 {
        self.started.now()
    }

    fn correction(&self) -> i64 {
        self.correction.load(Ordering::Relaxed)
    }

    /// How far the wall clock has been stepped ahead of this one.
    pub(super) fn pending_step(&self) -> Option<i64> {
        // In this order, a delay between the two readings is no step.
        Some(unix_ms(&self.wall) - self.now()).filter(|step| *step >= Self::MIN_STEP_MS)
    }

    /// Only the writer steps the clock and converts times, so neither interrupts the other.
    pub(super) fn step(&self, step_ms: i64) {
        self.correction.fetch_add(step_ms, Ordering::Relaxed);
    }

    pub(super) fn to_steady(&self, tries: Tries) -> Tries {
        shifted(tries, -self.correction())
    }

    pub(super) fn to_stored(&self, tries: Tries) -> Tries {
        shifted(tries, self.correction())
    }
}

fn shifted(mut tries: Tries, by_ms: i64) -> Tries {
    for time in [&mut tries.first_at, &mut tries.grace_at] {
        // Zero is not a time.
        if let Some(at @ 1..) = time {
            *at = at.saturating_add_signed(by_ms).max(1);
        }
    }
    tries
}

impl Default for WallClock {
    fn default() -> Self {
        Self::new(HostServices::new(), 0)
    }
}

fn unix_ms(wall: &HostServices) -> i64 {
    i64::try_from(wall.unix_ms()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::{SystemTime, UNIX_EPOCH};

    use super::*;

    #[derive(Debug)]
    struct Settable(Mutex<u64>);

    impl dispatch_api::plugin::Clock for Settable {
        fn now(&self) -> SystemTime {
            UNIX_EPOCH + Duration::from_millis(*self.0.lock().unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_follows_the_wall_clock_only_forward() {
        let wall = Arc::new(Settable(Mutex::new(5_000)));
        let clock = WallClock::new(
            HostServices::new().with_clock(Arc::<Settable>::clone(&wall)),
            6_000,
        );
        for (wall_ms, expected) in [
            (6_000, 7_000),
            (900_000, 900_000),
            (1_000, 901_000),
            (902_100, 902_000),
        ] {
            tokio::time::advance(Duration::from_secs(1)).await;
            *wall.0.lock().unwrap() = wall_ms;
            clock.step(clock.pending_step().unwrap_or(0));
            assert_eq!(clock.now(), expected);
        }
    }
}
