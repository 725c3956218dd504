//! How a test waits for a condition. Each test program includes this file with `#[path]`.

// No program uses every item.
#![allow(dead_code)]

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The time after which a wait counts as a hang. It is far above what a busy machine needs, so that
/// no wait asserts a speed.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(300);

const FIRST_INTERVAL: Duration = Duration::from_millis(2);
const MAX_INTERVAL: Duration = Duration::from_millis(100);
const MAX_EXTRA_DELAY: Duration = Duration::from_secs(1);

/// Repeats `check` until it returns a value. Panics with its last error after [`HANG_TIMEOUT`].
pub(crate) async fn eventually<T, E: Display>(mut check: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + HANG_TIMEOUT;
    let mut interval = FIRST_INTERVAL;

    loop {
        let began = Instant::now();
        match check().await {
            Ok(value) => return value,
            Err(error) => assert!(
                Instant::now() < deadline,
                "still waiting after {HANG_TIMEOUT:?}: {error}"
            ),
        }

        // Frequent or slow checks would take CPU time from the work that they wait for.
        sleep(interval + (began.elapsed() * 3).min(MAX_EXTRA_DELAY)).await;
        interval = (interval * 2).min(MAX_INTERVAL);
    }
}

/// Waits until `holds` returns true. `condition` describes it in the failure.
pub(crate) async fn until(condition: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(async || holds().await.then_some(()).ok_or(condition)).await;
}
