//! One delivery: encodes its message, and passes it to the batcher or sends it alone.

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::sync::Arc;

use dispatch_api::batch::{Answer, BatchEntry};
use dispatch_api::{DeliveryContext, Envelope, Sink as _, SinkError};
use futures_util::future::{Either, ready};
use tracing::Span;

use super::message::{EncodedMessage, with_fields};
use super::{Purpose, SqsSink};

/// An application's backoff after a throttle stops growing at this attempt, just below a sender's
/// own maximum.
const APPLICATION_BACKOFF_STEPS: NonZeroU32 = NonZeroU32::new(4).expect("4 is not zero");

impl SqsSink {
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

    /// Implements `Sink::deliver`, for a wrapper that needs no second box.
    pub(crate) fn deliver_unboxed<'a>(
        &'a self,
        envelope: &'a Envelope,
        ctx: &'a DeliveryContext,
    ) -> impl Future<Output = Answer> + Send {
        let send = move |ctx: Cow<'a, _>| match self.send(envelope, &ctx) {
            Ok(sending) => Either::Left(sending),
            Err(error) => Either::Right(ready(Err(error))),
        };
        self.core.deliver(self, envelope, ctx, send)
    }

    /// Encodes the message, and returns the future that sends it. An `async fn` would keep the
    /// context and copies of the entry for as long as the delivery waits.
    fn send<'a>(
        &'a self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<impl Future<Output = Answer> + Send + use<'a>, SinkError> {
        let deadline = ctx.deadline_within(self.config.connection.timeout)?;
        let (message, ordering_key) =
            ctx.encode_fitting(envelope, |ctx| self.encode(envelope, ctx))?;

        let is_queued = !ctx.is_direct() || ordering_key.is_some();
        let Some(batcher) = self.batcher.as_ref().filter(|_| is_queued) else {
            let single = async move { self.sender.send_single(&message, deadline).await };
            // Boxed, to keep the future of a batched delivery small.
            return Ok(Either::Left(Box::pin(single)));
        };

        // An empty `Arc<str>` needs no allocation.
        let tenant = envelope.tenant_id().map(Arc::<str>::from);
        let mut entry = BatchEntry::new(tenant.unwrap_or_default(), message.size, message);
        if let Some(key) = ordering_key {
            entry = entry.with_ordering_key(key);
        }
        if ctx.is_direct() {
            entry = entry.direct(self.config.connection.timeout);
            entry.entry.direct_caller = Some(Box::new(Span::current()));
        } else {
            batcher.join();
        }
        if let Some(departure) = ctx.queued() {
            entry = entry.with_departure(departure);
        } else if let Some(deadline) = ctx.deadline() {
            entry = entry.with_deadline(deadline);
        }

        let eager = self.is_eager.then(|| self.core.in_flight());
        Ok(Either::Right(batcher.submit(entry, eager)))
    }

    /// Returns the encoded message and its ordering key. This is a separate function so that its
    /// temporary values are freed before the message is queued.
    fn encode(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<(EncodedMessage, Option<String>), SinkError> {
        let attempt = match self.purpose {
            Purpose::Webhooks => ctx.attempt_number(),
            Purpose::Application => ctx.attempt_number().min(APPLICATION_BACKOFF_STEPS),
        };
        with_fields(&self.config, envelope, ctx, |fields| {
            let mut message = EncodedMessage::new(&fields, attempt, &self.sending);
            message.shares_jitter = self.purpose == Purpose::Application;
            message.is_plain = self.config.is_plain;
            // On a standard queue, a message group affects fairness but not order.
            let ordering_key = fields.group_id.filter(|_| self.config.queue.is_fifo());
            (message, ordering_key)
        })
    }
}
