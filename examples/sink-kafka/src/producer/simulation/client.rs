//! A model of librdkafka's producer, with the habits that the state has to make up for.
//!
//! It serves its partitions in an unfair order, keeps records beyond their timeout while their leader
//! is down, and ignores a leader whose epoch is lower than one that it has seen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::Timestamp;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::future_producer::Delivery;

use super::cluster::{Cluster, Fault, Leader, PARTITIONS, Place};
use super::ledger::{Ledger, RecordId};
use super::scenario::{MESSAGE_TIMEOUT, OVERSTAY, REQUESTS_IN_FLIGHT, Scenario};
use crate::producer::client::{NativeResult, ProducerClient, Rejected, Ticket};
use crate::producer::{Record, lock};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The simulation keeps a clone of each client that it gives to a producer.
#[derive(Clone)]
pub(super) struct Client(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    /// Its number within its producer.
    number: usize,
    now: Duration,
    queues: BTreeMap<Place, VecDeque<Entered>>,
    /// At most one for each partition.
    requests: BTreeMap<Place, Request>,
    backoff_ends: BTreeMap<Place, Duration>,
    leaders: BTreeMap<Place, Leader>,
    missing_topics: BTreeSet<usize>,
    /// The records that the ledger does not yet know to have entered.
    accepted: Vec<RecordId>,
    fatal: Option<Code>,
    is_purged: bool,
    is_hurried: bool,
}

struct Entered {
    id: RecordId,
    ticket: Ticket<Client>,
    at: Duration,
}

/// The broker handles a request when it is sent. Only its response takes time.
struct Request {
    broker: i32,
    records: VecDeque<Entered>,
    error: Option<Code>,
    ends_at: Duration,
}

pub(super) struct Finished {
    pub(super) id: RecordId,
    pub(super) ticket: Ticket<Client>,
    pub(super) result: NativeResult,
}

impl Client {
    pub(super) fn new(number: usize) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            number,
            ..Inner::default()
        })))
    }

    /// Whether the producer and all tickets have dropped this client.
    pub(super) fn is_closed(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub(super) fn fail_fatally(&self) {
        lock(&self.0).fatal = Some(Code::OutOfOrderSequenceNumber);
    }

    /// Applies the response to a lookup.
    pub(super) fn learn(&self, topic: usize, cluster: &Cluster) {
        let mut client = lock(&self.0);
        if cluster.look_up(topic).is_err() {
            client.missing_topics.insert(topic);
            return;
        }

        client.missing_topics.remove(&topic);
        for place in Place::all_of(topic) {
            client.refresh(place, cluster);
        }
    }

    /// Sets the client's clock, and tells the ledger which records have entered since the last call.
    pub(super) fn stamp(&self, now: Duration, ledger: &mut Ledger) {
        let mut client = lock(&self.0);
        client.now = now;
        for id in take(&mut client.accepted) {
            ledger.entered(id, client.number);
        }
    }

    /// Does the work of one tick, and returns the records that have ended.
    pub(super) fn step(
        &self,
        now: Duration,
        scenario: &Scenario,
        cluster: &Cluster,
        ledger: &mut Ledger,
    ) -> Vec<Finished> {
        let mut client = lock(&self.0);
        client.now = now;

        let mut finished = Vec::new();
        if let Some(code) = client
            .fatal
            .or(client.is_purged.then_some(Code::PurgeQueue))
        {
            let sent = take(&mut client.requests).into_iter();
            let sent = sent.map(|(place, request)| (place, request.records));
            for (place, records) in sent.chain(take(&mut client.queues)) {
                finished.extend(finish(records, place, Some(code)));
            }
            return finished;
        }

        for (place, request) in client.requests.extract_if(.., |_, it| it.ends_at <= now) {
            finished.extend(finish(request.records, place, request.error));
        }
        for place in Vec::from_iter(client.queues.keys().copied()) {
            let late = client.take_late(place, cluster);
            finished.extend(finish(late, place, Some(Code::MessageTimedOut)));
            client.try_request(place, scenario, cluster, ledger);
        }
        client.queues.retain(|_, queue| !queue.is_empty());
        client.is_hurried = false;
        finished
    }
}

impl Inner {
    fn refresh(&mut self, place: Place, cluster: &Cluster) {
        let current = cluster.partition(place).leader;
        let known = self.leaders.entry(place).or_insert(current);
        if current.epoch >= known.epoch {
            *known = current;
        }
    }

    fn take_late(&mut self, place: Place, cluster: &Cluster) -> VecDeque<Entered> {
        let timeout = match cluster.partition(place).fault {
            Some(Fault::LeaderDown) => MESSAGE_TIMEOUT + OVERSTAY,
            _ => MESSAGE_TIMEOUT,
        };
        let queue = self.queues.entry(place).or_default();
        let late = queue.partition_point(|record| record.at + timeout <= self.now);
        queue.drain(..late).collect()
    }

    fn try_request(
        &mut self,
        place: Place,
        scenario: &Scenario,
        cluster: &Cluster,
        ledger: &mut Ledger,
    ) {
        let Some(oldest) = self.queues[&place].front() else {
            return;
        };
        let broker = self.leaders[&place].broker;
        let in_flight = self.requests.values().filter(|it| it.broker == broker);
        if (self.now < oldest.at + scenario.linger && !self.is_hurried)
            || self.backoff_ends.get(&place) > Some(&self.now)
            || self.requests.contains_key(&place)
            || in_flight.count() >= REQUESTS_IN_FLIGHT
        {
            return;
        }

        let partition = cluster.partition(place);
        let error = match partition.fault {
            None if partition.leader.broker == broker => None,
            Some(Fault::Denied) => Some(Code::TopicAuthorizationFailed),
            _ => {
                self.backoff_ends.insert(place, self.now + RETRY_BACKOFF);
                return self.refresh(place, cluster);
            }
        };

        let records = self.queues.remove(&place).unwrap();
        for record in &records {
            match error {
                None => ledger.stored(record.id),
                Some(_) => ledger.rejected(record.id),
            }
        }
        let request = Request {
            broker,
            records,
            error,
            ends_at: self.now + scenario.latency,
        };
        self.requests.insert(place, request);
    }
}

fn finish(
    records: VecDeque<Entered>,
    Place { partition, .. }: Place,
    error: Option<Code>,
) -> impl Iterator<Item = Finished> {
    records.into_iter().map(move |Entered { id, ticket, .. }| {
        let result = match error {
            Some(code) => NativeResult::Failed { code, partition },
            None => NativeResult::Stored(Delivery {
                partition,
                offset: id as i64,
                timestamp: Timestamp::NotAvailable,
            }),
        };
        Finished { id, ticket, result }
    })
}

/// Returns a record that carries its id as its timestamp, and whose key selects `partition`.
pub(super) fn record(id: RecordId, partition: i32) -> Record {
    let mut records = (0..=u8::MAX).map(|key| Record::new(Some(vec![key].into()), None, []));
    let mut record = records.find(|it| partition_of(it) == partition).unwrap();
    record.timestamp = Some(id as i64);
    record
}

fn partition_of(record: &Record) -> i32 {
    let partitions = PARTITIONS.cast_unsigned().try_into().unwrap();
    record.likely_partition(partitions).cast_signed()
}

impl ProducerClient for Client {
    fn send(
        &self,
        topic: &str,
        record: &Record,
        ticket: Ticket<Self>,
    ) -> Result<(), Rejected<Self>> {
        let mut client = lock(&self.0);
        assert!(!client.is_purged, "a purged client was given a record");
        let place = Place {
            topic: topic.parse().unwrap(),
            partition: partition_of(record),
        };

        let is_missing = client.missing_topics.contains(&place.topic);
        let rejection = client.fatal.map(|_| Code::Fatal);
        if let Some(code) = rejection.or(is_missing.then_some(Code::UnknownTopic)) {
            let ticket = Box::new(ticket);
            return Err(Rejected { code, ticket });
        }

        let (id, at) = (record.timestamp.unwrap() as RecordId, client.now);
        client.accepted.push(id);
        let queue = client.queues.entry(place).or_default();
        queue.push_back(Entered { id, ticket, at });
        Ok(())
    }

    fn fatal(&self) -> Option<Code> {
        lock(&self.0).fatal
    }

    fn hurry(&self) {
        lock(&self.0).is_hurried = true;
    }

    fn purge(&self) {
        lock(&self.0).is_purged = true;
    }

    fn cluster_id(&self) -> Option<&str> {
        Some("simulated")
    }
}
