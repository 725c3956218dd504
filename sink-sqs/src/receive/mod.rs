//! The SQS queue source, which opens subscriptions.

mod api;
mod attempt_ids;
mod delivery;
mod manage;
mod probe;
mod pull;
mod redrive;
mod settler;
mod subscription;
mod visibility;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    AttemptLimit, BuiltSource, Source, SourceError, Subscription, SubscriptionPlan,
};
use dispatch_api::plugin::{HostServices, Problems, RateLimitedLog, read_options};
use dispatch_api::{ErrorClass, Sender, SinkError};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::api::SqsApi;
pub use self::pull::Depth;
use self::pull::Opening;
use self::redrive::{RedrivePolicy, SourceQueue, attempt_limit_of};
use self::subscription::{OpenedQueue, RECEIVE_MARGIN, SqsSubscription};
use crate::client::Client;
use crate::options::queue_url::QueueRef;
use crate::options::{QueueConfig, QueueOptions};
use crate::telemetry::QueueTelemetry;

/// The size limit for a `ReceiveMessage` response. It allows for ten messages of 1 MiB, which JSON
/// escaping can triple, and their attributes.
const MAX_RECEIVED_BYTES: usize = 36 * 1_024 * 1_024;

/// An application's handle on one SQS queue. It does not contact SQS until it is used.
///
/// Use it to [send](Self::send), to [receive a batch](Self::receive) and to read the
/// [depth](Self::depth). Clones share their connections and requests. For further queues, use
/// [`sibling`](Self::sibling).
///
/// It is also a queue source for [`Consumer::run_until`](crate::Consumer::run_until). The consumer
/// waits for a queue that is missing, and opens the queue again if it is deleted and recreated. The
/// `Debug` output omits credentials.
///
/// # Settlement
///
/// To choose how each message is settled, pass a [`Handler`](dispatch_api::consume::Handler) to
/// [`run_source`](dispatch_api::consume::Consumer::run_source). In the repository,
/// `docs/library.md#retry-later-drop-or-dead-letter` has an example.
///
/// | Settlement | Request | Effect |
/// |---|---|---|
/// | `Ack` | `DeleteMessage` | The message is deleted. A failed request is retried for up to a minute. |
/// | `Retry` | `ChangeMessageVisibility` | The message becomes visible immediately. |
/// | `RetryAfter` | `ChangeMessageVisibility` | The message becomes visible after the delay, which is rounded up to whole seconds and ends at most 12 hours after the receive. |
/// | `Drop` | `DeleteMessage` | The message is deleted. |
/// | None | None | The message becomes visible when its visibility timeout expires. |
///
/// A failed visibility change is retried too. On a standard queue, if it may have taken effect, the
/// retries end with its delay, because another receiver may then have the message. After a failed
/// settlement, the message may stay hidden until its visibility timeout expires.
///
/// On the last attempt that a redrive policy allows, `RetryAfter` and `Drop` make the message
/// visible immediately instead. The next receive then moves it to the dead-letter queue. Under such
/// a policy, `Drop` also releases a message that has no receive count, because any attempt may be
/// its last.
///
/// A message can arrive more often than the known policy allows, for example if the policy was raised
/// after the subscription opened. A retry or drop then makes no request, and fails with `Refused`.
/// The message returns when its visibility timeout expires, which can be before the retry's delay ends.
///
/// With the option `batch_settlement`, up to ten settlements share a request, and each still has
/// its own result. On a standard queue, a `Consumer` delays an ack to fill the batch while other
/// messages are unsettled. The delay is at most one second, and at most a quarter of the visibility
/// timeout. Every other settlement is sent immediately, unless eight requests are already in
/// flight.
///
/// # Visibility timeout
///
/// The subscription extends a message's visibility timeout until the message is settled, for up to
/// 12 hours. If it cannot extend the timeout, [`Lease::lost`](dispatch_api::consume::Lease)
/// returns, and any settlement other than an ack fails with `Lost`.
///
/// Messages that are due together are extended with `ChangeMessageVisibilityBatch`. With an emulator
/// that lacks this action, set `visibility_ms` above the time that your handler takes.
///
/// # Dead-letter queues
///
/// By default, the queue's own redrive policy applies. The subscription reads the policy when it
/// opens, so restart your consumers after you change it. `Received::is_last_attempt` is true for
/// the last delivery that the policy allows.
///
/// To declare a policy instead, call
/// [`max_attempts`](dispatch_api::consume::SourceExt::max_attempts) and
/// [`dead_letter`](dispatch_api::consume::SourceExt::dead_letter), which takes a queue's name, URL
/// or ARN. The subscription writes this policy to the queue when it opens, and fails to open if it
/// cannot.
///
/// Give the dead-letter queue a longer `MessageRetentionPeriod` than the queue. A standard queue's
/// message keeps its age when it is moved, so SQS can otherwise delete it at once. A subscription
/// that declares the policy of a standard queue fails to open if that period is shorter.
///
/// SQS counts every receive of a message as an attempt. A FIFO queue with a redrive policy is
/// therefore read one message per request, so that a failing message does not use up the attempts
/// of the messages behind it. [`SqsQueue::fifo_batches`] lifts this limit.
///
/// You can consume a queue without the permission `sqs:GetQueueAttributes` if you set
/// `visibility_ms` and declare no policy. Because the queue's policy is then unknown, the source
/// logs a warning, `Drop` always deletes the message, and a FIFO queue is read one message per
/// request.
///
/// # Received messages
///
/// Attributes of the types `String` and `Number`, including their custom types, are available as
/// text. The X-Ray trace header appears as the attribute `AWSTraceHeader`, unless the message has
/// its own attribute of that name. A message whose digest does not match is counted in the
/// [metrics](crate#metrics), and left in the queue for redelivery.
///
/// # Cancellation, runtimes and shutdown
///
/// `Subscription::receive` is cancel safe: the next call takes over the open poll and its messages.
/// Those messages are released if no call follows within a minute, or if the subscription is closed
/// or dropped.
///
/// A subscription works on any Tokio runtime. It polls and extends visibility timeouts on one of the
/// host's [shared threads](HostServices::shared_thread), so this work continues if a caller's runtime
/// is blocked, becomes idle or shuts down. A settlement that has begun continues there too, unless
/// its future is dropped. In a test with a paused clock, the subscription uses the caller's runtime
/// instead.
///
/// An idle consumer needs one open file. Queues share threads if they are
/// [siblings](Self::sibling), or are built with the same [`HostServices`].
///
/// A shutdown waits for the open polls for up to `wait_ms`, or until its deadline. A message that
/// is retried or released during that time stays hidden until the polls have ended. Otherwise one
/// of them could receive the message again and use up another attempt.
#[derive(Clone)]
pub struct SqsQueue {
    pub(crate) options: Arc<QueueOptions>,
    pub(crate) config: Arc<QueueConfig>,
    client: Client,
    pub(crate) services: HostServices,
    fifo_batches: bool,
    resolved_url: Arc<OnceLock<String>>,
    pub(crate) sender: Arc<OnceLock<Sender>>,
    /// Serves [`SqsQueue::receive`]. A consumer opens its own.
    subscription: Arc<Mutex<Option<Opening>>>,
    retried: Arc<RateLimitedLog>,
}

impl SqsQueue {
    /// Creates a handle from a queue's URL, ARN or name, without network access. It uses the
    /// ordinary [AWS credentials](crate#credentials), and deletes messages in batches.
    ///
    /// # Errors
    ///
    /// Fails if `url` is invalid, or if neither it nor `AWS_REGION` names a region.
    pub fn for_queue(url: impl AsRef<str>) -> Result<Self, Problems> {
        Self::for_queue_with(url, QueueOptions::default(), &HostServices::new())
    }

    /// Like [`SqsQueue::for_queue`], with further options. `url` replaces their `queue`.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn for_queue_with(
        url: impl AsRef<str>,
        options: QueueOptions,
        services: &HostServices,
    ) -> Result<Self, Problems> {
        let options = QueueOptions {
            queue: Some(url.as_ref().to_owned()),
            batch_settlement: options.batch_settlement.or(Some(true)),
            ..options
        };
        Self::new(options, services)
    }

    /// Validates the options, reads the configured certificates and creates the source, without
    /// network access.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn new(options: QueueOptions, services: &HostServices) -> Result<Self, Problems> {
        Self::from_options(&json!(options), services)
    }

    /// Like [`SqsQueue::new`], for options as they appear in a configuration file.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn from_options(options: &Value, services: &HostServices) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let options: QueueOptions = read_options(options, &mut problems);
        let config = options.check(services, problems)?;
        Ok(Self {
            client: Client::new(&config.connection, services)?,
            config: Arc::new(config),
            services: services.clone(),
            fifo_batches: options.fifo_batches.unwrap_or(false),
            options: Arc::new(options),
            resolved_url: Arc::default(),
            sender: Arc::default(),
            subscription: Arc::default(),
            retried: Arc::default(),
        })
    }

    /// Sets whether a FIFO queue is consumed in batches, which is several times faster and cheaper.
    /// It replaces the option [`QueueOptions::fifo_batches`]. Default: false.
    ///
    /// Each receive then takes up to ten messages, even with a redrive policy. A
    /// [`Consumer`](dispatch_api::consume::Consumer#batches-of-a-group) still handles a group in
    /// order, but does not wait for each delete. Deletes share requests, whatever
    /// `batch_settlement` says, and wait for at most a second or a quarter of the visibility
    /// timeout.
    ///
    /// In return, a crash repeats up to ten messages of a group, and a failing message uses
    /// attempts of those behind it. They are still handled on their last attempt, unless that meets
    /// a crash, a lost response or the deadline of a shutdown.
    ///
    /// The setting has no effect on a standard queue, or if the redrive policy cannot be read.
    #[must_use]
    pub fn fifo_batches(mut self, in_batches: bool) -> Self {
        if in_batches != self.fifo_batches {
            // Earlier clones keep their setting.
            self.subscription = Arc::default();
        }
        self.fifo_batches = in_batches;
        self
    }

    /// Returns the JSON schema of the options, whose descriptions are their reference
    /// documentation.
    #[must_use]
    pub fn options_schema() -> Value {
        schemars::schema_for!(QueueOptions).to_value()
    }

    /// Returns the queue's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.config.queue.name()
    }

    /// Returns whether this is a FIFO queue.
    #[must_use]
    pub fn is_fifo(&self) -> bool {
        self.name().ends_with(".fifo")
    }

    /// Returns how long a receive waits for a message, in whole seconds.
    #[must_use]
    pub fn wait(&self) -> Duration {
        self.config.wait
    }

    /// Returns the visibility timeout of a received message, in whole seconds, or `None` if the
    /// queue's own setting applies.
    #[must_use]
    pub fn visibility(&self) -> Option<Duration> {
        self.config.visibility_timeout
    }

    /// Returns a clone that does not keep the sender or the subscription alive.
    pub(crate) fn detached(&self) -> Self {
        Self {
            sender: Arc::default(),
            subscription: Arc::default(),
            ..self.clone()
        }
    }

    pub(crate) fn known_url(&self) -> Option<&str> {
        match &self.config.queue {
            QueueRef::Url(url) => Some(url.as_str()),
            QueueRef::Name(_) => self.resolved_url.get().map(String::as_str),
        }
    }

    pub(crate) async fn url(&self) -> Result<&str, SinkError> {
        if let Some(url) = self.known_url() {
            return Ok(url);
        }

        let url = self.api().queue_url(self.name(), None).await?;
        Ok(self.resolved_url.get_or_init(|| url))
    }

    fn api(&self) -> SqsApi {
        self.api_over(self.client.clone())
    }

    fn api_over(&self, client: Client) -> SqsApi {
        let timeout = self.config.connection.timeout;
        let time_limit = format!("timeout_ms is {}", timeout.as_millis());
        SqsApi {
            client: client.with_time_limit(&time_limit),
            timeout,
            services: self.services.clone(),
            telemetry: QueueTelemetry::new(self.name()),
        }
    }

    /// `polling` makes the receives. It also opens the queue, so that the first receive reuses that
    /// connection.
    async fn open_queue(
        &self,
        plan: &SubscriptionPlan,
        wait: Duration,
        polling: Client,
    ) -> Result<OpenedQueue, SourceError> {
        let name = self.name();
        let redrive = RedrivePolicy::declared(name, plan)?;
        let api = self.api_over(polling);
        let url = match &self.config.queue {
            QueueRef::Url(url) => url.as_str().to_owned(),
            QueueRef::Name(name) => api.queue_url(name, None).await?,
        };

        let QueueSettings {
            visibility_timeout,
            attempt_limit,
            retention,
        } = self.resolve_settings(&api, &url, redrive).await?;
        if attempt_limit == AttemptLimit::Unknown {
            tracing::warn!(
                queue = name,
                "cannot read the queue's redrive policy, so drop deletes a message even on its \
                 last attempt: allow sqs:GetQueueAttributes"
            );
        }

        let margin = RECEIVE_MARGIN.as_secs();
        let time_limit = format!("a receive times out {margin} s after the end of its wait");
        let client = api.client.with_time_limit(&time_limit);
        let receiving = SqsApi {
            client: client.with_max_reply_bytes(MAX_RECEIVED_BYTES),
            ..api
        };

        // Without the policy, the consumer cannot tell which messages a release would dead-letter.
        let batches_groups =
            self.fifo_batches && self.is_fifo() && attempt_limit != AttemptLimit::Unknown;
        Ok(OpenedQueue {
            name: name.to_owned(),
            url: url.into(),
            wait,
            visibility_timeout,
            attempt_limit,
            retention,
            receiving,
            api: self.api(),
            settles_in_batches: self.config.batch_settlement || batches_groups,
            batches_groups,
        })
    }

    /// Combines the options with the queue's attributes, and writes a declared redrive policy.
    async fn resolve_settings(
        &self,
        api: &SqsApi,
        url: &str,
        declared: Option<RedrivePolicy>,
    ) -> Result<QueueSettings, SourceError> {
        let name = self.name();
        let attributes = match (api.attributes(url).await, self.config.visibility_timeout) {
            // The owner of a queue may grant only the permissions to receive and settle.
            (Err(error), Some(visibility_timeout))
                if error.code() == "AccessDenied" && declared.is_none() =>
            {
                return Ok(QueueSettings {
                    visibility_timeout,
                    attempt_limit: AttemptLimit::Unknown,
                    retention: None,
                });
            }
            (Err(error), None) if error.code() == "AccessDenied" && declared.is_none() => {
                return Err(suggest_visibility(&error));
            }
            (attributes, _) => attributes?,
        };

        let visibility_timeout = match self.config.visibility_timeout {
            Some(timeout) => timeout,
            None => attributes.visibility_timeout()?,
        };
        if visibility_timeout.is_zero() {
            return Err(SourceError::config(
                "NoVisibility",
                format!(
                    "{name} has a VisibilityTimeout of 0, so other consumers would receive a \
                     message while it is being handled: set visibility_ms, or change the queue"
                ),
            ));
        }

        let attempt_limit = match declared {
            Some(policy) => {
                let source = SourceQueue {
                    name,
                    url,
                    attributes: &attributes,
                };
                policy.write(api, &source).await?;
                AttemptLimit::Max(policy.max_attempts)
            }
            None => attempt_limit_of(&attributes),
        };

        Ok(QueueSettings {
            visibility_timeout,
            attempt_limit,
            retention: attributes.retention().map(Duration::from_secs),
        })
    }
}

fn suggest_visibility(denied: &SourceError) -> SourceError {
    let remedy = "to receive without sqs:GetQueueAttributes, set the option visibility_ms";
    let text = format!("{}; {remedy}", denied.text());

    let mut error = SourceError::new(denied.class(), "AccessDenied", text);
    if let Some(status) = denied.status() {
        error = error.with_status(status);
    }
    match denied.request_id() {
        Some(id) => error.with_request_id(id),
        None => error,
    }
}

struct QueueSettings {
    visibility_timeout: Duration,
    attempt_limit: AttemptLimit,
    retention: Option<Duration>,
}

pub(crate) fn build(options: &Value, services: &HostServices) -> Result<BuiltSource, Problems> {
    let queue = SqsQueue::from_options(options, services)?;
    let (name, wait) = (queue.name().to_owned(), queue.wait());
    Ok(BuiltSource::new(name, queue, wait))
}

#[async_trait]
impl Source for SqsQueue {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        self.check_plan(plan)?;

        // The thread may end after a failed opening, and would cancel a slow load of credentials.
        let deadline = Instant::now() + self.config.connection.timeout;
        self.client.principal().credentials(deadline).await?;

        let (queue, plan) = (self.detached(), plan.clone());
        let opening = async move {
            let polling = queue.client.clone().with_own_connections();
            queue.open_queue(&plan, queue.config.wait, polling).await
        };

        // Opening on the caller's runtime would leave an idle connection there.
        let thread = self.services.shared_thread();
        let opened = thread.run_unless_paused(Box::pin(opening)).await?;
        Ok(Arc::new(SqsSubscription::new(opened, thread)?))
    }

    fn check_plan(&self, plan: &SubscriptionPlan) -> Result<(), SourceError> {
        RedrivePolicy::declared(self.name(), plan).map(drop)
    }

    fn is_unavailable(&self, error: &SourceError) -> bool {
        match error.status() {
            // `RequestThrottled` has status 403, and `ThrottlingException` 400.
            Some(_) if matches!(error.class(), ErrorClass::RetryAfter(_)) => true,
            // The connection can also fail after the status has arrived.
            Some(_) if matches!(error.code(), "ConnectionLost" | "Timeout") => true,
            // 501 comes from a server that does not implement SQS.
            Some(status) => matches!(status, 408 | 429 | 500 | 502..),
            None => {
                let is_retryable =
                    !matches!(error.class(), ErrorClass::Config | ErrorClass::Permanent);
                is_retryable && !matches!(error.code(), "NoCredentials" | "InvalidCredentials")
            }
        }
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        matches!(error.code(), "QueueDoesNotExist" | "DeadLetterMissing")
    }
}

impl fmt::Debug for SqsQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsQueue")
            .field("config", &self.config)
            .field("fifo_batches", &self.fifo_batches)
            .finish_non_exhaustive()
    }
}
