//! An open subscription, which polls with `ReceiveMessage` and verifies the messages.

use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, num::NonZeroUsize};

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dispatch_api::consume::{
    AttemptLimit, Delivery, GroupOrder, Polled, Poller, Properties, Received, SourceError,
    Subscription,
};
use dispatch_api::plugin::RuntimeThread;
use tokio::time::Instant;

use super::api::SqsApi;
use super::attempt_ids::{OpenAttempt, ReceiveAttemptIds};
use super::delivery::{FifoBatch, SettleContext, SqsDelivery};
use super::settler::{QueueCalls, Settler};
use super::visibility::VisibilityExtender;
use crate::options::whole_seconds;
use crate::wire::digest;
use crate::wire::{
    MAX_BATCH_ENTRIES, RECEIVE_MESSAGE, ReceiveMessage, ReceiveReply, ReceivedMessage, TRACE_HEADER,
};

/// The time allowed for a receive in addition to its long-poll wait.
pub(super) const RECEIVE_MARGIN: Duration = Duration::from_secs(10);

/// The resolved settings and the clients of a subscription.
pub(super) struct OpenedQueue {
    pub(super) name: String,
    pub(super) url: Arc<str>,
    /// The long-poll wait, in whole seconds.
    pub(super) wait: Duration,
    /// In whole seconds, and at least one.
    pub(super) visibility_timeout: Duration,
    pub(super) attempt_limit: AttemptLimit,
    pub(super) retention: Option<Duration>,
    /// The client for receives, which have higher time and size limits than other requests.
    pub(super) receiving: SqsApi,
    pub(super) api: SqsApi,
    pub(super) settles_in_batches: bool,
    pub(super) batches_groups: bool,
}

#[derive(Debug)]
pub(super) struct SqsSubscription {
    receiver: Arc<MessageReceiver>,
    pub(super) poller: Poller,
}

struct MessageReceiver {
    queue: OpenedQueue,
    /// The maximum number of messages per receive.
    max: usize,
    /// `None` for a standard queue.
    attempt_ids: Option<ReceiveAttemptIds>,
    settling: Arc<SettleContext>,
}

impl fmt::Debug for MessageReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageReceiver")
            .field("queue", &self.queue.name)
            .finish_non_exhaustive()
    }
}

impl SqsSubscription {
    pub(super) fn new(queue: OpenedQueue, thread: Arc<RuntimeThread>) -> Result<Self, SourceError> {
        let runtime = thread.handle()?.clone();
        let calls = QueueCalls {
            api: queue.api.clone(),
            queue_url: Arc::clone(&queue.url),
        };
        let telemetry = queue.api.telemetry.clone();

        let is_fifo = queue.name.ends_with(".fifo");
        // Every receive counts as an attempt. If a group's messages were received together, a
        // poison message would use up the attempts of those behind it.
        let is_single =
            is_fifo && !queue.batches_groups && queue.attempt_limit != AttemptLimit::Unlimited;

        let settling = SettleContext {
            visibility: VisibilityExtender::new(calls.clone(), queue.visibility_timeout, telemetry),
            settler: Settler::new(calls, queue.settles_in_batches, queue.visibility_timeout),
            attempt_limit: queue.attempt_limit,
            jitter_seed: queue
                .api
                .services
                .draw()
                .of(Duration::from_secs(1))
                .subsec_nanos()
                .into(),
            is_fifo,
            thread,
        };

        let receiver = Arc::new(MessageReceiver {
            max: match is_single {
                true => 1,
                false => MAX_BATCH_ENTRIES,
            },
            attempt_ids: is_fifo.then(|| ReceiveAttemptIds::new(&queue.api.services)),
            settling: Arc::new(settling),
            queue,
        });

        let polled = Arc::clone(&receiver);
        let poll = move |max, wait| Arc::clone(&polled).poll(max, wait);
        let (timeout, wait) = (receiver.queue.api.timeout, receiver.queue.wait);
        let poller = Poller::long_polling(timeout, wait, poll)
            .with_group_locks(is_fifo)
            .with_max_receive(NonZeroUsize::new(receiver.max));
        Ok(Self {
            poller: poller.with_runtime(&runtime),
            receiver,
        })
    }
}

#[async_trait]
impl Subscription for SqsSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        self.poller.receive(max).await
    }

    fn properties(&self) -> Properties {
        let receiver = &self.receiver;
        let mut properties = Properties::default();
        properties.order = match receiver.settling.is_fifo {
            true if receiver.queue.batches_groups => GroupOrder::LockedInBatches,
            true => GroupOrder::Locked,
            false => GroupOrder::Unordered,
        };
        properties.max_receive = NonZeroUsize::new(receiver.max);
        properties.attempt_limit = receiver.queue.attempt_limit;
        properties.retention = receiver.queue.retention;
        properties
    }

    fn limit_wait(&self, limit: Duration) {
        // A poll rounds its wait up, which must not exceed the limit.
        self.poller.limit_wait(Duration::from_secs(limit.as_secs()));
    }

    fn begin_shutdown(&self) {
        self.poller.begin_shutdown();
        self.receiver.settling.settler.stop_deferring();
    }

    fn name(&self) -> &str {
        &self.receiver.queue.name
    }

    async fn close(&self) {
        self.begin_shutdown();
        self.poller.close().await;
        self.receiver.settling.settler.finished().await;
    }
}

impl MessageReceiver {
    /// Makes one `ReceiveMessage` request.
    async fn poll(self: Arc<Self>, max: usize, wait: Duration) -> Result<Polled, SourceError> {
        let (max, wait) = (max.min(self.max), whole_seconds(wait));
        let queue = &self.queue;
        let requested_at = Instant::now();
        let attempt = self.attempt_ids.as_ref().map(|ids| ids.next(max));
        let request = ReceiveMessage::new(
            &queue.url,
            attempt.as_ref().map(OpenAttempt::id),
            max,
            wait.as_secs(),
            queue.visibility_timeout.as_secs(),
        );

        let deadline = requested_at + wait + RECEIVE_MARGIN;
        let reply: Result<ReceiveReply, _> = queue
            .receiving
            .call(RECEIVE_MESSAGE, &queue.url, &request, deadline)
            .await;
        if let Some(attempt) = attempt {
            attempt.end(reply.as_ref().err());
        }

        let telemetry = &queue.api.telemetry;
        let messages = match reply {
            Ok(reply) => reply.messages,
            Err(error) => {
                telemetry.receive_failed(error.code());
                return Err(error.into());
            }
        };

        let is_empty = messages.is_empty();
        let batch = (queue.batches_groups && !is_empty)
            .then(|| Arc::new(FifoBatch(Arc::clone(&self.settling))));
        let mut deliveries: Vec<Box<dyn Delivery>> = Vec::with_capacity(messages.len());
        for message in messages {
            let id = message.message_id.clone().unwrap_or_default();
            match VerifiedMessage::new(message) {
                Ok(message) => {
                    deliveries.push(Box::new(self.delivery(
                        message,
                        requested_at,
                        batch.clone(),
                    )));
                }
                // Leave a corrupt message unsettled. It reappears after its visibility timeout, and
                // a redrive policy eventually dead-letters it.
                Err(code) => telemetry.damaged(&id, code),
            }
        }

        telemetry.received(deliveries.len(), "");
        Ok(match is_empty {
            true => Polled::Empty,
            false => Polled::Messages(deliveries),
        })
    }

    fn delivery(
        &self,
        message: VerifiedMessage,
        requested_at: Instant,
        batch: Option<Arc<FifoBatch>>,
    ) -> SqsDelivery {
        let receipt_handle: Arc<str> = message.receipt_handle.into();
        let timeout = self
            .settling
            .visibility
            .start(Arc::clone(&receipt_handle), requested_at);

        let limit = self.queue.attempt_limit;
        let is_last = message
            .receive_count
            .is_some_and(|count| limit.is_reached_by(count));
        let sent_at =
            (message.sent_timestamp).map(|millis| UNIX_EPOCH + Duration::from_millis(millis));
        // Only the messages of a FIFO queue can wait behind a failing one.
        let age = sent_at.filter(|_| self.settling.is_fifo).map(|sent_at| {
            let now = self.queue.api.services.now();
            now.duration_since(sent_at).unwrap_or_default()
        });
        let received = Received::new(message.id, message.body, timeout.lease.clone())
            .with_attributes(message.attributes)
            .with_system_attributes(message.system_attributes)
            .with_group(message.group)
            .with_redelivery_count(message.receive_count)
            .with_last_attempt(is_last)
            .with_age(age)
            .with_sent_at(sent_at);

        SqsDelivery {
            context: Arc::clone(&self.settling),
            received,
            receipt_handle,
            timeout,
            batch: Mutex::new(batch),
        }
    }
}

/// A complete message that matches its digests.
struct VerifiedMessage {
    id: String,
    receipt_handle: String,
    body: Bytes,
    attributes: Vec<(String, Bytes)>,
    group: Option<String>,
    receive_count: Option<u32>,
    sent_timestamp: Option<u64>,
    system_attributes: Vec<(String, String)>,
}

impl VerifiedMessage {
    /// Verifies the digests that are present. Some emulators omit them.
    ///
    /// # Errors
    ///
    /// Returns the error code for an incomplete or corrupt message.
    fn new(message: ReceivedMessage) -> Result<Self, &'static str> {
        const INCOMPLETE: &str = "MessageIncomplete";
        const MISMATCH: &str = "Md5Mismatch";

        let (Some(receipt_handle), Some(body)) = (message.receipt_handle, message.body) else {
            return Err(INCOMPLETE);
        };
        if let Some(shown) = &message.body_md5
            && !digest::body_md5(&body).matches(shown)
        {
            return Err(MISMATCH);
        }

        let attributes = message.message_attributes.into_iter();
        let attributes: Option<Vec<_>> = attributes
            .map(|(name, attribute)| {
                let value: Bytes = match attribute.string_value {
                    Some(text) => text.into(),
                    None => BASE64_STANDARD.decode(attribute.binary_value?).ok()?.into(),
                };
                Some((name, attribute.data_type.unwrap_or_default(), value))
            })
            .collect();
        let attributes = attributes.ok_or(INCOMPLETE)?;

        if let Some(shown) = &message.attributes_md5 {
            let hashed = attributes.iter();
            let hashed = hashed.map(|(name, data_type, value)| (&**name, &**data_type, &**value));
            let digest = digest::attributes_md5(hashed);
            if !digest.is_some_and(|digest| digest.matches(shown)) {
                return Err(MISMATCH);
            }
        }

        let system = message.system.unwrap_or_default();
        let mut attributes: Vec<_> = attributes
            .into_iter()
            .map(|(name, _, value)| (name, value))
            .collect();
        if let Some(header) = system.text(TRACE_HEADER)
            && attributes.iter().all(|(name, _)| name != TRACE_HEADER)
        {
            attributes.push((TRACE_HEADER.to_owned(), header.into()));
        }

        let count = system.number("ApproximateReceiveCount");
        Ok(Self {
            id: message.message_id.unwrap_or_default(),
            receipt_handle,
            body: body.into(),
            attributes,
            group: system.text("MessageGroupId"),
            receive_count: count.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
            sent_timestamp: system.number("SentTimestamp"),
            system_attributes: system.0.into_iter().collect(),
        })
    }
}
