//! The sink: validates each message, and sends it in a batch or in its own request.

mod attributes;
pub(crate) mod batch;
mod check;
mod deduplication;
pub(crate) mod message;
mod reply;
mod request;
pub(crate) mod revocation;

use std::borrow::Cow;
use std::fmt;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::batch::{Answer, BatchEntry, BatchSettings};
use dispatch_api::message::Format;
use dispatch_api::plugin::{
    CheckStatus, ConcurrencyLimit, Description, Diagnosis, DrainReport, Fingerprint, Guarantees,
    HostServices, Ordering, Problems, SinkCore, WithFormat,
};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use futures_util::future::{Either, ready};
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::Span;

use self::batch::SharedBatcher;
use self::message::{EncodedMessage, SendingSink, group_id, with_fields};
use self::request::QueueSender;
use crate::client::Client;
use crate::options::attributes::{FixedAttributes, MAX_ATTRIBUTES, check_fixed};
use crate::options::group_id::MessageGroup;
use crate::options::{SinkConfig, SinkOptions, compat};

/// The interval within which a FIFO queue deduplicates messages.
const DEDUP_WINDOW: Duration = Duration::from_secs(300);

/// The linger time of a busy [`SqsSink::for_queue`]. An application's caller waits for the send.
const APPLICATION_LINGER_MS: u64 = 1;

/// Its initial limit on requests in flight, which carries a tenant's 1,024 sends in one round trip.
const APPLICATION_REQUESTS: NonZeroUsize = NonZeroUsize::new(128).expect("128 is not zero");

/// The interval between its partial batches to a FIFO queue, which allows 300 requests a second.
const APPLICATION_FIFO_INTERVAL: Duration = Duration::from_millis(4);

/// Its backoff after a throttle stops growing at this attempt, just below a sender's own maximum.
const APPLICATION_BACKOFF_STEPS: NonZeroU32 = NonZeroU32::new(4).expect("4 is not zero");

/// A sender keeps this many batches of one FIFO group at the sink.
const BATCHES_PER_GROUP: usize = 4;

/// Selects a sink's defaults.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Webhooks,
    Application,
}

/// A sink that sends deliveries to one SQS queue.
///
/// Applications send through a [`Sender`](dispatch_api::Sender). Clones of a sink share their
/// batches, and draining one clone drains them all. The sink never creates a queue.
///
/// A delivery succeeds when SQS responds with status 200 and the MD5 digest of the body. Any other
/// response is an [error](crate#errors), and the sender or the host decides whether to retry. The
/// sink itself repeats a request only after SQS has rejected its signature or credentials.
/// [`SqsSink::preflight`] validates and measures a message without sending it.
///
/// # Batching
///
/// A delivery waits for up to `batch_linger_ms` for its batch to fill. Batches are filled
/// round-robin by tenant, and each message has its own result. With `batch = false`, every delivery
/// is sent in its own request. A [direct](dispatch_api::DeliveryContext::direct) delivery is always
/// sent in its own request, and the `batch_*` limits do not apply to it.
///
/// If a batch is rejected as too large, the sink splits it and sends the halves.
///
/// The options `batch_queue_max`, `batch_queue_max_bytes` and `batch_queue_tenant_max` limit the
/// messages that wait to be sent. Beyond these limits, the sink rejects a delivery with
/// `BatchQueueFull` and a retry delay. A `Sender` waits for room instead of returning that error.
///
/// Two sinks share batches if they have the same queue, credentials, settings and `HostServices`.
/// On a FIFO queue, they share batches even if their settings differ, and the `batch_*` options of
/// the newest sink in use apply. A sink is in use from its first batched delivery until it is
/// drained.
///
/// # Attributes
///
/// Every attribute has the type `String`, and SQS allows ten per message. The library adds its own
/// attributes, such as `ankusa_id`, which count toward the size of the message. A
/// [plain](SqsSink::plain) sink does not.
///
/// In the raw format, the library omits as many of its attributes as necessary to make room for
/// yours and for the body. In the message format, it can omit only `ankusa_ordering_key` and
/// `ankusa_event_type`. It always sends its other five to eight attributes, which leaves two to
/// five for you.
///
/// # Message groups and order
///
/// On a FIFO queue, the group of a message is the first of these that is set:
///
/// 1. The message's own [group](dispatch_api::Outgoing::group).
/// 2. The host's `ordering_key`, which is hashed if SQS would reject it as a group.
/// 3. The option `message_group_id`, which defaults to the tenant and the source.
///
/// On a standard queue, `message_group_id` has no default, and takes precedence over
/// `ordering_key`.
///
/// Unless `batch` is false, each group of a FIFO queue has at most one request in flight, so its
/// messages arrive in the order in which their deliveries started. A batch is filled from as few
/// groups as possible, which leaves the other groups free for concurrent requests. A direct
/// delivery also waits for the earlier messages of its group. Its `timeout_ms` then counts from the
/// group's last successful request.
///
/// By default, SQS throttles a FIFO queue above 300 requests per second. A
/// [`Dispatcher`](dispatch_api::dispatch::Dispatcher) keeps the order of a group that is throttled.
/// A `Sender` keeps it through any request that fails as a whole.
///
/// # Deduplication
///
/// A FIFO queue drops a message if it has stored one with the same deduplication id in the last
/// five minutes. The sink sets that id on every message to a FIFO queue, which overrides the
/// queue's `ContentBasedDeduplication`. Unless you
/// [set your own](dispatch_api::Outgoing::deduplication_id), the id is
/// [derived from the hook's id](dispatch_api::DeliveryContext::deduplication_id). A
/// [plain](SqsSink::plain) sink sends only an id that you have set.
#[derive(Clone)]
pub struct SqsSink {
    config: SinkConfig,
    dedup_scope: Fingerprint,
    /// Used only by [`compat`].
    pub(crate) options: SinkOptions,
    sending: Arc<SendingSink>,
    /// `None` if batching is disabled.
    batcher: Option<Arc<SharedBatcher>>,
    /// Whether a message that finds the batcher idle skips the linger time.
    is_eager: bool,
    purpose: Purpose,
    services: HostServices,
    sender: Arc<QueueSender>,
    core: SinkCore,
}

impl SqsSink {
    /// Creates a sink for an application's own messages from a queue's URL or ARN, without network
    /// access. It uses the ordinary [AWS credentials](crate#credentials).
    ///
    /// The sink sends each payload as it is ([`Format::Raw`]). An idle sink sends at once, and a
    /// busy one lets a batch fill for 1 ms, or slightly longer to stay within a FIFO queue's default
    /// quota. The limit on requests in flight starts at 128, and adapts to the queue.
    ///
    /// # Errors
    ///
    /// Fails if `url` is invalid, or if neither it nor `AWS_REGION` names a region.
    pub fn for_queue(url: impl AsRef<str>) -> Result<Self, Problems> {
        Self::for_queue_with(url, SinkOptions::default(), &HostServices::new())
    }

    /// Like [`SqsSink::for_queue`], with further options. `url` replaces their `queue_url`.
    ///
    /// Sinks and sources that are built with the same `services` share credentials and connections.
    ///
    /// ```
    /// # use {dispatch_api::plugin::HostServices, sink_sqs::{SinkOptions, SqsSink}};
    /// # let url = "http://127.0.0.1:9324/000000000000/orders";
    /// let options = SinkOptions { region: Some("us-east-1".into()), ..Default::default() };
    /// let sink = SqsSink::for_queue_with(url, options, &HostServices::new())?;
    /// # Ok::<(), dispatch_api::plugin::Problems>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn for_queue_with(
        url: impl AsRef<str>,
        options: SinkOptions,
        services: &HostServices,
    ) -> Result<Self, Problems> {
        let options = SinkOptions {
            queue_url: Some(url.as_ref().to_owned()),
            ..options
        };
        let services = services.clone().with_adaptive_concurrency(true);
        let sink = Self::from_struct(options, &services, Purpose::Application)?;
        Ok(sink.with_format(Format::Raw))
    }

    /// Validates the options, reads the configured certificates and creates the sink, without
    /// network access. Its defaults suit webhooks, and include [`Format::Message`].
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn new(options: SinkOptions, services: &HostServices) -> Result<Self, Problems> {
        Self::from_struct(options, services, Purpose::Webhooks)
    }

    fn from_struct(
        options: SinkOptions,
        services: &HostServices,
        purpose: Purpose,
    ) -> Result<Self, Problems> {
        let (plain, group) = compat::split_group(&options);
        let mut sink = Self::build(&json!(plain), services, purpose)?;
        sink.config.group = group.or(sink.config.group);
        sink.options.message_group_id = options.message_group_id;
        Ok(sink)
    }

    /// Like [`SqsSink::new`], for options as they appear in a configuration file.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn from_options(options: &Value, services: &HostServices) -> Result<Self, Problems> {
        Self::build(options, services, Purpose::Webhooks)
    }

    fn build(options: &Value, services: &HostServices, purpose: Purpose) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let WithFormat {
            mut options,
            format,
            attributes,
            ..
        } = WithFormat::<SinkOptions>::read_with_attributes(options, &mut problems);
        check_fixed(&attributes, format, &mut problems);
        let mut config = SinkConfig {
            format,
            attributes: FixedAttributes(attributes),
            ..options.check(services, problems)?
        };

        let is_eager = purpose == Purpose::Application && options.batch_linger_ms.is_none();
        if let Some(batch) = &mut config.batch {
            batch.adaptive_inflight =
                services.adaptive_concurrency() && options.batch_max_inflight.is_none();
            if purpose == Purpose::Application && batch.adaptive_inflight {
                batch.max_inflight = APPLICATION_REQUESTS;
            }
            if purpose == Purpose::Application && config.queue.is_fifo() {
                batch.partial_interval = APPLICATION_FIFO_INTERVAL;
            }
            if is_eager {
                batch.linger = Duration::from_millis(APPLICATION_LINGER_MS);
                options.batch_linger_ms = Some(APPLICATION_LINGER_MS);
            }
        }

        let client = Client::new(&config.connection, services)?;
        let sending = SendingSink::new(client, config.connection.timeout);
        let batcher = config
            .batch
            .map(|settings| SharedBatcher::new(&config.queue, settings, &sending, services));

        // The scope omits the host: several host names and an ARN can name the same queue.
        let queue = ["sqs", &*config.connection.region, config.queue.url().path()];
        Ok(Self {
            dedup_scope: Fingerprint::of(queue.map(str::as_bytes)),
            batcher: batcher.map(Arc::new),
            is_eager,
            purpose,
            sending,
            sender: Arc::new(QueueSender::new(&config.queue, services)),
            options: compat::resolved(options, &config),
            config,
            services: services.clone(),
            core: SinkCore::new(services),
        })
    }

    /// Returns the JSON schema of the options, whose descriptions are their reference
    /// documentation.
    #[must_use]
    pub fn options_schema() -> Value {
        WithFormat::<SinkOptions>::schema_with_attributes()
    }

    /// Sets the option `format`. [`Format::Message`] undoes an earlier [`plain`](Self::plain).
    #[must_use]
    pub fn with_format(mut self, format: Format) -> Self {
        self.config.format = format;
        self.config.is_plain &= format == Format::Raw;
        self
    }

    /// Makes the sink send only what the caller gave, as an AWS SDK does.
    ///
    /// - The body is the payload ([`Format::Raw`]).
    /// - The attributes are the message's own, those of the option `attributes`, and an envelope's
    ///   trace context if it fits. The library reserves none of a message's names, so a received
    ///   message can be sent on with its attributes.
    /// - A valid X-Ray header in the attribute `AWSTraceHeader` is also sent as the system attribute
    ///   of that name. The ordinary attribute is then omitted if the message has no room for it.
    /// - A message has a deduplication id only if you
    ///   [set one](dispatch_api::Outgoing::deduplication_id), so a FIFO queue's
    ///   `ContentBasedDeduplication` applies. Messages with and without an id are sent in separate
    ///   requests. The default group still applies.
    ///
    /// On a FIFO queue, a message without an id fails with `MissingDeduplicationId` if the queue
    /// does not deduplicate by content. It also fails if it has a tenant, because the queue could
    /// drop it as a copy of another tenant's message. A
    /// [`Dispatcher`](dispatch_api::dispatch::Dispatcher) sets no such id, so do not give it a
    /// plain sink for a FIFO queue.
    #[must_use]
    pub fn plain(mut self) -> Self {
        self.config.is_plain = true;
        self.with_format(Format::Raw)
    }

    /// Computes each message's group id with `group`, instead of the option `message_group_id`.
    ///
    /// An id that is not valid in SQS fails that delivery. On a standard queue, an empty id means
    /// no group.
    #[must_use]
    pub fn with_message_group(
        mut self,
        group: impl Fn(&Envelope) -> String + Send + Sync + 'static,
    ) -> Self {
        self.config.group = Some(MessageGroup::new(group));
        self
    }

    /// Returns the size in bytes of this delivery's message, as SQS counts it.
    ///
    /// It sends no request and does not use the claim check: a large body counts as inline unless
    /// `ctx` has its claim-check reference.
    ///
    /// # Errors
    ///
    /// Returns the errors that a delivery can fail with before its request is sent, such as
    /// `MessageTooLarge`.
    pub fn preflight(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<usize, SinkError> {
        self.guarantees().check_additions(ctx)?;
        ctx.encode_fitting(envelope, |ctx| {
            with_fields(&self.config, envelope, ctx, |fields| fields.size)
        })
    }

    fn declare_queue(&self, batch: &BatchSettings, guarantees: &mut Guarantees) {
        let mut max = batch.queue_max_entries;
        // A message that the batcher rejects after a wait for the claim check has lost its position.
        if self.services.claim_check().is_some()
            && self.config.queue.is_fifo()
            && self.inline_max_bytes().is_some()
        {
            max = max.min(batch.queue_max_bytes / self.largest_message());
        }

        guarantees.max_queued_total = NonZeroUsize::new(max);
        guarantees.max_queued = NonZeroUsize::new(max.min(batch.queue_max_tenant_entries));
        if self.config.queue.is_fifo() {
            let window = batch.max_entries.get() * BATCHES_PER_GROUP;
            guarantees.max_queued_per_key = NonZeroUsize::new(window);
        }
    }

    /// Returns the encoded message and its ordering key. This is a separate function so that its
    /// temporary values are freed before the message is queued.
    fn encode(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<(EncodedMessage, Option<String>), SinkError> {
        let attempt = match self.purpose {
            Purpose::Webhooks => ctx.attempt_number(),
            Purpose::Application => ctx.attempt_number().min(APPLICATION_BACKOFF_STEPS),
        };
        with_fields(&self.config, envelope, ctx, |fields| {
            let mut message = EncodedMessage::new(&fields, attempt, &self.sending);
            message.shares_jitter = self.purpose == Purpose::Application;
            message.is_plain = self.config.is_plain;
            // On a standard queue, a message group affects fairness but not order.
            let ordering_key = fields.group_id.filter(|_| self.config.queue.is_fifo());
            (message, ordering_key)
        })
    }

    /// Implements [`Sink::deliver`], for a wrapper that needs no second box.
    pub(crate) fn deliver_unboxed<'a>(
        &'a self,
        envelope: &'a Envelope,
        ctx: &'a DeliveryContext,
    ) -> impl Future<Output = Answer> + Send {
        let send = move |ctx: Cow<'a, _>| match self.send(envelope, &ctx) {
            Ok(sending) => Either::Left(sending),
            Err(error) => Either::Right(ready(Err(error))),
        };
        self.core.deliver(self, envelope, ctx, send)
    }

    /// Encodes the message, and returns the future that sends it. An `async fn` would keep the
    /// context and copies of the entry for as long as the delivery waits.
    fn send<'a>(
        &'a self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<impl Future<Output = Answer> + Send + use<'a>, SinkError> {
        let deadline = ctx.deadline_within(self.config.connection.timeout)?;
        let (message, ordering_key) =
            ctx.encode_fitting(envelope, |ctx| self.encode(envelope, ctx))?;

        let is_queued = !ctx.is_direct() || ordering_key.is_some();
        let Some(batcher) = self.batcher.as_ref().filter(|_| is_queued) else {
            let single = async move { self.sender.send_single(&message, deadline).await };
            // Boxed, to keep the future of a batched delivery small.
            return Ok(Either::Left(Box::pin(single)));
        };

        // An empty `Arc<str>` needs no allocation.
        let tenant = envelope.tenant_id().map(Arc::<str>::from);
        let mut entry = BatchEntry::new(tenant.unwrap_or_default(), message.size, message);
        if let Some(key) = ordering_key {
            entry = entry.with_ordering_key(key);
        }
        if ctx.is_direct() {
            entry = entry.direct(self.config.connection.timeout);
            entry.entry.direct_caller = Some(Box::new(Span::current()));
        } else {
            batcher.join();
        }
        if let Some(departure) = ctx.queued() {
            entry = entry.with_departure(departure);
        } else if let Some(deadline) = ctx.deadline() {
            entry = entry.with_deadline(deadline);
        }

        let eager = self.is_eager.then(|| self.core.in_flight());
        Ok(Either::Right(batcher.submit(entry, eager)))
    }
}

#[async_trait]
impl Sink for SqsSink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        self.deliver_unboxed(envelope, ctx).await
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        group_id(&self.config, envelope, ctx)
    }

    fn may_read_task_locals(&self) -> bool {
        // A group closure and a claim check are the application's code.
        let group = self.config.group.as_ref();
        group.is_some_and(|it| !it.is_template) || self.services.claim_check().is_some()
    }

    fn concurrency_limit(&self) -> ConcurrencyLimit {
        match self.batcher {
            Some(_) => ConcurrencyLimit::SelfLimited,
            None => ConcurrencyLimit::HostLimited,
        }
    }

    fn inline_max_bytes(&self) -> Option<NonZeroUsize> {
        (self.config.format == Format::Message).then_some(self.config.inline_max_bytes)
    }

    fn guarantees(&self) -> Guarantees {
        let is_fifo = self.config.queue.is_fifo();
        let mut guarantees = Guarantees::new(true)
            .with_attribute_support(true)
            .with_group_support(true)
            .with_delay_support(!is_fifo)
            .with_deduplication_id_support(is_fifo)
            .with_timeout(self.config.connection.timeout)
            .with_batches(self.batcher.is_some())
            .with_adaptive_concurrency(
                self.config
                    .batch
                    .is_some_and(|batch| batch.adaptive_inflight),
            )
            .with_max_message_bytes(self.config.max_message_bytes)
            .with_max_attributes(MAX_ATTRIBUTES);
        guarantees.supports_reserved_attributes = self.config.is_plain;

        if let Some(batch) = &self.config.batch {
            self.declare_queue(batch, &mut guarantees);
        }

        if is_fifo {
            let ordering = match self.batcher {
                Some(_) => Ordering::PerKey,
                None => Ordering::PerKeyWhenAwaited,
            };
            guarantees = guarantees
                .with_ordering(ordering)
                .with_dedup_window(DEDUP_WINDOW)
                .with_dedup_scope(self.dedup_scope);
        }

        self.core.declare(guarantees)
    }

    fn describe(&self) -> Option<Description> {
        let queue_type = match self.config.queue.is_fifo() {
            true => "fifo",
            false => "standard",
        };
        Some(
            Description::new(
                "sqs",
                self.config.connection.endpoint(),
                self.config.queue.name(),
            )
            .with_property("queue_type", queue_type)
            .with_property("queue_url", self.config.queue.as_str())
            .with_property("region", &*self.config.connection.region),
        )
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        self.check_queue(&self.sending.client, deadline)
            .await
            .into()
    }

    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        // A cached session would hide a trust policy that has been broken since.
        let client = self.sending.client.clone().with_new_session();
        let (status, role) = tokio::join!(
            self.check_queue(&client, deadline),
            self.check_role(deadline)
        );

        let warning = match role {
            Ok(warning) => warning,
            // Both usually have the same cause.
            Err(_) if matches!(status, CheckStatus::Failed(_)) => None,
            Err(error) => Some(format!(
                "cannot verify that the role requires its external id: {}",
                error.text()
            )),
        };

        let mut diagnosis = Diagnosis::new(status);
        diagnosis.warnings.extend(warning);
        diagnosis
    }

    fn flush(&self) {
        if let Some(batcher) = &self.batcher {
            batcher.flush();
        }
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        let in_flight = self.core.in_flight();
        let Some(batcher) = &self.batcher else {
            return in_flight.drain(deadline).await;
        };
        // Other sinks may share the batcher, so flush it instead of closing it.
        let drain = in_flight.drain_hurrying(deadline, || batcher.flush());
        let report = drain.await;
        if !report.is_complete() {
            batcher.withdraw();
        }
        batcher.leave();
        report
    }
}

impl fmt::Debug for SqsSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsSink")
            .field("config", &self.config)
            .field("in_flight", &self.core.in_flight().count())
            .finish_non_exhaustive()
    }
}
