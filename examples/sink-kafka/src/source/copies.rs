//! Retries a record by publishing a copy through the `out_retry` sink, unless that would harm the topic.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::redeem;
use dispatch_api::consume::SubscriptionPlan;
use dispatch_api::message::{Content, HeaderForwarding, Message, Redelivery};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink, SinkError, deliver_contained};
use tokio::time::{Instant, timeout_at};

use super::record::StoredRecord;
use super::{Settings, Shared};
use crate::errors;
use crate::retention::Retention;

/// The plan's sink for retry copies, which accepts only webhook messages.
pub(super) struct RetrySink {
    pub(super) sink: Arc<dyn Sink>,
    /// Whether the sink writes to the consumed topic.
    pub(super) is_own_topic: bool,
}

impl RetrySink {
    /// Returns `None` if the plan has no sink, or if compaction would replace the original and newer
    /// records with a copy.
    pub(super) async fn of(plan: &SubscriptionPlan, settings: &Settings) -> Option<Self> {
        let (sink, client) = (Arc::clone(plan.out_retry.as_ref()?), &settings.client);
        // The brokers are not compared, because a cluster has many addresses.
        let is_own_topic = sink
            .describe()
            .is_some_and(|it| it.protocol == "kafka" && it.address == client.topic);

        let may_replace = is_own_topic && plan.max_attempts != Some(1);
        let is_harmful = may_replace && is_compacted(settings).await;
        (!is_harmful).then_some(Self { sink, is_own_topic })
    }
}

async fn is_compacted(settings: &Settings) -> bool {
    let (client, source) = (&settings.client, &settings.name);
    let deadline = Instant::now() + client.timeout;
    let retention = Retention::read(client, &client.topic, deadline).await;

    if retention.is_none() {
        settings.unknown_policy_warning.call_once(|| {
            tracing::warn!(
                source,
                "cannot read the topic's cleanup.policy; if it is compacted, the copies of out_retry \
                 replace other records: remove out_retry, or grant DescribeConfigs and restart"
            );
        });
    }
    retention.is_some_and(|it| it.is_compacted)
}

impl Shared {
    /// Returns the mark of the record's next attempt, which is due after `delay`.
    pub(super) fn next_attempt(&self, record: &StoredRecord, delay: Duration) -> Redelivery {
        let mut redelivery = Redelivery::new(record.count().saturating_add(1));
        if !delay.is_zero() {
            let delay = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            redelivery.not_before = Some(self.services.unix_ms().saturating_add(delay));
        }
        redelivery.group = Some(self.settings.group.clone());
        redelivery
    }

    /// Publishes a copy of the record through a sink.
    ///
    /// # Errors
    ///
    /// Returns the error from publishing, or the reason why the record cannot be copied. In the
    /// latter case nothing was published.
    pub(super) async fn copy_through(
        &self,
        sink: &dyn Sink,
        record: &StoredRecord,
        mut redelivery: Redelivery,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        redelivery.key = record.key.clone();
        redelivery.attributes = record.attributes();
        let publishing = async {
            let (envelope, ctx) = self.delivery_of(record).await?;
            let ctx = ctx.with_redelivery(redelivery).with_deadline(deadline);
            deliver_contained(sink, &envelope, &ctx).await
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
        let payload = record.body();
        let message = Message::decode(&payload).map_err(|error| {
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
