//! `KafkaSink`: delivers hooks to a topic.

use std::num::NonZeroUsize;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::message::{Format, Message};
use dispatch_api::plugin::{
    Capacity, CheckStatus, Description, Diagnosis, Guarantees, HostServices, ManagedSink, Ordering,
    Problems, Publish, inline_limit,
};
use dispatch_api::{DeliveryContext, Envelope, Receipt, SinkError};
use rdkafka::producer::future_producer::Delivery;
use tokio::time::Instant;

use crate::client_config::TopicClient;
use crate::options::SinkOptions;
use crate::producer::Record;
use crate::properties;
use crate::retention::Retention;
use crate::writer::Writer;

/// The maximum difference between a record's timestamp and the time of sending. Kafka 4 rejects a
/// timestamp that is further ahead. Retention counts from the timestamp, so an old one can expire
/// the record before it is read.
const MAX_TIMESTAMP_SKEW_MS: u64 = 3_600_000;

/// A sink that sends each delivery to one topic, and waits for the brokers' acknowledgement.
pub type KafkaSink = ManagedSink<KafkaPublisher>;

/// The publisher behind a [`KafkaSink`]. `Debug` shows the names of additional properties, but not
/// their values.
#[derive(Debug)]
pub struct KafkaPublisher {
    client: TopicClient,
    inline_max_bytes: NonZeroUsize,
    max_message_bytes: usize,
    writer: Writer,
    services: HostServices,
}

#[async_trait]
impl Publish for KafkaPublisher {
    type Options = SinkOptions;
    type Record = Record;

    const SUPPORTS_RAW: bool = true;
    const HAS_FIXED_ATTRIBUTES: bool = true;

    fn new(
        mut options: SinkOptions,
        services: &HostServices,
        mut problems: Problems,
    ) -> Result<Self, Problems> {
        let client = options.client(services, &mut problems);
        let max = options.max_message_bytes.unwrap_or(1_000_000);
        let inline_max_bytes = inline_limit(options.inline_max_bytes, Some(max), &mut problems);
        let max_message_bytes = usize::try_from(max).unwrap_or(usize::MAX);
        properties::require_delivery_reports(&client.properties, &mut problems);
        problems.into_result(Self {
            writer: Writer::for_sink(&client, max_message_bytes, services),
            client,
            services: services.clone(),
            inline_max_bytes,
            max_message_bytes,
        })
    }

    fn describe(&self) -> Description {
        Description::new("kafka", self.client.brokers.join(","), &*self.client.topic)
    }

    fn encode(&self, message: &Message<'_>) -> Result<Record, SinkError> {
        self.record(message, None)
    }

    fn encode_delivery(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Record, SinkError> {
        let message = match ctx.format() {
            Format::Raw => Message::for_raw_delivery(envelope, ctx),
            _ => Message::for_delivery(envelope, ctx, self.inline_max_bytes),
        };
        self.record(&message, ctx.ordering_key())
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        Some(self.writer.check(deadline).await)
    }

    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        if let Err(error) = self.writer.check(deadline).await {
            return Diagnosis::new(CheckStatus::Failed(error));
        }

        // A caller that cancels the diagnosis at the deadline must still get its result.
        let halfway = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let retention = Retention::read(&self.client, &self.client.topic, halfway).await;
        let mut diagnosis = Diagnosis::new(CheckStatus::Ok);
        diagnosis
            .warnings
            .extend(retention.iter().flat_map(warnings));
        diagnosis
    }

    async fn send(&self, record: Record, deadline: Instant) -> Result<Receipt, SinkError> {
        let Delivery {
            partition, offset, ..
        } = self.writer.store(record, deadline).await?;
        Ok(match offset {
            // The brokers recognized a duplicate, and do not report the offset of the original.
            i64::MIN..=-1 => Receipt::new(),
            _ => {
                // Unlike `format!`, `join` allocates once.
                let (partition, offset) = (partition.to_string(), offset.to_string());
                let id = [&*self.client.topic, &partition, &offset].join("/");
                Receipt::new().with_provider_id(id).with_sequence(offset)
            }
        })
    }

    fn timeout(&self) -> Duration {
        self.client.timeout
    }

    fn inline_max_bytes(&self) -> NonZeroUsize {
        self.inline_max_bytes
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        if let Some(original) = ctx.redelivery().and_then(|copy| copy.key.as_ref()) {
            return Some(String::from_utf8_lossy(original).into_owned());
        }
        let tenant = envelope.tenant_id().unwrap_or_default();
        let default = || [tenant, envelope.source_id()].join("/");
        Some(ctx.ordering_key().map_or_else(default, str::to_owned))
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
            .with_ordering(Ordering::PerKey)
            .with_max_message_bytes(self.max_message_bytes)
            .with_attribute_support(true)
            .with_group_support(true)
            .with_capacity(Capacity::Own)
    }

    fn hurry(&self) {
        self.writer.announce_drain();
    }

    async fn flush(&self, deadline: Instant) {
        self.writer.flush(deadline).await;
    }
}

impl KafkaPublisher {
    fn record(
        &self,
        message: &Message<'_>,
        ordering_key: Option<&str>,
    ) -> Result<Record, SinkError> {
        let copy = message.redelivery.as_deref();
        let key = match (copy.and_then(|copy| copy.key.clone()), ordering_key) {
            (Some(original), _) => original,
            (None, Some(key)) => key.to_owned().into(),
            (None, None) => {
                let tenant = message.tenant_id.as_deref().unwrap_or_default();
                [tenant, &message.source_id].join("/").into()
            }
        };

        let mut attributes: Vec<(&str, _)> = message.attributes();
        let own = message.own_attributes().iter();
        attributes.extend(own.map(|(name, value)| (&**name, value.into())));
        let headers = attributes
            .iter()
            .map(|(name, value)| (*name, value.as_bytes()));
        // A retry copy preserves the headers that other producers set on the original record.
        let inherited = copy.into_iter().flat_map(|copy| &copy.attributes);
        let inherited = inherited
            .filter(|(name, _)| !attributes.iter().any(|(known, _)| known == name))
            .map(|(name, value)| (&**name, &**value));

        // Without a timestamp, librdkafka uses the current time.
        let now = self.services.unix_ms();
        let is_first = copy.is_none() && message.replay_id.is_none();
        let is_recent = |at: u64| at > 0 && at.abs_diff(now) < MAX_TIMESTAMP_SKEW_MS;
        let timestamp = Some(message.received_at)
            .filter(|at| is_first && u64::try_from(*at).is_ok_and(is_recent));

        let headers = headers
            .chain(inherited)
            .map(|(name, value)| (name, Some(value)));
        let mut record = Record::new(Some(key), Some(message.payload()), headers);
        record.timestamp = timestamp;

        let (size, max) = (record.size, self.max_message_bytes);
        if size > max {
            let alternative = match message.format {
                Format::Raw => "use the default format with a claim check",
                _ => "lower inline_max_bytes to send large bodies through the claim check",
            };
            return Err(SinkError::permanent(
                "MessageTooLarge",
                format!(
                    "the record has {size} bytes with key and headers, which exceeds \
                     max_message_bytes ({max}): raise that limit if the topic allows it, or \
                     {alternative}"
                ),
            ));
        }
        Ok(record)
    }
}

/// Describes the settings with which the topic discards confirmed hooks early.
fn warnings(retention: &Retention) -> Vec<String> {
    let mut warnings = Vec::new();
    if retention.is_compacted {
        warnings.push(
            "the topic is compacted, so it keeps only the newest hook of each ordering key: set \
             cleanup.policy to delete"
                .to_owned(),
        );
    }
    if let Some(ms) = retention
        .ms_from_create_time
        .filter(|ms| *ms <= MAX_TIMESTAMP_SKEW_MS)
    {
        warnings.push(format!(
            "the topic's retention.ms ({ms}) counts from the time at which a hook was received, so \
             a delayed hook can expire at once: set message.timestamp.type to LogAppendTime"
        ));
    }
    warnings
}
