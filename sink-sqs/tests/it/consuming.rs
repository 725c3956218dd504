//! Helpers: an SQS server, a queue, and a subscription to it.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{
    Delivery, SourceError, SourceExt as _, Subscription, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Operation, PeekedMessage, SqsServer, Visibility};
use tokio::time::timeout;

use crate::bench::TIMEOUT_MS;
use crate::wait::HANG_TIMEOUT;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A queue to consume, standard or FIFO.
pub(crate) struct Consuming {
    pub(crate) server: SqsServer,
    pub(crate) url: String,
    name: &'static str,
}

impl Consuming {
    pub(crate) async fn standard() -> Self {
        Self::named("hooks").await
    }

    pub(crate) async fn fifo() -> Self {
        Self::named("hooks.fifo").await
    }

    async fn named(name: &'static str) -> Self {
        let server = SqsServer::start().await.unwrap();
        let url = make(&server, name).await;
        Self { server, url, name }
    }

    /// Returns options with short polling and a visibility timeout of 30 seconds.
    pub(crate) fn queue(&self) -> QueueOptions {
        QueueOptions {
            visibility_ms: Some(30_000),
            ..options(&self.url)
        }
    }

    pub(crate) async fn open(&self) -> Arc<dyn Subscription> {
        self.open_as(|_| ()).await
    }

    pub(crate) async fn open_as(
        &self,
        change: impl FnOnce(&mut QueueOptions),
    ) -> Arc<dyn Subscription> {
        let mut options = self.queue();
        change(&mut options);
        open(options, &SubscriptionPlan::new()).await.unwrap()
    }

    /// Creates a dead-letter queue, and opens a subscription with a redrive policy for it.
    pub(crate) async fn open_with_redrive(&self, max_attempts: u32) -> Arc<dyn Subscription> {
        let dead = self.dead_letter_name();
        make(&self.server, dead).await;
        let queue = SqsQueue::new(self.queue(), &HostServices::new()).unwrap();
        let registration = queue.max_attempts(max_attempts).dead_letter(dead);
        registration.open().await.unwrap()
    }

    pub(crate) fn dead_letter_name(&self) -> &'static str {
        match self.name.ends_with(".fifo") {
            true => "dead.fifo",
            false => "dead",
        }
    }

    pub(crate) async fn send(&self, body: &str) {
        self.send_as(json!({"MessageBody": body})).await;
    }

    pub(crate) async fn send_to_group(&self, group: &str, body: &str) {
        self.send_as(json!({
            "MessageBody": body,
            "MessageGroupId": group,
            "MessageDeduplicationId": body,
        }))
        .await;
    }

    pub(crate) async fn send_as(&self, mut request: Value) {
        request["QueueUrl"] = self.url.clone().into();
        self.server
            .call(Operation::SendMessage, request)
            .await
            .unwrap();
    }

    pub(crate) fn stored(&self) -> Vec<PeekedMessage> {
        self.server.messages(self.name).unwrap()
    }

    pub(crate) fn only(&self) -> PeekedMessage {
        let mut stored = self.stored();
        assert_eq!(stored.len(), 1);
        stored.remove(0)
    }

    /// Returns the remaining visibility timeout of the only message, rounded up to seconds.
    pub(crate) fn hidden_for(&self) -> u64 {
        let now = self.server.clock().now();
        let left = self
            .only()
            .visible_at
            .duration_since(now)
            .unwrap_or_default();
        left.as_millis().div_ceil(1_000).try_into().unwrap()
    }

    pub(crate) fn is_visible(&self) -> bool {
        self.only().visibility == Visibility::Visible
    }

    pub(crate) fn count(&self, operation: Operation) -> usize {
        self.server.requests_of(operation).len()
    }

    /// Returns the timeouts of the unbatched `ChangeMessageVisibility` requests, in order.
    pub(crate) fn changes(&self) -> Vec<u64> {
        let requests = self.server.requests_of(Operation::ChangeMessageVisibility);
        let asked = requests.iter();
        asked
            .map(|request| request.json()["VisibilityTimeout"].as_u64().unwrap())
            .collect()
    }
}

pub(crate) async fn make(server: &SqsServer, name: &str) -> String {
    let fifo = name.ends_with(".fifo").then_some(("FifoQueue", "true"));
    server.create_queue(name, fifo).await.unwrap()
}

/// Returns options for short polling of a queue on the test server.
pub(crate) fn options(queue: &str) -> QueueOptions {
    QueueOptions {
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        wait_ms: Some(0),
        timeout_ms: Some(TIMEOUT_MS),
        ..QueueOptions::new(queue, "us-east-1")
    }
}

pub(crate) async fn open(
    options: QueueOptions,
    plan: &SubscriptionPlan,
) -> Result<Arc<dyn Subscription>, SourceError> {
    use dispatch_api::consume::Source as _;
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
    queue.open(plan).await
}

pub(crate) async fn receive(
    subscription: &Arc<dyn Subscription>,
    max: usize,
) -> Vec<Box<dyn Delivery>> {
    let max = NonZeroUsize::new(max).unwrap();
    let receiving = timeout(HANG_TIMEOUT, subscription.receive(max));
    receiving.await.unwrap().unwrap()
}

pub(crate) async fn receive_one(subscription: &Arc<dyn Subscription>) -> Box<dyn Delivery> {
    let mut deliveries = receive(subscription, 1).await;
    assert_eq!(deliveries.len(), 1);
    deliveries.remove(0)
}
