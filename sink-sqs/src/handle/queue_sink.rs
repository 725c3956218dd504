//! The sink behind [`SqsQueue::send`].

use std::sync::OnceLock;

use async_trait::async_trait;
use dispatch_api::plugin::{Capacity, DrainReport, Guarantees};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::time::Instant;

use super::lookup::Lookup;
use crate::options::SinkOptions;
use crate::receive::SqsQueue;
use crate::send::SqsSink;

/// A plain sink for a queue whose URL may be unknown. It has only the methods that a sender calls.
#[derive(Debug)]
pub(super) struct QueueSink {
    queue: SqsQueue,
    /// Provides the limits and groups, which depend only on the queue's name. It never sends.
    model: Result<SqsSink, SinkError>,
    resolved: OnceLock<SqsSink>,
    lookup: Lookup,
}

impl QueueSink {
    pub(super) fn new(queue: SqsQueue) -> Self {
        let placeholder = format!("{}/0/{}", queue.config.connection.endpoint(), queue.name());
        Self {
            model: plain_sink(&queue, queue.known_url().unwrap_or(&placeholder)),
            queue,
            resolved: OnceLock::new(),
            lookup: Lookup::default(),
        }
    }

    fn resolve(&self, envelope: &Envelope) -> Result<&SqsSink, SinkError> {
        if let Some(sink) = self.resolved.get() {
            return Ok(sink);
        }

        self.model.as_ref().map_err(SinkError::clone)?;
        let sink = plain_sink(&self.queue, self.lookup.url(&self.queue, envelope)?)?;
        Ok(self.resolved.get_or_init(|| sink))
    }
}

/// Builds a sink with the queue's connection settings, so that both share one pool and one identity.
fn plain_sink(queue: &SqsQueue, url: &str) -> Result<SqsSink, SinkError> {
    let (own, connection) = ((*queue.options).clone(), &queue.config.connection);
    let options = SinkOptions {
        region: Some(connection.region.clone()),
        endpoint: Some(connection.endpoint().to_owned()),
        timeout_ms: own.timeout_ms,
        access_key_id: own.access_key_id,
        secret_access_key: own.secret_access_key,
        session_token: own.session_token,
        profile: own.profile,
        assume_role: own.assume_role,
        http: own.http,
        ..SinkOptions::default()
    };
    SqsSink::for_queue_with(url, options, &queue.services)
        .map(SqsSink::plain)
        .map_err(|problems| SinkError::config("InvalidOptions", problems.to_string()))
}

#[async_trait]
impl Sink for QueueSink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let sink = self.resolve(envelope)?;
        // Like `sink.deliver`, without a second boxed future.
        let send = |ctx| sink.send(envelope, ctx);
        match sink.core.deliver(sink, envelope, ctx, send).await {
            // Other senders wait for a grant to spread. The SDK, which this one replaces, does not.
            Err(error) if error.code() == "KmsAccessDenied" => Err(error.lasting()),
            result => result,
        }
    }

    fn guarantees(&self) -> Guarantees {
        match &self.model {
            Ok(model) => model.guarantees(),
            // Every message must reach `deliver`, which reports the error.
            Err(_) => Guarantees::new(true)
                .with_capacity(Capacity::Own)
                .with_attribute_support(true)
                .with_delay_support(true)
                .with_group_support(true)
                .with_deduplication_id_support(true),
        }
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        self.model.as_ref().ok()?.ordering_key(envelope, ctx)
    }

    fn flush(&self) {
        if let Some(sink) = self.resolved.get() {
            sink.flush();
        }
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        match self.resolved.get() {
            Some(sink) => sink.drain(deadline).await,
            None => DrainReport::default(),
        }
    }
}
