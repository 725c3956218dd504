//! `Guarantees`: what a sink promises, what it can do, and how much it can take.

use std::num::NonZeroUsize;
use std::time::Duration;

use crate::contract::error::SinkError;
use crate::contract::message::context::DeliveryContext;
use crate::support::encoding::Fingerprint;

/// The guarantees and limits that a sink declares. A caller may cache them, but a
/// [wrapper](crate::Sink#wrappers) may not.
///
/// | Group | Fields | Meaning |
/// |---|---|---|
/// | Promises | `durable`, `ordering`, `dedup_*`, `timeout` | What a caller may rely on |
/// | Capabilities | `supports_*`, `max_message_bytes`, `max_attributes` | What a message may contain. A message that needs more fails before any request |
/// | Capacity | `batches`, `*_concurrency`, `max_queued*` | How many deliveries a caller should run at once |
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantees {
    // Promises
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
    /// The sink's own timeout for one request. The dispatcher allows an attempt that much time.
    pub timeout: Option<Duration>,

    // Capabilities
    /// Whether the sink sends a delivery's own [attributes](DeliveryContext::attributes).
    pub supports_attributes: bool,
    /// Whether a delivery's attributes may have [reserved names](crate::Outgoing::attribute),
    /// because the sink sends no metadata under them.
    pub supports_reserved_attributes: bool,
    /// Whether the sink applies a delivery's [delay](DeliveryContext::delay).
    pub supports_delay: bool,
    /// Whether the sink sends a delivery's [group](DeliveryContext::group), as the message's key or
    /// as its ordering key.
    pub supports_group: bool,
    /// Whether the destination deduplicates by an id that the
    /// [caller has chosen](DeliveryContext::with_deduplication_id).
    pub supports_deduplication_id: bool,
    /// The maximum message size in bytes, including metadata as the destination counts it, or
    /// `None` if the sink sets no limit.
    pub max_message_bytes: Option<usize>,
    /// The maximum number of metadata pairs in a message, or `None` if there is no limit.
    pub max_attributes: Option<usize>,

    // Capacity
    /// Whether the sink sends several deliveries per request and limits its requests in flight
    /// itself.
    pub batches: bool,
    /// Whether the sink's own limit on requests in flight is
    /// [adaptive](crate::plugin::HostServices::adaptive_concurrency).
    pub adapts_concurrency: bool,
    /// The number of requests in flight if the sink's `concurrency` option is not set. With `None`,
    /// [`Sink::concurrency_limit`](crate::Sink::concurrency_limit) applies.
    ///
    /// Do not set it if the sink batches: a sender would apply it to deliveries, instead of
    /// `max_queued`.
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
    /// the sink also declares `max_queued_total` and [`Ordering::PerKey`], a sender keeps a key's
    /// order when a request fails.
    pub max_queued_per_key: Option<NonZeroUsize>,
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
    /// preserve order, the caller must await each delivery before it starts the next. A dispatcher
    /// does so, but a [`Sender`](crate::Sender) leaves this to the application.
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
