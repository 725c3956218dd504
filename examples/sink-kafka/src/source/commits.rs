//! Commits offsets, with one request in flight at a time.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::SettleError;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::Shared;
use super::client::Position;
use super::place::Place;
use crate::errors;

/// The delay before retrying a commit that was rejected because the group is rebalancing.
const REBALANCE_BACKOFF: Duration = Duration::from_millis(50);

impl Shared {
    /// Marks a record as done, and commits its partition up to the first record that is not done.
    /// The commit runs even if the returned handle is dropped.
    ///
    /// Concurrent settlements may commit in any order. Each request carries the offsets of all
    /// partitions as of the time when it is made, so a committed offset never moves backwards.
    pub(super) fn commit(self: &Arc<Self>, place: Place) -> JoinHandle<Result<(), SettleError>> {
        let mut offsets = self.context.offsets();
        let done = offsets.done(place);
        if offsets.buffer.needs_refill(place.partition) {
            self.context.wakeup.notify_one();
        }
        drop(offsets);

        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            match done {
                None => Err(SettleError::Lost(None)),
                // An earlier record is still unsettled. Its commit will cover this record too.
                Some(false) => Ok(()),
                Some(true) => {
                    let time_limit = shared.settings.client.timeout;
                    let committed = timeout(time_limit, shared.send_commit(place)).await;
                    shared.context.offsets().is_commit_failing = !matches!(committed, Ok(Ok(())));
                    committed.unwrap_or_else(|_| Err(errors::timeout().into()))
                }
            }
        })
    }

    /// Commits the positions that the brokers have not confirmed, in the background.
    pub(super) fn repeat_commit(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let place = self.context.offsets().any_unconfirmed()?;
        let (shared, time_limit) = (Arc::clone(self), self.settings.client.timeout);
        let committing = async move { drop(timeout(time_limit, shared.send_commit(place)).await) };
        Some(self.runtime.spawn(committing))
    }

    async fn send_commit(&self, place: Place) -> Result<(), SettleError> {
        loop {
            let guard = Arc::clone(&self.committing).lock_owned().await;
            let positions = self.uncommitted(place);
            let (Some(positions), Ok(member)) = (positions, self.member()) else {
                return Err(self.not_committed(Code::AssignmentLost));
            };
            if positions.is_empty() {
                return Ok(());
            }

            // The blocking task owns the guard, because the commit continues after a timeout.
            let committing = spawn_blocking(move || {
                let result = member.commit(&positions);
                drop(guard);
                result
            });

            match committing.await.unwrap_or(Err(Code::Fail)) {
                Ok(()) => return Ok(()),
                // The group is rebalancing.
                Err(Code::RebalanceInProgress | Code::IllegalGeneration) => {
                    sleep(REBALANCE_BACKOFF).await;
                }
                Err(code) => return Err(self.not_committed(code)),
            }
        }
    }

    /// Returns the positions to commit. The offsets and their topic ids are read under both locks,
    /// because a rewind changes both.
    fn uncommitted(&self, place: Place) -> Option<Vec<Position>> {
        let offsets = self.context.offsets();
        let topic_ids = self.context.topic_ids();
        let position = |(partition, offset)| Position {
            partition,
            offset,
            metadata: topic_ids.metadata(partition),
        };
        Some(
            offsets
                .uncommitted(place)?
                .into_iter()
                .map(position)
                .collect(),
        )
    }

    fn not_committed(&self, code: Code) -> SettleError {
        let code = match code {
            // The consumer is no longer a member of the group.
            Code::Fatal | Code::Fenced | Code::State => Code::AssignmentLost,
            code => code,
        };
        let error = errors::failed(code, &self.settings.client.topic, true);
        match error.code() {
            "NotAssigned" => SettleError::Lost(Some(error.into())),
            _ => error.into(),
        }
    }
}
