//! `MemoryQueue`: one queue of the reference broker, for the unit tests of applications.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::consume::{
    Batch, Lease, Poller, Received, Source, SourceError, Subscription, SubscriptionPlan,
};
use dispatch_api::message::Message;
use dispatch_api::plugin::{DrainReport, Fingerprint, Guarantees, Ordering, SinkCore};
use dispatch_api::{DeliveryContext, Envelope, Outgoing, Receipt, Sender, Sink, SinkError};
use tokio::time::{Instant, sleep};

use super::broker::{Alphabet, Broker, DEDUP_WINDOW, MAX_ATTRIBUTES, MAX_ENTRIES, QueueKind};
use super::source::{ReferenceSource, ReferenceSubscription, SourceSettings};
use super::wire::size_of;
use crate::conformance::StoredMessage;

const QUEUE: &str = "memory";
const DEAD_LETTERS: &str = "dead";
const CONSUMER_GROUP: &str = "consumers";
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The wait time of a receive. It is short because a shutdown waits for the receive in flight.
const WAIT: Duration = Duration::from_millis(20);

/// An in-memory queue that is both a sink and a queue source. Clones share the same queue.
///
/// It resembles an SQS queue in the raw format: it has attributes, groups, leases and
/// redeliveries, and either delays or deduplication. It follows Tokio's clock, so a paused test
/// skips delays and backoffs. It is meant for up to a few thousand messages.
///
/// It lacks the rules that only SQS has: it accepts empty and binary payloads, empty attribute
/// values, names such as `AWS.x`, and delays over 15 minutes, and does not round times up to
/// whole seconds. [`SqsServer`](crate::sqs::SqsServer) has all these rules.
///
/// ```
/// use dispatch_api::consume::{Consumer, Received};
/// use dispatch_api::Outgoing;
/// use sink_testkit::doubles::MemoryQueue;
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let queue = MemoryQueue::new();
/// queue.send(Outgoing::json(&7)?.attribute("kind", "order")).await?;
/// assert_eq!(queue.messages()[0].attribute("kind"), Some("order"));
///
/// let handler = async |received: Received| {
///     println!("order {}", received.json::<u32>()?);
///     Ok(())
/// };
/// let report = Consumer::default().run_until(queue.clone(), handler, queue.emptied()).await?;
/// assert_eq!(report.acked, 1);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct MemoryQueue {
    broker: Arc<Broker>,
    kind: QueueKind,
    core: SinkCore,
    is_plain: bool,
    /// Serves [`MemoryQueue::receive`].
    subscription: Arc<OnceLock<ReferenceSubscription>>,
}

// The subscription runs none of its caller's code, so a panic there leaves it consistent.
impl UnwindSafe for MemoryQueue {}
impl RefUnwindSafe for MemoryQueue {}

impl MemoryQueue {
    /// Creates an empty standard queue.
    #[must_use]
    pub fn new() -> Self {
        Self::of(QueueKind::Plain)
    }

    /// Creates an empty FIFO queue.
    #[must_use]
    pub fn fifo() -> Self {
        Self::of(QueueKind::Ordered)
    }

    fn of(kind: QueueKind) -> Self {
        let broker = Broker::new();
        for name in [QUEUE, DEAD_LETTERS] {
            broker.create(name, kind, Alphabet::Any, MAX_MESSAGE_BYTES);
        }
        Self {
            broker: Arc::new(broker),
            kind,
            core: SinkCore::default(),
            is_plain: false,
            subscription: Arc::default(),
        }
    }

    /// Sends a message without added attributes, as `SqsQueue::send` does. A FIFO queue behaves as
    /// with `ContentBasedDeduplication`.
    ///
    /// # Errors
    ///
    /// Fails if the message is invalid.
    pub fn send<M: Into<Outgoing>>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<Receipt, SinkError>> + Send + use<M> {
        self.sender().send(message)
    }

    /// Returns a new sender that behaves like [`send`](Self::send).
    #[must_use]
    pub fn sender(&self) -> Sender {
        Sender::new(Self {
            is_plain: true,
            ..self.clone()
        })
    }

    /// Receives up to `max` messages, and waits up to `wait` for the first, as `SqsQueue::receive`
    /// does. It is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if `max` is 0.
    pub async fn receive(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        self.poller().receive_batch(max, wait).await
    }

    /// Returns up to `max` messages, and at most ten, as soon as there are any, as
    /// `SqsQueue::receive_once` does. It is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if `max` is 0.
    pub async fn receive_once(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        self.poller().receive_once(max.min(MAX_ENTRIES), wait).await
    }

    fn poller(&self) -> &Poller {
        let subscription = self.subscription.get_or_init(|| {
            let opened = self.source().subscribe(&SubscriptionPlan::new());
            opened.expect("the queue exists, and an empty plan is valid")
        });
        &subscription.poller
    }

    /// Returns the messages that are neither deleted nor dead-lettered, oldest first.
    #[must_use]
    pub fn messages(&self) -> Vec<Received> {
        self.unconsumed(QUEUE)
    }

    /// Returns the messages that have used up their attempts. A consumer sets that limit with
    /// `queue.max_attempts(3).dead_letter("dead")`, where any name will do.
    #[must_use]
    pub fn dead_letters(&self) -> Vec<Received> {
        self.unconsumed(DEAD_LETTERS)
    }

    /// Returns a future that completes when there are no [messages](Self::messages). It has no
    /// timeout, so it never completes if a handler keeps failing without a limit on attempts.
    pub fn emptied(&self) -> impl Future<Output = ()> + Send + use<> {
        let broker = Arc::clone(&self.broker);
        async move {
            while !broker.unconsumed(QUEUE, CONSUMER_GROUP).is_empty() {
                sleep(WAIT).await;
            }
        }
    }

    fn unconsumed(&self, queue: &str) -> Vec<Received> {
        let messages = self.broker.unconsumed(queue, CONSUMER_GROUP).into_iter();
        let as_received = |message: StoredMessage| {
            let id = message.provider_id.unwrap_or_default();
            Received::new(id, message.body, Lease::unlimited())
                .with_attributes(message.attributes)
                .with_group(message.key)
        };
        messages.map(as_received).collect()
    }

    fn source(&self) -> ReferenceSource {
        ReferenceSource {
            settings: SourceSettings {
                queue: QUEUE.to_owned(),
                kind: self.kind,
                group: CONSUMER_GROUP.to_owned(),
                has_groups: false,
                starts_at_end: false,
                key: 0,
                lease: Duration::from_secs(30),
                wait: WAIT,
                timeout: Duration::from_secs(5),
                is_batched: false,
                is_ordered: self.is_fifo(),
                receives_singly: true,
                extends: true,
                delays_dead_letters: false,
                missing_code: "DestinationMissing",
                tags_end_with: &[],
            },
            broker: Arc::clone(&self.broker),
            wire: Arc::<Broker>::clone(&self.broker),
        }
    }

    fn is_fifo(&self) -> bool {
        self.kind == QueueKind::Ordered
    }

    fn deduplicates_by_content(&self, ctx: &DeliveryContext) -> bool {
        self.is_plain && self.is_fifo() && !ctx.has_deduplication_id()
    }

    fn encode(&self, envelope: &Envelope, ctx: &DeliveryContext) -> StoredMessage {
        let message = Message::for_raw_delivery(envelope, ctx);
        let mut stored = StoredMessage::new(envelope.body().clone());

        let room = match self.is_plain {
            true => 0,
            false => MAX_ATTRIBUTES.saturating_sub(ctx.attributes().len()),
        };
        let standard = message.attributes().into_iter();
        for (name, value) in standard.filter(|(_, value)| !value.is_empty()).take(room) {
            stored = stored.with_attribute(name, value.into_owned());
        }
        let mut optional = stored.attributes.len();
        for (name, value) in ctx.attributes() {
            stored = stored.with_attribute(name, Bytes::from(value.clone()));
        }

        // As in a raw SQS sink, the standard attributes give way to the caller's data.
        while optional > 0 && size_of(&stored) > MAX_MESSAGE_BYTES {
            optional -= 1;
            stored.attributes.remove(optional);
        }

        stored.key = self.ordering_key(envelope, ctx);
        stored.dedup_id = self
            .is_fifo()
            .then(|| match self.deduplicates_by_content(ctx) {
                true => Fingerprint::of([&**envelope.body()]).to_hex(),
                false => message.deduplication_id(),
            });
        stored.delay = ctx.delay();
        stored
    }
}

impl Default for MemoryQueue {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl Sink for MemoryQueue {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let _running = self.core.in_flight().enter()?;
        self.guarantees().check_additions(ctx)?;
        if self.deduplicates_by_content(ctx) && envelope.tenant_id().is_some() {
            let text = "a tenant's message to a FIFO queue needs Outgoing::deduplication_id";
            return Err(SinkError::permanent("MissingDeduplicationId", text));
        }

        match self.broker.send(QUEUE, self.encode(envelope, ctx)) {
            Ok(stored) => Ok(Receipt::new().with_provider_id(stored.message_id)),
            Err(code) => Err(SinkError::permanent(code, "the queue rejected the message")),
        }
    }

    fn guarantees(&self) -> Guarantees {
        let mut guarantees = self
            .core
            .declare(Guarantees::new(true))
            .with_max_message_bytes(MAX_MESSAGE_BYTES)
            .with_max_attributes(MAX_ATTRIBUTES)
            .with_attribute_support(true)
            .with_group_support(true)
            .with_delay_support(!self.is_fifo());
        guarantees.supports_reserved_attributes = self.is_plain;
        if !self.is_fifo() {
            return guarantees;
        }

        let address = Arc::as_ptr(&self.broker).addr().to_be_bytes();
        guarantees
            .with_ordering(Ordering::PerKey)
            .with_dedup_window(DEDUP_WINDOW)
            .with_dedup_scope(Fingerprint::of([QUEUE.as_bytes(), &address]))
            .with_deduplication_id_support(true)
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        let tenant = envelope.tenant_id().unwrap_or_default();
        let default = || format!("{tenant}/{}", envelope.source_id());
        let key = ctx.ordering_key().map(str::to_owned);
        key.or_else(|| self.is_fifo().then(default))
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.core.in_flight().drain(deadline).await
    }
}

#[async_trait]
impl Source for MemoryQueue {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let mut plan = plan.clone();
        plan.dead_letter = plan.dead_letter.map(|_| DEAD_LETTERS.to_owned());
        self.source().open(&plan).await
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::consume::{AttemptLimit, Consumer, Settlement, SourceExt as _, Stop};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_costs_a_message_only_the_attempt_that_was_handled() {
        for queue in [MemoryQueue::new(), MemoryQueue::fifo()] {
            for grace in [Duration::ZERO, Duration::from_secs(5)] {
                let body = Outgoing::json(&grace.as_secs()).unwrap();
                let _receipt = queue.send(body).await.unwrap();
                let capped = queue.clone().max_attempts(5).dead_letter("dead");

                let stop = Stop::new();
                let stopping = stop.clone();
                let handler = move |_: Received| {
                    let stop = stopping.clone();
                    async move {
                        // By then, another receive is waiting at the broker.
                        sleep(WAIT / 4).await;
                        stop.by(Instant::now() + grace);
                        Settlement::Retry
                    }
                };
                let subscription = capped.open().await.unwrap();
                let _report = Consumer::default().run(subscription, handler, stop).await;

                let again = queue.receive(1, Duration::from_secs(5)).await.unwrap();
                let delivery = again.into_iter().next().unwrap();
                assert_eq!(delivery.received().redelivery_count(), Some(2), "{grace:?}");
                delivery.settle(Settlement::Ack).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_subscription_declares_the_limits_of_its_queue() {
        let limits = async |source: &dyn Source| {
            let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
            let properties = subscription.properties();
            let max_receive = properties.max_receive.unwrap().get();
            (max_receive, properties.attempt_limit)
        };

        let queue = MemoryQueue::fifo();
        assert_eq!(limits(&queue).await, (10, AttemptLimit::Unlimited));
        let capped = queue.clone().max_attempts(3).dead_letter("dead");
        assert_eq!(limits(&capped).await, (1, AttemptLimit::Max(3)));
        // The queue keeps the limit of an earlier subscription.
        assert_eq!(limits(&queue).await.1, AttemptLimit::Max(3));
    }

    #[tokio::test]
    async fn a_group_is_the_key_of_its_messages() {
        let queue = MemoryQueue::fifo();
        let message = Outgoing::json(&7).unwrap().group("orders");
        let _receipt = queue.send(message).await.unwrap();
        let key = Bytes::from("orders");
        assert_eq!(queue.messages()[0].key(), Some(&key));

        let batch = queue.receive(1, WAIT).await.unwrap();
        let delivery = batch.into_iter().next().unwrap();
        assert_eq!(delivery.received().key(), Some(&key));
    }
}
