//! A simulated queue with long polls, random latency and a redrive policy.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    AttemptLimit, Delivery, GroupOrder, Lease, Properties, Received, SettleError, Settlement,
    Source, SourceError, Subscription, SubscriptionPlan,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

const LONG_POLL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Unordered. A retried message keeps its position, so that it is redelivered first, as on
    /// NATS.
    OldestFirst,
    /// Like `OldestFirst`, but with one receive of any size at a time.
    OneReceive,
    /// Unordered. A retried message goes to the end of the queue.
    RetriesLast,
    /// Ordered, oldest first, and received singly, as SQS FIFO is.
    Fifo { groups: usize },
    /// Like `Fifo`, but a receive takes up to ten messages, also of one group.
    FifoBatches { groups: usize },
    /// Ordered without locks. A retry goes to the end and a release uses no attempt, as on Kafka.
    Log { groups: usize },
}

impl Kind {
    pub(super) fn group_of(self, number: usize) -> Option<usize> {
        match self {
            Self::Fifo { groups } | Self::FifoBatches { groups } | Self::Log { groups } => {
                Some(number % groups)
            }
            Self::OldestFirst | Self::OneReceive | Self::RetriesLast => None,
        }
    }

    fn is_log(self) -> bool {
        matches!(self, Self::Log { .. })
    }
}

#[derive(Debug)]
struct Queued {
    number: usize,
    attempts: u32,
    /// `None` while the message is in flight.
    visible_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct State {
    queued: VecDeque<Queued>,
    random: fastrand::Rng,
    pub(super) acked_at: BTreeMap<usize, Instant>,
    pub(super) dead: Vec<usize>,
    in_flight: usize,
    pub(super) max_in_flight: usize,
    pub(super) open_receives: usize,
    /// The time that each request takes in addition to its random latency.
    pub(super) delay: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct RedriveQueue {
    kind: Kind,
    max_attempts: u32,
    /// Whether a random waiting poll gets a new message. Otherwise the order of Tokio's timers can
    /// give one consumer every message of a trickle.
    pub(super) polls_race: bool,
    state: Arc<Mutex<State>>,
    settled: Arc<Notify>,
}

impl RedriveQueue {
    /// Creates a queue of messages that arrive at these times. Their ids and bodies are their
    /// numbers.
    pub(super) fn new(kind: Kind, max_attempts: u32, arrivals: &[Duration], seed: u64) -> Self {
        let queued = arrivals.iter().enumerate().map(|(number, after)| Queued {
            number,
            attempts: 0,
            visible_at: Some(Instant::now() + *after),
        });
        let state = State {
            queued: queued.collect(),
            random: fastrand::Rng::with_seed(seed),
            acked_at: BTreeMap::new(),
            dead: Vec::new(),
            in_flight: 0,
            max_in_flight: 0,
            open_receives: 0,
            delay: Duration::ZERO,
        };
        Self {
            kind,
            max_attempts,
            polls_race: false,
            state: Arc::new(Mutex::new(state)),
            settled: Arc::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn latency(&self) {
        let millis = self.state().random.u64(..=10);
        let delay = self.state().delay;
        sleep(delay + Duration::from_millis(millis)).await;
    }

    pub(super) async fn emptied(&self) {
        while !self.state().queued.is_empty() {
            self.settled.notified().await;
        }
    }

    /// Takes visible messages, and lowers `wake_at` to the time at which another becomes visible.
    fn take(&self, max: usize, wake_at: &mut Instant) -> Vec<Box<dyn Delivery>> {
        let now = Instant::now();
        // One bit for each locked group whose first message has been passed.
        let mut seen = 0_u128;
        let mut taken: Vec<Box<dyn Delivery>> = Vec::new();
        let state = &mut *self.state();
        for message in &mut state.queued {
            let group = self.kind.group_of(message.number);
            let lock = match self.kind {
                _ if taken.len() == max => break,
                Kind::Fifo { groups } | Kind::FifoBatches { groups }
                    if seen == (1 << groups) - 1 =>
                {
                    break;
                }
                Kind::Fifo { groups } | Kind::FifoBatches { groups } => {
                    1 << (message.number % groups)
                }
                _ => 0,
            };
            let is_head = seen & lock == 0;
            seen |= lock;
            match message.visible_at.filter(|_| is_head) {
                None => {}
                Some(at) if at > now => *wake_at = at.min(*wake_at),
                Some(_) => {
                    if matches!(self.kind, Kind::FifoBatches { .. }) {
                        seen &= !lock;
                    }
                    message.visible_at = None;
                    message.attempts += 1;
                    let number = message.number.to_string();
                    let received = Received::new(number.clone(), number, Lease::unlimited())
                        .with_group(group.map(|group| group.to_string()))
                        .with_redelivery_count(Some(message.attempts))
                        .with_last_attempt(message.attempts == self.max_attempts);
                    taken.push(Box::new(InFlight {
                        queue: self.clone(),
                        number: message.number,
                        received,
                    }));
                }
            }
        }
        state.in_flight += taken.len();
        state.max_in_flight = state.max_in_flight.max(state.in_flight);
        taken
    }
}

#[async_trait]
impl Source for RedriveQueue {
    async fn open(&self, _: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Subscription for RedriveQueue {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        self.state().open_receives += 1;
        self.latency().await;
        let end = Instant::now() + LONG_POLL;
        loop {
            let mut wake_at = end;
            let taken = self.take(max.get(), &mut wake_at);
            if !taken.is_empty() || Instant::now() >= end {
                self.state().open_receives -= 1;
                return Ok(taken);
            }
            let _ = timeout_at(wake_at, self.settled.notified()).await;
            if self.polls_race {
                self.latency().await;
            }
        }
    }

    fn properties(&self) -> Properties {
        let (order, max_receive) = match self.kind {
            Kind::OldestFirst | Kind::RetriesLast => (GroupOrder::Unordered, 10),
            Kind::OneReceive => (GroupOrder::Unordered, 0),
            Kind::Fifo { .. } => (GroupOrder::Locked, 1),
            Kind::FifoBatches { .. } => (GroupOrder::LockedInBatches, 10),
            Kind::Log { .. } => (GroupOrder::Log, 0),
        };

        let mut properties = Properties::default();
        (properties.order, properties.max_receive) = (order, NonZeroUsize::new(max_receive));
        properties.release_is_attempt = !self.kind.is_log();
        properties.retries_as_copies = self.kind.is_log();
        properties.attempt_limit = AttemptLimit::Max(self.max_attempts);
        properties
    }

    fn name(&self) -> &str {
        "simulated"
    }

    async fn close(&self) {}
}

#[derive(Debug)]
struct InFlight {
    queue: RedriveQueue,
    number: usize,
    received: Received,
}

impl InFlight {
    /// Removes the message from the queue, and passes it to `settle` with its position.
    async fn end(&self, settle: impl FnOnce(&mut State, usize, Queued)) {
        self.queue.latency().await;
        let state = &mut *self.queue.state();
        let mut queued = state.queued.iter();
        let index = queued.position(|it| it.number == self.number).unwrap();
        let mut message = state.queued.remove(index).unwrap();
        message.visible_at = Some(Instant::now());
        state.in_flight -= 1;
        settle(state, index, message);
        self.queue.settled.notify_waiters();
    }
}

#[async_trait]
impl Delivery for InFlight {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let kind = self.queue.kind;
        self.end(|state, index, mut message| {
            if let Settlement::RetryAfter(delay) = settlement {
                message.visible_at = Some(Instant::now() + delay);
            }
            match settlement {
                Settlement::Ack => drop(state.acked_at.insert(message.number, Instant::now())),
                _ if self.received.is_last_attempt() => state.dead.push(message.number),
                Settlement::Drop => {}
                _ if kind == Kind::RetriesLast || kind.is_log() => state.queued.push_back(message),
                _ => state.queued.insert(index, message),
            }
        })
        .await;
        Ok(())
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        if !self.queue.kind.is_log() {
            return self.settle(Settlement::Retry).await;
        }
        self.end(|state, index, mut message| {
            message.attempts -= 1;
            state.queued.insert(index, message);
        })
        .await;
        Ok(())
    }
}
