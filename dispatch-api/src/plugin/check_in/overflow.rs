//! Detects an inline message that exceeds its sink's limit, so that it can be sent again with a
//! claim-check reference in place of its body.
//!
//! Only the sink knows how its destination counts bytes, so its rejection decides. The size
//! estimate only predicts whether a rejection is possible.

use std::num::NonZeroUsize;
use std::task::Poll;

use bytes::Bytes;

use crate::contract::codes::CodeKind;
use crate::contract::envelope::Envelope;
use crate::contract::error::{ErrorClass, Outcome, SinkError};
use crate::contract::guarantees::Ordering;
use crate::contract::message::context::DeliveryContext;
use crate::contract::message::{Content, Message};
use crate::contract::receipt::Receipt;
use crate::contract::sink::Sink;

/// The allowance for bytes that a sink adds to a message, such as a key and attribute framing.
const FRAMING_BYTES: usize = 1_024;
/// The allowance for the framing and for the short fields of a message, such as its ids.
const SHORT_FIELDS_BYTES: usize = 8 * 1_024;
/// The most bytes that one byte of metadata can occupy: the event id appears in two JSON strings,
/// where an escape has six bytes, and in two attributes.
const MAX_EXPANSION: usize = 14;

/// Observes one call of a sink, and decides whether the message must be resent with a claim-check
/// reference. The default value never requests a resend.
#[derive(Default)]
pub(crate) struct Overflow {
    can_resend: bool,
    is_near_limit: bool,
    is_pipelined: bool,
}

impl Overflow {
    pub(crate) fn new(sink: &dyn Sink, envelope: &Envelope, ctx: &DeliveryContext) -> Self {
        // A `Publish` implementation opts out of claim-check references by returning `MAX` as its
        // inline limit.
        let is_inline =
            |max: NonZeroUsize| max != NonZeroUsize::MAX && envelope.body().len() <= max.get();
        let guarantees = sink.guarantees();
        if ctx.requires_claim || !guarantees.inline_max_bytes.is_some_and(is_inline) {
            return Self::default();
        }

        let limit = guarantees.max_message_bytes;
        Self {
            can_resend: true,
            is_near_limit: limit.is_some_and(|limit| may_exceed(limit, envelope, ctx)),
            is_pipelined: guarantees.ordering == Ordering::PerKey,
        }
    }

    /// Returns whether later deliveries of the same key must keep waiting after this poll of the
    /// sink, because the message may have to be resent.
    pub(crate) fn holds_turn(&mut self, polled: &Poll<Result<Receipt, SinkError>>) -> bool {
        match polled {
            Poll::Ready(result) => self.needs_claim(result),
            Poll::Pending if self.is_near_limit => true,
            Poll::Pending => {
                // Later deliveries of the key now proceed. At a pipelining sink, a resent message
                // would arrive after them, so resending is no longer allowed.
                self.can_resend &= !self.is_pipelined;
                false
            }
        }
    }

    /// Returns whether the message must be resent with a claim-check reference.
    pub(crate) fn needs_claim(&self, result: &Result<Receipt, SinkError>) -> bool {
        // Plugins choose their own error codes. If the message is near the limit, every permanent
        // rejection is therefore taken to mean that the message is too large.
        self.can_resend
            && result.as_ref().is_err_and(|error| {
                error.class() == ErrorClass::Permanent
                    && error.outcome() == Outcome::NotStored
                    && (self.is_near_limit || CodeKind::of(error.code()) == CodeKind::TooLarge)
            })
    }
}

/// Whether the inline message may be larger than `limit`, judged by an upper bound on its size. The
/// body is never encoded for this estimate, and the metadata is encoded only if its length alone is
/// inconclusive.
fn may_exceed(limit: usize, envelope: &Envelope, ctx: &DeliveryContext) -> bool {
    let own = ctx.attributes().iter();
    let own: usize = own.map(|(name, value)| name.len() + value.len()).sum();
    // Base64 encodes every three bytes of the body as four.
    let room = limit.saturating_sub(envelope.body().len().div_ceil(3) * 4 + own);
    if envelope.metadata_len().saturating_mul(MAX_EXPANSION)
        < room.saturating_sub(SHORT_FIELDS_BYTES)
    {
        return false;
    }

    let mut message = Message::for_delivery(envelope, ctx, NonZeroUsize::MAX);
    message.content = Content::Inline(Bytes::new());
    let attributes = message.attributes().into_iter();
    let attributes: usize = attributes
        .map(|(name, value)| name.len() + value.len())
        .sum();
    message.encode().len() + attributes + FRAMING_BYTES > room
}
