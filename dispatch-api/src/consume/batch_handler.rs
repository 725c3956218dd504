//! `Consumer::run_batches_until`: an adapter in which each message's handler waits for a shared call.

use std::convert::Infallible;
use std::error::Error;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::consumer::Consumer;
use super::fallible::{Fallible, is_about_message};
use super::handler::Observer;
use super::overruns::Overruns;
use super::settings::ConsumerReport;
use crate::contract::error::ErrorChain;
use crate::contract::panics::catch_recorder_panic;
use crate::contract::source::delivery::Received;
use crate::contract::source::error::SourceError;
use crate::contract::source::{Source, Subscription, SubscriptionPlan};
use crate::support::rate_limited_log::RateLimitedLog;
use crate::support::stop::Stop;

/// A group's next message cannot arrive before the call ends, so a longer wait would only delay it.
const MAX_ORDERED_WAIT: Duration = Duration::from_millis(5);

impl Consumer {
    /// Like [`run_until`](Self::run_until), but passes up to `max` messages to each call of the
    /// handler, for example to insert them in one transaction.
    ///
    /// ```no_run
    /// # use {dispatch_api::consume::{Consumer, Received}, sink_sqs::SqsQueue, std::time::Duration};
    /// # #[derive(Clone)] struct Db;
    /// # impl Db { async fn insert(&self, _: &[Received]) -> std::io::Result<()> { Ok(()) } }
    /// # async fn load(queue: SqsQueue, db: Db) -> Result<(), Box<dyn std::error::Error>> {
    /// let insert = async move |all: Vec<Received>| Ok(db.insert(&all).await?);
    /// let consumer = Consumer::default().retry_pause(Duration::from_secs(30)).handler_timeout(Duration::from_secs(10));
    /// consumer.run_batches_until(queue, 500, Duration::from_secs(1), insert, tokio::signal::ctrl_c()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A call starts when `max` messages are waiting, or when the oldest has waited for `wait`. One
    /// call runs at a time, while the next batch fills. [`concurrency`](Self::concurrency) does not
    /// apply, and a `max` of zero counts as one.
    ///
    /// `Ok` acknowledges the call's messages. After an error, a panic or a
    /// [timeout](Self::handler_timeout), the handler is called again with parts of the batch, so
    /// **it must be idempotent**. If many calls in a row fail, for at least that timeout, the
    /// remaining messages are retried later. A timeout makes the consumer
    /// [unhealthy](Self::health) until the next success.
    ///
    /// A [last attempt](Received::is_last_attempt) fails only in a call of its own, so
    /// a bad message does not dead-letter a good one, provided that the source knows its attempt
    /// limit. Each part has the whole timeout, so keep that short.
    ///
    /// During a shutdown, calls start without waiting, and the deadline cancels a running call. If
    /// that call blocks its thread, the shutdown waits for it. The unfinished messages are then
    /// released, which on SQS and NATS dead-letters those on their last attempt.
    ///
    /// A batch has at most one message of each FIFO group or Kafka key, and on those sources it waits
    /// only briefly. For a few busy FIFO groups, `SqsQueue::receive` gives larger batches. On NATS,
    /// allow a `max_ack_pending` of three times `max` for each worker.
    ///
    /// # Errors
    ///
    /// Fails if the queue cannot be opened, as [`run_source`](Self::run_source) does.
    pub async fn run_batches_until<F, R>(
        self,
        queue: impl Source,
        max: usize,
        wait: Duration,
        handler: F,
        shutdown: impl Future,
    ) -> Result<ConsumerReport, SourceError>
    where
        F: FnOnce(Vec<Received>) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send,
    {
        let (max, stop, is_ordered) = (max.max(1), Stop::new(), Arc::default());
        let queue = Arc::new(Queue {
            source: queue,
            is_ordered: Arc::clone(&is_ordered),
        });
        let calls = Calls {
            handler,
            max,
            wait,
            is_ordered,
            timeout: self.shared.settings.handler_timeout,
            overruns: Arc::new(Overruns::new(self.shared.settings.handler_timeout)),
            observer: Arc::clone(&self.shared.observer),
            has_timed_out: self.shared.has_call_timed_out.clone(),
            stop: stop.clone(),
            failures: RateLimitedLog::new(),
        };

        // The concurrency bounds the channel.
        let consumer = self
            .concurrency(max.saturating_mul(2))
            .handler_timeout(Duration::MAX);
        let (sender, arrivals) = mpsc::unbounded_channel();
        let join = move |received| join_batch(received, sender);
        let join = Fallible::new(join, consumer.shared.settings.clone());
        let mut consuming =
            pin!(consumer.run_source(queue, SubscriptionPlan::new(), join, stop.clone()));
        // At the deadline, the consumer would release the messages of a call that blocks its thread.
        let consuming_until_deadline = poll_fn(|cx| match stop.deadline() {
            Some(deadline) if deadline <= Instant::now() => Poll::Pending,
            _ => consuming.as_mut().poll(cx),
        });
        let stopping = async {
            drop(shutdown.await);
            stop.by(Instant::now() + consumer.grace_period);
            pending().await
        };

        tokio::select! {
            biased;
            never = stopping => never,
            () = calls.run(arrivals) => consuming.await,
            ended = consuming_until_deadline => ended,
        }
    }
}

/// A message whose handler waits for a call.
struct Waiting {
    received: Received,
    since: Instant,
    reply: oneshot::Sender<Reply>,
}

struct Reply {
    result: Result<(), Arc<Failure>>,
    /// The channel closes once every handler has taken its reply.
    _pending: mpsc::Sender<Infallible>,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Error(Box<dyn Error + Send + Sync>),
    #[error("the call panicked")]
    Panic,
    #[error("the call exceeded handler_timeout")]
    Timeout,
    #[error("too many calls of the message's batch have failed")]
    Batch(#[source] Arc<Self>),
}

async fn join_batch(
    received: Received,
    batch: mpsc::UnboundedSender<Waiting>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let ((reply, result), since) = (oneshot::channel(), Instant::now());
    drop(batch.send(Waiting {
        received,
        since,
        reply,
    }));
    match result.await {
        Ok(reply) => Ok(reply.result?),
        // The calls have ended at the deadline, at which the consumer releases the message.
        Err(_) => pending().await,
    }
}

struct Calls<F> {
    handler: F,
    max: usize,
    wait: Duration,
    is_ordered: Arc<AtomicBool>,
    timeout: Duration,
    overruns: Arc<Overruns>,
    observer: Arc<dyn Observer>,
    has_timed_out: watch::Sender<bool>,
    stop: Stop,
    failures: RateLimitedLog,
}

impl<F, R> Calls<F>
where
    F: FnOnce(Vec<Received>) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send,
{
    /// Handles batches until the deadline has passed and no call is running.
    async fn run(&self, mut arrivals: mpsc::UnboundedReceiver<Waiting>) {
        while let Some(batch) = self.collect(&mut arrivals).await {
            self.handle(batch).await;
        }
    }

    async fn collect(
        &self,
        arrivals: &mut mpsc::UnboundedReceiver<Waiting>,
    ) -> Option<Vec<Waiting>> {
        let oldest = tokio::select! {
            biased;
            () = self.stop.deadline_passed() => None,
            oldest = arrivals.recv() => oldest,
        }?;
        let wait = match self.is_ordered.load(Ordering::Relaxed) {
            true => self.wait.min(MAX_ORDERED_WAIT),
            false => self.wait,
        };
        let mut due = pin!(sleep(wait.saturating_sub(oldest.since.elapsed())));

        let mut batch = vec![oldest];
        while let room @ 1.. = self.max - batch.len() {
            tokio::select! {
                biased;
                1.. = arrivals.recv_many(&mut batch, room) => {}
                () = self.stop.requested() => break,
                () = &mut due => break,
            }
        }
        Some(batch)
    }

    /// Calls the handler, and again with the halves of each part that fails, oldest first.
    async fn handle(&self, batch: Vec<Waiting>) {
        // Twice the failures that it takes to find one bad message. More suggest an outage, or
        // adjacent bad messages, which usually fail too quickly to fill a whole timeout.
        let max_failures = 2 * (self.max.ilog2() + 1);
        let (mut parts, mut failures_in_a_row) = (vec![batch], 0);
        let mut failing_since = Instant::now();

        while let Some(mut part) = parts.pop() {
            let failure = match self.call(&part).await {
                None => return,
                Some(Err(failure)) => Arc::new(failure),
                Some(Ok(())) => {
                    (failures_in_a_row, failing_since) = (0, Instant::now());
                    self.has_timed_out.send_if_modified(std::mem::take);
                    reply(part, &Ok(())).await;
                    continue;
                }
            };

            if matches!(*failure, Failure::Timeout) {
                self.has_timed_out.send_replace(true);
            }
            self.report(&part, &failure);
            let is_unreadable = matches!(&*failure, Failure::Error(error) if part.iter().any(|it| is_about_message(&it.received, &**error)));
            if let [one] = &*part {
                one.received.set_unreadable(is_unreadable);
                reply(part, &Err(Arc::clone(&failure))).await;
            } else {
                let newer = part.split_off(part.len() / 2);
                parts.extend([newer, part]);
            }

            // A message that cannot be read is no sign of an outage.
            if is_unreadable {
                continue;
            }
            failures_in_a_row += 1;
            if failures_in_a_row >= max_failures && failing_since.elapsed() >= self.timeout {
                let can_retry = |it: &mut Waiting| !it.received.is_last_attempt();
                let others = parts
                    .iter_mut()
                    .rev()
                    .flat_map(|it| it.extract_if(.., can_retry));
                let others = Vec::from_iter(others);
                reply(others, &Err(Arc::new(Failure::Batch(failure)))).await;
                parts.retain(|it| !it.is_empty());
            }
        }
    }

    /// Returns `None` if the deadline prevents or cancels the call.
    async fn call(&self, part: &[Waiting]) -> Option<Result<(), Failure>> {
        let messages = Vec::from_iter(part.iter().map(|it| it.received.clone()));
        let span = tracing::error_span!("handler", messages = messages.len());
        let (handler, limit) = (self.handler.clone(), self.timeout);
        let (overruns, stop) = (Arc::clone(&self.overruns), self.stop.clone());
        let call = async move {
            let _watched = overruns.start(messages.first()?);
            tokio::select! {
                biased;
                () = stop.deadline_passed() => None,
                result = timeout(limit, async { handler(messages).await }) => Some(match result {
                    Ok(result) => result.map_err(Failure::Error),
                    Err(_) => Err(Failure::Timeout),
                }),
            }
        };

        // On a task of its own, a call that blocks does not stop the consumer's loop.
        let mut task = JoinSet::from_iter([call.instrument(span)]);
        tokio::select! {
            biased;
            joined = task.join_next() => joined?.unwrap_or_else(|it| it.is_panic().then_some(Err(Failure::Panic))),
            never = self.overruns.watch() => match never {},
        }
    }

    /// Reports a failed call, except for the error of a single message, which `Fallible` logs.
    fn report(&self, part: &[Waiting], failure: &Failure) {
        match (part, failure) {
            ([one], Failure::Panic) => {
                catch_recorder_panic(|| self.observer.handler_panicked(&one.received));
            }
            ([one], Failure::Timeout) => {
                catch_recorder_panic(|| self.observer.handler_timed_out(&one.received));
            }
            ([_], _) => {}
            _ => {
                if let Some(count) = self.failures.due() {
                    let (messages, error) = (part.len(), ErrorChain(failure));
                    tracing::warn!(messages, count, %error, "a batch failed; trying smaller ones");
                }
            }
        }
    }
}

/// Returns when the handlers have their results, because the next call could block their thread.
async fn reply(part: Vec<Waiting>, result: &Result<(), Arc<Failure>>) {
    let (pending, mut taken) = mpsc::channel(1);
    for waiting in part {
        drop(waiting.reply.send(Reply {
            result: result.clone(),
            _pending: pending.clone(),
        }));
    }

    drop(pending);
    taken.recv().await;
}

/// Records whether a source is ordered, which only its subscription knows.
#[derive(Debug)]
struct Queue<S> {
    source: S,
    is_ordered: Arc<AtomicBool>,
}

#[async_trait]
impl<S: Source> Source for Queue<S> {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let subscription = self.source.open(plan).await?;
        self.is_ordered
            .store(subscription.is_ordered(), Ordering::Relaxed);
        Ok(subscription)
    }

    fn is_unavailable(&self, error: &SourceError) -> bool {
        self.source.is_unavailable(error)
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        self.source.is_missing(error)
    }
}
