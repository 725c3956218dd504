//! A source whose durable consumer has the ack wait and the starting position that a case requires.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{Source, SourceError, Subscription, SubscriptionPlan};
use serde_json::json;
use sink_nats::NatsSource;
use sink_testkit::conformance::FixtureError;

use crate::live::client::Client;

/// Updates the consumer's ack wait before opening the source, as an operator would. The source
/// itself rejects an existing consumer that has a different ack wait.
pub(crate) struct Tuned {
    pub(crate) source: NatsSource,
    /// The server's own address, which bypasses the proxy.
    pub(crate) address: String,
    pub(crate) lease: Duration,
    /// The source has no such option, so the operator creates a consumer that starts there.
    pub(crate) starts_at_end: bool,
}

impl Tuned {
    async fn tune(&self) -> Result<(), FixtureError> {
        let (stream, durable) = (self.source.stream(), self.source.durable());
        let mut client = Client::connect(&self.address).await?;
        let lease = u64::try_from(self.lease.as_nanos())?;
        let Some(info) = client.consumer(stream, durable).await? else {
            if self.starts_at_end {
                let config = json!({
                    "durable_name": durable,
                    "deliver_policy": "new",
                    "ack_policy": "explicit",
                    "ack_wait": lease,
                });
                client.change_consumer(stream, durable, &config).await?;
            }
            return Ok(());
        };

        let mut config = info["config"].clone();
        if config["ack_wait"].as_u64() == Some(lease) {
            return Ok(());
        }
        config["ack_wait"] = lease.into();
        client.change_consumer(stream, durable, &config).await
    }
}

#[async_trait]
impl Source for Tuned {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        // Open the source even if tuning fails, so that the source itself reports a missing stream.
        let tuned = self.tune().await;
        let opened = self.source.open(plan).await?;
        match tuned {
            Ok(()) => Ok(opened),
            Err(error) => Err(SourceError::transient("NotTuned", error.to_string())),
        }
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        self.source.is_missing(error)
    }
}

impl fmt::Debug for Tuned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}
