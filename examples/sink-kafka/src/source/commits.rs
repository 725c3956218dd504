//! Commits offsets, with one request in flight at a time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::consume::{LeaseExtender, SettleError, SourceError};
use dispatch_api::plugin::ErrorChain;
use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shared;
use super::client::Position;
use super::offsets::Offsets;
use super::record_id::RecordId;
use crate::errors;

/// The delay before retrying a commit that was rejected because the group is rebalancing.
const REBALANCE_BACKOFF: Duration = Duration::from_millis(50);

/// The time for which deferred acks are collected before their commit.
const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// A settlement that waits for a commit.
pub(super) struct Waiter {
    record_id: RecordId,
    result: oneshot::Sender<Result<(), SettleError>>,
}

type Committed = oneshot::Receiver<Result<(), SettleError>>;

impl Shared {
    /// Marks a record as done, and commits its partition up to the first record that is not done.
    /// The commit runs even if the returned future is dropped.
    pub(super) fn commit(
        self: &Arc<Self>,
        record_id: RecordId,
    ) -> impl Future<Output = Result<(), SettleError>> + use<> {
        let mut offsets = self.context.offsets();
        let lease = offsets.take_lease(record_id);
        let has_advanced = offsets.done(record_id);
        self.refill(offsets, record_id);

        let committed = has_advanced.map(|it| it.then(|| self.join_commit(record_id)));
        async move {
            let Some(committed) = committed.ok_or(SettleError::Lost(None))? else {
                // An earlier record is still unsettled. Its commit will cover this record too.
                return Ok(());
            };
            let result = committed
                .await
                .unwrap_or_else(|_| Err(errors::timeout().into()));

            if let Err(SettleError::Lost(Some(error)) | SettleError::Unknown(error)) = &result
                && error.code() == "NotAssigned"
            {
                lease.inspect(LeaseExtender::lose);
            }
            result
        }
    }

    /// Marks a record as done, and schedules a commit without waiting for it.
    pub(super) fn commit_later(self: &Arc<Self>, record_id: RecordId) -> Result<(), SettleError> {
        let mut offsets = self.context.offsets();
        let has_advanced = offsets.done(record_id).ok_or(SettleError::Lost(None))?;
        if has_advanced {
            offsets.defer(record_id);
        }
        self.refill(offsets, record_id);

        if has_advanced && !self.is_commit_scheduled.swap(true, Ordering::SeqCst) {
            self.runtime.spawn(Arc::clone(self).run_scheduled_commit());
        }
        Ok(())
    }

    /// Wakes a waiting receive if the end of this record has made enough room.
    fn refill(&self, offsets: MutexGuard<'_, Offsets>, record_id: RecordId) {
        let needs_refill = offsets.buffer.needs_refill(record_id.partition);
        drop(offsets);
        if needs_refill {
            self.context.wakeup.notify_one();
        }
    }

    /// No settlement returns the result of this commit, so a failure is reported here.
    async fn run_scheduled_commit(self: Arc<Self>) {
        sleep(COMMIT_DELAY).await;
        self.is_commit_scheduled.store(false, Ordering::SeqCst);
        let Some(committed) = self.repeat_commit() else {
            return;
        };

        if let Ok(Err(error)) = committed.await {
            self.context.meter.settled("ack", error.code());
            if let Some(count) = self.failed_commit_log.due() {
                tracing::warn!(
                    source = self.settings.name,
                    error = %ErrorChain(&error),
                    count,
                    "cannot commit the offsets of handled records, which may be delivered again"
                );
            }
        }
    }

    /// Commits the positions that the brokers have not confirmed, in the background.
    pub(super) fn repeat_commit(self: &Arc<Self>) -> Option<Committed> {
        let record_id = self.context.offsets().all_unconfirmed().next()?;
        Some(self.join_commit(record_id))
    }

    /// Joins the commit that follows the one in flight. Its first waiter starts it.
    fn join_commit(self: &Arc<Self>, record_id: RecordId) -> Committed {
        let (result, committed) = oneshot::channel();
        let mut waiters = self.waiters();
        waiters.push(Waiter { record_id, result });
        if waiters.len() == 1 {
            self.runtime.spawn(Arc::clone(self).run_commit());
        }
        committed
    }

    async fn run_commit(self: Arc<Self>) {
        let deadline = Instant::now() + self.settings.client.timeout;
        let guard = timeout_at(deadline, Arc::clone(&self.committing).lock_owned()).await;
        let mut waiters = std::mem::take(&mut *self.waiters());
        let sent = async { timeout_at(deadline, self.send_commit(guard?, &mut waiters)).await };
        let result = sent.await.unwrap_or_else(|_| Err(errors::timeout().into()));

        let mut offsets = self.context.offsets();
        offsets.is_commit_failing = result.is_err();
        if offsets.buffer.has_ready() {
            self.context.wakeup.notify_one();
        }
        drop(offsets);

        for waiter in waiters {
            drop(waiter.result.send(result.clone()));
        }
    }

    async fn send_commit(
        &self,
        mut guard: OwnedMutexGuard<()>,
        waiters: &mut Vec<Waiter>,
    ) -> Result<(), SettleError> {
        loop {
            let positions = self.uncommitted(waiters);
            if waiters.is_empty() {
                return Ok(());
            }
            let member = self
                .member()
                .map_err(|_| self.not_committed(Code::AssignmentLost))?;

            // The blocking task owns the guard, because the commit continues after a timeout.
            let committing = spawn_blocking(move || (member.commit(&positions), guard));
            let result;
            (result, guard) = committing
                .await
                .map_err(|_| self.not_committed(Code::Fail))?;

            match result {
                // The group is rebalancing.
                Err(Code::RebalanceInProgress | Code::IllegalGeneration) => {
                    sleep(REBALANCE_BACKOFF).await;
                }
                result => return result.map_err(|code| self.not_committed(code)),
            }
        }
    }

    /// Returns the positions to commit, and responds to the waiters that need none of them.
    ///
    /// Each request has the offsets of all partitions as of this time, so a committed offset never
    /// moves backwards. The offsets and their topic ids are read under both locks, because a rewind
    /// changes both.
    fn uncommitted(&self, waiters: &mut Vec<Waiter>) -> Vec<Position> {
        let offsets = self.context.offsets();
        for waiter in std::mem::take(waiters) {
            match offsets.is_committed(waiter.record_id) {
                Some(false) => waiters.push(waiter),
                Some(true) => drop(waiter.result.send(Ok(()))),
                None => drop(waiter.result.send(Err(handed_over()))),
            }
        }

        let topic_ids = self.context.topic_ids();
        let position = |record_id: RecordId| Position {
            record_id,
            metadata: topic_ids.metadata(record_id.partition),
        };
        offsets.all_unconfirmed().map(position).collect()
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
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

/// A member commits a revoked partition once more, but does not learn the result.
fn handed_over() -> SettleError {
    let text = "the partition was reassigned before its commit was confirmed";
    SettleError::Unknown(SourceError::transient("NotAssigned", text))
}
