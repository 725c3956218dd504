//! What happens in one run: who sends where, and which incidents occur when.

use std::time::Duration;

use fastrand::Rng;

use super::cluster::{Fault, PARTITIONS, Place};

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The client's own timeout for a record.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(4);
/// How much longer the client keeps a record whose leader is down.
pub(super) const OVERSTAY: Duration = Duration::from_secs(5);
/// The requests that a client has in flight for each broker.
pub(super) const REQUESTS_IN_FLIGHT: usize = 5;
/// Each stands for sinks with other settings.
pub(super) const PRODUCERS: usize = 3;

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) brokers: i32,
    pub(super) topics: usize,
    pub(super) latency: Duration,
    pub(super) linger: Duration,
    pub(super) senders: Vec<Sender>,
    /// In the order of their times.
    pub(super) incidents: Vec<(Duration, Incident)>,
    /// How long the senders run.
    pub(super) length: Duration,
    /// How long sends may fail after a topic has been recreated.
    pub(super) recovery: Duration,
    /// How long all sends to a healthy topic may fail. Without overload, none may.
    pub(super) max_starvation: Option<Duration>,
}

/// Sends through one sink at a time, without waiting for the results.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    pub(super) topic: usize,
    /// The producer of its first sink.
    pub(super) producer: usize,
    pub(super) partitions: Vec<i32>,
    pub(super) interval: Duration,
    pub(super) patience: Patience,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    WholeTimeout,
    Deadline(Duration),
    CancelsAfter(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    Break(Place, Fault),
    /// Ends the faults of a topic, and gives it other leaders.
    FailOver {
        topic: usize,
    },
    /// Gives a topic other leaders.
    Elect {
        topic: usize,
    },
    Recreate {
        topic: usize,
        first_broker: i32,
    },
    FatalError {
        producer: usize,
    },
    /// Gives a sender a new sink. The old one is drained for at most this long, and then dropped.
    Swap {
        sender: usize,
        producer: usize,
        drain: Option<Duration>,
    },
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

impl Sender {
    /// Sends five records a second to one partition.
    pub(super) fn steady(producer: usize, place: Place) -> Self {
        Self {
            topic: place.topic,
            producer,
            partitions: vec![place.partition],
            interval: ms(200),
            patience: Patience::WholeTimeout,
        }
    }

    fn draw(topic: usize, rng: &mut Rng) -> Self {
        let brief = ms(rng.u64(10..2_000));
        Self {
            topic,
            producer: rng.usize(..PRODUCERS),
            partitions: match rng.bool() {
                true => vec![rng.i32(0..PARTITIONS)],
                false => Vec::from_iter(0..PARTITIONS),
            },
            interval: ms(rng.u64(100..1_500)),
            patience: match rng.u8(..6) {
                0 => Patience::Deadline(brief),
                1 => Patience::CancelsAfter(brief),
                _ => Patience::WholeTimeout,
            },
        }
    }
}

impl Scenario {
    /// Returns a scenario with one topic on three quick brokers.
    pub(super) fn new(senders: Vec<Sender>, incidents: Vec<(Duration, Incident)>) -> Self {
        Self {
            brokers: 3,
            topics: 1,
            latency: ms(10),
            linger: ms(5),
            senders,
            incidents,
            length: secs(240),
            recovery: secs(80),
            max_starvation: None,
        }
    }

    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut scenario = match seed % 4 {
            0 => Self::draw_overload(&mut rng),
            _ => Self::draw_faults(&mut rng),
        };

        let last_second = scenario.length.as_secs();
        for _ in 0..rng.u8(..12) {
            let producer = rng.usize(..PRODUCERS);
            let incident = match rng.u8(..5) {
                0 => Incident::FatalError { producer },
                kind => Incident::Swap {
                    sender: rng.usize(..scenario.senders.len()),
                    producer,
                    drain: (kind > 1).then(|| ms(rng.u64(..12_000))),
                },
            };
            let at = ms(rng.u64(..last_second * 1_000));
            scenario.incidents.push((at, incident));
        }
        scenario.incidents.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// Draws light traffic, and a history of faults for about half of the topics.
    fn draw_faults(rng: &mut Rng) -> Self {
        let mut scenario = Self::new(Vec::new(), Vec::new());
        scenario.topics = rng.usize(1..10);
        scenario.latency = ms(rng.u64(5..60));
        scenario.linger = ms(rng.choice([0, 5, 300]).unwrap());

        for topic in 0..scenario.topics {
            for _ in 0..rng.u8(1..4) {
                scenario.senders.push(Sender::draw(topic, rng));
            }
            if topic == 0 || rng.bool() {
                scenario.draw_history(topic, rng);
            }
        }
        scenario
    }

    fn draw_history(&mut self, topic: usize, rng: &mut Rng) {
        let faults = [
            Fault::NoLeader,
            Fault::LeaderDown,
            Fault::TooFewReplicas,
            Fault::Denied,
            Fault::Deleted,
        ];

        let mut at = secs(rng.u64(..5));
        for _ in 0..rng.u8(1..3) {
            self.incidents.push((at, Incident::Elect { topic }));

            at += secs(rng.u64(1..5));
            let (fault, partition) = (rng.choice(faults).unwrap(), rng.i32(0..PARTITIONS));
            let broken = Incident::Break(Place { topic, partition }, fault);
            self.incidents.push((at, broken));

            // Long enough for a lookup to see the leaders.
            at += secs(rng.u64(15..100));
            let first_broker = rng.i32(0..self.brokers);
            let repair = match fault == Fault::Deleted || rng.bool() {
                true => Incident::Recreate {
                    topic,
                    first_broker,
                },
                false => Incident::FailOver { topic },
            };
            self.incidents.push((at, repair));
            at += secs(rng.u64(15..100));
        }
    }

    /// Draws many busy topics that share one producer and a slow broker.
    fn draw_overload(rng: &mut Rng) -> Self {
        let (topics, latency) = (rng.usize(20..50), ms(rng.u64(150..400)));
        let sender = |topic| Sender {
            producer: 0,
            patience: Patience::WholeTimeout,
            ..Sender::draw(topic, rng)
        };

        let senders = Vec::from_iter((0..topics).map(sender));
        let requests: usize = senders.iter().map(|it| it.partitions.len()).sum();
        let round = latency * requests as u32 / REQUESTS_IN_FLIGHT as u32;
        Self {
            brokers: 1,
            topics,
            latency,
            length: secs(60),
            max_starvation: Some(2 * round + TIMEOUT),
            ..Self::new(senders, Vec::new())
        }
    }
}
