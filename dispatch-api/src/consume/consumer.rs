//! `Consumer`: runs a handler for each delivery of a subscription.

use std::error::Error;
use std::fmt;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument as _;

use super::driver::{Driver, Origin};
use super::fallible::Fallible;
use super::handler::{Handler, Observer};
use super::health::ConsumerHealth;
use super::outage::Outage;
use super::settings::{ConsumerReport, ConsumerSettings};
use super::shared::Shared;
use crate::contract::source::delivery::Received;
use crate::contract::source::error::SourceError;
use crate::contract::source::{Source, Subscription, SubscriptionPlan};
use crate::support::stop::Stop;

/// The default grace period is longer than a long poll of SQS, and shorter than the 30 seconds that
/// Kubernetes allows a pod to stop by default.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(25);
/// Longer grace periods are shortened to this, because an `Instant` can overflow.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Runs a handler for each message of a queue, and settles the message with the handler's result.
///
/// ```no_run
/// use dispatch_api::consume::{Consumer, Received};
/// use sink_sqs::SqsQueue;
///
/// # #[derive(Clone)] struct Shop;
/// # impl Shop { async fn ship(&self, _: String) -> std::io::Result<()> { Ok(()) } }
/// # async fn consume(url: &str, shop: Shop) -> Result<(), Box<dyn std::error::Error>> {
/// let queue = SqsQueue::for_queue(url)?;
/// let handler = async move |received: Received| Ok(shop.ship(received.json()?).await?);
/// let consumer = Consumer::default().concurrency(100);
/// consumer.run_until(queue, handler, tokio::signal::ctrl_c()).await?;
/// # Ok(()) }
/// ```
///
/// A handler is cancelled after [`handler_timeout`](Self::handler_timeout), which is five minutes
/// by default. Its logs are in a span with the message's id. A handler that blocks its thread cannot
/// be cancelled: it keeps its message, and the consumer logs a warning.
///
/// To handle many messages in one call, use [`run_batches_until`](Self::run_batches_until).
/// To choose each [`Settlement`](super::Settlement) yourself, pass a [`Handler`] to
/// [`run_source`](Self::run_source).
///
/// # Behavior
///
/// - At most [`concurrency`](ConsumerSettings::concurrency) handlers run at once. Without
///   prefetching, a handler is also reserved during its receive and, on a FIFO queue, its deletion.
/// - Under a backlog, the consumer prefetches as many messages as its handlers finish in two round
///   trips to the broker, and at most nine per handler. It aims at 8 MiB, but goes by the sizes of
///   earlier messages, so allow memory for ten bodies per handler. It prefetches none for handlers
///   that take over a second, or, except on Kafka, if a message may have
///   [fewer than five attempts](super::Properties::attempt_limit).
///   If the handlers turn slow, a message that has waited for five seconds is released to other
///   consumers, provided that it keeps three attempts. That release, or a crash, costs a prefetched
///   message one attempt. So does a shutdown whose deadline passes while every handler is busy. After
///   such a release, or a throttled receive, prefetching pauses for five minutes.
/// - An empty queue has one open receive. If the subscription has a
///   [limit per receive](super::Properties::max_receive), each prompt response with messages allows
///   one more, up to 64, and each poll that had to wait one fewer.
/// - Under a backlog, a free handler waits for others so that receives are fuller. It waits for at
///   most 2 ms plus an eighth of the time that it has just run, and never for over a second.
/// - For an [ordered](super::GroupOrder) subscription, the deliveries of one group are handled one
///   at a time and in order, and different groups concurrently. When a delivery is to be
///   redelivered, the later deliveries of its group are released unhandled, so that they follow it
///   again. A retry that is stored [as a copy](super::Properties::retries_as_copies) goes behind them.
/// - If a handler panics or times out, its message is redelivered after a
///   [backoff](ConsumerSettings::retry_later) that grows with the delivery count.
/// - A failed receive is retried after a backoff that doubles up to
///   [`max_pause`](ConsumerSettings::max_pause). The backoff starts at
///   [`pause`](ConsumerSettings::pause), or at five times that for `Config` and `Permanent` errors.
///   After an empty receive, the next one starts no sooner than `pause` after the empty one
///   started. Errors never end the loop.
///
/// # Batches of a group
///
/// These rules differ if the subscription [batches groups](super::GroupOrder::LockedInBatches):
///
/// - Each free handler requests a full receive. Messages of further groups wait for a handler.
/// - A group's next handler starts without waiting for the previous acknowledgement. If that fails,
///   its message is repeated after later ones.
/// - A group's retries and releases wait for its acknowledgements.
/// - If a last attempt fails, the last attempts behind it are handled and settled first. Only the
///   deadline of a shutdown releases them unhandled.
///
/// # Failing keys
///
/// A retry holds back the later messages of its group, or *key*. If each of them had all its retry
/// delays in turn, a key that always fails would fall behind until the broker deleted its messages.
///
/// A key is therefore *exhausted* from the failure of a last attempt until its next success. Each of its
/// messages is tried at least once and in order, but is retried only for what remains of the *retry
/// schedule*: the sum of the [retry delays](Self::retry_pause), counted from the message's arrival.
/// After that, the message is dead-lettered at its next failure. On SQS, and with a batch handler, it
/// uses up its remaining attempts without delays.
///
/// - This applies only while other keys succeed, so that an outage does not empty the queue into the
///   dead letters. [Exempted](super::Received::exempt_from_breaker) results are no evidence. The failures
///   of such a key do not open the circuit breaker.
/// - It also applies to a message that has used half of the broker's
///   [retention](super::Properties::retention).
/// - It never applies while the breaker is open, and shortens only the delay of
///   [`retry_later`](ConsumerSettings::retry_later) with this consumer's settings.
/// - Each consumer finds the exhausted keys by itself, also after a restart.
///
/// # Outages
///
/// If the source [redelivers first](super::Properties::redelivers_first), as NATS and Kafka do, and
/// attempts are limited, an outage does not use up the attempts of the whole backlog at once. While over
/// three quarters of the new messages fail, only about 1,000 messages wait for a retry. Consumers that
/// share the messages share this limit. Beyond it, they take a new message only when another has ended,
/// or as a probe every five seconds. Exempted results do not count.
///
/// # Circuit breaker
///
/// An outage that outlasts the [retry delays](Self::retry_pause) uses up the attempts of every
/// queued message. [`with_breaker`](Self::with_breaker) adds a breaker for such outages.
///
/// - It opens when the first deliveries of five messages in a row fail, and no later delivery has
///   succeeded. Every retry, panic and timeout is a failure. Drops and
///   [exempted](super::Received::exempt_from_breaker) deliveries do not count. Until the
///   consumer's first success, and with [batches](Self#batches-of-a-group), a redelivered message
///   can count too.
/// - While it is open, a failed delivery is held: it stays unsettled, with its lease extended, and
///   occupies no handler. A last attempt is not held. The consumer keeps receiving, so good messages
///   do not wait for bad ones. Receiving pauses only while 100 or more deliveries are held.
/// - It holds nothing, and receives only probes, if the five failures were all last attempts, and
///   either first deliveries or before the consumer's first success. The same applies
///   once other consumers seem to succeed: a [locked group](super::GroupOrder::Locked) whose
///   message failed its first attempt here delivers a later message, which fails too.
/// - At an interval that doubles from 2 to 55 seconds, it settles the oldest held delivery and can
///   receive one message as a probe. If nothing has arrived since the last probe, it settles twice as
///   many, because other consumers may be taking them.
/// - An `Ack` closes the breaker. The held deliveries are then settled, as they also are at a
///   shutdown. Each retry delay is reduced by the time for which the delivery was held. Their next
///   attempts count as first deliveries, so the breaker can open again. If the consumer crashes or
///   is dropped, a held message returns when its lease expires, perhaps before its retry delay ends.
/// - After [`breaker_limit`](ConsumerSettings::breaker_limit), they are settled too, and the
///   breaker is bypassed until the next `Ack`, so that bad messages reach the dead-letter queue.
///
/// [`health`](Self::health) reports an open breaker. Each consumer has its own breaker, and
/// each probe costs its message an attempt, so more consumers dead-letter more messages during an
/// outage. When the breaker closes, the retries of bad messages compete with good messages for the
/// handlers.
///
/// # Shutdown
///
/// The consumer starts no more receives. It waits for the open receives, which takes up to the
/// source's wait time. It handles the deliveries that they return, and the prefetched ones, because
/// releasing those would cost each message an attempt. A log-based broker does not count attempts, so with such a broker
/// the consumer releases the deliveries instead. Deliveries that are waiting behind another of
/// their group are released too. If the broker locks groups, that happens only once the receives
/// have ended, and the groups are handled until then, so that a restart does not pause them. A group
/// is released sooner if less than a second plus twice its last handler's time remains. A
/// [last attempt](super::Received::is_last_attempt) that a release would dead-letter is handled
/// instead, which can prolong the shutdown until its deadline. If prefetched last attempts are still
/// waiting for a handler in the second half of the grace period, the consumer cancels as many running
/// handlers early as it takes for each of those messages to start.
///
/// No handler starts after the deadline. At that time, running handlers and open receives are dropped, and the deliveries are
/// released. On SQS and NATS, the released messages stay hidden until the dropped receives have
/// ended at the broker. Otherwise one of those receives could take a message and cost it a second
/// attempt. Finally, the subscription is closed. The report accounts for every delivery.
pub struct Consumer {
    pub(super) shared: Shared,
    pub(super) grace_period: Duration,
    pub(super) many_per_key: bool,
}

/// Keeps a shutdown from cancelling handlers before its deadline, for handlers that end their own work.
/// The grace period must exceed the handlers' timeout, so that a prefetched last attempt can start.
#[must_use]
pub fn without_early_cancellation(mut consumer: Consumer) -> Consumer {
    consumer.shared.cancels_early = false;
    consumer
}

impl Consumer {
    /// Creates a consumer that logs through a [`LogObserver`](super::LogObserver).
    #[must_use]
    pub fn new(settings: ConsumerSettings) -> Self {
        Self {
            shared: Shared::new(settings),
            grace_period: DEFAULT_GRACE_PERIOD,
            many_per_key: false,
        }
    }

    /// Sets the maximum number of handlers that run at once. Zero counts as one. Default: 8.
    #[must_use]
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.shared.settings.concurrency = NonZeroUsize::new(handlers).unwrap_or(NonZeroUsize::MIN);
        self
    }

    /// Sets how long a handler may run before it is cancelled and its message is retried.
    /// `Duration::MAX` means no limit. Default: 5 minutes.
    #[must_use]
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.shared.settings.handler_timeout = timeout;
        self
    }

    /// Sets the delay before a failed message's second attempt. It doubles with each further
    /// attempt, up to [`max_retry_pause`](ConsumerSettings::max_retry_pause).
    ///
    /// This delay decides how long an outage a message survives. For [`Consumer::default`], it suits
    /// the queue's limit on attempts: it is 60 seconds for two attempts, 30 seconds for three to six,
    /// and otherwise one second. Five attempts thus last for 7.5 minutes.
    #[must_use]
    pub fn retry_pause(mut self, pause: Duration) -> Self {
        self.shared.settings.retry_pause = pause;
        self.shared.settings.extends_retry_pause = false;
        self
    }

    /// Turns the [circuit breaker](Self#circuit-breaker) on, as [`ConsumerSettings::with_breaker`] does.
    #[must_use]
    pub fn with_breaker(mut self) -> Self {
        self.shared.settings = self.shared.settings.with_breaker();
        self
    }

    /// Sets how long [`run_until`](Self::run_until) waits for running handlers and open receives
    /// when it [shuts down](Self#shutdown). Default: 25 seconds.
    #[must_use]
    pub fn grace_period(mut self, period: Duration) -> Self {
        self.grace_period = period.min(MAX_GRACE_PERIOD);
        self
    }

    /// Reports settlements and failures to `observer` instead of logging them. A dropped message
    /// is still logged, because no other record of it remains.
    #[must_use]
    pub fn with_observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.shared.observer = observer;
        self
    }

    /// Returns a channel with the consumer's current health, whatever its observer.
    ///
    /// Use it for a readiness probe or an alert, and not for a liveness probe: the consumer recovers
    /// by itself, and a restart does not repair its queue or the services behind its handler. If one
    /// consumer has several runs at once, the channel has the latest change of any of them.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<ConsumerHealth> {
        self.shared.health.subscribe()
    }

    /// Consumes `queue` until `shutdown` completes, and then [shuts down](Self#shutdown) with a
    /// [grace period](Self::grace_period). Releasing unfinished messages and closing the queue
    /// takes about a second more, or 15 seconds if SQS does not respond. The future can be spawned.
    ///
    /// `Ok` from the handler acknowledges its message. An error is logged with the message's id, up
    /// to 100 a minute, and the message is retried after a
    /// [backoff](ConsumerSettings::retry_later) until the queue dead-letters it. The circuit
    /// breaker ignores the error if the handler's last read of the message, such as
    /// [`Received::json`], had failed.
    ///
    /// The handler is cloned for each message, so put state that is not cheap to clone into an
    /// `Arc`. Its error type is fixed: convert others with `?`, as in `Ok(work().await?)`.
    ///
    /// `queue` can also be a [`Registration`](super::Registration), such as
    /// `queue.max_attempts(5).dead_letter("dead")`, or a [`BuiltSource`](super::BuiltSource).
    ///
    /// # Errors
    ///
    /// Fails if the queue cannot be opened, as [`run_source`](Self::run_source) does.
    pub async fn run_until<F, R>(
        self,
        queue: impl Source,
        handler: F,
        shutdown: impl Future,
    ) -> Result<ConsumerReport, SourceError>
    where
        F: FnOnce(Received) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send,
    {
        let (handler, stop) = (
            Fallible::new(handler, self.shared.settings.clone()),
            Stop::new(),
        );
        let plan = SubscriptionPlan::new();
        let mut running = pin!(self.run_source(Arc::new(queue), plan, handler, stop.clone()));
        tokio::select! {
            biased;
            () = async { drop(shutdown.await) } => stop.by(Instant::now() + self.grace_period),
            ended = &mut running => return ended,
        }
        running.await
    }

    /// Consumes until the consumer is stopped or, with
    /// [`until_empty`](ConsumerSettings::until_empty), until the source is empty.
    ///
    /// Dropping the future drops the running handlers and their deliveries. Settlements that have
    /// begun continue for up to ten seconds, while the runtime runs. Use `stop` to shut down
    /// gracefully. To recover from a queue that is deleted and created again, use
    /// [`run_source`](Self::run_source).
    pub async fn run(
        &self,
        subscription: Arc<dyn Subscription>,
        handler: impl Handler,
        stop: Stop,
    ) -> ConsumerReport {
        self.drive(subscription, None, self.outage(), handler, stop)
            .await
    }

    /// Opens a source and consumes it like [`run`](Self::run).
    ///
    /// The consumer waits for a broker that is [unavailable](Source::is_unavailable) and, unless
    /// [`until_empty`](ConsumerSettings::until_empty) is set, for a queue that is
    /// [missing](Source::is_missing). After a receive has failed with a `Config` or `Permanent`
    /// error, the consumer closes the subscription and tries to open another until it succeeds.
    /// Handlers keep running meanwhile. Failed opens have the same backoff as failed receives.
    ///
    /// # Errors
    ///
    /// Returns any other error of [`Source::open`] before the first subscription, such as denied
    /// access.
    pub async fn run_source(
        &self,
        source: Arc<dyn Source>,
        plan: SubscriptionPlan,
        handler: impl Handler,
        stop: Stop,
    ) -> Result<ConsumerReport, SourceError> {
        let mut outage = self.outage();
        let opening = async {
            loop {
                let error = match source.open(&plan).await {
                    Ok(subscription) => return Ok(subscription),
                    Err(error) => error,
                };
                let may_appear = !self.shared.settings.until_empty && source.is_missing(&error);
                if !may_appear && !source.is_unavailable(&error) {
                    return Err(error);
                }
                outage.open_failed(&error);
                sleep_until(outage.not_before).await;
            }
        };

        let subscription = tokio::select! {
            biased;
            () = stop.requested() => return Ok(ConsumerReport::default()),
            opened = opening => opened?,
        };

        let origin = Some(Origin { source, plan });
        Ok(self
            .drive(subscription, origin, outage, handler, stop)
            .await)
    }

    fn outage(&self) -> Outage {
        Outage::new(&self.shared.settings, Arc::clone(&self.shared.observer))
    }

    async fn drive(
        &self,
        subscription: Arc<dyn Subscription>,
        origin: Option<Origin>,
        outage: Outage,
        handler: impl Handler,
        stop: Stop,
    ) -> ConsumerReport {
        let span = tracing::error_span!("consumer", source = subscription.name());
        let driver = || Driver::new(&self.shared, subscription, origin, outage, handler, stop);
        span.in_scope(driver).run().instrument(span).await
    }
}

/// A consumer with the default [`ConsumerSettings`], and a [retry delay](Self::retry_pause) that suits
/// its queue.
impl Default for Consumer {
    fn default() -> Self {
        Self::new(ConsumerSettings {
            extends_retry_pause: true,
            ..ConsumerSettings::default()
        })
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("settings", &self.shared.settings)
            .finish_non_exhaustive()
    }
}
