//! A simulated queue with long polls, random latency, a redrive policy and a broker's limits.

mod state;

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    AttemptLimit, Delivery, GroupOrder, Lease, Properties, Received, SettleError, Settlement,
    Source, SourceError, Status, Subscription, SubscriptionPlan,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::state::Limits;
use self::state::{End, Message, State};

const LONG_POLL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Unordered. A retried message keeps its position.
    OldestFirst,
    /// Like `OldestFirst`, but with one receive of any size at a time, as on NATS.
    OneReceive,
    /// Unordered. A retried message goes to the end of the queue.
    RetriesLast,
    /// Ordered, oldest first, and received singly, as SQS FIFO is.
    Fifo { groups: usize },
    /// Like `Fifo`, but a receive takes up to ten messages, also of one group.
    FifoBatches { groups: usize },
    /// Ordered without locks. A retry goes to the end and a release uses no attempt, as on Kafka
    /// with copies.
    Log { groups: usize },
    /// One partition whose source keeps a key behind its retried record, as on Kafka.
    InPlaceLog { groups: usize },
}

impl Kind {
    pub(super) fn groups(self) -> usize {
        match self {
            Self::Fifo { groups }
            | Self::FifoBatches { groups }
            | Self::Log { groups }
            | Self::InPlaceLog { groups } => groups,
            Self::OldestFirst | Self::OneReceive | Self::RetriesLast => 1,
        }
    }

    pub(super) fn group_of(self, number: usize) -> Option<usize> {
        let has_groups = !matches!(
            self,
            Self::OldestFirst | Self::OneReceive | Self::RetriesLast
        );
        has_groups.then(|| number % self.groups())
    }

    fn is_log(self) -> bool {
        matches!(self, Self::Log { .. } | Self::InPlaceLog { .. })
    }

    fn redelivers_first(self) -> bool {
        matches!(self, Self::OneReceive | Self::InPlaceLog { .. })
    }
}

#[derive(Clone, Debug)]
pub(super) struct RedriveQueue {
    kind: Kind,
    max_attempts: u32,
    /// Whether a random waiting poll gets a new message. Otherwise the order of Tokio's timers can
    /// give one consumer every message of a trickle.
    pub(super) polls_race: bool,
    /// Whether a consumer cannot read the limit on attempts, and so does not prefetch.
    pub(super) hides_attempt_limit: bool,
    /// The number of consumers that the queue reports.
    pub(super) subscribers: usize,
    state: Arc<Mutex<State>>,
    settled: Arc<Notify>,
}

impl RedriveQueue {
    /// Creates a queue of messages that arrive at these times. Their ids and bodies are their
    /// numbers.
    pub(super) fn new(kind: Kind, max_attempts: u32, arrivals: &[Duration], seed: u64) -> Self {
        Self {
            kind,
            max_attempts,
            polls_race: false,
            hides_attempt_limit: false,
            subscribers: 1,
            state: Arc::new(Mutex::new(State::new(kind, arrivals, seed))),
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
        while !self.state().is_empty() {
            self.settled.notified().await;
        }
    }

    fn delivery(&self, message: Message) -> Box<dyn Delivery> {
        let (number, group) = (message.number, self.kind.group_of(message.number));
        let received = Received::new(number.to_string(), number.to_string(), Lease::unlimited())
            .with_group(group.map(|group| group.to_string()))
            .with_redelivery_count(Some(message.attempts))
            .with_last_attempt(message.attempts == self.max_attempts)
            .with_age(Some(message.arrival.elapsed()));
        Box::new(InFlight {
            queue: self.clone(),
            number,
            received,
        })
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
        // A log's source has fetched its records in advance.
        if !matches!(self.kind, Kind::InPlaceLog { .. }) {
            self.latency().await;
        }
        let end = Instant::now() + LONG_POLL;
        loop {
            let mut wake_at = end;
            let taken = self.state().take(max.get(), &mut wake_at);
            if !taken.is_empty() || Instant::now() >= end {
                self.state().open_receives -= 1;
                return Ok(taken.into_iter().map(|it| self.delivery(it)).collect());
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
            Kind::InPlaceLog { .. } => (GroupOrder::OverlappingLog, 0),
        };

        let mut properties = Properties::default();
        (properties.order, properties.max_receive) = (order, NonZeroUsize::new(max_receive));
        properties.release_is_attempt = !self.kind.is_log();
        properties.retries_as_copies = matches!(self.kind, Kind::Log { .. });
        properties.redelivers_first = self.kind.redelivers_first();
        properties.retention = Some(self.state().limits.retention);
        properties.attempt_limit = match self.hides_attempt_limit {
            true => AttemptLimit::Unknown,
            false => AttemptLimit::Max(self.max_attempts),
        };
        properties
    }

    fn status(&self) -> Status {
        let mut status = Status::default();
        status.other_subscribers = self.subscribers - 1;
        status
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
    async fn end(&self, end: End) -> Result<(), SettleError> {
        // A log's source keeps its acknowledgements and retries in memory.
        let is_local = matches!(self.queue.kind, Kind::InPlaceLog { .. });
        if !is_local || matches!(end, End::Dead) {
            self.queue.latency().await;
        }
        self.queue.state().end(self.number, end);
        self.queue.settled.notify_waiters();
        Ok(())
    }
}

#[async_trait]
impl Delivery for InFlight {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let end = match settlement {
            Settlement::Ack => End::Acked,
            _ if self.received.is_last_attempt() => End::Dead,
            Settlement::Drop => End::Dropped,
            Settlement::Retry => End::RetryAfter(Duration::ZERO),
            Settlement::RetryAfter(delay) => End::RetryAfter(delay),
        };
        self.end(end).await
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        match self.queue.kind.is_log() {
            true => self.end(End::PutBack).await,
            false => self.settle(Settlement::Retry).await,
        }
    }

    fn make_last_attempt(&mut self) {
        if self.queue.kind.is_log() {
            self.received = self.received.clone().with_last_attempt(true);
        }
    }
}
