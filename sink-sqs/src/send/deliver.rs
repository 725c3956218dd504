//! The implementation of `Sink`, and the steps of one delivery.
//!
//! | To see | Read |
//! |---|---|
//! | The `SendMessage` and `SendMessageBatch` requests | `send_single` and `send_once` in `request.rs` |
//! | The check of the body's MD5 digest | `receipt` in `reply.rs` |
//! | The class of each SQS error | `../error_codes.rs` |

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::batch::BatchEntry;
use dispatch_api::plugin::{Description, Diagnosis, DrainReport, Guarantees};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::time::Instant;
use tracing::Span;

use super::SqsSink;
use super::message::{EncodedMessage, group_id, with_fields};

#[async_trait]
impl Sink for SqsSink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        // The core counts the delivery, and first stores a large body in the claim check.
        let send = |ctx| self.send(envelope, ctx);
        self.core.deliver(self, envelope, ctx, send).await
    }

    fn guarantees(&self) -> Guarantees {
        self.core.declare(self.queue_guarantees())
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        group_id(&self.config, envelope, ctx)
    }

    fn describe(&self) -> Option<Description> {
        Some(self.description())
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        self.check_queue(&self.sending.client, deadline)
            .await
            .into()
    }

    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        self.diagnose_queue_and_role(deadline).await
    }

    fn flush(&self) {
        if let Some(batcher) = &self.batcher {
            batcher.flush();
        }
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        let in_flight = self.core.in_flight();
        let Some(batcher) = &self.batcher else {
            return in_flight.drain(deadline).await;
        };
        // Other sinks may share the batcher, so flush it instead of closing it.
        let drain = in_flight.drain_hurrying(deadline, || batcher.flush());
        let report = drain.await;
        if !report.is_complete() {
            batcher.withdraw();
        }
        batcher.leave();
        report
    }
}

/// If a caller waits, the backoff after a throttle stops growing at this attempt, just below a
/// sender's own maximum.
const AWAITED_BACKOFF_STEPS: NonZeroU32 = NonZeroU32::new(4).expect("4 is not zero");

impl SqsSink {
    /// Encodes the message, and sends it in a batch or in a request of its own.
    pub(crate) async fn send(
        &self,
        envelope: &Envelope,
        ctx: Cow<'_, DeliveryContext>,
    ) -> Result<Receipt, SinkError> {
        // The block frees its values before the wait, which keeps a queued delivery small.
        let submitted = {
            let deadline = ctx.deadline_within(self.config.connection.timeout)?;
            let (message, group) =
                ctx.encode_fitting(envelope, |ctx| self.encode(envelope, ctx))?;

            // A direct delivery needs the batcher only to keep the order of its FIFO group.
            let is_queued = !ctx.is_direct() || group.is_some();
            let Some(batcher) = self.batcher.as_ref().filter(|_| is_queued) else {
                return Box::pin(self.sender.send_single(&message, deadline)).await;
            };
            if !ctx.is_direct() {
                batcher.join();
            }

            let entry = self.entry(message, group, envelope, &ctx);
            let is_eager = self.config.is_eager && ctx.is_awaited() && !ctx.is_direct();
            batcher.submit(entry, is_eager.then(|| self.core.in_flight()))
        };
        submitted.await
    }

    fn entry(
        &self,
        message: EncodedMessage,
        group: Option<String>,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> BatchEntry<EncodedMessage> {
        // An empty `Arc<str>` needs no allocation.
        let tenant = envelope.tenant_id().map(Arc::<str>::from);
        let mut entry = BatchEntry::new(tenant.unwrap_or_default(), message.size, message);
        if let Some(group) = group {
            entry = entry.with_ordering_key(group);
        }
        if ctx.is_direct() {
            entry = entry.direct(self.config.connection.timeout);
            entry.entry.direct_caller = Some(Box::new(Span::current()));
        }

        match (ctx.queued(), ctx.deadline()) {
            (Some(departure), _) => entry.with_departure(departure),
            (None, Some(deadline)) => entry.with_deadline(deadline),
            (None, None) => entry,
        }
    }

    /// Returns the encoded message and its ordering key. This is a separate function so that its
    /// temporary values are freed before the message is queued.
    fn encode(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<(EncodedMessage, Option<String>), SinkError> {
        let attempt = match ctx.is_awaited() {
            false => ctx.attempt_number(),
            true => ctx.attempt_number().min(AWAITED_BACKOFF_STEPS),
        };
        with_fields(&self.config, envelope, ctx, |fields| {
            let mut message = EncodedMessage::new(&fields, attempt, &self.sending);
            message.shares_jitter = ctx.is_awaited();
            message.is_plain = self.config.is_plain;
            // On a standard queue, a message group affects fairness but not order.
            let ordering_key = fields.group_id.filter(|_| self.config.queue.is_fifo());
            (message, ordering_key)
        })
    }

    /// Returns the size in bytes of this delivery's message, as SQS counts it.
    ///
    /// It sends no request and does not use the claim check: a large body counts as inline unless
    /// `ctx` has its claim-check reference.
    ///
    /// # Errors
    ///
    /// Returns the errors that a delivery can fail with before its request is sent, such as
    /// `MessageTooLarge`.
    pub fn preflight(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<usize, SinkError> {
        self.guarantees().check_additions(ctx)?;
        ctx.encode_fitting(envelope, |ctx| {
            with_fields(&self.config, envelope, ctx, |fields| fields.size)
        })
    }
}
