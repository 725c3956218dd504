//! Deduplication ids for receives from a FIFO queue (`ReceiveRequestAttemptId`).
//!
//! A receive without a response may have hidden messages. If its id is sent again, SQS returns the
//! same messages. Otherwise their groups stay blocked until the visibility timeout expires.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatch_api::{Outcome, SinkError};
use tokio::time::Instant;

/// How long an id is reused. SQS retains it for five minutes.
const VALID: Duration = Duration::from_secs(270);

pub(super) struct ReceiveAttemptIds {
    services: HostServices,
    unresolved: Mutex<Vec<Attempt>>,
}

#[derive(Clone)]
struct Attempt {
    id: String,
    /// The `MaxNumberOfMessages` of the first request.
    max: usize,
    began: Instant,
}

/// A receive in flight. Its id is used again if it is dropped unresolved, for example because its
/// runtime shuts down.
pub(super) struct OpenAttempt<'a> {
    ids: &'a ReceiveAttemptIds,
    attempt: Attempt,
    /// An earlier request with this id has an unknown outcome.
    is_reused: bool,
    is_resolved: bool,
}

impl ReceiveAttemptIds {
    pub(super) fn new(services: &HostServices) -> Self {
        Self {
            services: services.clone(),
            unresolved: Mutex::default(),
        }
    }

    /// Reuses an unresolved attempt that requested at most `max` messages, or starts a new one.
    pub(super) fn next(&self, max: usize) -> OpenAttempt<'_> {
        let mut unresolved = self.unresolved();
        unresolved.retain(|attempt| attempt.began.elapsed() < VALID);

        let reused = unresolved.iter().position(|attempt| attempt.max <= max);
        let attempt = match reused {
            Some(at) => unresolved.swap_remove(at),
            None => Attempt {
                id: self.services.new_envelope_id().to_string(),
                max,
                began: Instant::now(),
            },
        };

        OpenAttempt {
            ids: self,
            attempt,
            is_reused: reused.is_some(),
            is_resolved: false,
        }
    }

    fn unresolved(&self) -> MutexGuard<'_, Vec<Attempt>> {
        self.unresolved
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenAttempt<'_> {
    pub(super) fn id(&self) -> &str {
        &self.attempt.id
    }

    /// Records the end of the request. An error says nothing about an earlier request with this id.
    pub(super) fn end(mut self, error: Option<&SinkError>) {
        self.is_resolved =
            error.is_none_or(|error| !self.is_reused && error.outcome() != Outcome::Unknown);
    }
}

impl Drop for OpenAttempt<'_> {
    fn drop(&mut self) {
        if !self.is_resolved {
            self.ids.unresolved().push(self.attempt.clone());
        }
    }
}
