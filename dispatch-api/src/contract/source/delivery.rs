//! A received message, and its settlement: ack, retry, drop.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;

use super::error::SettleError;
use super::lease::Lease;
use crate::contract::message::{DecodeError, Message};

/// How a delivery is settled.
///
/// This enum is exhaustive because a source must carry out or reject every variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The message was handled, and is removed.
    Ack,
    /// The same message is redelivered immediately.
    Retry,
    /// The same message is redelivered after at least this delay. The delay is rounded up to the
    /// broker's resolution, and capped at the broker's maximum.
    RetryAfter(Duration),
    /// The message will never be handled. It is removed, or moved to the broker's destination for
    /// such messages.
    Drop,
}

impl Settlement {
    /// The settlement as a label: `ack`, `retry`, `retry_after` or `drop`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ack => "ack",
            Self::Retry => "retry",
            Self::RetryAfter(_) => "retry_after",
            Self::Drop => "drop",
        }
    }

    /// Whether the broker delivers the message again.
    #[must_use]
    pub const fn brings_it_back(self) -> bool {
        matches!(self, Self::Retry | Self::RetryAfter(_))
    }
}

/// One delivery of one message.
///
/// A delivery can be settled only once. A second settlement does not compile:
///
/// ```compile_fail,E0382
/// # async fn settle(delivery: Box<dyn dispatch_api::consume::Delivery>) {
/// let _ = delivery.ack().await;
/// let _ = delivery.retry().await;
/// # }
/// ```
///
/// Dropping an unsettled delivery makes no call to the broker. Its lease is no longer extended, and
/// the message is redelivered when the lease expires. A redelivery is a separate delivery, even if
/// it arrives before the response to the settlement that caused it.
#[async_trait]
pub trait Delivery: fmt::Debug + Send + 'static {
    /// Returns the received message.
    fn received(&self) -> &Received;

    /// Settles the delivery, and returns when the broker's response is known.
    ///
    /// Lease extension stops first, so that an extension cannot override the settlement.
    ///
    /// If the future is dropped after its first poll, the settlement may or may not take effect.
    ///
    /// # Errors
    ///
    /// Returns a [`SettleError`] if the settlement is not known to have taken effect.
    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError>;

    /// Releases the delivery unhandled, so that the message is redelivered immediately.
    ///
    /// A source that retries by publishing a copy publishes none here, and leaves the message in
    /// place.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        self.settle(Settlement::Retry).await
    }

    /// Acknowledges the message, and lets the source delay the request briefly so that it can
    /// include other acks. Default: [`settle`](Self::settle) with `Ack`.
    ///
    /// The [`Consumer`](crate::consume::Consumer) calls this unless a group's next handler has to wait for
    /// the ack. Code that waits for each ack before the next should call `ack` instead.
    ///
    /// A source whose acks are cumulative, as Kafka's offsets are, may return `Ok` before the request.
    /// It must then repeat a failed request, and count its acks in
    /// [`Status::failed_acks`](crate::consume::Status::failed_acks) until one succeeds.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    async fn ack_deferred(self: Box<Self>) -> Result<(), SettleError> {
        self.settle(Settlement::Ack).await
    }

    /// Makes this delivery the message's [last attempt](Received::is_last_attempt), if the source
    /// itself decides when to dead-letter a message. The default does nothing.
    ///
    /// The [`Consumer`](crate::consume::Consumer#failing-keys) calls this before it retries an old
    /// message of a failing key. If the message keeps its attempts, they follow without delays.
    fn make_last_attempt(&mut self) {}
}

impl dyn Delivery {
    /// Acknowledges the message as handled.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    pub async fn ack(self: Box<Self>) -> Result<(), SettleError> {
        self.settle(Settlement::Ack).await
    }

    /// Requests immediate redelivery of the message.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    pub async fn retry(self: Box<Self>) -> Result<(), SettleError> {
        self.settle(Settlement::Retry).await
    }

    /// Requests redelivery of the message after at least `delay`.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    pub async fn retry_after(self: Box<Self>, delay: Duration) -> Result<(), SettleError> {
        self.settle(Settlement::RetryAfter(delay)).await
    }

    /// Drops the message, so that it is never handled.
    ///
    /// # Errors
    ///
    /// See [`Delivery::settle`].
    pub async fn drop_message(self: Box<Self>) -> Result<(), SettleError> {
        self.settle(Settlement::Drop).await
    }
}

/// This function exists only to fail the build if `Delivery` can no longer be a trait object.
fn _delivery_is_object_safe(_: Box<dyn Delivery>) {}

/// A received message, as it is passed to a handler. It is cheap to clone.
///
/// `Debug` shows ids, names and sizes, never the body or a value.
#[derive(Clone)]
pub struct Received {
    inner: Arc<Inner>,
}

#[derive(Clone)]
struct Inner {
    id: String,
    body: Bytes,
    attributes: Vec<(String, Bytes)>,
    system_attributes: Vec<(String, String)>,
    key: Option<Bytes>,
    is_tombstone: bool,
    redelivery_count: Option<u32>,
    is_last_attempt: bool,
    sent_at: Option<SystemTime>,
    age: Option<Duration>,
    lease: Lease,
    marks: Arc<Marks>,
    /// Whether the consumer has already logged that this message was dropped. If so, a
    /// [`LogObserver`](crate::consume::LogObserver) must not log the drop again.
    is_drop_logged: bool,
}

/// What a handler and its consumer leave on a message for each other. All clones share it.
#[derive(Default)]
struct Marks {
    /// Whether the circuit breaker ignores this delivery.
    is_exempt: AtomicBool,
    /// Whether the latest read of the body failed. A handler may try several formats.
    is_unreadable: AtomicBool,
    /// The subscription's limit on attempts, or 0 if none is known.
    max_attempts: AtomicU32,
}

impl Received {
    /// Creates a message from the broker's message id and the body, without attributes, a group or
    /// a delivery count.
    #[must_use]
    pub fn new(id: impl Into<String>, body: impl Into<Bytes>, lease: Lease) -> Self {
        Self {
            inner: Arc::new(Inner {
                id: id.into(),
                body: body.into(),
                attributes: Vec::new(),
                system_attributes: Vec::new(),
                key: None,
                is_tombstone: false,
                redelivery_count: None,
                is_last_attempt: false,
                sent_at: None,
                age: None,
                lease,
                marks: Arc::default(),
                is_drop_logged: false,
            }),
        }
    }

    fn inner(&mut self) -> &mut Inner {
        Arc::make_mut(&mut self.inner)
    }

    /// Sets the metadata that accompanies the body.
    #[must_use]
    pub fn with_attributes(mut self, attributes: Vec<(String, Bytes)>) -> Self {
        self.inner().attributes = attributes;
        self
    }

    /// Sets the metadata that the broker itself has added.
    #[must_use]
    pub fn with_system_attributes(mut self, attributes: Vec<(String, String)>) -> Self {
        self.inner().system_attributes = attributes;
        self
    }

    /// Sets the message group.
    #[must_use]
    pub fn with_group(self, group: Option<String>) -> Self {
        self.with_key(group.map(Bytes::from))
    }

    /// Sets the message group from a key that need not be text.
    #[must_use]
    pub fn with_key(mut self, key: Option<Bytes>) -> Self {
        self.inner().key = key;
        self
    }

    /// Sets whether the message has no body at all, as opposed to an empty one.
    #[must_use]
    pub fn with_tombstone(mut self, is_tombstone: bool) -> Self {
        self.inner().is_tombstone = is_tombstone;
        self
    }

    /// Sets the number of times that the message has been delivered.
    #[must_use]
    pub fn with_redelivery_count(mut self, count: Option<u32>) -> Self {
        self.inner().redelivery_count = count;
        self
    }

    /// Sets whether this is the last delivery that the queue's redrive policy allows.
    #[must_use]
    pub fn with_last_attempt(mut self, is_last_attempt: bool) -> Self {
        self.inner().is_last_attempt = is_last_attempt;
        self
    }

    /// Sets the time at which the message was sent.
    #[must_use]
    pub fn with_sent_at(mut self, sent_at: Option<SystemTime>) -> Self {
        self.inner().sent_at = sent_at;
        self
    }

    /// Sets the message's age at this delivery, as the broker's
    /// [retention](crate::consume::Properties::retention) counts it. A source with groups should set
    /// it, because a consumer bounds the lag of a [failing key](crate::consume::Consumer#failing-keys)
    /// by it.
    #[must_use]
    pub fn with_age(mut self, age: Option<Duration>) -> Self {
        self.inner().age = age;
        self
    }

    /// Returns the broker's id of the message, which is the same in every redelivery. A retry that
    /// is [published as a copy](crate::consume::RepublishesRetries) has its own id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// Returns the body as the broker delivered it. [`Received::payload`] and [`Received::json`]
    /// also unwrap the message format.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        self.set_unreadable(false);
        &self.inner.body
    }

    /// Returns the metadata that accompanies the body.
    #[must_use]
    pub fn attributes(&self) -> &[(String, Bytes)] {
        &self.inner.attributes
    }

    /// Returns the value of an attribute, if it exists and is valid UTF-8.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        let mut attributes = self.inner.attributes.iter();
        let (_, value) = attributes.find(|(known, _)| known == name)?;
        std::str::from_utf8(value).ok()
    }

    /// Returns a value that the broker itself has added, by the broker's name for it. On SQS, these
    /// include `SenderId`, `SequenceNumber` and `DeadLetterQueueSourceArn`.
    #[must_use]
    pub fn system_attribute(&self, name: &str) -> Option<&str> {
        let mut attributes = self.inner.system_attributes.iter();
        let (_, value) = attributes.find(|(known, _)| known == name)?;
        Some(value)
    }

    /// Returns the message group, which the broker uses for ordering or for fairness. A
    /// [key](Self::key) that is not valid UTF-8 gives `None`.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        std::str::from_utf8(self.key()?).ok()
    }

    /// Returns the exact bytes of the message group, such as the key of a Kafka record. A consumer
    /// keeps messages in order by these bytes.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        self.inner.key.as_ref()
    }

    /// Whether the message marks the deletion of its key, as a Kafka record without a value does.
    /// Its [body](Self::body) is then empty.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.inner.is_tombstone
    }

    /// Returns how many times the broker has delivered the message, or `None` if the broker did not
    /// report it. The count starts at 1, and includes receives that were never settled.
    #[must_use]
    pub fn redelivery_count(&self) -> Option<u32> {
        self.inner.redelivery_count
    }

    /// Whether the message is dead-lettered unless this delivery is acknowledged. It is `false` if
    /// the queue has no redrive policy, or the policy is unknown.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.inner.is_last_attempt
    }

    /// Returns the time at which the message was sent, by the broker's clock.
    #[must_use]
    pub fn sent_at(&self) -> Option<SystemTime> {
        self.inner.sent_at
    }

    /// Returns how long the message had been in the queue at this delivery. SQS FIFO queues and Kafka
    /// report it.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.inner.age
    }

    /// Returns the lease, which says how long this receiver has exclusive use of the message.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.inner.lease
    }

    /// Decodes the body as a message in the wire format.
    ///
    /// # Errors
    ///
    /// Fails if the body is not a valid message.
    pub fn message(&self) -> Result<Message<'_>, DecodeError> {
        Message::decode(self.body()).inspect_err(|_| self.set_unreadable(true))
    }

    pub(crate) fn set_unreadable(&self, is_unreadable: bool) {
        let mark = &self.inner.marks.is_unreadable;
        mark.store(is_unreadable, Ordering::Relaxed);
    }

    pub(crate) fn is_unreadable(&self) -> bool {
        self.inner.marks.is_unreadable.load(Ordering::Relaxed)
    }

    /// Makes the [circuit breaker](crate::consume::Consumer#circuit-breaker) ignore the result of this
    /// delivery.
    ///
    /// A handler calls this when its result says nothing about the services behind it: for a
    /// deliberate retry, a message that it cannot decode, or one that it skips. The delivery still
    /// counts as an attempt.
    pub fn exempt_from_breaker(&self) {
        self.inner.marks.is_exempt.store(true, Ordering::Relaxed);
    }

    /// Returns whether the handler exempted this delivery from the circuit breaker, and clears the
    /// flag. A source may redeliver a clone of this value, which must not inherit the exemption.
    pub(crate) fn take_exemption(&self) -> bool {
        self.inner.marks.is_exempt.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_max_attempts(&self, attempts: u32) {
        (self.inner.marks.max_attempts).store(attempts, Ordering::Relaxed);
    }

    pub(crate) fn max_attempts(&self) -> u32 {
        self.inner.marks.max_attempts.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_drop_as_logged(&mut self) {
        self.inner().is_drop_logged = true;
    }

    pub(crate) fn is_drop_logged(&self) -> bool {
        self.inner.is_drop_logged
    }

    pub(crate) fn is_dead_lettered_by(&self, settlement: Settlement) -> bool {
        self.is_last_attempt() && settlement != Settlement::Ack
    }
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let attributes = self.inner.attributes.iter();
        let names: Vec<&str> = attributes.map(|(name, _)| &**name).collect();
        f.debug_struct("Received")
            .field("id", &self.inner.id)
            .field("bytes", &self.inner.body.len())
            .field("attributes", &names)
            .field("group", &self.group())
            .field("redelivery_count", &self.inner.redelivery_count)
            .field("lease", &self.inner.lease)
            .finish_non_exhaustive()
    }
}
