//! The consumer's loop: it opens the source, starts receives, and stops.

use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::deliveries::{Deliveries, Sleep};
use super::handler::{Handler, Observer};
use super::health::ConsumerHealth;
use super::intake::Next;
use super::outage::{Outage, is_lasting};
use super::settings::{ConsumerReport, ConsumerSettings};
use super::shared::Shared;
use super::workers::{Workers, lock};
use crate::contract::panics::catch_recorder_panic;
use crate::contract::source::delivery::Delivery;
use crate::contract::source::error::SourceError;
use crate::contract::source::{Source, Subscription, SubscriptionPlan};
use crate::support::stop::Stop;

/// The longest wait of a receive with [`ConsumerSettings::until_empty`].
const UNTIL_EMPTY_WAIT: Duration = Duration::from_secs(2);
/// The number of empty responses in a row that show an empty queue. SQS can return one although it
/// has messages.
const EMPTY_RESPONSES: usize = 2;
/// A log retries and commits in the background, so its status can change without any other event.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a receive, with its start time and requested size.
struct Response {
    began: Instant,
    max: NonZeroUsize,
    result: Result<Vec<Box<dyn Delivery>>, SourceError>,
}

type Opening = BoxFuture<'static, Result<Arc<dyn Subscription>, SourceError>>;

/// The source of a subscription, from which it can be opened again.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) source: Arc<dyn Source>,
    pub(super) plan: SubscriptionPlan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// No more receives start, and handlers have until the deadline.
    Stopping,
    /// The deadline has passed, and only settlements remain.
    Abandoning,
}

pub(super) struct Driver<H> {
    settings: ConsumerSettings,
    observer: Arc<dyn Observer>,
    subscription: Arc<dyn Subscription>,
    origin: Option<Origin>,
    outage: Outage,
    phase: Phase,
    /// The subscription failed, and must be replaced before the next receive.
    is_stale: bool,
    /// With `until_empty`, the empty responses since the last message that no unfinished delivery
    /// explains.
    empty_responses: usize,
    /// The health that was last reported to the observer.
    health: ConsumerHealth,
    published_health: watch::Sender<ConsumerHealth>,
    /// The health of the deliveries alone, as it was when `health` was determined.
    own_health: ConsumerHealth,
    status_at: Instant,
    has_call_timed_out: watch::Receiver<bool>,
    deliveries: Arc<Mutex<Deliveries>>,
    workers: Arc<Workers<H>>,
    receiving: FuturesUnordered<BoxFuture<'static, Response>>,
    /// The attempt to reopen the source, if one is in progress. The set has at most one entry.
    opening: FuturesUnordered<Opening>,
}

impl<H: Handler> Driver<H> {
    pub(super) fn new(
        consumer: &Shared,
        subscription: Arc<dyn Subscription>,
        origin: Option<Origin>,
        outage: Outage,
        handler: H,
        stop: Stop,
    ) -> Self {
        let planned_attempts = origin.as_ref().and_then(|it| it.plan.max_attempts);
        let deliveries = Deliveries::new(consumer, subscription.properties(), planned_attempts);
        let deliveries = Arc::new(Mutex::new(deliveries));

        Self {
            workers: Workers::new(consumer, &deliveries, handler, stop),
            deliveries,
            settings: consumer.settings.clone(),
            observer: Arc::clone(&consumer.observer),
            subscription,
            origin,
            outage,
            phase: Phase::Running,
            is_stale: false,
            empty_responses: 0,
            health: ConsumerHealth::NotConsuming,
            own_health: ConsumerHealth::Ok,
            status_at: Instant::now(),
            published_health: consumer.health.clone(),
            has_call_timed_out: consumer.has_call_timed_out.subscribe(),
            receiving: FuturesUnordered::new(),
            opening: FuturesUnordered::new(),
        }
    }

    pub(super) async fn run(mut self) -> ConsumerReport {
        let workers = Arc::clone(&self.workers);
        let mut stop_changed = workers.stop.watch();
        let mut timer = pin!(sleep_until(Instant::now()));
        let mut overruns = pin!(workers.overruns.watch());
        self.opened();

        loop {
            let now = Instant::now();
            let requested = *stop_changed.borrow_and_update();
            let deadline = requested.and_then(|deadline| self.stop_by(deadline, now));

            self.advance(now);
            self.report_health();
            let next_receive = self.start_receives(now);
            if self.is_ending() && self.receiving.is_empty() && self.deliveries().are_finished() {
                break;
            }

            let next_status = self.next_status(now);
            let wake_at = self.sleep([deadline, next_receive, next_status], now);
            if let Some(at) = wake_at.filter(|at| *at != timer.deadline()) {
                timer.as_mut().reset(at);
            }
            tokio::select! {
                biased;
                Ok(()) = stop_changed.changed() => {}
                Some(response) = self.receiving.next() => self.received(response),
                () = workers.changed.notified() => {}
                Some(opened) = self.opening.next() => match opened {
                    Ok(subscription) => {
                        self.count_failed_acks();
                        self.subscription = subscription;
                        self.opened();
                    }
                    Err(error) => self.outage.open_failed(&error),
                },
                Ok(()) = self.has_call_timed_out.changed() => {}
                () = &mut timer, if wake_at.is_some() => {}
                never = &mut overruns => match never {},
            }
        }

        self.subscription.close().await;
        self.outage.set_consuming(false);
        self.report_health();

        self.count_failed_acks();
        self.deliveries().tally.report
    }

    /// Corrects the report once the subscription is closed.
    fn count_failed_acks(&self) {
        let failed_acks = self.subscription.status().failed_acks;
        self.deliveries().tally.acks_failed(failed_acks);
    }

    fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        lock(&self.deliveries)
    }

    /// Applies the timers, and starts the handlers and the settlements that are due.
    fn advance(&mut self, now: Instant) {
        let mut deliveries = self.deliveries();
        deliveries.set_sleep(None);
        deliveries.advance(now);
        if deliveries.take_interruption(now) {
            self.workers.interrupt();
        }
        let limit = deliveries.source_limit();
        self.workers.carry_out(&self.deliveries, deliveries, now);

        let is_delegated = self.subscription.limit_unsettled(limit);
        self.deliveries().set_limit_delegated(is_delegated);
    }

    fn next_status(&mut self, now: Instant) -> Option<Instant> {
        if self.status_at <= now {
            self.status_at = now + STATUS_INTERVAL;
        }
        Some(self.status_at).filter(|_| self.subscription.properties().order.is_log())
    }

    /// Lets the workers wake the loop from now on, and returns when it must wake by itself.
    fn sleep(&self, times: [Option<Instant>; 3], now: Instant) -> Option<Instant> {
        let mut deliveries = self.deliveries();
        let timers = times.into_iter().chain([deliveries.next_timer(now)]);
        let until = timers.flatten().min();
        let may_receive = !self.is_ending() && !self.is_stale && now >= self.outage.not_before;
        deliveries.set_sleep(Some(Sleep {
            until,
            health: self.own_health,
            is_healthy: self.health == ConsumerHealth::Ok,
            may_receive,
            is_ending: self.is_ending() && self.receiving.is_empty(),
        }));

        // A worker may have changed the deliveries since the loop last read them.
        if deliveries.has_work_for_loop(now) {
            self.workers.changed.notify_one();
        }
        until
    }

    fn is_ending(&self) -> bool {
        self.phase != Phase::Running || self.empty_responses >= EMPTY_RESPONSES
    }

    fn opened(&mut self) {
        self.is_stale = false;
        let properties = self.subscription.properties();
        self.deliveries().use_subscription(properties);
        if self.settings.until_empty {
            self.subscription.limit_wait(UNTIL_EMPTY_WAIT);
        }
        self.outage.opened();
    }

    /// Applies a request to stop. Returns the deadline if it has not passed.
    fn stop_by(&mut self, deadline: Instant, now: Instant) -> Option<Instant> {
        if self.phase == Phase::Running {
            self.opening.clear();
            self.subscription.begin_shutdown();
            self.log_stop(deadline.saturating_duration_since(now));
        }
        self.deliveries().stop_by(deadline, now);

        if now < deadline {
            self.phase = Phase::Stopping;
        } else if self.phase != Phase::Abandoning {
            self.phase = Phase::Abandoning;
            // Collect the responses that have already arrived, so that their deliveries are
            // released. The source ends the other receives.
            while let Some(Some(response)) = self.receiving.next().now_or_never() {
                self.received(response);
            }
            self.receiving.clear();
            self.workers.abandon();
            self.deliveries().abandon();
        }
        (now < deadline).then_some(deadline)
    }

    fn log_stop(&self, grace_period: Duration) {
        let (handlers, receives) = (self.deliveries().handlers(), self.receiving.len());
        if handlers + receives > 0 && !grace_period.is_zero() {
            tracing::info!(
                handlers,
                receives,
                timeout_ms = u64::try_from(grace_period.as_millis()).unwrap_or(u64::MAX),
                "stopping; waiting for running handlers and for open receives, which may still \
                 return messages"
            );
        }
    }

    fn report_health(&mut self) {
        let status = self.subscription.status();
        self.deliveries()
            .set_other_consumers(status.other_subscribers);
        let own_health = self.deliveries().health();
        self.own_health = own_health;

        let health = match own_health.with_status(status) {
            _ if !self.outage.is_consuming() => ConsumerHealth::NotConsuming,
            ConsumerHealth::Ok if *self.has_call_timed_out.borrow() => {
                ConsumerHealth::NothingAcknowledged
            }
            health => health,
        };
        if std::mem::replace(&mut self.health, health) != health {
            self.published_health.send_replace(health);
            catch_recorder_panic(|| self.observer.health_changed(health));
        }
    }

    /// Starts the receives that can start, or opens the source again. Returns the time at which to
    /// try again, or `None` if only an event can make further progress possible.
    fn start_receives(&mut self, now: Instant) -> Option<Instant> {
        if self.is_ending() {
            return None;
        }
        if now < self.outage.not_before {
            return Some(self.outage.not_before);
        }

        if self.is_stale {
            if self.receiving.is_empty() && self.opening.is_empty() {
                self.opening.extend(self.reopen());
            }
            return None;
        }

        loop {
            let mut deliveries = lock(&self.deliveries);
            let max = match deliveries.next_receive(now) {
                Next::Receive(max) => max,
                Next::At(at) => return Some(at),
                Next::Later => return None,
            };
            deliveries.receive_started(max);
            drop(deliveries);

            let subscription = Arc::clone(&self.subscription);
            self.receiving.push(Box::pin(async move {
                Response {
                    began: now,
                    max,
                    result: subscription.receive(max).await,
                }
            }));
        }
    }

    /// Returns a future that replaces the failed subscription. The future closes the old
    /// subscription first, because a broker may allow only one subscription for each group member.
    fn reopen(&self) -> Option<Opening> {
        let Origin { source, plan } = self.origin.clone()?;
        let stale = Arc::clone(&self.subscription);
        Some(Box::pin(async move {
            stale.close().await;
            source.open(&plan).await
        }))
    }

    /// Keeps a run with `until_empty` from succeeding while its dead letters are not stored.
    fn check_empty<T>(&self, deliveries: Vec<T>) -> Result<Vec<T>, SourceError> {
        let may_end = self.settings.until_empty && deliveries.is_empty();
        if may_end && self.subscription.status().has_pending_dead_letters {
            let text = "the queue is not empty, because a dead letter cannot be stored";
            return Err(SourceError::transient("DeadLettersPending", text));
        }
        Ok(deliveries)
    }

    fn received(&mut self, Response { began, max, result }: Response) {
        let deliveries = match result.and_then(|deliveries| self.check_empty(deliveries)) {
            Ok(deliveries) => deliveries,
            Err(error) => {
                self.deliveries().tally.report.failed_receives += 1;
                if !self.is_ending() {
                    self.empty_responses = 0;
                }
                self.is_stale |= self.origin.is_some() && is_lasting(&error);
                self.outage.receive_failed(began, &error);
                return self.deliveries().receive_failed(max, error.class());
            }
        };
        self.outage.received(began);

        if deliveries.is_empty() {
            // A source that responds at once must not be polled in a busy loop.
            let earliest = began + self.settings.pause;
            self.outage.not_before = self.outage.not_before.max(earliest);
            let seems_empty = self.settings.until_empty
                && self.deliveries().are_finished()
                && self.deliveries().tally.were_redeliveries_due_at(began);
            self.empty_responses += usize::from(seems_empty);
        } else {
            self.empty_responses = 0;
        }

        self.deliveries()
            .receive_ended(max, deliveries, began.elapsed());
    }
}

/// A consumer whose future was dropped cancels its handlers, and must not stay healthy. Its
/// settlements continue, because their messages would otherwise be handled again.
impl<H> Drop for Driver<H> {
    fn drop(&mut self) {
        self.workers.close();

        if self.health != ConsumerHealth::NotConsuming {
            self.published_health
                .send_replace(ConsumerHealth::NotConsuming);
        }
    }
}
