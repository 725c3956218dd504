//! The clock of a store.

use std::time::Duration;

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
