//! Retries a record by publishing a copy of it, unless that would harm the topic.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::redeem;
use dispatch_api::message::{Content, HeaderForwarding, Message, Redelivery};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink, SinkError, deliver_contained};
use tokio::time::{Instant, timeout_at};

use super::record::StoredRecord;
use super::{Settings, Shared};
use crate::errors;
use crate::retention::Retention;
use crate::writer::Writer;

/// Where the copy for a retry is published.
pub(super) enum Retries {
    /// Through the plan's sink, which accepts only webhook messages.
    Sink(Arc<dyn Sink>),
    /// To the consumed topic, byte for byte.
    OwnTopic(Writer),
    /// Nowhere, because compaction would replace the original and newer records with the copy.
    InPlace,
}

impl Retries {
    /// Returns `InPlace` if the copies would go to the consumed topic, and that is compacted.
    pub(super) async fn unless_compacted(
        self,
        settings: &Settings,
        max_attempts: Option<u32>,
    ) -> Self {
        let (client, source) = (&settings.client, &settings.name);
        if max_attempts == Some(1) || !self.writes_to(&client.topic) {
            return self;
        }

        let deadline = Instant::now() + client.timeout;
        let Some(retention) = Retention::read(client, &client.topic, deadline).await else {
            settings.unknown_policy_warning.call_once(|| {
                tracing::warn!(
                    source,
                    "cannot read the topic's cleanup.policy, so retries are appended to the topic; \
                     if it is compacted, they replace other records: check that the user has \
                     DescribeConfigs, and restart"
                );
            });
            return self;
        };
        if !retention.is_compacted {
            return self;
        }

        if max_attempts.is_none() {
            tracing::warn!(
                source,
                "the topic is compacted, so a record that keeps failing holds its partition's \
                 offset without limit: set max_attempts and dead_letter"
            );
        }
        Self::InPlace
    }

    pub(super) fn writes_to(&self, topic: &str) -> bool {
        match self {
            // The brokers are not compared, because a cluster has many addresses.
            Self::Sink(sink) => sink
                .describe()
                .is_some_and(|it| it.protocol == "kafka" && it.address == topic),
            Self::OwnTopic(_) => true,
            Self::InPlace => false,
        }
    }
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
