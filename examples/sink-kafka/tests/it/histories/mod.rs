//! Consumes a few keys of uneven size through drawn failures, stops and rebalances.
//!
//! A seed selects the records and the events, but not their timing, because librdkafka has its own
//! threads and clock. Set `KAFKA_SEEDS=100..200` to run other seeds.

mod ledger;
mod topics;

use std::error::Error;
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerReport, ConsumerSettings, Received};
use dispatch_api::routes::RateLimit;
use fastrand::Rng;
use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::ledger::{Ledger, Original, Places, keys_of, number_of};
use self::topics::{PARTITIONS, Topics};
use crate::consuming::put;
use crate::positions::reject_commits;
use crate::rejections::source;
use crate::support::{Cluster, TOPIC};
use crate::test_size::sized;
use crate::wait::until;

const RECORDS: usize = 400;
/// Each record draws one of these letters as its key.
const KEYS: &[u8] = b"aaaaaaaaaaaabbbbccdg";
const MILLI: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Api {
    Single,
    Batches,
    ManyPerKey,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Good,
    FailsOnce,
    HangsOnce,
    Bad,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Restart,
    Join,
    RejectCommits,
    RejectDeadLetters,
}

#[derive(Debug)]
struct Plan {
    api: Api,
    /// The number of handlers, or the size of a batch.
    size: usize,
    max_attempts: u32,
    has_breaker: bool,
    has_rate_limit: bool,
    grace_period: Duration,
    /// The calls that fail whatever their records.
    outage: Range<usize>,
    events: [Event; 2],
}

impl Plan {
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        let apis = [Api::Single, Api::Batches, Api::ManyPerKey];
        let events = [
            Event::Restart,
            Event::Join,
            Event::RejectCommits,
            Event::RejectDeadLetters,
        ];
        Self {
            api: apis[seed as usize % apis.len()],
            size: rng.choice([1, 4, 20]).unwrap(),
            max_attempts: rng.choice([1, 3]).unwrap(),
            has_breaker: rng.bool(),
            has_rate_limit: rng.bool(),
            grace_period: rng.choice([0, 5_000]).unwrap() * MILLI,
            outage: rng.choice([0..0, 20..60]).unwrap(),
            events: [(); 2].map(|()| rng.choice(events).unwrap()),
        }
    }

    fn consumer(&self) -> Consumer {
        let mut settings = ConsumerSettings::default();
        settings.breaker_limit = u32::from(self.has_breaker) * 3_000 * MILLI;
        let rate_limit = RateLimit::new(100.0, 30.try_into().unwrap());
        settings.rate_limit = rate_limit.filter(|_| self.has_rate_limit);
        Consumer::new(settings)
            .concurrency(self.size)
            .handler_timeout(100 * MILLI)
            .retry_pause(50 * MILLI)
            .grace_period(self.grace_period)
    }
}

struct World {
    plan: Plan,
    fates: Vec<Fate>,
    ledger: Mutex<Ledger>,
}

/// Ends a call in the ledger, also if it is cancelled.
struct Call<'a> {
    world: &'a World,
    member: usize,
    all: &'a [Received],
    has_failed: bool,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.world.ledger().call_ended(self.member, self.all);
        if self.has_failed {
            let is_batch = self.world.plan.api != Api::Single;
            self.world
                .ledger()
                .call_failed(self.member, self.all, is_batch);
        }
    }
}

impl World {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    async fn call(
        &self,
        member: usize,
        all: &[Received],
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.ledger().call_started(member, all);
        let mut call = Call {
            has_failed: true,
            world: self,
            member,
            all,
        };
        let repeats_key = keys_of(all).len() < all.len();
        if all.len() > self.plan.size || repeats_key && self.plan.api != Api::ManyPerKey {
            self.ledger()
                .faults
                .push(format!("too many in a call: {all:?}"));
        }
        if self.plan.outage.contains(&self.ledger().calls) {
            return Err("an outage".into());
        }

        sleep(MILLI).await;
        for received in all {
            match (
                self.fates[number_of(received.body())],
                received.redelivery_count(),
            ) {
                (Fate::HangsOnce, Some(1)) => pending().await,
                (Fate::FailsOnce, Some(1)) | (Fate::Bad, _) => return Err("a bad record".into()),
                _ => {}
            }
        }
        all.iter()
            .for_each(|it| self.ledger().succeeded(member, it));
        call.has_failed = false;
        Ok(())
    }

    /// Starts a member, which stops when the result is dropped.
    fn join(
        self: &Arc<Self>,
        cluster: &Cluster,
        members: &mut JoinSet<ConsumerReport>,
    ) -> oneshot::Sender<()> {
        let options = json!({
            "max_attempts": self.plan.max_attempts,
            "dead_letter": "dead",
            // A busy machine must add no failures of its own.
            "timeout_ms": 30_000,
            "properties": {
                "session.timeout.ms": 3_000,
                "heartbeat.interval.ms": 100,
                // Makes the source pause partitions.
                "queued.max.messages.kbytes": 2,
            },
        });
        let (queue, consumer) = (source(cluster, options), self.plan.consumer());
        let (world, member) = (Arc::clone(self), members.len());
        let (stop, stopped) = oneshot::channel();

        members.spawn(async move {
            let Plan { api, size, .. } = world.plan;
            let handler = async move |all: Vec<Received>| world.call(member, &all).await;
            let ended = match api {
                Api::Single => {
                    let single = async move |one| handler(vec![one]).await;
                    // The option must have no effect here.
                    consumer
                        .many_per_key()
                        .run_until(queue, single, stopped)
                        .await
                }
                Api::ManyPerKey => {
                    consumer
                        .many_per_key()
                        .run_batches_until(queue, size, MILLI, handler, stopped)
                        .await
                }
                Api::Batches => {
                    consumer
                        .run_batches_until(queue, size, MILLI, handler, stopped)
                        .await
                }
            };
            ended.unwrap()
        });
        stop
    }

    fn produce(&self, cluster: &Cluster, topics: &Topics, rng: &mut Rng) {
        let drawn =
            Vec::from_iter((0..RECORDS).map(|it| ([*rng.choice(KEYS).unwrap()], it.to_string())));
        let records = Vec::from_iter(drawn.iter().map(|(key, body)| (&key[..], body.as_bytes())));
        put(cluster, &records, &[]);

        let mut stored = topics.records(TOPIC);
        stored.sort_by_key(|it| number_of(it.payload().unwrap()));
        let originals = stored.iter().map(|it| Original {
            key: String::from_utf8(it.key().unwrap().to_vec()).unwrap(),
            partition: it.partition(),
            offset: it.offset(),
        });
        self.ledger().originals = originals.collect();
    }

    /// Notes the group's offsets, and returns whether it has consumed the topic.
    fn observe(&self, topics: &Topics) -> bool {
        let committed = topics.committed();
        let ends = topics.ends("dead");
        for (partition, offset) in (0..).zip(&committed) {
            self.ledger().committed(partition, *offset, &ends);
        }
        committed == topics.ends(TOPIC)
    }
}

fn reject_dead_letters(cluster: &Cluster) {
    let violation = RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::Produce, &[violation; 5]);
}

/// `records` must be in the order of their partitions' logs.
fn first_places(records: &[OwnedMessage]) -> Places {
    let place = |it: &OwnedMessage| (it.partition() as usize, it.offset());
    let newest_first = records.iter().rev();
    let mut places = Places::new();
    places.extend(newest_first.map(|it| (number_of(it.payload().unwrap()), place(it))));
    places
}

#[tokio::main(worker_threads = 2)]
async fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let fates = (0..RECORDS).map(|_| match rng.u8(..100) {
        0 => Fate::Bad,
        1..=3 => Fate::HangsOnce,
        4..=7 => Fate::FailsOnce,
        _ => Fate::Good,
    });
    let world = Arc::new(World {
        fates: fates.collect(),
        plan: Plan::draw(seed, &mut rng),
        ledger: Mutex::default(),
    });
    println!("seed {seed}: {:?}", world.plan);
    let cluster = Cluster::start(PARTITIONS);
    cluster.mock.create_topic("dead", PARTITIONS, 1).unwrap();
    let topics = Topics::new(&cluster);
    world.produce(&cluster, &topics, &mut rng);

    let mut members = JoinSet::new();
    let mut stops = vec![world.join(&cluster, &mut members)];
    for (event, after) in world.plan.events.into_iter().zip([20, RECORDS / 2]) {
        until("progress", async || {
            world.observe(&topics) || world.ledger().handled.len() >= after
        })
        .await;
        match event {
            Event::Restart => stops[0] = world.join(&cluster, &mut members),
            Event::Join => stops.push(world.join(&cluster, &mut members)),
            Event::RejectCommits => reject_commits(&cluster, 5),
            Event::RejectDeadLetters => reject_dead_letters(&cluster),
        }
        sleep(rng.u32(..200) * MILLI).await;
    }
    until("the last commit", async || world.observe(&topics)).await;
    drop(stops);

    for it in members.join_all().await {
        let released = it.given_back + it.abandoned + it.unsettled;
        assert_eq!(
            it.received,
            it.acked + it.retried + it.dead_lettered + released,
            "seed {seed}"
        );
    }
    let mut ledger = world.ledger();
    assert_eq!(topics.records(TOPIC).len(), RECORDS, "seed {seed}");
    ledger.dead = first_places(&topics.records("dead"));
    let faults = ledger.check();
    assert!(faults.is_empty(), "seed {seed}: {faults:#?}");
}

#[test]
fn no_unhandled_record_is_committed_or_overtaken_within_its_key() {
    let seeds = std::env::var("KAFKA_SEEDS").map_or(sized(0..9, 0..36), |range| {
        let (first, end) = range.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });

    // A run mostly waits for its group.
    for together in Vec::from_iter(seeds).chunks(12) {
        std::thread::scope(|scope| {
            for &seed in together {
                scope.spawn(move || run(seed));
            }
        });
    }
}
