//! The reference source for a broker that pushes its messages and has no leases.
//!
//! It prefetches, and the broker numbers its deliveries per channel. The source therefore settles a
//! delivery only on the channel on which it arrived.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::ErrorClass;
use dispatch_api::consume::{
    AttemptLimit, Delivery, Lease, Properties, Received, SettleError, Settlement, Source,
    SourceError, Subscription, SubscriptionPlan,
};
use tokio::time::{Instant, sleep};

use super::broker::{Broker, Channel, ChannelEnd, Tag};
use super::source::{SourceSettings, join_group};
use super::wire::Handed;
use crate::conformance::Operation;

/// The most messages that the broker pushes before the application asks for them.
pub(super) const PREFETCH: usize = 4;

/// The interval at which the broker looks for messages to push, and a receive for pushed ones.
const INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct PushSource {
    pub(super) settings: SourceSettings,
    pub(super) broker: Arc<Broker>,
}

#[async_trait]
impl Source for PushSource {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        join_group(&self.settings, &self.broker, plan)?;
        let client = Arc::new(Client {
            settings: self.settings.clone(),
            broker: Arc::clone(&self.broker),
            max_attempts: plan.max_attempts,
            attempt_limit: self.broker.attempt_limit(&self.settings.queue),
            state: Mutex::default(),
        });

        client.accept_pushed();
        tokio::spawn(keep_accepting(Arc::downgrade(&client)));
        Ok(Arc::new(PushSubscription(client)))
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        error.code() == self.settings.missing_code
    }
}

impl fmt::Debug for PushSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PushSource").field(&self.settings).finish()
    }
}

struct Client {
    settings: SourceSettings,
    broker: Arc<Broker>,
    max_attempts: Option<u32>,
    attempt_limit: AttemptLimit,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    channel: Option<Channel>,
    /// Counts the channels that have ended. A tag is valid only in the generation of its delivery.
    generation: u64,
    prefetched: VecDeque<(Tag, Handed)>,
    /// The error for the next receive.
    failure: Option<SourceError>,
    is_shutting_down: bool,
    is_closed: bool,
}

impl Client {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fills the buffer, and opens a new channel if the last one has ended.
    fn accept_pushed(&self) {
        let (settings, state) = (&self.settings, &mut *self.state());
        if state.is_closed {
            return;
        }
        if state.channel.is_none() {
            state.channel = Channel::open(&self.broker, &settings.queue, &settings.group);
        }

        // During a shutdown, a pushed message would lose an attempt without being handled.
        let room = match state.is_shutting_down {
            true => 0,
            false => PREFETCH - state.prefetched.len(),
        };
        let pushed = state.channel.as_mut().map(|channel| channel.push(room));
        match pushed.unwrap_or(Err(ChannelEnd::QueueDeleted)) {
            Ok(messages) => state.prefetched.extend(messages),
            Err(end) => {
                state.channel = None;
                state.prefetched.clear();
                state.generation += u64::from(settings.tags_end_with.contains(&end));

                // A queue that was replaced at once needs only a new channel.
                let exists = self.broker.queues().contains(&settings.queue);
                state.failure = Some(match exists {
                    true => {
                        SourceError::transient("ChannelClosed", "the broker closed the channel")
                    }
                    false => SourceError::config("DestinationMissing", "the queue was deleted"),
                });
            }
        }
    }

    /// Returns the prefetched messages, which may be none.
    fn take(self: &Arc<Self>, max: usize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        self.accept_pushed();
        let mut state = self.state();
        if state.is_closed {
            let class = ErrorClass::Permanent;
            return Err(SourceError::new(
                class,
                "SubscriptionClosed",
                "it is closed",
            ));
        }
        if let Some(failure) = state.failure.take() {
            return Err(failure);
        }

        let (generation, count) = (state.generation, max.min(state.prefetched.len()));
        let deliveries = state.prefetched.drain(..count).map(|(tag, handed)| {
            Box::new(PushDelivery {
                client: Arc::clone(self),
                received: handed.into_received(Lease::unlimited(), self.max_attempts),
                generation,
                tag,
            }) as Box<dyn Delivery>
        });
        Ok(deliveries.collect())
    }
}

async fn keep_accepting(client: Weak<Client>) {
    while client.upgrade().inspect(|it| it.accept_pushed()).is_some() {
        sleep(INTERVAL).await;
    }
}

struct PushSubscription(Arc<Client>);

#[async_trait]
impl Subscription for PushSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let deadline = Instant::now() + self.0.settings.wait;
        loop {
            let deliveries = self.0.take(max.get())?;
            if !deliveries.is_empty() || Instant::now() >= deadline {
                return Ok(deliveries);
            }
            sleep(INTERVAL).await;
        }
    }

    fn properties(&self) -> Properties {
        // There is no `max_receive`, because concurrent receives would only read the same buffer.
        let mut properties = Properties::default();
        properties.attempt_limit = self.0.attempt_limit;
        properties
    }

    fn begin_shutdown(&self) {
        self.0.state().is_shutting_down = true;
    }

    fn name(&self) -> &str {
        &self.0.settings.queue
    }

    async fn close(&self) {
        *self.0.state() = State {
            is_closed: true,
            ..State::default()
        };
    }
}

impl fmt::Debug for PushSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.0.settings;
        f.debug_tuple("PushSubscription").field(settings).finish()
    }
}

struct PushDelivery {
    client: Arc<Client>,
    received: Received,
    generation: u64,
    tag: Tag,
}

#[async_trait]
impl Delivery for PushDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let operation = match settlement {
            Settlement::Ack | Settlement::Drop => Operation::Ack,
            Settlement::Retry | Settlement::RetryAfter(Duration::ZERO) => Operation::Nack,
            Settlement::RetryAfter(_) => {
                let error = SourceError::config("NoDelays", "this broker cannot delay a message");
                return Err(SettleError::Refused(error));
            }
        };

        let is_settled = {
            let state = &mut *self.client.state();
            let is_own_channel = state.generation == self.generation;
            let channel = state.channel.as_mut().filter(|_| is_own_channel);
            channel.is_some_and(|channel| channel.settle(self.tag, operation))
        };
        // The broker pushes a requeued message straight back.
        self.client.accept_pushed();
        is_settled.then_some(()).ok_or(SettleError::Lost(None))
    }
}

impl fmt::Debug for PushDelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PushDelivery").field(&self.received).finish()
    }
}
