//! `Source` and `Subscription`: what a broker implements to be consumed.

pub(crate) mod delivery;
pub(crate) mod error;
pub(crate) mod lease;
pub(crate) mod payload;
pub(crate) mod properties;
pub(crate) mod received_batch;

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use self::delivery::Delivery;
use self::error::SourceError;
use self::properties::{Properties, Status};
use crate::contract::error::ErrorClass;
use crate::contract::sink::Sink;

/// A queue, a stream or a topic from which messages are consumed.
///
/// A source only describes the queue. It does not contact the broker before [`Source::open`].
///
/// # What a source guarantees
///
/// - A message that is neither acknowledged nor settled with `Drop` is redelivered when its lease
///   expires or, if the broker has no leases, to the next subscription.
/// - The source extends the lease of each delivery from the receive until a settlement begins or
///   the delivery is dropped. If the lease expires anyway, the delivery's [`Lease`](crate::consume::Lease)
///   reports it.
/// - A settlement does not wait for an open receive to end.
/// - A message that does not match its accompanying digest is not delivered.
/// - The source fails to open if it cannot carry out the plan.
///
/// # Concurrency
///
/// A source may be opened several times. Its subscriptions form one group and share the messages.
/// The source applies its own timeout to every call to the broker.
#[async_trait]
pub trait Source: fmt::Debug + Send + Sync + 'static {
    /// Opens a subscription, and applies the plan's dead-letter settings at the broker.
    ///
    /// This method never creates a queue, a stream or a topic, and it fails in bounded time.
    /// Dropping the future has no effect other than the settings that were already applied.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error for a problem that an operator must fix, such as a missing queue or
    /// an incomplete plan.
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError>;

    /// Validates a plan without contacting the broker. The default accepts every plan.
    ///
    /// # Errors
    ///
    /// Returns the `Config` error with which [`Source::open`] would always reject this plan.
    fn check_plan(&self, _plan: &SubscriptionPlan) -> Result<(), SourceError> {
        Ok(())
    }

    /// Whether this error of [`Source::open`] means that the broker is temporarily unavailable, so
    /// that a host should wait for it instead of failing at startup.
    fn is_unavailable(&self, error: &SourceError) -> bool {
        matches!(
            error.class(),
            ErrorClass::Transient | ErrorClass::RetryAfter(_)
        )
    }

    /// Whether this error of [`Source::open`] means that the queue or its dead-letter queue does
    /// not exist, so that a host may wait for it to be created. Default: false.
    fn is_missing(&self, _error: &SourceError) -> bool {
        false
    }
}

/// An open subscription.
///
/// All methods may be called concurrently. They should work on any Tokio runtime, even if an
/// earlier caller's runtime is idle or has shut down.
#[async_trait]
pub trait Subscription: fmt::Debug + Send + Sync + 'static {
    /// Waits for deliveries, and returns at most `max` of them.
    ///
    /// The broker may have a lower limit per receive. The result is empty if no message arrived
    /// within the source's own wait time.
    ///
    /// The future always completes by itself.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future never loses a message. It should not cost a message an attempt or its
    /// position either: the next call takes over the open poll and its messages. The SQS, NATS and
    /// Kafka sources guarantee that, and [`Poller`](crate::consume::Poller) implements it for others.
    ///
    /// # Errors
    ///
    /// Returns a [`SourceError`] if the receive fails; a later receive may succeed. On a closed
    /// subscription, the error is `Permanent` with code `SubscriptionClosed`. A queue that no
    /// longer exists is a `Config` error, which makes
    /// [`Consumer::run_source`](crate::consume::Consumer::run_source) open the source again.
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError>;

    /// Returns the subscription's constant properties. The default describes an unordered queue, so a
    /// wrapper must forward this method, or its consumer ignores the order of groups.
    fn properties(&self) -> Properties {
        Properties::default()
    }

    /// Returns the subscription's present problems. This method must return immediately. The default
    /// reports none.
    fn status(&self) -> Status {
        Status::default()
    }

    /// Shortens the time for which later receives wait for a message to at most `limit`. The
    /// default does nothing.
    fn limit_wait(&self, _limit: Duration) {}

    /// Asks the source to keep about `limit` deliveries unsettled, and returns whether it will. A
    /// later call replaces the limit. This method must return immediately. Default: false.
    ///
    /// A consumer otherwise stops receiving at that limit, which one group's backlog can fill. A
    /// source with partitions can instead withhold the messages of that partition alone, and exceed
    /// the limit by a bounded amount for the others.
    fn limit_unsettled(&self, _limit: NonZeroUsize) -> bool {
        false
    }

    /// Announces that no more receives will start. The default does nothing.
    ///
    /// From then on, the source does not [defer](Delivery::ack_deferred) acks. If receives count as
    /// attempts, it also delays retried and released messages until its open requests have ended,
    /// as [`Poller::long_polling`](crate::consume::Poller::long_polling) does.
    fn begin_shutdown(&self) {}

    /// Returns the source's name, for logs. It must not contain credentials.
    fn name(&self) -> &str;

    /// Releases the messages of cancelled receives, sends any buffered settlements and closes the
    /// subscription. The source's timeout for calls limits each step.
    ///
    /// Closing it again does nothing. Deliveries in flight can still be settled, and the result of
    /// each settlement says whether it took effect.
    async fn close(&self);
}

/// The retry and dead-letter settings of a subscription.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SubscriptionPlan {
    /// The number of deliveries after which a message is dead-lettered.
    pub max_attempts: Option<u32>,
    /// The destination for dead-lettered messages.
    pub dead_letter: Option<String>,
    /// The sink that publishes copies for a later attempt, for sources that
    /// [republish](RepublishesRetries).
    pub out_retry: Option<Arc<dyn Sink>>,
}

impl SubscriptionPlan {
    /// Creates an empty plan.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Fills the settings that are not set from `other`.
    pub(crate) fn or(&self, other: &Self) -> Self {
        let (own, other) = (self.clone(), other.clone());
        Self {
            max_attempts: own.max_attempts.or(other.max_attempts),
            dead_letter: own.dead_letter.or(other.dead_letter),
            out_retry: own.out_retry.or(other.out_retry),
        }
    }

    /// Returns `max_attempts` and `dead_letter`, or `None` if the plan has neither. For sources
    /// that dead-letter messages themselves.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error with code `IncompleteRedrive` if only one of the two is set, or
    /// `MaxAttemptsOutOfRange` if `max_attempts` is 0.
    pub fn redrive(&self) -> Result<Option<(u32, &str)>, SourceError> {
        let (missing, set) = match (self.max_attempts, self.dead_letter.as_deref()) {
            (None, None) => return Ok(None),
            (Some(0), Some(_)) => {
                return Err(SourceError::config(
                    "MaxAttemptsOutOfRange",
                    "max_attempts is 0: expected 1 or more",
                ));
            }
            (Some(attempts), Some(name)) => return Ok(Some((attempts, name))),
            (Some(_), None) => ("dead_letter", "max_attempts"),
            (None, Some(_)) => ("max_attempts", "dead_letter"),
        };
        Err(SourceError::config(
            "IncompleteRedrive",
            format!("{missing} is missing, but {set} is set: set both or neither"),
        ))
    }
}

/// A source whose broker cannot delay a retry, so that the source can publish a copy instead.
///
/// The copy is sent to the plan's `out_retry` sink with the message's body and metadata, and counts
/// as one more delivery. It is published before the original is acknowledged: if publishing fails,
/// the settlement fails and the original remains. Without an `out_retry` sink, the source either
/// redelivers the message itself, before the later ones of its group, or rejects the retry.
///
/// Calling `out_retry` on any other source does not compile:
///
/// ```compile_fail,E0277
/// # use std::sync::Arc;
/// # use dispatch_api::{Sink, consume::{Source, SourceExt as _}};
/// fn register(queue: impl Source, sink: Arc<dyn Sink>) {
///     let _ = queue.max_attempts(5).dead_letter("dead").out_retry(sink);
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` delays retries itself, so it has no `out_retry`",
    label = "settle with `retry_after(delay)`: the message waits in the queue",
    note = "`out_retry` is for sources that implement `RepublishesRetries`: their broker cannot \
            delay a message, so a copy is published"
)]
pub trait RepublishesRetries: Source {}

/// A source with its plan, ready to be opened.
#[derive(Debug)]
pub struct Registration<S> {
    source: S,
    plan: SubscriptionPlan,
}

impl<S: Source> Registration<S> {
    /// Creates a registration with an empty plan.
    #[must_use]
    pub fn new(source: S) -> Self {
        Self {
            source,
            plan: SubscriptionPlan::new(),
        }
    }

    /// Sets the number of deliveries, at least 1, after which a message is dead-lettered.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.plan.max_attempts = Some(attempts);
        self
    }

    /// Sets the destination for dead-lettered messages, by its name at the broker.
    #[must_use]
    pub fn dead_letter(mut self, name: impl Into<String>) -> Self {
        self.plan.dead_letter = Some(name.into());
        self
    }

    /// Sets the sink that publishes copies for a later attempt.
    #[must_use]
    pub fn out_retry(mut self, sink: Arc<dyn Sink>) -> Self
    where
        S: RepublishesRetries,
    {
        self.plan.out_retry = Some(sink);
        self
    }

    /// Returns the plan.
    #[must_use]
    pub fn plan(&self) -> &SubscriptionPlan {
        &self.plan
    }

    /// Opens the subscription.
    ///
    /// # Errors
    ///
    /// See [`Source::open`].
    pub async fn open(&self) -> Result<Arc<dyn Subscription>, SourceError> {
        self.source.open(&self.plan).await
    }
}

/// Opens with its own plan, for each setting that the caller's plan lacks.
#[async_trait]
impl<S: Source> Source for Registration<S> {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        self.source.open(&plan.or(&self.plan)).await
    }

    fn check_plan(&self, plan: &SubscriptionPlan) -> Result<(), SourceError> {
        self.source.check_plan(&plan.or(&self.plan))
    }

    fn is_unavailable(&self, error: &SourceError) -> bool {
        self.source.is_unavailable(error)
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        self.source.is_missing(error)
    }
}

/// Extension methods that start a [`Registration`] from a source.
pub trait SourceExt: Source + Sized {
    /// See [`Registration::max_attempts`].
    #[must_use]
    fn max_attempts(self, attempts: u32) -> Registration<Self> {
        Registration::new(self).max_attempts(attempts)
    }

    /// See [`Registration::dead_letter`].
    #[must_use]
    fn dead_letter(self, name: impl Into<String>) -> Registration<Self> {
        Registration::new(self).dead_letter(name)
    }

    /// See [`Registration::out_retry`].
    #[must_use]
    fn out_retry(self, sink: Arc<dyn Sink>) -> Registration<Self>
    where
        Self: RepublishesRetries,
    {
        Registration::new(self).out_retry(sink)
    }
}

impl<S: Source> SourceExt for S {}

/// Compiles only while these can be trait objects.
fn _sources_are_object_safe(_: Box<dyn Source>, _: Box<dyn Subscription>) {}
