//! A simulated broker whose sink has no queue, as the Kafka, NATS and HTTP sinks have none.

#![allow(dead_code, reason = "each test program uses a part")]

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::{Capacity, InFlight, Ordering};
use dispatch_api::{
    DeliveryContext, DrainReport, Envelope, Guarantees, Outcome, Receipt, Sink, SinkError,
};
use tokio::time::{Instant, sleep};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The latency and the result of a delivery.
pub(crate) type Reply = (Duration, Result<Receipt, SinkError>);

/// A delivery that has reached the broker.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    /// The envelope's `received_at`.
    pub(crate) number: u64,
    pub(crate) key: Option<String>,
    /// The time since the broker was created.
    pub(crate) at: Duration,
}

/// What an outage does to the deliveries that start during it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outage {
    /// They wait for its end, unless they time out first.
    Silent,
    Refusing,
}

impl Outage {
    pub(crate) fn reply(self, during: &Range<Duration>, at: Duration, latency: Duration) -> Reply {
        let failure = |outcome, code| Err(SinkError::transient(outcome, code, ""));
        match self {
            _ if !during.contains(&at) => (latency, Ok(Receipt::new())),
            Self::Refusing => (latency, failure(Outcome::NotStored, "Refused")),
            Self::Silent if during.end - at < REQUEST_TIMEOUT => {
                (during.end - at + latency, Ok(Receipt::new()))
            }
            Self::Silent => (REQUEST_TIMEOUT, failure(Outcome::Unknown, "Timeout")),
        }
    }
}

/// Clones share their messages.
#[derive(Clone)]
pub(crate) struct Broker {
    script: Arc<dyn Fn(&Arrival) -> Reply + Send + Sync>,
    stored: Arc<Mutex<Vec<Arrival>>>,
    began: Instant,
}

impl Broker {
    pub(crate) fn new(script: impl Fn(&Arrival) -> Reply + Send + Sync + 'static) -> Self {
        Self {
            script: Arc::new(script),
            stored: Arc::default(),
            began: Instant::now(),
        }
    }

    pub(crate) fn healthy(latency: Duration) -> Self {
        Self::new(move |_| (latency, Ok(Receipt::new())))
    }

    /// With `PerKey`, the sink stores a message at its first poll, and otherwise with its response.
    pub(crate) fn sink(&self, ordering: Ordering, capacity: Capacity) -> Arc<dyn Sink> {
        Arc::new(BrokerSink {
            broker: self.clone(),
            ordering,
            capacity,
            in_flight: InFlight::new(),
        })
    }

    pub(crate) fn stored(&self) -> Vec<Arrival> {
        self.stored.lock().unwrap().clone()
    }

    fn store(&self, arrival: Arrival) {
        self.stored.lock().unwrap().push(arrival);
    }
}

/// Counts the messages that were stored behind a later one of their key, or a second time.
pub(crate) fn overtaken(stored: impl IntoIterator<Item = u64>, keys: u64) -> usize {
    let mut latest = HashMap::new();
    let is_overtaken = |number: &u64| {
        let latest = latest.entry(number % keys).or_insert(None);
        let before = *latest;
        *latest = before.max(Some(*number));
        before >= Some(*number)
    };
    stored.into_iter().filter(is_overtaken).count()
}

struct BrokerSink {
    broker: Broker,
    ordering: Ordering,
    capacity: Capacity,
    in_flight: InFlight,
}

impl fmt::Debug for BrokerSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BrokerSink")
    }
}

#[async_trait]
impl Sink for BrokerSink {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> Result<Receipt, SinkError> {
        let _running = self.in_flight.enter()?;
        let arrival = Arrival {
            number: hook.received_at().unsigned_abs(),
            key: ctx.ordering_key().map(str::to_owned),
            at: self.broker.began.elapsed(),
        };
        let (latency, result) = (self.broker.script)(&arrival);

        let mut unstored = result.is_ok().then_some(arrival);
        if let Some(arrival) = unstored.take_if(|_| self.ordering == Ordering::PerKey) {
            self.broker.store(arrival);
        }
        sleep(latency).await;
        if let Some(arrival) = unstored {
            self.broker.store(arrival);
        }
        result
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
            .with_ordering(self.ordering)
            .with_capacity(self.capacity)
            .with_group_support(self.ordering != Ordering::None)
            .with_timeout(REQUEST_TIMEOUT)
            .with_inline_max_bytes(100.try_into().unwrap())
    }

    fn ordering_key(&self, _: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        ctx.ordering_key().map(str::to_owned)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.in_flight.drain(deadline).await
    }
}
