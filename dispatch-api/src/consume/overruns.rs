//! Warns of handlers that outlast their timeout, because a blocked thread cannot be cancelled.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::contract::source::delivery::Received;
use crate::support::rate_limited_log::RateLimitedLog;

/// The time that a cancellation may take on a busy runtime.
const MARGIN: Duration = Duration::from_secs(1);
/// One blocked thread can also keep many other handlers from being cancelled.
const MAX_WARNINGS_AT_ONCE: usize = 10;

pub(super) struct Overruns {
    limit: Duration,
    running: Mutex<Running>,
    ended: RateLimitedLog,
}

#[derive(Default)]
struct Running {
    started: u64,
    /// The handlers that have had no warning, oldest first.
    handlers: BTreeMap<u64, Run>,
}

struct Run {
    began: Instant,
    received: Received,
}

/// Counts a handler as running until it is dropped.
pub(super) struct Watched<'a> {
    overruns: &'a Overruns,
    number: u64,
}

impl Overruns {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            limit: timeout.saturating_add(MARGIN),
            running: Mutex::default(),
            ended: RateLimitedLog::new(),
        }
    }

    /// Returns `None` if handlers have no timeout.
    pub(super) fn start(&self, received: &Received) -> Option<Watched<'_>> {
        if self.limit == Duration::MAX {
            return None;
        }

        let run = Run {
            began: Instant::now(),
            received: received.clone(),
        };
        let mut running = self.running();
        running.started += 1;
        let number = running.started;
        running.handlers.insert(number, run);
        Some(Watched {
            overruns: self,
            number,
        })
    }

    /// Warns once of each handler that keeps running. Poll it on a task that runs no handler.
    pub(super) async fn watch(&self) -> Infallible {
        loop {
            let oldest = self
                .running()
                .handlers
                .values()
                .next()
                .map(|it| it.began.elapsed());
            sleep(
                self.limit
                    .saturating_sub(oldest.unwrap_or_default())
                    .max(MARGIN),
            )
            .await;

            let is_overdue = |_: &u64, run: &mut Run| run.began.elapsed() >= self.limit;
            let overdue = Vec::from_iter(
                self.running()
                    .handlers
                    .extract_if(.., is_overdue)
                    .take(MAX_WARNINGS_AT_ONCE),
            );
            overdue.iter().for_each(|(_, run)| run.warn(1));
        }
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Warns afterwards if the handler has also kept [`Overruns::watch`] from running.
impl Drop for Watched<'_> {
    fn drop(&mut self) {
        let run = self.overruns.running().handlers.remove(&self.number);
        if let Some(run) = run.filter(|it| it.began.elapsed() >= self.overruns.limit)
            && let Some(count) = self.overruns.ended.due()
        {
            run.warn(count);
        }
    }
}

impl Run {
    fn warn(&self, count: u64) {
        tracing::warn!(
            message_id = self.received.id(),
            count,
            "a handler exceeded handler_timeout, and keeps its message while its thread is blocked; \
             move blocking work to tokio::task::spawn_blocking"
        );
    }
}
