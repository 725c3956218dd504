//! Runs consumers on a stream of messages, and measures their waits and pull requests.

use std::collections::BTreeSet;
use std::fmt;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream;
use dispatch_api::consume::{
    Consumer, ConsumerSettings, Received, Settlement, Source as _, Stop, SubscriptionPlan,
};
use futures_util::future::{join_all, select_all};
use sink_nats::NatsSource;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::consuming::{at_most, next, publish, source};
use crate::support::server::NatsServer;
use crate::tap::{Pull, Tap};

const CONCURRENCY: usize = 64;

#[derive(Clone, Copy)]
pub(crate) struct Traffic {
    pub(crate) messages: usize,
    pub(crate) arrival: Arrival,
    pub(crate) handler: Handler,
    pub(crate) workers: usize,
    pub(crate) max_ack_pending: u64,
    /// The number of earlier messages that wait for a retry throughout the run.
    pub(crate) delayed: usize,
    pub(crate) wait_ms: u64,
    pub(crate) round_trip: Duration,
}

#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    /// All messages are stored before the workers start.
    Backlog,
    /// Each message is published this long after the previous one was handled.
    Trickle(Duration),
    /// The messages are published at this interval.
    Steady(Duration),
}

#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Ack,
    /// Retries each message this often, with this delay.
    Retry(u32, Duration),
    /// A batch handler of this size.
    Batches(usize),
}

pub(crate) struct Figures {
    pub(crate) pulls: Vec<Pull>,
    /// The handled messages, in order.
    calls: Vec<Call>,
    took: Duration,
}

/// One message as a handler saw it.
#[derive(Clone, Copy)]
struct Call {
    number: usize,
    attempt: u32,
    /// The time since the message was published.
    waited: Duration,
}

/// The state that the producer shares with the handlers.
struct Run {
    traffic: Traffic,
    began: Instant,
    calls: watch::Sender<Vec<Call>>,
    /// The numbers of the messages that need no further attempt.
    finished: watch::Sender<BTreeSet<usize>>,
}

impl Traffic {
    pub(crate) async fn run(self, server: &NatsServer) -> Figures {
        let tap = Tap::start(server, self.round_trip).await;
        server.create_stream().await;

        let source = || {
            source(server, |options| {
                options.servers = Some(vec![tap.address.clone()]);
                options.max_ack_pending = Some(self.max_ack_pending);
                options.wait_ms = Some(self.wait_ms);
                options.ack_wait_ms = Some(30_000);
                options.timeout_ms = Some(30_000);
                options.connect_timeout_ms = Some(30_000);
            })
        };

        let subscription = source().open(&SubscriptionPlan::new()).await.unwrap();
        for _ in 0..self.delayed {
            publish(server, "delayed").await;
            let delivery = next(&subscription).await;
            let retrying = delivery.retry_after(Duration::from_secs(3_600));
            retrying.await.unwrap();
        }

        let jetstream = server.jetstream().await;
        let run = Arc::new(Run {
            traffic: self,
            began: Instant::now(),
            calls: watch::Sender::default(),
            finished: watch::Sender::default(),
        });
        let before = tap.pulls().len();
        let workers = (0..self.workers).map(|_| Box::pin(Arc::clone(&run).work(source())));

        if let Arrival::Backlog = self.arrival {
            run.produce(&jetstream).await;
        }
        let handling = async {
            if !matches!(self.arrival, Arrival::Backlog) {
                tap.pull_after(before).await;
                run.produce(&jetstream).await;
            }
            run.until_finished(self.messages).await;
        };
        tokio::select! {
            _ = select_all(workers) => panic!("a worker has stopped"),
            () = handling => {}
        }

        let calls = run.calls.borrow().clone();
        Figures {
            pulls: tap.pulls().split_off(before),
            calls,
            took: run.began.elapsed(),
        }
    }
}

impl Run {
    async fn produce(&self, jetstream: &jetstream::Context) {
        let (mut due, mut confirmations) = (Instant::now(), Vec::new());
        for number in 0..self.traffic.messages {
            match self.traffic.arrival {
                Arrival::Backlog => {}
                Arrival::Trickle(gap) => {
                    self.until_finished(number).await;
                    sleep(gap).await;
                }
                Arrival::Steady(interval) => {
                    due += interval;
                    sleep_until(due).await;
                }
            }

            let body = format!("{number} {}", self.began.elapsed().as_micros());
            let confirmation = jetstream.publish("hooks.acme", body.into()).await;
            confirmations.push(confirmation.unwrap().into_future());
        }

        for stored in join_all(confirmations).await {
            stored.unwrap();
        }
    }

    async fn until_finished(&self, count: usize) {
        let mut finished = self.finished.subscribe();
        finished.wait_for(|it| it.len() >= count).await.unwrap();
    }

    async fn work(self: Arc<Self>, source: NatsSource) {
        if let Handler::Batches(size) = self.traffic.handler {
            let handler = move |batch: Vec<Received>| {
                for received in &batch {
                    self.handle(received);
                }
                ready(Ok(()))
            };
            let (linger, never) = (Duration::from_millis(200), pending::<()>());
            let running =
                Consumer::default().run_batches_until(source, size, linger, handler, never);
            running.await.unwrap();
        } else {
            let mut settings = ConsumerSettings::default();
            settings.concurrency = at_most(CONCURRENCY);
            let subscription = source.open(&SubscriptionPlan::new()).await.unwrap();
            let handler = move |received: Received| ready(self.handle(&received));
            let consumer = Consumer::new(settings);
            let _ = consumer.run(subscription, handler, Stop::new()).await;
        }
    }

    fn handle(&self, received: &Received) -> Settlement {
        let body = std::str::from_utf8(received.body()).unwrap();
        let (number, published) = body.split_once(' ').unwrap();
        let call = Call {
            number: number.parse().unwrap(),
            attempt: received.redelivery_count().unwrap(),
            waited: self.began.elapsed() - Duration::from_micros(published.parse().unwrap()),
        };
        self.calls.send_modify(|calls| calls.push(call));

        if let Handler::Retry(times, delay) = self.traffic.handler
            && call.attempt <= times
        {
            return Settlement::RetryAfter(delay);
        }
        self.finished.send_if_modified(|it| it.insert(call.number));
        Settlement::Ack
    }
}

impl Figures {
    pub(crate) fn is_ordered(&self) -> bool {
        self.calls.is_sorted_by_key(|call| call.number)
    }

    /// Counts the gaps in the attempts that the handlers saw.
    pub(crate) fn lost_attempts(&self) -> usize {
        let seen: BTreeSet<_> = self
            .calls
            .iter()
            .map(|it| (it.number, it.attempt))
            .collect();
        let follows_gap = |(number, attempt): &&(usize, u32)| {
            *attempt > 1 && !seen.contains(&(*number, attempt - 1))
        };
        seen.iter().filter(follows_gap).count()
    }

    fn median_wait(&self) -> Duration {
        let mut waits: Vec<_> = self.calls.iter().map(|call| call.waited).collect();
        waits.sort();
        waits[waits.len() / 2]
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} pulls, {} lost attempts, a median wait of {:.0?}, {:.2?} in total",
            self.pulls.len(),
            self.lost_attempts(),
            self.median_wait(),
            self.took
        )
    }
}
