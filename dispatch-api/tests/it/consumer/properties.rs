//! Random arrivals, outcomes, groups, outages and stops: every delivery is settled once and in
//! order, and no more handlers run than the concurrency allows.

use std::collections::HashMap;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    AttemptLimit, Consumer, ConsumerHealth, Delivery, GroupOrder, Lease, Observer, Properties,
    Received, SettleError, Settlement, SourceError, Stop, Subscription,
};
use dispatch_api::routes::RateLimit;
use tokio::time::{Instant, sleep};

use super::support::settings;
use crate::test_size::sized;

const MESSAGES: u32 = 60;

/// A small FIFO broker. It delivers each group in order, and locks a group while any of its
/// messages is in flight.
struct Broker {
    random: Mutex<fastrand::Rng>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The remaining messages of each group, in order.
    remaining: Vec<Vec<u32>>,
    /// The messages of each group that are in flight, in order.
    in_flight: Vec<Vec<u32>>,
    /// The number of times that each delivery was settled, by delivery number.
    settled: HashMap<u64, u32>,
    delivered: u64,
    /// The messages that handlers acknowledged, in order, by group.
    acked: Vec<Vec<u32>>,
    openings: u32,
    faults: Vec<String>,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Broker")
    }
}

impl Broker {
    fn new(seed: u64, groups: usize) -> Arc<Self> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut remaining = vec![Vec::new(); groups];
        for message in 0..MESSAGES {
            remaining[random.usize(..groups)].push(message);
        }
        Arc::new(Self {
            random: Mutex::new(random),
            state: Mutex::new(State {
                remaining,
                in_flight: vec![Vec::new(); groups],
                acked: vec![Vec::new(); groups],
                ..State::default()
            }),
        })
    }

    fn draw(&self, below: u64) -> u64 {
        self.random.lock().unwrap().u64(..below)
    }
}

impl Observer for Broker {
    fn health_changed(&self, health: ConsumerHealth) {
        let mut state = self.state.lock().unwrap();
        let is_open = health == ConsumerHealth::BreakerOpen;
        state.openings += u32::from(is_open);
    }
}

#[derive(Clone, Debug)]
struct BrokerSubscription(Arc<Broker>, Option<NonZeroUsize>);

#[derive(Debug)]
struct BrokerDelivery {
    broker: Arc<Broker>,
    number: u64,
    message: u32,
    group: usize,
    received: Received,
}

#[async_trait]
impl Subscription for BrokerSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        sleep(Duration::from_millis(self.0.draw(300))).await;
        if self.0.draw(8) == 0 {
            return Err(SourceError::transient("Drawn", ""));
        }
        let mut state = self.0.state.lock().unwrap();
        let mut deliveries: Vec<Box<dyn Delivery>> = Vec::new();
        let groups = state.remaining.len();
        let first = usize::try_from(self.0.draw(groups as u64)).unwrap();
        for group in (0..groups).map(|offset| (first + offset) % groups) {
            if !state.in_flight[group].is_empty() {
                continue;
            }
            let room = max.get() - deliveries.len();
            let taken: Vec<u32> = state.remaining[group].iter().copied().take(room).collect();
            for message in taken {
                state.in_flight[group].push(message);
                state.delivered += 1;
                let number = state.delivered;
                let received = Received::new(message.to_string(), "", Lease::unlimited())
                    .with_group(Some(group.to_string()));
                deliveries.push(Box::new(BrokerDelivery {
                    broker: Arc::clone(&self.0),
                    number,
                    message,
                    group,
                    received,
                }));
            }
        }
        Ok(deliveries)
    }

    fn properties(&self) -> Properties {
        let mut properties = Properties::default();
        (properties.order, properties.max_receive) = (GroupOrder::Locked, self.1);
        properties.attempt_limit = AttemptLimit::Unlimited;
        properties
    }

    fn name(&self) -> &str {
        "drawn"
    }

    async fn close(&self) {}
}

#[async_trait]
impl Delivery for BrokerDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        sleep(Duration::from_millis(self.broker.draw(50))).await;
        let is_unknown = self.broker.draw(12) == 0;
        let mut state = self.broker.state.lock().unwrap();
        *state.settled.entry(self.number).or_default() += 1;
        let message = self.message;
        state.in_flight[self.group].retain(|in_flight| *in_flight != message);
        // A settlement with an unknown outcome may have taken effect. In this broker it never has.
        if !settlement.brings_it_back() && !is_unknown {
            if state.remaining[self.group].first() != Some(&message) {
                let fault = format!("{message} was settled before one that stands before it");
                state.faults.push(fault);
            }
            state.remaining[self.group].retain(|remaining| *remaining != message);
            state.acked[self.group].push(message);
        }
        match is_unknown {
            true => Err(SettleError::Unknown(SourceError::transient("Drawn", ""))),
            false => Ok(()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn random_runs_settle_every_delivery_once_and_preserve_order() {
    let mut openings = 0;
    for seed in 0..sized(10, 200) {
        let mut random = fastrand::Rng::with_seed(seed);
        let broker = Broker::new(seed, random.usize(1..12));
        let outage_start = Instant::now() + Duration::from_millis(random.u64(..10_000));
        let outage_end = outage_start + Duration::from_millis(random.u64(..10_000));
        let concurrency = random.usize(1..12);
        let max_receive = NonZeroUsize::new(random.usize(..4));
        let running = Arc::new(Mutex::new(HashMap::<String, u32>::new()));
        let handler = {
            let (broker, running) = (Arc::clone(&broker), Arc::clone(&running));
            move |received: Received| {
                let (broker, running) = (Arc::clone(&broker), Arc::clone(&running));
                let group = received.group().unwrap().to_owned();
                let (in_group, in_all) = {
                    let mut running = running.lock().unwrap();
                    *running.entry(group.clone()).or_default() += 1;
                    (running[&group], running.values().sum::<u32>())
                };
                if in_group > 1 || in_all as usize > concurrency {
                    let fault = format!("{in_all} run, and {in_group} of group {group}");
                    broker.state.lock().unwrap().faults.push(fault);
                }
                async move {
                    let ended = RunningGuard(running, group);
                    sleep(Duration::from_millis(broker.draw(400))).await;
                    drop(ended);
                    if broker.draw(10) == 0 {
                        received.exempt_from_breaker();
                    }
                    match broker.draw(10) {
                        _ if (outage_start..outage_end).contains(&Instant::now()) => {
                            Settlement::Retry
                        }
                        0 => Settlement::Retry,
                        1 => Settlement::RetryAfter(Duration::from_millis(100)),
                        2 => Settlement::Drop,
                        // This panic prints no backtrace, which would take longer than the test.
                        3 => std::panic::resume_unwind(Box::new(())),
                        _ => Settlement::Ack,
                    }
                }
            }
        };
        let mut settings = settings(concurrency);
        let burst = NonZeroU32::new(random.choice([0, 0, 1, 5]).unwrap());
        settings.rate_limit = burst.and_then(|burst| RateLimit::new(4.0, burst));
        settings.handler_timeout = Duration::from_millis(350);
        settings.breaker_limit = Duration::from_secs(random.choice([0, 3, 900]).unwrap());
        let runs_to_the_end = random.u8(..4) == 0;
        let stop = Stop::new();
        let stopping = async {
            sleep(Duration::from_millis(random.u64(..20_000))).await;
            if runs_to_the_end {
                sleep(Duration::from_secs(1_000)).await;
            }
            stop.by(Instant::now() + Duration::from_millis(random.u64(..1_000)));
        };
        let consumer = Consumer::new(settings).with_observer(Arc::clone(&broker) as _);
        let subscribed = Arc::new(BrokerSubscription(Arc::clone(&broker), max_receive));
        let run = consumer.run(subscribed, handler, stop.clone());
        let (report, ()) = tokio::join!(run, stopping);
        let state = broker.state.lock().unwrap();
        assert_eq!(state.faults, Vec::<String>::new(), "seed {seed}");
        assert!(
            state.settled.values().all(|times| *times == 1),
            "seed {seed}"
        );
        // A receive that was dropped at the deadline may have taken messages that the consumer
        // never got.
        assert_eq!(state.settled.len() as u64, report.received, "seed {seed}");
        let reported = report.acked
            + report.retried
            + report.dropped
            + report.given_back
            + report.abandoned
            + report.unsettled;
        assert_eq!(reported, report.received, "seed {seed}: {report:?}");
        for acked in &state.acked {
            assert!(acked.is_sorted(), "seed {seed}: {acked:?}");
        }
        assert!(
            !runs_to_the_end || state.remaining.iter().all(Vec::is_empty),
            "seed {seed}"
        );
        openings += state.openings;
    }
    assert!(openings > 0, "no seed opened the breaker");
}

/// Decrements a group's count of running handlers when a handler ends or is cancelled.
struct RunningGuard(Arc<Mutex<HashMap<String, u32>>>, String);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        *self.0.lock().unwrap().get_mut(&self.1).unwrap() -= 1;
    }
}
