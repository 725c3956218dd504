//! The reference source: correct and as simple as possible.

use std::fmt;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::batch::{Answer, BatchEntry, BatchSender, BatchSettings, Batcher, Flush};
use dispatch_api::consume::{
    AttemptLimit, Delivery, GroupOrder, Lease, LeaseExtender, Polled, Poller, Properties, Received,
    SettleError, Settlement, Source, SourceError, Subscription, SubscriptionPlan,
};
use dispatch_api::message::{EnvelopeId, Redelivery};
use dispatch_api::plugin::{HostServices, PerRuntime};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::broker::{Broker, ChannelEnd, HOST, KEYS, MAX_ENTRIES, MAX_LEASE, QueueKind, proof};
use super::wire::{Handed, Handle, Refusal, Reply, Request, Wire, body_digest};
use crate::conformance::Operation;

/// The minimum delay between two attempts to extend a lease.
const MIN_EXTENSION_DELAY: Duration = Duration::from_millis(50);

/// The settings of a reference source.
#[derive(Clone, Debug)]
pub(super) struct SourceSettings {
    /// The queue's name.
    pub(super) queue: String,
    /// The kind of queue, which determines how its messages are ordered.
    pub(super) kind: QueueKind,
    /// The consumer group.
    pub(super) group: String,
    /// Whether each group gets every message.
    pub(super) has_groups: bool,
    /// Whether a new group skips the existing messages.
    pub(super) starts_at_end: bool,
    /// The index in [`KEYS`] of the credentials that the source uses.
    pub(super) key: usize,
    /// How long a delivery is leased without an extension.
    pub(super) lease: Duration,
    /// How long a receive waits for a first message.
    pub(super) wait: Duration,
    /// The timeout of a request. For a receive, it is added to `wait`.
    pub(super) timeout: Duration,
    /// Whether acks share requests.
    pub(super) is_batched: bool,
    /// Whether the subscription reports that its messages are ordered.
    pub(super) is_ordered: bool,
    /// Whether an ordered subscription receives one message at a time if attempts are limited.
    pub(super) receives_singly: bool,
    /// Whether leases are extended.
    pub(super) extends: bool,
    /// Whether the delay of a retry also applies to a last attempt, before it is dead-lettered.
    pub(super) delays_dead_letters: bool,
    /// The error code that indicates a missing queue.
    pub(super) missing_code: &'static str,
    /// The ends of a channel after which a pushed delivery can no longer be settled.
    pub(super) tags_end_with: &'static [ChannelEnd],
}

/// Consumes from a queue of the reference broker.
pub(super) struct ReferenceSource {
    pub(super) settings: SourceSettings,
    pub(super) broker: Arc<Broker>,
    pub(super) wire: Arc<dyn Wire>,
}

impl ReferenceSource {
    pub(super) fn subscribe(
        &self,
        plan: &SubscriptionPlan,
    ) -> Result<ReferenceSubscription, SourceError> {
        let settings = &self.settings;
        join_group(settings, &self.broker, plan)?;

        let client = Arc::new(Client {
            settings: settings.clone(),
            wire: Arc::clone(&self.wire),
            services: HostServices::new(),
        });
        let shared = Arc::new(Shared {
            acks: settings.is_batched.then(|| batcher(&client)),
            client,
            max_attempts: plan.max_attempts,
            extensions: Mutex::default(),
            out_retry: plan.out_retry.clone(),
        });
        let polled = Arc::clone(&shared);
        let poll = move |max, wait| Arc::clone(&polled).poll(max, wait);
        let (timeout, wait) = (settings.timeout, settings.wait);
        let poller = match settings.kind {
            // A long-polling poller delays releases during a shutdown, which a log cannot do.
            QueueKind::Log => Poller::new(timeout, move |max| poll(max, wait)),
            _ => Poller::long_polling(timeout, wait, poll).with_group_locks(settings.is_ordered),
        };
        Ok(ReferenceSubscription {
            shared,
            poller,
            attempt_limit: self.broker.attempt_limit(&settings.queue),
        })
    }
}

/// Validates the plan, and starts a subscription at the broker.
pub(super) fn join_group(
    settings: &SourceSettings,
    broker: &Broker,
    plan: &SubscriptionPlan,
) -> Result<(), SourceError> {
    let redrive = plan.redrive()?;
    if redrive.is_some_and(|(_, dead)| {
        dead == settings.queue || !broker.queues().iter().any(|queue| queue == dead)
    }) {
        let text = "dead_letter has to be there, and to be another queue";
        return Err(SourceError::config("InvalidRedrive", text));
    }
    let redrive = redrive.map(|(cap, dead)| (cap, dead.to_owned()));

    if settings.starts_at_end && !broker.has_group(&settings.queue, &settings.group) {
        broker.skip_to_end(&settings.queue, &settings.group);
    }
    if !broker.open(&settings.queue, &settings.group, redrive) {
        let refusal = Refusal::new("DestinationMissing");
        return Err(refusal
            .into_error(&settings.queue, &HostServices::new())
            .into());
    }
    Ok(())
}

#[async_trait]
impl Source for ReferenceSource {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        Ok(Arc::new(self.subscribe(plan)?))
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        error.code() == self.settings.missing_code
    }
}

impl fmt::Debug for ReferenceSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReferenceSource")
            .field(&self.settings)
            .finish()
    }
}

fn settle_error(error: SinkError) -> SettleError {
    match error.code() {
        "Gone" => SettleError::Lost(Some(error.into())),
        _ => error.into(),
    }
}

/// A connection to the broker.
struct Client {
    settings: SourceSettings,
    wire: Arc<dyn Wire>,
    services: HostServices,
}

impl Client {
    fn error(&self, refusal: Refusal) -> SinkError {
        refusal.into_error(&self.settings.queue, &self.services)
    }

    async fn call(&self, request: Request) -> Result<Reply, SinkError> {
        let limit = request.wait + self.settings.timeout;
        let replied = timeout(limit, self.wire.call(request)).await;
        let replied = replied.unwrap_or_else(|_| Err(Refusal::new("Timeout")));
        replied.map_err(|refusal| self.error(refusal))
    }

    fn request(&self, operation: Operation, time: Duration) -> Request {
        let key = KEYS[self.settings.key];
        Request {
            host: HOST.to_owned(),
            destination: self.settings.queue.clone(),
            key_id: key.0.to_owned(),
            proof: proof(key),
            operation,
            group: self.settings.group.clone(),
            time,
            ..Request::default()
        }
    }

    /// Applies an operation to several deliveries in one request, and returns a result for each.
    async fn change(
        &self,
        operation: Operation,
        time: Duration,
        handles: &[Handle],
    ) -> Vec<Answer> {
        let mut request = self.request(operation, time);
        request.handles = handles.to_vec();
        let answers = match self.call(request).await {
            Ok(Reply::Answers(answers)) => answers,
            Ok(_) => Vec::new(),
            Err(error) => return vec![Err(error); handles.len()],
        };
        let mut answers = answers.into_iter();
        let all = handles.iter().map(|_| match answers.next() {
            Some(Ok(())) => Ok(Receipt::new()),
            Some(Err(code)) => Err(self.error(Refusal::new(code))),
            None => Err(self.error(Refusal::new("AnswerMissing"))),
        });
        all.collect()
    }

    async fn change_one(&self, operation: Operation, time: Duration, handle: Handle) -> Answer {
        self.change(operation, time, &[handle]).await.remove(0)
    }

    /// Extends a lease for as long as this future is polled. Marks the lease as lost if it expires
    /// or another consumer has the message.
    async fn extend(&self, handle: Handle, extender: &LeaseExtender) {
        while let Some(until) = extender.until() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                extender.lose();
                return;
            }
            if !self.settings.extends {
                sleep(left).await;
                continue;
            }

            // Extend halfway through the remaining time, so that a failed request can be retried.
            sleep((left / 2).max(MIN_EXTENSION_DELAY)).await;
            let extended = Instant::now() + self.settings.lease;
            let extending = self.change_one(Operation::Extend, self.settings.lease, handle);
            match extending.await {
                Ok(_) => extender.extend_to(extended),
                Err(error) if error.code() == "Gone" => extender.lose(),
                Err(_) => {}
            }
            if extender.is_lost() {
                return;
            }
        }
    }
}

/// Sends a batch of acks in one request.
struct Acks(Arc<Client>);

impl BatchSender for Acks {
    type Entry = Handle;

    async fn send(&self, entries: Vec<Handle>, _: Flush) -> Vec<Answer> {
        self.0
            .change(Operation::Ack, Duration::ZERO, &entries)
            .await
    }
}

fn batcher(client: &Arc<Client>) -> Batcher<Acks> {
    let mut settings = BatchSettings::default();
    settings.linger = Duration::from_millis(20);
    settings.max_entries = NonZeroUsize::new(MAX_ENTRIES).expect("10 is not zero");
    Batcher::new(Acks(Arc::clone(client)), settings)
}

/// The state that a subscription shares with its deliveries.
struct Shared {
    client: Arc<Client>,
    acks: Option<Batcher<Acks>>,
    max_attempts: Option<u32>,
    extensions: Mutex<Vec<Weak<Extension>>>,
    out_retry: Option<Arc<dyn Sink>>,
}

pub(super) struct ReferenceSubscription {
    shared: Arc<Shared>,
    pub(super) poller: Poller,
    attempt_limit: AttemptLimit,
}

#[async_trait]
impl Subscription for ReferenceSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        for extension in self.shared.extensions().iter().filter_map(Weak::upgrade) {
            extension.run_on_this_runtime();
        }
        self.poller.receive(max).await
    }

    fn properties(&self) -> Properties {
        let (shared, settings) = (&self.shared, &self.shared.client.settings);
        let is_log = settings.kind == QueueKind::Log;

        let mut properties = Properties::default();
        properties.order = match settings.is_ordered {
            true if is_log => GroupOrder::Log,
            true => GroupOrder::Locked,
            false => GroupOrder::Unordered,
        };
        properties.release_is_attempt = !is_log;
        properties.retries_as_copies = is_log;
        properties.max_receive = NonZeroUsize::new(shared.max_receive());
        properties.attempt_limit = self.attempt_limit;
        properties
    }

    fn limit_wait(&self, limit: Duration) {
        self.poller.limit_wait(limit);
    }

    fn begin_shutdown(&self) {
        self.poller.begin_shutdown();
    }

    fn name(&self) -> &str {
        &self.shared.client.settings.queue
    }

    async fn close(&self) {
        self.poller.close().await;
    }
}

impl Shared {
    /// Returns the extensions of the unsettled deliveries.
    fn extensions(&self) -> MutexGuard<'_, Vec<Weak<Extension>>> {
        let mut all = self
            .extensions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        all.retain(|extension| extension.strong_count() > 0);
        all
    }

    /// Returns the most messages of one receive. If several messages with the same key were
    /// received together, retries of the first would use up the attempts of the others.
    fn max_receive(&self) -> usize {
        let settings = &self.client.settings;
        match self.max_attempts.is_some() && settings.is_ordered && settings.receives_singly {
            true => 1,
            false => MAX_ENTRIES,
        }
    }

    async fn poll(self: Arc<Self>, max: usize, wait: Duration) -> Result<Polled, SourceError> {
        let client = &self.client;
        let mut request = client.request(Operation::Receive, client.settings.lease);
        request.max = max.min(self.max_receive());
        request.wait = wait;

        let Reply::Messages(messages) = client.call(request).await? else {
            return Err(client.error(Refusal::new("UnexpectedReply")).into());
        };
        if messages.is_empty() {
            return Ok(Polled::Empty);
        }

        let is_corrupt = |handed: &Handed| body_digest(&handed.message) != handed.body_digest;
        if messages.iter().any(is_corrupt) {
            // Fail the whole receive, so that no message overtakes another with the same key.
            return Err(client.error(Refusal::new("DigestMismatch")).into());
        }
        let deliveries = messages.into_iter().map(|handed| self.delivery(handed));
        Ok(Polled::Messages(deliveries.collect()))
    }

    fn delivery(self: &Arc<Self>, handed: Handed) -> Box<dyn Delivery> {
        let (lease, extending) = match handed.until {
            None => (Lease::unlimited(), None),
            Some(until) => {
                let (extender, lease) = LeaseExtender::new(Some(until));
                let extension = Arc::new(Extension {
                    client: Arc::clone(&self.client),
                    handle: handed.handle,
                    extender: Arc::new(extender),
                    tasks: PerRuntime::new(),
                });
                extension.run_on_this_runtime();
                self.extensions().push(Arc::downgrade(&extension));
                (lease, Some(extension))
            }
        };

        Box::new(ReferenceDelivery {
            shared: Arc::clone(self),
            handle: handed.handle,
            received: handed.into_received(lease, self.max_attempts),
            extending,
        })
    }
}

impl fmt::Debug for ReferenceSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.shared.client.settings;
        f.debug_tuple("ReferenceSubscription")
            .field(settings)
            .finish()
    }
}

/// Extends a lease until this value is dropped.
struct Extension {
    client: Arc<Client>,
    handle: Handle,
    extender: Arc<LeaseExtender>,
    /// One task on each runtime that receives, since any of the runtimes may go idle.
    tasks: PerRuntime<Arc<AbortOnDrop>>,
}

impl Extension {
    fn run_on_this_runtime(&self) {
        self.tasks.get_or_create(|| {
            let (client, extender) = (Arc::clone(&self.client), Arc::clone(&self.extender));
            let handle = self.handle;
            let task = tokio::spawn(async move { client.extend(handle, &extender).await });
            Arc::new(AbortOnDrop(task))
        });
    }
}

struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct ReferenceDelivery {
    shared: Arc<Shared>,
    received: Received,
    handle: Handle,
    extending: Option<Arc<Extension>>,
}

impl ReferenceDelivery {
    async fn ack(&self) -> Result<(), SettleError> {
        let answer = match &self.shared.acks {
            Some(acks) => {
                let entry = BatchEntry::new("", 0, self.handle);
                acks.submit(entry, |full| full.into_error(Duration::ZERO))
                    .await
            }
            None => {
                let client = &self.shared.client;
                client
                    .change_one(Operation::Ack, Duration::ZERO, self.handle)
                    .await
            }
        };
        answer.map(drop).map_err(settle_error)
    }

    async fn nack(&self, delay: Duration) -> Result<(), SettleError> {
        let client = &self.shared.client;
        if client.settings.kind != QueueKind::Log {
            let delay = delay.min(MAX_LEASE);
            let answer = client.change_one(Operation::Nack, delay, self.handle).await;
            return answer.map(drop).map_err(settle_error);
        }

        let sink = self.shared.out_retry.as_ref().filter(|_| delay.is_zero());
        let Some(sink) = sink else {
            let text = "a log delays nothing, and gives back through out_retry alone: set it";
            return Err(SinkError::config("NotInALog", text).into());
        };

        let count = self.received.redelivery_count().unwrap_or(1);
        let mut copy = Redelivery::new(NonZeroU32::MIN.saturating_add(count));
        copy.group = Some(client.settings.group.clone());
        copy.key = self.received.key().cloned();
        copy.attributes = self.received.attributes().to_vec();
        let id = EnvelopeId::v7(0, &[0; 10]);
        let envelope = Envelope::new(id, "copies", 0, self.received.body().clone());
        let ctx = DeliveryContext::direct().with_redelivery(copy);

        let _receipt = sink.deliver(&envelope, &ctx).await.map_err(settle_error)?;
        self.ack().await
    }
}

#[async_trait]
impl Delivery for ReferenceDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(mut self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        // Stop extending the lease, so that an extension cannot override the settlement.
        drop(self.extending.take());
        if self.received.lease().is_lost() {
            return Err(SettleError::Lost(None));
        }

        let skips_delay =
            self.received.is_last_attempt() && !self.shared.client.settings.delays_dead_letters;
        match settlement {
            Settlement::Retry => self.nack(Duration::ZERO).await,
            Settlement::RetryAfter(_) if skips_delay => self.nack(Duration::ZERO).await,
            Settlement::RetryAfter(delay) => self.nack(delay).await,
            // The broker dead-letters a message that is released on its last attempt. An ack would
            // discard the message instead.
            Settlement::Drop if self.received.is_last_attempt() => self.nack(Duration::ZERO).await,
            Settlement::Ack | Settlement::Drop => self.ack().await,
        }
    }
}

impl fmt::Debug for ReferenceDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReferenceDelivery")
            .field(&self.received)
            .finish()
    }
}
