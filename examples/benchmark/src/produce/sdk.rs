//! Sends with `aws-sdk-sqs`, which verifies no digest.

use aws_sdk_sqs::Client;
use aws_sdk_sqs::config::retry::RetryConfig;

use super::case::Workload;
use super::producer::{Batch, Producer};
use crate::Failure;
use crate::client::sdk::{MAX_BATCH, as_payload, config, send_batch, send_payload};

pub(super) struct Sdk {
    client: Client,
    queue_url: String,
    batch_size: usize,
}

impl Sdk {
    pub(super) fn new(endpoint: &str, workload: Workload) -> Self {
        // The retries that an application gets from `aws-config`.
        let builder = config(endpoint).to_builder();
        let config = builder.retry_config(RetryConfig::standard()).build();

        Self {
            client: Client::from_conf(config),
            queue_url: workload.queue_url(endpoint),
            batch_size: if workload.sdk_batches { MAX_BATCH } else { 1 },
        }
    }
}

impl Producer for Sdk {
    fn batch_size(&self) -> usize {
        self.batch_size
    }

    async fn produce(&self, batch: Batch<'_>) -> Result<(), Failure> {
        if let ([hook], None) = (batch.hooks, batch.group) {
            return send_payload(&self.client, &self.queue_url, hook).await;
        }

        let mut numbers = batch.first..;
        send_batch(&self.client, &self.queue_url, batch.hooks, |hook, ctx| {
            let id = batch.group.and(numbers.next());
            Ok(as_payload(hook, ctx)?
                .set_message_group_id(batch.group.map(|group| group.to_string()))
                .set_message_deduplication_id(id.map(|id| id.to_string())))
        })
        .await
    }
}
