//! `Sender`: sends an application's messages, with backpressure and retries.

mod capacity;
mod outgoing;
mod target;

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::capacity::{Admission, SinkCapacity, TenantCapacity};
pub use self::outgoing::Outgoing;
use self::target::{Sending, Target};
use crate::drain::{DrainReport, InFlight};
use crate::error::{ErrorChain, Outcome, SinkError};
use crate::plugin::{HostServices, Pool};
use crate::rate_limited_log::RateLimitedLog;
use crate::retry::RetryPolicy;
use crate::routes::TenantRoutes;
use crate::sink::{Receipt, Sink};

/// The default timeout of a send. It is one minute shorter than the five-minute deduplication
/// window of a FIFO queue, so that the last request still arrives within the window.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(240);
/// Longer timeouts are shortened to this, because an `Instant` can overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The maximum backoff between attempts, so that a send resumes within this time after an outage.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The source id of the messages of a sender without routes.
const DEFAULT_SOURCE: &str = "default";

/// Sends messages to a sink, or to each tenant's sinks. Clones share their limits.
///
/// ```no_run
/// use dispatch_api::{Outgoing, Sender};
/// use sink_sqs::SqsSink;
///
/// # async fn send(url: &str, order: &str, orders: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
/// let sender = Sender::new(SqsSink::for_queue(url)?);
/// sender.send(Outgoing::json(&order)?.attribute("kind", "order")).await?;
///
/// // Concurrent sends share requests. Start as many as you have.
/// let sends = orders.iter().map(|order| async { sender.send(Outgoing::json(order)?).await });
/// futures_util::future::try_join_all(sends).await?;
/// # Ok(()) }
/// ```
///
/// - **Batching.** Concurrent sends share requests if the sink batches, as the SQS sink does.
/// - **Backpressure.** Each tenant has up to 1,024 sends in progress, within the sink's own limits.
///   Further sends wait, and other tenants do not wait for them.
/// - **Retries.** Transient and throttled errors are retried, with a backoff that doubles from
///   100 ms to 5 s, and a warning at most once a minute. Missing credentials are not retried. A
///   retry keeps the message's id, so a FIFO queue stores the message once.
/// - **Timeout.** Waiting and retrying share one [timeout](Self::timeout), four minutes by default.
/// - **Order.** A tenant's sends reach the sink in the order in which they were first polled. A
///   retry counts as a later send. If order must also hold after an error, await each send of a
///   group before you start the next.
///
/// The sender stores nothing: a message is safe only once its send has returned `Ok`.
#[derive(Clone)]
pub struct Sender {
    shared: Arc<Shared>,
    timeout: Duration,
}

struct Shared {
    target: Target,
    source: String,
    services: HostServices,
    /// The capacity of each tenant that has a send in progress.
    tenants: Pool,
    in_flight: InFlight,
    retried: RateLimitedLog,
}

impl Sender {
    /// Creates a sender for one sink. For an `Arc<dyn Sink>`, use [`Sender::from`].
    #[must_use]
    pub fn new(sink: impl Sink) -> Self {
        Self::from(Arc::new(sink) as Arc<dyn Sink>)
    }

    /// Creates a sender that delivers each message to the sinks of its
    /// [tenant](Outgoing::tenant), or else to those of `source`.
    ///
    /// Every attempt uses the current routes, so a retry follows a swap. A send succeeds when every
    /// sink whose filter selects the message has stored it, even if no sink is selected. The send
    /// returns the receipt of the sink whose name sorts first. A retry skips the sinks that have
    /// succeeded.
    ///
    /// Of a sink's [`DeliveryOptions`](crate::routes::DeliveryOptions), only a fixed `concurrency`
    /// applies.
    #[must_use]
    pub fn for_routes(routes: impl Into<Arc<TenantRoutes>>, source: impl Into<String>) -> Self {
        let target = Target::Routes {
            routes: routes.into(),
            capacities: Pool::default(),
        };
        Self::of(target, source.into())
    }

    fn of(target: Target, source: String) -> Self {
        let shared = Shared {
            target,
            source,
            services: HostServices::new(),
            tenants: Pool::default(),
            in_flight: InFlight::new(),
            retried: RateLimitedLog::new(),
        };
        Self {
            shared: Arc::new(shared),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets how long a send may wait and retry. It does not affect earlier clones.
    ///
    /// A send fails before the timeout if its next attempt could not start in time. If a retry
    /// arrives after a queue's deduplication window, the queue can store it as a second message.
    /// That window is five minutes for an SQS FIFO queue, and by default two minutes for a NATS
    /// stream.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Sends a message, and returns when the sink has stored it.
    ///
    /// The future does not borrow the sender, so it can be spawned.
    ///
    /// # Errors
    ///
    /// Returns the error of the last attempt, or `Timeout` if the message could not start one. The
    /// [outcome](SinkError::outcome) is `Unknown` if any attempt may have stored the message.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the message may or may not be stored. Other
    /// sends are not affected. A future that is neither polled nor dropped keeps its place, and can
    /// delay the later sends of its tenant.
    pub fn send<M: Into<Outgoing>>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<Receipt, SinkError>> + Send + use<M> {
        let (shared, timeout, message) = (Arc::clone(&self.shared), self.timeout, message.into());
        // Count the send before the future is polled, so that a drain also waits for a spawned send
        // whose task has not started.
        let running = shared.in_flight.enter();
        async move {
            let _running = running?;
            shared.send(message, timeout).await
        }
    }

    /// Waits until the futures of all earlier calls of [`send`](Self::send), on any clone, have
    /// finished or the deadline has passed. Later calls fail with `SinkClosed`. The sinks stay open.
    pub async fn drain(&self, deadline: Instant) -> DrainReport {
        let Shared {
            in_flight, target, ..
        } = &*self.shared;
        in_flight.drain_hurrying(deadline, || target.flush()).await
    }
}

impl Shared {
    async fn send(&self, message: Outgoing, timeout: Duration) -> Result<Receipt, SinkError> {
        let deadline = Instant::now() + timeout;
        let (envelope, ctx) = message.into_delivery(&self.source, &self.services);
        let tenant = envelope.tenant_id().unwrap_or_default();
        let create = || Ok::<_, Infallible>(TenantCapacity::new());
        let Ok(tenant) = self.tenants.get_or_try_create(tenant, create);
        let Admission {
            turn,
            permit: _permit,
        } = tenant.admit(deadline).await?;

        let mut sending = Sending {
            envelope,
            ctx: ctx.with_deadline(deadline),
            deadline,
            failed: None,
        };
        let (mut turn, mut may_be_stored) = (Some(turn), false);
        loop {
            let error = match self.target.attempt(turn.take(), &mut sending).await {
                Ok(receipt) => return Ok(receipt),
                Err(error) if may_be_stored => error.with_unknown_outcome(),
                Err(error) => error,
            };
            may_be_stored = error.outcome() == Outcome::Unknown;
            let Some(backoff) = self.backoff(&sending, &error) else {
                return Err(error);
            };
            if let Some(count) = self.retried.due() {
                let (message_id, error) = (sending.envelope.id(), ErrorChain(&error));
                tracing::warn!(%message_id, count, %error, "a send failed; retrying");
            }
            sleep(backoff).await;
            sending.ctx.count_attempt();
        }
    }

    /// Returns the delay before the next attempt, or `None` if the send must not be retried.
    fn backoff(&self, sending: &Sending, error: &SinkError) -> Option<Duration> {
        let policy = RetryPolicy {
            max: MAX_BACKOFF,
            ..RetryPolicy::default()
        };
        let (attempt, draw) = (sending.ctx.attempt_number(), self.services.draw());
        let backoff = policy.pause(attempt, Duration::ZERO, error.class(), draw)?;
        let is_in_time = Instant::now() + backoff < sending.deadline;
        (is_in_time && self.target.can_retry(error)).then_some(backoff)
    }
}

impl From<Arc<dyn Sink>> for Sender {
    fn from(sink: Arc<dyn Sink>) -> Self {
        let capacity = SinkCapacity::new(&*sink, None);
        Self::of(Target::Sink { sink, capacity }, DEFAULT_SOURCE.to_owned())
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("timeout", &self.timeout)
            .field("in_flight", &self.shared.in_flight.count())
            .finish_non_exhaustive()
    }
}
