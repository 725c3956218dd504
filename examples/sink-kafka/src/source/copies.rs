//! Retries a record by publishing a copy of it.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::redeem;
use dispatch_api::message::{Content, HeaderForwarding, Message, Redelivery};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink, SinkError, deliver_contained};
use tokio::time::{Instant, timeout_at};

use super::Shared;
use super::record::StoredRecord;
use crate::errors;
use crate::producer::Producers;

/// Where the copy for a retry is published.
pub(super) enum Retries {
    /// Through the plan's sink, which accepts only webhook messages.
    Sink(Arc<dyn Sink>),
    /// To the consumed topic, byte for byte.
    OwnTopic(Arc<Producers>),
}

impl Shared {
    /// Publishes a copy of the record, which is not delivered until `delay` has passed.
    ///
    /// # Errors
    ///
    /// Returns the error from publishing, or the reason why the record cannot be copied. In the
    /// latter case nothing was published.
    pub(super) async fn copy(
        &self,
        record: &StoredRecord,
        delay: Duration,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let Some(retries) = &self.retries else {
            return Err(SinkError::config(
                "NoRetrySink",
                "a Kafka record is retried by publishing a copy: set out_retry to the sink that \
                 publishes it",
            ));
        };

        let mut redelivery = Redelivery::new(record.count().saturating_add(1));
        if !delay.is_zero() {
            let delay = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            redelivery.not_before = Some(self.services.unix_ms().saturating_add(delay));
        }
        redelivery.group = Some(self.settings.group.clone());

        let sink = match retries {
            Retries::Sink(sink) => sink,
            Retries::OwnTopic(producers) => {
                let copy = record.to_copy(Some(&redelivery));
                return producers.store(&copy, deadline).await.map(drop);
            }
        };

        redelivery.key = record.key.clone();
        redelivery.attributes = record.headers.clone();
        let publishing = async {
            let (envelope, ctx) = self.delivery_of(record).await?;
            let ctx = ctx.with_redelivery(redelivery).with_deadline(deadline);
            deliver_contained(&**sink, &envelope, &ctx).await
        };
        let published = timeout_at(deadline, publishing).await;
        published.map_or_else(|_| Err(errors::timeout()), |published| published.map(drop))
    }

    /// Decodes a record into the envelope and context that a sink needs, fetching the body from the
    /// claim check if necessary.
    async fn delivery_of(
        &self,
        record: &StoredRecord,
    ) -> Result<(Envelope, DeliveryContext), SinkError> {
        let message = Message::decode(&record.payload).map_err(|error| {
            SinkError::permanent(
                "NotRepeatable",
                "the record is not a webhook message, so out_retry cannot copy it: ack or drop it",
            )
            .with_source(error)
        })?;

        let body = match &message.content {
            Content::Inline(body) => body.clone(),
            Content::Claim(claim) => {
                let store = self.services.claim_check().ok_or_else(|| {
                    SinkError::config(
                        "ClaimCheckMissing",
                        "the body is in a claim check, but none is configured: configure the one \
                         that the producer used",
                    )
                })?;
                let digest = message.sha256.as_deref().unwrap_or_default();
                let redeemed = redeem(&**store, claim, digest).await;
                redeemed.map_err(|error| {
                    let text = "failed to fetch the body from the claim check";
                    let failed = match error.is_retryable() {
                        true => SinkError::transient(Outcome::NotStored, "ClaimUnavailable", text),
                        false => SinkError::permanent("ClaimRefused", text),
                    };
                    failed.with_source(error)
                })?
            }
        };

        let (envelope, ctx) = message.to_delivery(body)?;
        // The copy is delivered to the same consumer group as the original, so all headers are
        // forwarded, even a proxy's credentials.
        let names = message.headers.iter().map(|(name, _)| name.to_string());
        Ok((
            envelope,
            ctx.with_forward_headers(HeaderForwarding::Only(names.collect())),
        ))
    }
}
