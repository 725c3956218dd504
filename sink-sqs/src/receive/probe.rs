//! Sends one batch of settlements at a time while SQS fails them.
//!
//! Every failed settlement is repeated. Without this, an outage would cost requests in proportion to
//! the messages that a consumer had in progress.

use dispatch_api::batch::Answer;
use dispatch_api::{ErrorClass, SinkError};
use tokio::sync::Mutex;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Probe {
    /// The latest request, if it failed as a whole. It is locked while a probe is in flight.
    failure: Mutex<Option<Failure>>,
}

#[derive(Debug)]
struct Failure {
    error: SinkError,
    /// When the request ended, if it was a probe.
    probed_at: Option<Instant>,
}

impl Probe {
    /// Sends a batch of `entries`, unless a probe that is in flight fails. They then get its error.
    pub(super) async fn send(
        &self,
        entries: usize,
        request: impl Future<Output = Vec<Answer>>,
    ) -> Vec<Answer> {
        let arrived_at = Instant::now();
        let mut failure = self.failure.lock().await;
        match &*failure {
            Some(known) if known.probed_at > Some(arrived_at) => {
                vec![Err(known.error.clone()); entries]
            }
            Some(_) => {
                let answers = request.await;
                *failure = Failure::of(&answers, Some(Instant::now()));
                answers
            }
            None => {
                drop(failure);
                let answers = request.await;
                // A probe that is in flight will have the later result.
                if let Ok(mut failure) = self.failure.try_lock() {
                    *failure = Failure::of(&answers, None);
                }
                answers
            }
        }
    }
}

impl Failure {
    fn of(answers: &[Answer], probed_at: Option<Instant>) -> Option<Self> {
        let is_temporary = |answer: &Answer| {
            let class = answer.as_ref().err().map(SinkError::class);
            matches!(
                class,
                Some(ErrorClass::Transient | ErrorClass::RetryAfter(_))
            )
        };
        let error = answers.first()?.as_ref().err()?.clone();
        answers
            .iter()
            .all(is_temporary)
            .then_some(Self { error, probed_at })
    }
}
