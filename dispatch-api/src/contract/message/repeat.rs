//! Turns a received message back into an envelope, so that it can be published again.

use bytes::Bytes;

use super::{Content, Message};
use crate::contract::envelope::{Envelope, HeaderField};
use crate::contract::error::SinkError;
use crate::contract::message::context::{DeliveryContext, Origin};
use crate::support::encoding::sha256_hex;

impl Message<'_> {
    /// Rebuilds the envelope and the context that produce this message at any sink.
    ///
    /// Use it in a source that publishes a retry copy, or in a program that forwards messages. The
    /// id, source, tenant, time, keys, event type, headers, verification, trace context, replay id
    /// and origin are taken from the message. A claim-check reference is set on the context.
    ///
    /// `body` is the hook's body: either the message's inline body, or the result of
    /// [redeeming](crate::claim::redeem) its reference. Messages do not contain the request's
    /// method and path. Headers that are never forwarded (see
    /// [`HeaderForwarding`](crate::message::HeaderForwarding)) are omitted, and so are proxy
    /// credentials unless you list them with [`DeliveryContext::with_forward_headers`].
    ///
    /// If the messages of several tenants can [share an id](Envelope::with_tenant), forward their
    /// envelopes with a [`Sender`](crate::Sender), and not with a bare sink.
    ///
    /// # Errors
    ///
    /// Returns `Permanent` with code `NotRepeatable` if the id is not a UUID, or if `body` does not
    /// match the message.
    pub fn to_delivery(&self, body: Bytes) -> Result<(Envelope, DeliveryContext), SinkError> {
        let id = self
            .id
            .parse()
            .map_err(|_| not_repeatable("its id is not a UUID"))?;
        let is_its_body = body.len() as u64 == self.size
            && self
                .sha256
                .as_deref()
                .is_none_or(|digest| digest == sha256_hex(&body));
        if !is_its_body {
            return Err(not_repeatable("the body belongs to another message"));
        }

        let headers = self.headers.iter();
        let headers = headers.map(|(name, value)| HeaderField::new(&**name, &**value));
        let mut envelope = Envelope::new(id, &*self.source_id, self.received_at, body)
            .with_headers(headers)
            .with_idempotency_key(self.idempotency_key());
        if let Some(tenant) = self.tenant_id.as_deref() {
            envelope = envelope.with_tenant(tenant);
        }
        if let Some(content_type) = self.content_type.as_deref() {
            envelope = envelope.with_content_type(content_type);
        }
        if let Some(key) = self.dedupe_key.as_deref() {
            envelope = envelope.with_dedupe_key(key);
        }
        if let Some(verification) = &self.verification {
            envelope = envelope.with_verification(verification.clone());
        }
        if let Some(traceparent) = self.traceparent.as_deref() {
            let tracestate = self.tracestate.as_deref().map(str::to_owned);
            envelope = envelope.with_trace(traceparent, tracestate);
        }
        if let Some(event_type) = self.event_type.as_deref() {
            envelope = envelope.with_event_type(event_type);
        }

        let mut ctx = DeliveryContext::direct();
        if let Some(key) = self.ordering_key.as_deref() {
            ctx = ctx.with_ordering_key(key);
        }
        if let Some(replay_id) = self.replay_id.as_deref() {
            ctx = ctx.with_replay_id(replay_id);
        }
        if let Content::Claim(claim) = &self.content {
            ctx = ctx.with_claim(claim.clone());
        }
        if let Some(instance) = self.instance.as_deref() {
            let region = self.region.as_deref().map(str::to_owned);
            ctx = ctx.with_origin(Origin::new(instance, region));
        }

        Ok((envelope, ctx))
    }
}

fn not_repeatable(why: &str) -> SinkError {
    SinkError::permanent(
        "NotRepeatable",
        format!("cannot republish the message: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::claim::{ClaimId, ClaimRef};
    use crate::contract::envelope::Verification;
    use crate::contract::message::DEFAULT_INLINE_MAX_BYTES;

    const ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";

    fn envelope(body: &'static [u8]) -> Envelope {
        Envelope::new(ID.parse().unwrap(), "harbor", 1_767_225_600_123, body)
            .with_tenant("quay-7")
            .with_content_type("application/json")
            .with_headers([
                HeaderField::new("x-event", "docked"),
                HeaderField::new("x-signature", "größer"),
            ])
            .with_dedupe_key("d1")
            .with_event_type("docked")
            .with_verification(Verification::new("ok", false))
            .with_trace("00-ab-cd-01", Some("a=b".to_owned()))
    }

    #[test]
    fn a_republished_message_has_the_same_bytes() {
        let large: &'static [u8] = Box::leak(vec![b'x'; 70_000].into_boxed_slice());
        let claim = ClaimRef::new("quay-7", ClaimId::new(1_767_225_600_123, 7, 0)).unwrap();
        let direct = DeliveryContext::direct();
        let replay = direct.clone().with_replay_id("r1");
        let origin = Origin::new("node-1", Some("eu".to_owned()));
        let own_key = envelope(b"{}").with_idempotency_key("a key of its own");
        for (envelope, ctx) in [
            (
                envelope(b"{}"),
                replay
                    .with_origin(origin)
                    .with_ordering_key("quay-7/harbor/9"),
            ),
            (envelope(large), direct.clone().with_claim(claim)),
            (own_key, direct),
        ] {
            let message = Message::for_delivery(&envelope, &ctx, DEFAULT_INLINE_MAX_BYTES);
            let sent = message.encode();
            let received = Message::decode(sent.as_bytes()).unwrap();
            let (again, ctx) = received.to_delivery(envelope.body().clone()).unwrap();
            let again = Message::for_delivery(&again, &ctx, DEFAULT_INLINE_MAX_BYTES);
            assert_eq!(again.encode(), sent);
        }
    }

    #[test]
    fn a_wrong_body_or_an_id_that_is_not_a_uuid_is_rejected() {
        let envelope = envelope(b"{}");
        let ctx = DeliveryContext::direct();
        let mut message = Message::for_delivery(&envelope, &ctx, DEFAULT_INLINE_MAX_BYTES);
        for body in [&b"{ }"[..], b"[]"] {
            let error = message.to_delivery(Bytes::from_static(body)).unwrap_err();
            assert_eq!(error.code(), "NotRepeatable");
        }
        message.id = "m-1".into();
        let error = message.to_delivery(Bytes::from_static(b"{}")).unwrap_err();
        assert_eq!(error.code(), "NotRepeatable");
    }
}
