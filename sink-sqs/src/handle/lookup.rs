//! Resolves a queue's name in the background, for its first sends.
//!
//! Deliveries that awaited the lookup would reach the batcher in any order. They are deferred
//! instead, so that the sender keeps their places, as it does at a full sink.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use dispatch_api::{Envelope, Outcome, SinkError};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::instrument::WithSubscriber as _;

use crate::receive::SqsQueue;

/// The sends that waited for a lookup share its failure for this long, instead of each repeating it.
const FAILURE_LIFETIME: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Lookup(Mutex<Option<Attempt>>);

#[derive(Debug)]
struct Attempt {
    task: JoinHandle<()>,
    /// An attempt without a result by this time is on an idle runtime.
    abandon_at: Instant,
    failure: Arc<OnceLock<Failure>>,
    is_reported: bool,
}

#[derive(Debug)]
struct Failure {
    error: SinkError,
    at: Instant,
    unix_ms: i64,
}

impl Lookup {
    /// Returns the queue's URL, the lookup's error, or a deferral while the lookup runs.
    pub(super) fn url<'a>(
        &self,
        queue: &'a SqsQueue,
        envelope: &Envelope,
    ) -> Result<&'a str, SinkError> {
        let mut attempt = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // This is read before the results, so that a task that ends in between is not repeated.
        let is_running = attempt.as_ref().is_some_and(Attempt::is_running);

        if let Some(url) = queue.known_url() {
            return Ok(url);
        }
        if let Some(error) = attempt.as_mut().and_then(|it| it.error_for(envelope)) {
            return Err(error);
        }

        if !is_running {
            *attempt = Some(Attempt::start(queue.clone()));
        }
        Err(SinkError::retry_after(
            Duration::ZERO,
            Outcome::NotStored,
            "LookupPending",
            "SQS has not yet returned the queue's URL",
        ))
    }
}

impl Attempt {
    fn start(queue: SqsQueue) -> Self {
        let abandon_at = Instant::now() + queue.config.connection.timeout + FAILURE_LIFETIME;
        let failure = Arc::new(OnceLock::new());

        let result = Arc::clone(&failure);
        let lookup = async move {
            if let Err(error) = queue.url().await {
                let (at, unix_ms) = (Instant::now(), queue.services.unix_ms().cast_signed());
                let _ = result.set(Failure { error, at, unix_ms });
            }
        };

        Self {
            task: tokio::spawn(lookup.with_current_subscriber()),
            abandon_at,
            failure,
            is_reported: false,
        }
    }

    fn is_running(&self) -> bool {
        !self.task.is_finished() && Instant::now() < self.abandon_at
    }

    fn error_for(&mut self, envelope: &Envelope) -> Option<SinkError> {
        let failure = self.failure.get()?;
        // A later send looks again, because its caller may just have created the queue.
        let has_waited = !self.is_reported || envelope.received_at() < failure.unix_ms;
        self.is_reported = true;
        (has_waited && failure.at.elapsed() < FAILURE_LIFETIME).then(|| failure.error.clone())
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.task.abort();
    }
}
