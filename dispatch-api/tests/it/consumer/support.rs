//! Helpers: a subscription that follows a script and records its receives and settlements.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerReport, ConsumerSettings, Delivery, GroupOrder, Handler,
    LeaseExtender, Observer, Properties, Received, SettleError, Settlement, SourceError, Stop,
    Subscription,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The scripted behavior of one receive.
pub(crate) enum Step {
    /// Returns these (id, group) messages. An id that starts with `last` is on its last attempt.
    Returns(Vec<(&'static str, Option<&'static str>)>),
    /// Returns these messages after a delay.
    ReturnsAfter(Duration, Vec<(&'static str, Option<&'static str>)>),
    Fails(SourceError),
    /// Never returns.
    Hangs,
}

#[derive(Default)]
pub(crate) struct Record {
    /// The (id, settlement) pairs, in the order in which the settlements completed.
    pub(crate) settled: Vec<(String, Settlement)>,
    /// The start time and requested size of each receive.
    pub(crate) receives: Vec<(Instant, usize)>,
    pub(crate) closed: usize,
    /// The events that the observer received.
    pub(crate) events: Vec<String>,
}

struct Shared {
    steps: Mutex<VecDeque<Step>>,
    arrived: Notify,
    record: Mutex<Record>,
    /// The error with which the next settlement of each id fails.
    failures: Mutex<HashMap<&'static str, SettleError>>,
    settlement_latency: Mutex<Duration>,
    leases: Mutex<Vec<LeaseExtender>>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unordered,
    BatchesOfTen,
    Ordered,
    OrderedBatches,
    Single,
    Log,
    Copies,
}

#[derive(Clone)]
pub(crate) struct Scripted(Arc<Shared>);

impl std::fmt::Debug for Scripted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scripted")
    }
}

impl Scripted {
    fn new(kind: Kind, steps: impl IntoIterator<Item = Step>) -> Self {
        Self(Arc::new(Shared {
            steps: Mutex::new(steps.into_iter().collect()),
            arrived: Notify::new(),
            record: Mutex::default(),
            failures: Mutex::default(),
            leases: Mutex::default(),
            settlement_latency: Mutex::new(Duration::ZERO),
            kind,
        }))
    }

    pub(crate) fn unordered(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::Unordered, steps)
    }

    /// Unordered, with concurrent receives of up to ten messages.
    pub(crate) fn batches_of_ten(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::BatchesOfTen, steps)
    }

    pub(crate) fn ordered(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::Ordered, steps)
    }

    /// Ordered, with groups that are handled in batches.
    pub(crate) fn ordered_batches(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::OrderedBatches, steps)
    }

    /// Ordered, with one delivery per receive.
    pub(crate) fn single(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::Single, steps)
    }

    /// Ordered without group locks, like a log-based broker.
    pub(crate) fn log(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::Log, steps)
    }

    /// Like [`Scripted::log`], but a retried message goes behind the rest of its group.
    pub(crate) fn copies(steps: impl IntoIterator<Item = Step>) -> Self {
        Self::new(Kind::Copies, steps)
    }

    pub(crate) fn push(&self, step: Step) {
        self.0.steps.lock().unwrap().push_back(step);
        self.0.arrived.notify_one();
    }

    /// Makes the next settlement of this message fail with `error`.
    pub(crate) fn fail_next_settlement(&self, id: &'static str, error: SettleError) {
        self.0.failures.lock().unwrap().insert(id, error);
    }

    /// Makes every settlement take `time`.
    pub(crate) fn set_settlement_latency(&self, time: Duration) {
        *self.0.settlement_latency.lock().unwrap() = time;
    }

    /// Ends the leases of all deliveries so far.
    pub(crate) fn lose_leases(&self) {
        let leases = self.0.leases.lock().unwrap();
        leases.iter().for_each(LeaseExtender::lose);
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.0.record.lock().unwrap()
    }

    /// Returns the ids that were settled with `settlement`, in order.
    pub(crate) fn settled(&self, settlement: Settlement) -> Vec<String> {
        let record = self.record();
        let settled = record.settled.iter();
        settled
            .filter(|(_, settled_as)| *settled_as == settlement)
            .map(|(id, _)| id.clone())
            .collect()
    }

    fn deliveries(
        &self,
        messages: Vec<(&'static str, Option<&'static str>)>,
    ) -> Vec<Box<dyn Delivery>> {
        let deliveries = messages.into_iter().map(|(id, group)| {
            let (extender, lease) = LeaseExtender::new(None);
            self.0.leases.lock().unwrap().push(extender);
            let received = Received::new(id, "", lease)
                .with_group(group.map(str::to_owned))
                .with_attributes(vec![(
                    "ankusa_id".to_owned(),
                    format!("hook of {id}").into(),
                )])
                .with_last_attempt(id.starts_with("last"))
                .with_redelivery_count(Some(1));
            Box::new(ScriptedDelivery {
                subscription: self.clone(),
                id,
                received,
            }) as Box<dyn Delivery>
        });
        deliveries.collect()
    }
}

#[async_trait]
impl Subscription for Scripted {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        self.record().receives.push((Instant::now(), max.get()));
        let step = self.0.steps.lock().unwrap().pop_front();
        match step {
            Some(Step::Returns(mut messages)) => {
                let rest = messages.split_off(messages.len().min(max.get()));
                if !rest.is_empty() {
                    self.0.steps.lock().unwrap().push_front(Step::Returns(rest));
                }
                Ok(self.deliveries(messages))
            }
            Some(Step::ReturnsAfter(time, messages)) => {
                sleep(time).await;
                Ok(self.deliveries(messages))
            }
            Some(Step::Fails(error)) => Err(error),
            Some(Step::Hangs) => std::future::pending().await,
            // Simulate a long poll, which `push` ends early.
            None => {
                let _ = timeout(20 * SECOND, self.0.arrived.notified()).await;
                Ok(Vec::new())
            }
        }
    }

    fn properties(&self) -> Properties {
        let (order, max_receive) = match self.0.kind {
            Kind::Unordered => (GroupOrder::Unordered, 0),
            Kind::BatchesOfTen => (GroupOrder::Unordered, 10),
            Kind::Ordered => (GroupOrder::Locked, 0),
            Kind::OrderedBatches => (GroupOrder::LockedInBatches, 10),
            Kind::Single => (GroupOrder::Locked, 1),
            Kind::Log | Kind::Copies => (GroupOrder::Log, 0),
        };

        let mut properties = Properties::default();
        (properties.order, properties.max_receive) = (order, NonZeroUsize::new(max_receive));
        properties.release_is_attempt = order != GroupOrder::Log;
        properties.retries_as_copies = self.0.kind == Kind::Copies;
        properties
    }

    fn name(&self) -> &str {
        "scripted"
    }

    async fn close(&self) {
        self.record().closed += 1;
    }
}

struct ScriptedDelivery {
    subscription: Scripted,
    id: &'static str,
    received: Received,
}

impl std::fmt::Debug for ScriptedDelivery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.id)
    }
}

#[async_trait]
impl Delivery for ScriptedDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let latency = *self.subscription.0.settlement_latency.lock().unwrap();
        sleep(latency).await;
        let failure = self.subscription.0.failures.lock().unwrap().remove(self.id);
        match failure {
            Some(error) => Err(error),
            None => {
                let mut record = self.subscription.record();
                record.settled.push((self.id.to_owned(), settlement));
                Ok(())
            }
        }
    }
}

/// An observer that records its events in the subscription's `Record`.
pub(crate) struct RecordingObserver(pub(crate) Scripted);

impl RecordingObserver {
    fn note(&self, text: String) {
        self.0.record().events.push(text);
    }
}

impl Observer for RecordingObserver {
    fn settled(
        &self,
        received: &Received,
        settled_as: Settlement,
        result: Result<(), &SettleError>,
    ) {
        let result = match result {
            Ok(()) => "ok",
            Err(error) => error.as_str(),
        };
        self.note(format!(
            "{} {} {result}",
            received.id(),
            settled_as.as_str()
        ));
    }

    fn handler_panicked(&self, received: &Received) {
        self.note(format!("{} panicked", received.id()));
    }

    fn handler_timed_out(&self, received: &Received) {
        self.note(format!("{} timed out", received.id()));
    }

    fn receive_failed(&self, error: &SourceError, in_a_row: u64, pause: Duration) {
        let millis = pause.as_millis();
        self.note(format!("{} {in_a_row} {millis}", error.code()));
    }

    fn receive_recovered(&self, failures: u64) {
        self.note(format!("recovered after {failures}"));
    }
}

/// Records every change of health.
#[derive(Default)]
pub(crate) struct HealthHistory(Mutex<Vec<ConsumerHealth>>);

impl HealthHistory {
    pub(crate) fn get(&self) -> Vec<ConsumerHealth> {
        self.0.lock().unwrap().clone()
    }
}

impl Observer for HealthHistory {
    fn health_changed(&self, health: ConsumerHealth) {
        self.0.lock().unwrap().push(health);
    }
}

pub(crate) fn settings(concurrency: usize) -> ConsumerSettings {
    let mut settings = ConsumerSettings::default();
    settings.concurrency = NonZeroUsize::new(concurrency).unwrap();
    settings
}

/// Runs a consumer until the subscription is empty.
pub(crate) async fn run_until_empty(
    subscription: &Scripted,
    mut settings: ConsumerSettings,
    handler: impl Handler,
) -> ConsumerReport {
    settings.until_empty = true;
    let consumer =
        Consumer::new(settings).with_observer(Arc::new(RecordingObserver(subscription.clone())));
    let run = consumer.run(Arc::new(subscription.clone()), handler, Stop::new());
    timeout(Duration::from_secs(100_000), run).await.unwrap()
}

/// Starts a consumer in its own task.
pub(crate) fn start(
    subscription: &Scripted,
    settings: ConsumerSettings,
    handler: impl Handler,
) -> (Stop, tokio::task::JoinHandle<ConsumerReport>) {
    let stop = Stop::new();
    let subscription = subscription.clone();
    let running = tokio::spawn({
        let stop = stop.clone();
        async move {
            let consumer = Consumer::new(settings)
                .with_observer(Arc::new(RecordingObserver(subscription.clone())));
            consumer.run(Arc::new(subscription), handler, stop).await
        }
    });
    (stop, running)
}

/// A handler that acknowledges after this time.
pub(crate) fn acks_after(time: Duration) -> impl Handler {
    Log::default().acks_after(time)
}

/// The record of the handlers that have started and are running.
#[derive(Default)]
pub(crate) struct Handled {
    pub(crate) begun: Vec<String>,
    pub(crate) running: usize,
    pub(crate) max_running: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Handled>>);

impl Log {
    pub(crate) fn begin(&self, received: &Received) -> Running {
        let mut handled = self.0.lock().unwrap();
        handled.begun.push(received.id().to_owned());
        handled.running += 1;
        handled.max_running = handled.max_running.max(handled.running);
        Running(self.clone())
    }

    /// Returns a handler that is recorded in this log, takes `time`, and returns the result of
    /// `decide`.
    pub(crate) fn handler<A>(&self, time: Duration, decide: A) -> impl Handler + use<A>
    where
        A: Fn(&Received) -> Settlement + Send + Sync + 'static,
    {
        let shared = Arc::new((self.clone(), decide));
        move |received: Received| {
            let shared = Arc::clone(&shared);
            async move {
                let (log, decide) = &*shared;
                let _running = log.begin(&received);
                if !time.is_zero() {
                    sleep(time).await;
                }
                decide(&received)
            }
        }
    }

    pub(crate) fn acks_after(&self, time: Duration) -> impl Handler + use<> {
        self.handler(time, |_| Settlement::Ack)
    }

    pub(crate) fn get(&self) -> MutexGuard<'_, Handled> {
        self.0.lock().unwrap()
    }
}

/// Counts a handler as running until it is dropped.
pub(crate) struct Running(Log);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.get().running -= 1;
    }
}
