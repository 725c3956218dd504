//! A received message, and the request that each settlement becomes.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    AttemptLimit, Delivery, Received, SettleError, Settlement, SourceError,
    repeat_settlement_within,
};
use dispatch_api::plugin::RuntimeThread;
use tokio::time::Instant;

use super::api::is_receipt_handle_gone;
use super::settler::{Change, QueueCalls, Settler};
use super::visibility::{VisibilityExtender, VisibilityTimeout};
use crate::options::whole_seconds;

/// State shared by the deliveries of one subscription.
#[derive(Debug)]
pub(super) struct SettleContext {
    pub(super) settler: Settler,
    pub(super) visibility: VisibilityExtender<QueueCalls>,
    pub(super) attempt_limit: AttemptLimit,
    /// Gives every settlement the same jitter, so that those of a failed request also share its
    /// retries.
    pub(super) jitter_seed: u64,
    pub(super) is_fifo: bool,
    /// Runs the polls, extensions and settlements while the subscription or a delivery exists. The
    /// host balances its threads by their references, so this is the subscription's only one.
    pub(super) thread: Arc<RuntimeThread>,
}

impl SettleContext {
    /// Sends the deferred acks if no unsettled message is left to join them.
    fn send_deferred_if_idle(&self) {
        if self.visibility.is_idle() {
            self.settler.send_deferred();
        }
    }
}

/// Shared by the messages of one FIFO response until their settlements begin. The last one sends
/// the deferred acks, because SQS delivers no more of their groups before they are deleted.
pub(super) struct FifoBatch(pub(super) Arc<SettleContext>);

impl Drop for FifoBatch {
    fn drop(&mut self) {
        self.0.settler.send_deferred();
    }
}

/// A received message, whose lease is extended until it is settled or dropped.
pub(super) struct SqsDelivery {
    pub(super) context: Arc<SettleContext>,
    pub(super) received: Received,
    pub(super) receipt_handle: Arc<str>,
    pub(super) timeout: VisibilityTimeout,
    pub(super) batch: Mutex<Option<Arc<FifoBatch>>>,
}

impl SqsDelivery {
    fn leave_batch(&self) {
        *self.batch.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns the visibility timeout, in seconds, that implements `settlement`, or `None` if the
    /// message is to be deleted.
    fn visibility_timeout(&self, settlement: Settlement) -> Option<u64> {
        match settlement {
            Settlement::Ack => None,
            Settlement::Retry => Some(0),
            // After the last attempt, the next receive moves the message to the dead-letter queue.
            // A delay would only block its group, and deleting it would lose it.
            Settlement::RetryAfter(_) if self.received.is_last_attempt() => Some(0),
            Settlement::RetryAfter(delay) => Some(self.delay_seconds(delay)),
            Settlement::Drop => self.may_be_last_attempt().then_some(0),
        }
    }

    /// Without a receive count, any attempt may be the last.
    fn may_be_last_attempt(&self) -> bool {
        let count = self.received.redelivery_count().unwrap_or(u32::MAX);
        self.context.attempt_limit.is_reached_by(count)
    }

    /// Rounds `delay` up to whole seconds, and caps it at the 12-hour visibility limit.
    fn delay_seconds(&self, delay: Duration) -> u64 {
        let asked = whole_seconds(delay).as_secs();
        let latest = self.timeout.latest;
        let allowed = latest.saturating_duration_since(Instant::now()).as_secs();
        if asked > allowed {
            let telemetry = &self.context.settler.queue.api.telemetry;
            telemetry.delay_shortened(asked, allowed);
        }
        asked.min(allowed)
    }

    /// Settles the message on the subscription's thread, which no handler can block, and records
    /// the result.
    async fn finish(
        self: Box<Self>,
        settlement: Settlement,
        may_defer: bool,
    ) -> Result<(), SettleError> {
        let context = Arc::clone(&self.context);
        // Boxing keeps this large future from being copied into each one that wraps it.
        let settling = Box::pin(async move { self.carry_out(settlement, may_defer).await });
        let result = context.thread.run_unless_paused(settling).await;

        let code = result.as_ref().map_or_else(SettleError::code, |()| "");
        let telemetry = &context.settler.queue.api.telemetry;
        telemetry.settled(settlement.as_str(), code);
        result
    }

    async fn carry_out(&self, settlement: Settlement, may_defer: bool) -> Result<(), SettleError> {
        let SettleContext {
            settler,
            visibility,
            ..
        } = &*self.context;
        let is_ours = visibility.stop(self.timeout.number).await;
        if settlement != Settlement::Ack {
            self.context.send_deferred_if_idle();
        }

        // Try to acknowledge even after the lease has expired: a standard queue honors the delete
        // until another consumer receives the message.
        if !is_ours && settlement != Settlement::Ack {
            return Err(SettleError::Lost(None));
        }

        // Making it visible again would only repeat the handler in a busy loop.
        let count = self.received.redelivery_count().unwrap_or(0);
        let is_overdue = self
            .context
            .attempt_limit
            .is_reached_by(count.saturating_sub(1));
        if settlement != Settlement::Ack && is_overdue {
            return Err(SettleError::Refused(not_dead_lettered()));
        }

        let change = Change {
            receipt_handle: Arc::clone(&self.receipt_handle),
            visibility_timeout: self.visibility_timeout(settlement),
        };
        // A FIFO queue refuses an expired receipt handle, so a late change harms no other receiver.
        let hidden_for = change
            .visibility_timeout
            .filter(|_| !self.context.is_fifo)
            .map_or(Duration::MAX, Duration::from_secs);
        let until = self.received.lease().until();
        let services = settler.queue.api.services.clone();
        let services = services.with_seed(self.context.jitter_seed);

        // An ack waits only while there are other messages that could join it.
        let may_wait = || {
            // This runs once the change is queued, so the end of the batch sends it too.
            self.leave_batch();
            may_defer && is_ours && !visibility.is_idle()
        };
        let settle = || settler.settle(&change, may_wait);
        let settled = repeat_settlement_within(until, &services, hidden_for, settle).await;
        settled.map_err(|error| match is_receipt_handle_gone(&error) {
            true => SettleError::Lost(Some(error.into())),
            false => error.into(),
        })
    }
}

#[async_trait]
impl Delivery for SqsDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        self.finish(settlement, false).await
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        // The metrics count a release as `retry_after`.
        self.finish(Settlement::RetryAfter(Duration::ZERO), false)
            .await
    }

    async fn ack_deferred(self: Box<Self>) -> Result<(), SettleError> {
        self.finish(Settlement::Ack, true).await
    }
}

impl Drop for SqsDelivery {
    fn drop(&mut self) {
        if self.context.visibility.forget(self.timeout.number) {
            self.context.send_deferred_if_idle();
        }
    }
}

impl fmt::Debug for SqsDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsDelivery")
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}

fn not_dead_lettered() -> SourceError {
    SourceError::config(
        "DeadLetterMissing",
        "SQS did not move the message after its last attempt, so it returns after its visibility \
         timeout: check that the dead-letter queue exists, and restart the consumer if the redrive \
         policy has changed",
    )
}
