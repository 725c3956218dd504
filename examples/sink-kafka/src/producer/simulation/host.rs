//! Runs a scenario: its senders, and their sinks as `TopicProducer` drives them.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::SinkError;
use fastrand::Rng;
use rdkafka::ClientConfig;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};
use tokio::time::Instant;

use super::client::{Client, record};
use super::cluster::{Cluster, Fault, Place};
use super::ledger::{Ledger, Membership, RecordId, Submission};
use super::producer::Producer;
use super::scenario::{Incident, PRODUCERS, Patience, Scenario, TIMEOUT, ms};
use crate::producer::backlog::{Backlog, Size};
use crate::producer::client::{Leftovers, Report};

const TICK: Duration = Duration::from_millis(10);

/// The time in which all work must end after the last send.
const SETTLING_TIME: Duration = Duration::from_secs(30);

pub(super) struct Summary {
    pub(super) confirmed: usize,
    /// The number of clients that all producers have opened.
    pub(super) clients: usize,
}

struct Sink {
    topic: usize,
    membership: Membership,
    backlog: Arc<Backlog>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    InUse,
    Draining {
        until: Duration,
    },
    /// It is dropped when its last caller has returned.
    Replaced,
    Dropped,
}

struct SenderState {
    sink: usize,
    next_at: Duration,
}

/// A caller that waits for a result.
struct Call {
    id: RecordId,
    sink: usize,
    number: Option<u64>,
    report: Receiver<Report>,
    leaves_at: Duration,
    cancels: bool,
}

pub(super) struct Host<'a> {
    scenario: &'a Scenario,
    rng: Rng,
    start: Instant,
    now: Duration,
    cluster: Cluster,
    ledger: Ledger,
    producers: Vec<Producer>,
    leftovers: Vec<Arc<Leftovers<Client>>>,
    sinks: Vec<Sink>,
    senders: Vec<SenderState>,
    calls: Vec<Call>,
    checks: Vec<Receiver<Result<(), SinkError>>>,
}

impl<'a> Host<'a> {
    /// Panics if the run breaks an invariant.
    pub(super) fn run(scenario: &'a Scenario, seed: u64) -> Summary {
        let mut host = Self::new(scenario, seed);
        let mut incidents = scenario.incidents.iter().peekable();
        while host.now < scenario.length + SETTLING_TIME {
            while let Some((_, incident)) = incidents.next_if(|(at, _)| *at <= host.now) {
                host.apply(*incident);
            }
            host.tick();
        }

        host.check_end();
        Summary {
            confirmed: host.ledger.confirmed(),
            clients: host.producers.iter().map(|it| it.openings).sum(),
        }
    }

    fn new(scenario: &'a Scenario, seed: u64) -> Self {
        let start = Instant::now();
        let producers = (0..PRODUCERS).map(|_| Producer::new(scenario.linger, start));
        let mut host = Self {
            scenario,
            rng: Rng::with_seed(seed),
            start,
            now: Duration::ZERO,
            cluster: Cluster::new(scenario.brokers, scenario.topics),
            ledger: Ledger::new(scenario.max_starvation),
            producers: producers.collect(),
            leftovers: Vec::from_iter((0..scenario.topics).map(|_| Arc::new(Leftovers::new()))),
            sinks: Vec::new(),
            senders: Vec::new(),
            calls: Vec::new(),
            checks: Vec::new(),
        };

        for sender in &scenario.senders {
            let sink = host.build_sink(sender.topic, sender.producer);
            let next_at = Duration::ZERO;
            host.senders.push(SenderState { sink, next_at });
        }
        host
    }

    /// Runs the threads of a host once each, in a random order.
    fn tick(&mut self) {
        let mut steps = [
            Self::step_senders,
            Self::step_tasks,
            Self::step_clients,
            Self::step_calls,
            Self::step_sinks,
        ];
        self.rng.shuffle(&mut steps);
        for step in steps {
            step(self);
            for client in self.producers.iter().flat_map(|it| &it.clients) {
                client.stamp(self.now, &mut self.ledger);
            }
        }
        self.now += TICK;
    }

    fn apply(&mut self, incident: Incident) {
        let (now, recovery) = (self.now, self.scenario.recovery);
        match incident {
            Incident::Break(place, fault) => {
                let is_broken = |it: &Place| *it == place || fault == Fault::Deleted;
                for place in Place::all_of(place.topic).filter(is_broken) {
                    self.cluster.set_fault(place, Some(fault));
                    self.ledger.broke(place);
                }
                self.ledger
                    .leaders_changed(place.topic, now, Duration::MAX - now);
            }
            Incident::Elect { topic } => {
                self.cluster.elect(topic);
                self.ledger.leaders_changed(topic, now, recovery);
            }
            Incident::FailOver { topic } => {
                for place in Place::all_of(topic) {
                    self.cluster.set_fault(place, None);
                }
                self.ledger.repaired(topic, now);
                self.apply(Incident::Elect { topic });
            }
            Incident::Recreate {
                topic,
                first_broker,
            } => {
                self.cluster.create(topic, first_broker);
                self.ledger.repaired(topic, now);
                self.ledger.recreated(topic, now + recovery);
            }
            Incident::FatalError { producer } => {
                if let Some(client) = self.producers[producer].clients.last() {
                    client.fail_fatally();
                    self.ledger.failed_fatally(producer, now);
                }
            }
            Incident::Swap {
                sender,
                producer,
                drain,
            } => self.swap(sender, producer, drain),
        }
    }

    /// Builds a sink. The sinks of one topic and one producer share their membership.
    fn build_sink(&mut self, topic: usize, producer: usize) -> usize {
        let mut alive = self.sinks.iter().filter(|it| it.phase != Phase::Dropped);
        let sibling = alive.find(|it| it.topic == topic && it.membership.producer == producer);
        let membership = sibling.map(|it| it.membership).unwrap_or_else(|| {
            let (state, leftovers) = (&mut self.producers[producer].state, &self.leftovers[topic]);
            let key = state.add_topic(&topic.to_string(), Arc::clone(leftovers));
            Membership { producer, key }
        });

        self.sinks.push(Sink {
            topic,
            membership,
            backlog: Backlog::new(Size::take_limits(&mut ClientConfig::new())),
            phase: Phase::InUse,
        });
        self.sinks.len() - 1
    }

    fn swap(&mut self, sender: usize, producer: usize, drain: Option<Duration>) {
        let index = self.senders[sender].sink;
        self.senders[sender].sink = self.build_sink(self.sinks[index].topic, producer);

        let old = &mut self.sinks[index];
        if old.membership.producer != producer {
            self.ledger
                .moved(old.topic, self.now + self.scenario.recovery);
        }

        old.phase = Phase::Replaced;
        if let Some(drain) = drain.filter(|_| old.backlog.records() > 0) {
            let until = self.now + drain;
            old.phase = Phase::Draining { until };
            let state = &mut self.producers[old.membership.producer].state;
            state.announce_drain(old.membership.key, self.start + self.now);
            self.ledger.protect_expired(index);
        }
    }

    fn step_sinks(&mut self) {
        for index in 0..self.sinks.len() {
            let sink = &mut self.sinks[index];
            let state = &mut self.producers[sink.membership.producer].state;
            match sink.phase {
                Phase::Draining { until } if self.now < until && sink.backlog.records() > 0 => {
                    state.announce_drain(sink.membership.key, self.start + self.now);
                    // A host waits for the callers before it flushes the sink.
                    if self.calls.iter().all(|call| call.sink != index) {
                        state.hurry();
                    }
                }
                Phase::Draining { .. } => {
                    state.end_drain(sink.membership.key, &sink.backlog);
                    sink.phase = Phase::Replaced;
                    self.ledger.protect_all(index);
                }
                Phase::Replaced if self.calls.iter().all(|call| call.sink != index) => {
                    self.drop_sink(index);
                }
                Phase::InUse | Phase::Replaced | Phase::Dropped => continue,
            }
            self.ledger.swapping(self.sinks[index].topic, self.now);
        }
    }

    fn drop_sink(&mut self, index: usize) {
        self.sinks[index].phase = Phase::Dropped;
        let Sink {
            membership,
            backlog,
            ..
        } = &self.sinks[index];
        let producer = &mut self.producers[membership.producer];
        producer.change(|state| state.abandon(membership.key, backlog));
        self.ledger.protect_all(index);

        let mut alive = self.sinks.iter().filter(|it| it.phase != Phase::Dropped);
        if alive.all(|it| it.membership != *membership) {
            producer.change(|state| state.remove_topic(membership.key));
        }
    }

    fn step_senders(&mut self) {
        for (index, sender) in self.scenario.senders.iter().enumerate() {
            let SenderState { sink, next_at } = self.senders[index];
            if next_at <= self.now && self.now < self.scenario.length {
                let partition = *self.rng.choice(&sender.partitions).unwrap();
                self.submit(sink, partition, sender.patience);
                self.senders[index].next_at += sender.interval + ms(self.rng.u64(..20));
            }
        }
    }

    fn submit(&mut self, sink: usize, partition: i32, patience: Patience) {
        let Sink {
            topic, membership, ..
        } = self.sinks[sink];
        let id = self.ledger.submitted(Submission {
            sink,
            membership,
            place: Place { topic, partition },
            patience,
            at: self.now,
        });
        let (timeout, stay) = match patience {
            Patience::WholeTimeout => (TIMEOUT, TIMEOUT),
            Patience::Deadline(timeout) => (timeout, timeout),
            Patience::CancelsAfter(stay) => (TIMEOUT, stay),
        };

        let (slot, record) = (self.sinks[sink].backlog.try_add(0), record(id, partition));
        let ((caller, report), now) = (oneshot::channel(), self.start + self.now);
        let number = self.producers[membership.producer].change(|state| {
            state.submit(
                membership.key,
                &record,
                slot.unwrap(),
                caller,
                now + timeout,
                now,
            )
        });
        self.calls.push(Call {
            id,
            sink,
            number,
            report,
            leaves_at: self.now + stay,
            cancels: stay < timeout,
        });
    }

    fn step_calls(&mut self) {
        let mut calls = take(&mut self.calls);
        calls.retain_mut(|call| !self.try_finish(call));
        self.calls = calls;
    }

    /// Returns whether the call has ended.
    fn try_finish(&mut self, call: &mut Call) -> bool {
        let Sink {
            membership, phase, ..
        } = self.sinks[call.sink];
        let (producer, key) = (&mut self.producers[membership.producer], membership.key);

        let mut report = call.report.try_recv();
        if matches!(report, Err(TryRecvError::Empty)) {
            if self.now < call.leaves_at {
                return false;
            }
            if call.cancels {
                call.number.inspect(|it| producer.state.withdraw(key, *it));
                self.ledger.cancelled(call.id);
                return true;
            }
            producer.change(|state| state.expire(key, call.number, self.start + self.now));
            report = call.report.try_recv();
        }

        let has_timed_out = match report {
            Ok(report) => {
                self.ledger.reported(call.id, &report, self.now);
                report.is_err_and(|error| error.code() == "Timeout")
            }
            Err(TryRecvError::Closed) => panic!("result: record {} was dropped", call.id),
            Err(TryRecvError::Empty) => {
                self.ledger.expired(call.id, self.now);
                if let Phase::Draining { .. } = phase {
                    self.ledger.protect_expired(call.sink);
                }
                true
            }
        };

        if has_timed_out {
            let (caller, answer) = oneshot::channel();
            producer.change(|state| state.request_lookup(key, caller));
            self.checks.push(answer);
        }
        true
    }

    fn step_tasks(&mut self) {
        for (index, producer) in self.producers.iter_mut().enumerate() {
            let openings = producer.openings;
            producer.step_task(self.now, self.scenario, &self.cluster);
            if producer.openings > openings.max(1) {
                self.ledger.replaced(index, self.now);
            }
        }
    }

    fn step_clients(&mut self) {
        for producer in &mut self.producers {
            producer.step_clients(self.now, self.scenario, &self.cluster, &mut self.ledger);
        }
    }

    /// Checks that nothing is left, now that the senders have been silent for a while.
    fn check_end(&mut self) {
        self.ledger.check_results();
        for check in &mut self.checks {
            assert!(!matches!(check.try_recv(), Err(TryRecvError::Empty)));
        }

        assert!(self.sinks.iter().all(|sink| sink.backlog.records() == 0));
        assert!(self.producers.iter().all(|it| it.clients.len() <= 1));
    }
}
