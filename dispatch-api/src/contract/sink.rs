//! `Sink`: the trait that every destination implements.

mod compat;
pub(crate) mod diagnosis;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{FutureExt as _, TryFutureExt as _};
use tokio::time::Instant;

use self::diagnosis::Diagnosis;
use crate::contract::drain::DrainReport;
use crate::contract::envelope::Envelope;
use crate::contract::error::{Outcome, SinkError};
use crate::contract::message::context::DeliveryContext;
use crate::support::encoding::Fingerprint;

/// A destination for messages, such as a queue, a stream or a topic.
///
/// # What a sink guarantees
///
/// - **`Ok` means stored.** A [durable](Sink::durable) sink returns `Ok` only after the destination
///   has confirmed that it stores this message.
/// - **Every error is classified.** It has a class, and an [`Outcome`] that says whether the
///   destination may have stored the message despite the error.
/// - **It does not retry.** Each delivery makes at most one send that the destination may have
///   seen. The host applies the retry policy.
/// - **It never creates its destination.** A missing one is a `Config` error.
/// - **It does not alter the message.** It sends [`Message::for_delivery`] or the hook's own body,
///   byte for byte.
/// - **It is bounded** in memory, connections and time, even if the destination never responds.
///
/// # What the caller guarantees
///
/// - After `RetryAfter`, it waits at least the requested delay before it retries. After
///   `Transient`, it follows its retry policy. After `Permanent` or `Config`, it does not retry
///   unless something has changed; see [`ErrorClass::Config`](crate::ErrorClass::Config) for the
///   exceptions.
/// - It respects [`Sink::concurrency_limit`].
/// - It catches panics, for example with [`deliver_contained`].
///
/// # Concurrency
///
/// Every method may be called concurrently, from any task. Deliveries with the same ordering key
/// arrive in the order in which they were started only if [`Guarantees::ordering`] promises it.
///
/// A sink may be used from several Tokio runtimes. One that is idle does not block the others, and
/// requests on one that shuts down may fail as `Transient`. See
/// [`PerRuntime`](crate::plugin::PerRuntime).
///
/// # Cancellation
///
/// [`Sink::deliver`] does nothing until its future is first polled. If the future is dropped after
/// that, the outcome is unknown: the message is stored once or not at all. Other deliveries and the
/// sink itself are not affected.
///
/// # Implementing
///
/// | To | Use |
/// |---|---|
/// | Send one message at a time | [`Publish`](crate::plugin::Publish), which is one `send` |
/// | Send in batches | This trait, with a [`SinkCore`](crate::plugin::SinkCore) and a [`Batcher`](crate::batch::Batcher) |
/// | Add behavior to another sink | [`InterceptedSink`](crate::plugin::InterceptedSink) |
///
/// [`Message::for_delivery`]: crate::message::Message::for_delivery
#[async_trait]
pub trait Sink: fmt::Debug + Send + Sync + 'static {
    /// Delivers one envelope, and returns when the result is known.
    ///
    /// # Errors
    ///
    /// Returns a [`SinkError`] if the delivery fails. After [`Sink::drain`], the error is
    /// `Transient` with code `SinkClosed`.
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError>;

    /// Returns whether `Ok` means that the destination has stored the message, so that the host may
    /// delete its copy.
    ///
    /// Declare this in [`Guarantees::durable`], and do not override this method.
    fn durable(&self) -> bool {
        compat::durable(self)
    }

    /// Returns the size in bytes of the largest body that is sent inside its message.
    ///
    /// A larger body is stored in the [claim check](crate::plugin::HostServices::with_claim_check),
    /// and the sink receives a [`DeliveryContext::claim`] for it. Without a claim check, the body
    /// stays inline as long as the message fits. `None`, the default, means that every body is
    /// inline.
    ///
    /// With a claim check, a smaller body is also replaced by a claim-check reference if the sink
    /// rejects its message as too large.
    fn inline_max_bytes(&self) -> Option<NonZeroUsize> {
        None
    }

    /// Returns the sink's guarantees and limits.
    fn guarantees(&self) -> Guarantees;

    /// Returns the key within which a sink with [`Ordering::PerKey`] orders this delivery, such as
    /// its message group.
    ///
    /// While a large body is stored in the claim check, only later deliveries with the same key
    /// wait for it. With `None`, the default, all deliveries count as one key.
    fn ordering_key(&self, _envelope: &Envelope, _ctx: &DeliveryContext) -> Option<String> {
        None
    }

    /// Returns whether the host or the sink limits the number of concurrent deliveries.
    ///
    /// This does not describe [direct](DeliveryContext::direct) deliveries: each is a request of
    /// its own, and only the caller limits them. Everything in [`Sink::guarantees`] other than
    /// batching and concurrency holds in every context.
    fn concurrency_limit(&self) -> ConcurrencyLimit {
        self.admission()
    }

    /// The former name of [`Sink::concurrency_limit`], which older plugins implement.
    #[doc(hidden)]
    fn admission(&self) -> ConcurrencyLimit {
        compat::admission(self)
    }

    /// Returns whether a delivery may depend on the task that polls it. Default: true.
    ///
    /// If not, a [`Sender`](crate::Sender) runs its waiting sends in the background, so that they
    /// keep moving however slowly their callers poll. A wrapper should not forward this method.
    fn may_read_task_locals(&self) -> bool {
        true
    }

    /// Describes the destination, for documentation such as AsyncAPI. The description must not
    /// contain credentials.
    fn describe(&self) -> Option<Description> {
        None
    }

    /// Checks that the destination exists and accepts the sink's credentials, without sending a
    /// message.
    ///
    /// The check finishes by the deadline. Returns `None` if the sink does not support checks,
    /// or if the check is inconclusive.
    async fn check(&self, _deadline: Instant) -> Option<Result<(), SinkError>> {
        None
    }

    /// Like [`Sink::check`], but also reports why a check was inconclusive, and warns of unsafe
    /// settings at the destination.
    ///
    /// It may make requests that appear as denied in the destination's audit log. Call it only at
    /// an operator's request, and use [`Sink::check`] for periodic checks.
    ///
    /// The default calls [`Sink::check`].
    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        Diagnosis::from_check(self.check(deadline).await)
    }

    /// Sends buffered deliveries, such as a partial batch, immediately, and returns without waiting
    /// for them.
    ///
    /// The sink stays open, and may buffer later deliveries again. A host calls this method
    /// repeatedly while it waits for deliveries to finish.
    ///
    /// A sink that sends each delivery separately does not need to implement this method.
    fn flush(&self) {}

    /// Shuts the sink down gracefully.
    ///
    /// The sink stops accepting deliveries, and finishes the accepted ones without further
    /// buffering. The method returns when all of them have finished, or at the deadline. Deliveries
    /// that are not yet in flight at the deadline fail with `SinkClosed`. It is safe to call this
    /// method more than once.
    async fn drain(&self, deadline: Instant) -> DrainReport;
}

/// The destination's confirmation of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The id that the destination assigned to the stored message.
    pub provider_id: Option<String>,
    /// The message's position in the destination's order, in the destination's own format.
    pub sequence: Option<String>,
}

impl Receipt {
    /// Creates a receipt without an id or a sequence.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the id that the destination assigned to the message.
    #[must_use]
    pub fn with_provider_id(mut self, id: impl Into<String>) -> Self {
        self.provider_id = Some(id.into());
        self
    }

    /// Sets the message's position in the destination's order.
    #[must_use]
    pub fn with_sequence(mut self, sequence: impl Into<String>) -> Self {
        self.sequence = Some(sequence.into());
        self
    }
}

/// The guarantees and limits that a sink declares.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantees {
    /// Whether `Ok` means that the destination has stored the message.
    pub durable: bool,
    /// The order in which deliveries arrive.
    pub ordering: Ordering,
    /// How long the destination deduplicates deliveries of the same envelope, or `None` if it does
    /// not deduplicate. Outside this window, delivery is at least once.
    pub dedup_window: Option<Duration>,
    /// The scope within which the destination compares deduplication ids, such as one queue.
    ///
    /// Sinks that could drop each other's messages as duplicates must declare equal scopes, so that
    /// a dispatcher gives each its own [id](DeliveryContext::deduplication_id). With `None`, the id
    /// never gets a suffix for the sink.
    pub dedup_scope: Option<Fingerprint>,
    /// The maximum message size in bytes, including metadata as the destination counts it, or
    /// `None` if the sink sets no limit.
    pub max_message_bytes: Option<usize>,
    /// The maximum number of metadata pairs in a message, or `None` if there is no limit.
    pub max_attributes: Option<usize>,
    /// The sink's own timeout for one request. The dispatcher allows an attempt that much time.
    pub timeout: Option<Duration>,
    /// Whether the sink sends several deliveries per request and limits its requests in flight
    /// itself.
    pub batches: bool,
    /// Whether the sink's own limit on requests in flight is
    /// [adaptive](crate::plugin::HostServices::adaptive_concurrency).
    pub adapts_concurrency: bool,
    /// The number of requests in flight if the sink's `concurrency` option is not set. With `None`,
    /// [`Sink::concurrency_limit`] applies.
    pub default_concurrency: Option<NonZeroUsize>,
    /// For a sink that limits its own concurrency, the number of concurrent deliveries that it has
    /// room for, whichever tenants they belong to. A [`Sender`](crate::Sender) stays within this
    /// number, or keeps each tenant within it if `max_queued_total` is set.
    pub max_queued: Option<NonZeroUsize>,
    /// For a sink with a [`Batcher`](crate::batch::Batcher), the number of concurrent deliveries of
    /// all tenants together. Such a sink must give each entry its
    /// [departure](DeliveryContext::queued), which carries a sender's deadline.
    pub max_queued_total: Option<NonZeroUsize>,
    /// The number of concurrent deliveries that keep one ordering key busy: about four batches. If
    /// `max_queued_total` is also set, a sender keeps a key's order when a request fails.
    pub max_queued_per_key: Option<NonZeroUsize>,
    /// Whether the sink sends a delivery's own [attributes](DeliveryContext::attributes).
    pub supports_attributes: bool,
    /// Whether the sink applies a delivery's [delay](DeliveryContext::delay).
    pub supports_delay: bool,
    /// Whether the sink sends a delivery's [group](DeliveryContext::group), as the message's key or
    /// as its ordering key.
    pub supports_group: bool,
    /// Whether the destination deduplicates by an id that the
    /// [caller has chosen](DeliveryContext::with_deduplication_id).
    pub supports_deduplication_id: bool,
    /// Whether a delivery's attributes may have [reserved names](crate::Outgoing::attribute),
    /// because the sink sends no metadata under them.
    pub supports_reserved_attributes: bool,
}

impl Guarantees {
    /// Creates guarantees that declare only whether the sink is durable.
    #[must_use]
    pub const fn new(durable: bool) -> Self {
        Self {
            durable,
            ordering: Ordering::None,
            dedup_window: None,
            dedup_scope: None,
            max_message_bytes: None,
            max_attributes: None,
            timeout: None,
            batches: false,
            adapts_concurrency: false,
            default_concurrency: None,
            max_queued: None,
            max_queued_total: None,
            max_queued_per_key: None,
            supports_attributes: false,
            supports_delay: false,
            supports_group: false,
            supports_deduplication_id: false,
            supports_reserved_attributes: false,
        }
    }

    /// Sets the ordering guarantee.
    #[must_use]
    pub const fn with_ordering(mut self, ordering: Ordering) -> Self {
        self.ordering = ordering;
        self
    }

    /// Sets the deduplication window.
    #[must_use]
    pub const fn with_dedup_window(mut self, window: Duration) -> Self {
        self.dedup_window = Some(window);
        self
    }

    /// Sets the scope of deduplication ids. Derive it from the plugin's kind and the destination,
    /// and from nothing that can differ between two sinks of that destination.
    #[must_use]
    pub const fn with_dedup_scope(mut self, scope: Fingerprint) -> Self {
        self.dedup_scope = Some(scope);
        self
    }

    /// Sets the timeout of one request.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets whether the sink sends several deliveries per request.
    #[must_use]
    pub const fn with_batches(mut self, batches: bool) -> Self {
        self.batches = batches;
        self
    }

    /// Sets whether the sink's own limit on requests in flight is adaptive.
    #[must_use]
    pub const fn with_adaptive_concurrency(mut self, is_adaptive: bool) -> Self {
        self.adapts_concurrency = is_adaptive;
        self
    }

    /// Sets the default number of requests in flight.
    #[must_use]
    pub const fn with_default_concurrency(mut self, requests: NonZeroUsize) -> Self {
        self.default_concurrency = Some(requests);
        self
    }

    /// Sets the maximum message size in bytes.
    #[must_use]
    pub const fn with_max_message_bytes(mut self, bytes: usize) -> Self {
        self.max_message_bytes = Some(bytes);
        self
    }

    /// Sets the maximum number of metadata pairs in a message.
    #[must_use]
    pub const fn with_max_attributes(mut self, count: usize) -> Self {
        self.max_attributes = Some(count);
        self
    }

    /// Sets [`supports_attributes`](Self::supports_attributes).
    #[must_use]
    pub const fn with_attribute_support(mut self, is_supported: bool) -> Self {
        self.supports_attributes = is_supported;
        self
    }

    /// Sets [`supports_delay`](Self::supports_delay).
    #[must_use]
    pub const fn with_delay_support(mut self, is_supported: bool) -> Self {
        self.supports_delay = is_supported;
        self
    }

    /// Sets [`supports_group`](Self::supports_group).
    #[must_use]
    pub const fn with_group_support(mut self, is_supported: bool) -> Self {
        self.supports_group = is_supported;
        self
    }

    /// Sets [`supports_deduplication_id`](Self::supports_deduplication_id).
    #[must_use]
    pub const fn with_deduplication_id_support(mut self, is_supported: bool) -> Self {
        self.supports_deduplication_id = is_supported;
        self
    }

    /// Checks the attributes, delay, group and deduplication id of a delivery against these
    /// guarantees, and against the rules that hold at every destination.
    ///
    /// A [`Sender`](crate::Sender) calls this method. Any other caller that sets one of them must
    /// call it too, because a sink that is older than the feature would ignore it.
    ///
    /// # Errors
    ///
    /// Returns a `Permanent` error with code `Unsupported`, `InvalidAttribute`, `InvalidGroupId` or
    /// `InvalidDeduplicationId`.
    pub fn check_additions(&self, ctx: &DeliveryContext) -> Result<(), SinkError> {
        let Some(additions) = &ctx.additions else {
            return Ok(());
        };

        let unsupported = if !additions.attributes.is_empty() && !self.supports_attributes {
            "attributes: its plugin does not declare them"
        } else if additions.delay.is_some_and(|it| !it.is_zero()) && !self.supports_delay {
            "a delay: a standard SQS queue does, but a FIFO queue does not"
        } else if additions.group.is_some() && !self.supports_group {
            "message groups"
        } else if additions.deduplication_id.is_some() && !self.supports_deduplication_id {
            "deduplication ids: a FIFO queue does, but a standard SQS queue does not"
        } else {
            return additions.validate(self.supports_reserved_attributes);
        };

        let text = format!("this sink does not support {unsupported}");
        Err(SinkError::permanent("Unsupported", text))
    }
}

/// The order in which a sink's deliveries arrive at the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ordering {
    /// No order is guaranteed.
    None,
    /// Deliveries with the same ordering key arrive in the order in which they returned `Ok`. To
    /// preserve order, the caller must await each delivery before it starts the next.
    PerKeyWhenAwaited,
    /// Deliveries with the same ordering key arrive in the order in which they were first polled,
    /// even if they run concurrently.
    PerKey,
}

/// Whether the host or the sink limits the number of concurrent deliveries.
///
/// This enum is exhaustive because a host must handle every variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConcurrencyLimit {
    /// The host runs at most `sink_concurrency` deliveries at once.
    HostLimited,
    /// The sink enforces its own limit, and rejects excess deliveries with `RetryAfter`. The host
    /// does not apply its limit, which would keep batches from filling.
    SelfLimited,
}

/// A description of a sink's destination.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The protocol, such as `sqs`.
    pub protocol: String,
    /// The server, such as an endpoint without credentials.
    pub server: String,
    /// The address at that server, such as the queue's name.
    pub address: String,
    /// Additional properties of the destination.
    pub properties: BTreeMap<String, String>,
}

impl Description {
    /// Creates a description without additional properties.
    pub fn new(
        protocol: impl Into<String>,
        server: impl Into<String>,
        address: impl Into<String>,
    ) -> Self {
        Self {
            protocol: protocol.into(),
            server: server.into(),
            address: address.into(),
            properties: BTreeMap::new(),
        }
    }

    /// Adds a property.
    #[must_use]
    pub fn with_property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(name.into(), value.into());
        self
    }
}

/// The address, followed by the `region` property if there is one.
impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.properties.get("region") {
            Some(region) => write!(f, "{} ({region})", self.address),
            None => f.write_str(&self.address),
        }
    }
}

/// Calls [`Sink::deliver`], and converts a panic in the sink into an error.
///
/// # Errors
///
/// Returns the sink's error. A panic becomes a `Transient` error with outcome `Unknown` and code
/// `SinkPanicked`. The panic message may contain a payload, so it is left to the panic hook and
/// omitted from the error.
pub async fn deliver_contained(
    sink: &dyn Sink,
    envelope: &Envelope,
    ctx: &DeliveryContext,
) -> Result<Receipt, SinkError> {
    contained(async { sink.deliver(envelope, ctx).await }).await
}

/// Like [`deliver_contained`], for a whole attempt.
pub(crate) fn contained<T>(
    attempt: impl Future<Output = Result<T, SinkError>>,
) -> impl Future<Output = Result<T, SinkError>> {
    let panicked = |_| {
        let text = "the sink panicked during this delivery";
        Err(SinkError::transient(Outcome::Unknown, "SinkPanicked", text))
    };
    // Tasks already share the sink, so catching a panic exposes no state that was hidden before.
    AssertUnwindSafe(attempt)
        .catch_unwind()
        .unwrap_or_else(panicked)
}

/// Runs a closure that only reports on a delivery, such as by updating a counter, and catches any
/// panic in it.
///
/// A panic in a metrics recorder or another listener then cannot change the result of the delivery.
pub fn catch_recorder_panic(report: impl FnOnce()) {
    // A panic can corrupt only the listener's own state.
    let _ = std::panic::catch_unwind(AssertUnwindSafe(report));
}

/// This function exists only to fail the build if `Sink` can no longer be a trait object.
fn _sink_is_object_safe(_: Box<dyn Sink>) {}
