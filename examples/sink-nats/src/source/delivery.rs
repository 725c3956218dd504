//! One received message and its settlement: ack, nak, term.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::SinkError;
use dispatch_api::consume::{
    Delivery, Received, SettleError, Settlement, repeat_settlement_within,
};
use tokio::time::Instant;

use super::api::{ConsumerApi, ReplyTo};
use super::dead_letter::{DeadLetter, headers_of_copy};
use super::lease::ExtendedLease;
use super::origin::Origin;
use crate::outgoing::Outgoing;

/// The maximum retry delay. The server adds the delay to the current time in nanoseconds, which
/// must not overflow.
const MAX_DELAY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// One received message, leased until it is settled or dropped.
pub(super) struct NatsDelivery {
    pub(super) api: Arc<ConsumerApi>,
    pub(super) dead_letter: Option<Arc<DeadLetter>>,
    pub(super) received: Received,
    pub(super) origin: Origin,
    pub(super) reply: ReplyTo,
    pub(super) lease: ExtendedLease,
    /// Counts this delivery as in flight until it is settled or dropped.
    pub(super) _in_flight: Arc<()>,
}

impl NatsDelivery {
    /// Returns the number of deliveries after which the message is dead-lettered.
    pub(super) fn max_attempts(&self) -> u64 {
        let policy = self.dead_letter.as_ref();
        policy.map_or(u64::MAX, |policy| policy.max_attempts.into())
    }

    /// Copies the message to the dead-letter subject, and terminates the original once a stream has
    /// acknowledged the copy. Without a dead-letter policy, only terminates the message.
    ///
    /// # Errors
    ///
    /// After an error the original may be redelivered, and the copy may already be stored.
    pub(super) async fn move_to_dead_letter(&self) -> Result<(), SettleError> {
        let Some(policy) = &self.dead_letter else {
            return self.send_settlement(Settlement::Drop).await;
        };
        let copied = self.copy(&policy.subject).await;
        let code = copied.as_ref().map_or_else(SinkError::code, |()| "");
        self.api.meter.dead_lettered(code);
        *policy.failed_at() = copied.is_err().then(Instant::now);
        copied.map_err(SettleError::from)?;
        self.send_settlement(Settlement::Drop).await
    }

    async fn copy(&self, subject: &str) -> Result<(), SinkError> {
        // Include the timestamp, because a recreated stream reuses sequence numbers, and the
        // consumer, because a stream deduplicates across all of its subjects.
        let durable = &self.api.settings.durable;
        let id = format!("{}@{}/{durable}", self.received.id(), self.origin.stored_at);
        let mut message = Outgoing::new(subject, self.received.body().clone());
        message.headers = headers_of_copy(self.received.attributes(), &id);
        self.api.store(message, self.api.deadline()).await
    }

    async fn apply_settlement(&self, settlement: Settlement) -> Result<(), SettleError> {
        if settlement == Settlement::Ack || !self.received.is_last_attempt() {
            return self.send_settlement(settlement).await;
        }
        if self.received.lease().is_lost() {
            return Err(SettleError::Lost(None));
        }
        Box::pin(self.move_to_dead_letter()).await
    }

    /// Stops extending the lease, sends the final acknowledgement and waits for its confirmation.
    async fn send_settlement(&self, settlement: Settlement) -> Result<(), SettleError> {
        let (kind, hidden_for) = match settlement {
            Settlement::Ack => (Bytes::from_static(b"+ACK"), Duration::MAX),
            Settlement::RetryAfter(delay) if !delay.is_zero() => {
                let mut due_at = self.api.retries_due_at();
                *due_at = Instant::now().checked_add(delay).max(*due_at);
                let nanos = delay.min(MAX_DELAY).as_nanos();
                (Bytes::from(format!("-NAK {{\"delay\":{nanos}}}")), delay)
            }
            Settlement::Retry | Settlement::RetryAfter(_) => {
                (Bytes::from_static(b"-NAK"), Duration::ZERO)
            }
            Settlement::Drop => (Bytes::from_static(b"+TERM"), Duration::ZERO),
        };

        // After the lease is lost, a nak or term would affect another receiver's delivery. An ack
        // is still correct, because the message was handled.
        if !self.lease.end() && settlement != Settlement::Ack {
            return Err(SettleError::Lost(None));
        }
        let acknowledge = || {
            let deadline = self.api.deadline();
            self.api.settle(&self.reply, kind.clone(), deadline)
        };
        let until = self.received.lease().until();
        let confirmed =
            repeat_settlement_within(until, &self.api.services, hidden_for, acknowledge);
        confirmed.await.map_err(SettleError::from)
    }
}

#[async_trait]
impl Delivery for NatsDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let api = Arc::clone(&self.api);
        // Settlements share a lock, which a caller on an idle runtime must not hold.
        let settling = async move { Box::pin(self.apply_settlement(settlement)).await };
        let result = api.link.thread.run(settling).await;
        let code = result.as_ref().map_or_else(SettleError::code, |()| "");
        api.meter.settled(settlement.as_str(), code);
        result
    }
}

impl fmt::Debug for NatsDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsDelivery")
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}
