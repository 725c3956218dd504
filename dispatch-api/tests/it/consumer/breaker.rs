//! The circuit breaker under outages and bad messages, on simulated queues.
//!
//! `BREAKER_SEEDS=100..200` selects other seeds, and `--nocapture` shows the measurements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerHealth, Received, Settlement, Stop};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::redrive_queue::{Kind, RedriveQueue};
use super::support::{HealthHistory, SECOND, settings};
use crate::test_size::sized;

const MESSAGES: usize = 1_000;
const BACKLOG: [Duration; MESSAGES] = [Duration::ZERO; MESSAGES];
const MINUTE: Duration = Duration::from_secs(60);

const KINDS: [Kind; 7] = [
    Kind::OldestFirst,
    Kind::RetriesLast,
    Kind::Fifo { groups: 1 },
    Kind::Fifo { groups: 4 },
    Kind::Fifo { groups: 100 },
    Kind::Log { groups: 1 },
    Kind::Log { groups: 100 },
];

#[derive(Clone, Copy, Debug)]
struct Case {
    seed: u64,
    kind: Kind,
    consumers: usize,
    /// The number of consumers whose handler always fails.
    broken: usize,
    concurrency: usize,
    max_attempts: u32,
    delays_retries: bool,
    /// The longest time that a failing handler takes. A successful one takes up to 200 ms.
    failure_ms: u64,
    /// Whether an outage also fails the handlers that are running when it begins.
    interrupts: bool,
    has_breaker: bool,
}

struct Outcome {
    dead: Vec<usize>,
    /// The time from the start until each message was acknowledged.
    acked_after: BTreeMap<usize, Duration>,
    max_in_flight: usize,
    has_opened: bool,
}

/// Each 42 consecutive seeds cover every combination of queue, concurrency and retry.
fn cases() -> impl Iterator<Item = Case> {
    let seeds = std::env::var("BREAKER_SEEDS").map_or(sized(1..3, 0..21), |range| {
        let (start, end) = range.split_once("..").unwrap();
        start.parse().unwrap()..end.parse().unwrap()
    });
    seeds.map(|seed: usize| {
        let mut random = fastrand::Rng::with_seed(seed as u64);
        let kind = KINDS[seed % KINDS.len()];
        // On a log-based queue, each failure releases its whole group, which would make the
        // simulation slow.
        let many = if kind == (Kind::Log { groups: 1 }) {
            16
        } else {
            256
        };
        Case {
            seed: seed as u64,
            kind,
            consumers: 1,
            broken: 0,
            concurrency: [1, 8, many][seed % 3],
            max_attempts: 5,
            delays_retries: seed.is_multiple_of(2),
            failure_ms: random.choice([0, 200, 1_000]).unwrap(),
            interrupts: random.bool(),
            has_breaker: true,
        }
    })
}

impl Case {
    fn random(self) -> fastrand::Rng {
        fastrand::Rng::with_seed(!self.seed)
    }

    /// In half of the cases, three consumers share the queue. A log divides its partitions instead.
    fn sometimes_shared(self) -> Self {
        let is_shared = !matches!(self.kind, Kind::Log { .. }) && self.seed % 4 < 2;
        Self {
            consumers: if is_shared { 3 } else { 1 },
            ..self
        }
    }

    /// Consumes the whole queue. `fails` gets a message's number.
    async fn run(
        self,
        arrivals: &[Duration],
        fails: impl Fn(usize) -> bool + Send + Sync + 'static,
    ) -> Outcome {
        let mut queue = RedriveQueue::new(self.kind, self.max_attempts, arrivals, self.seed);
        queue.polls_race = self.broken > 0;
        let settings = match self.has_breaker {
            true => settings(self.concurrency).with_breaker(),
            false => settings(self.concurrency),
        };
        let history = Arc::new(HealthHistory::default());
        let consumer = Consumer::new(settings.clone()).with_observer(Arc::clone(&history) as _);
        let shared = Arc::new((settings, fails));
        let handler = move |is_broken: bool, received: Received| {
            let shared = Arc::clone(&shared);
            async move {
                let (settings, fails) = &*shared;
                let number = received.id().parse().unwrap();
                let failed = is_broken || fails(number);
                // An attempt takes the same time with and without the breaker.
                let attempt = received.redelivery_count().unwrap();
                let seed = self.seed << 32 | u64::from(attempt) << 16 | number as u64;
                let mut random = fastrand::Rng::with_seed(seed);
                let millis = random.u64(..=if failed { self.failure_ms } else { 200 });
                sleep(Duration::from_millis(millis)).await;
                match failed || self.interrupts && fails(number) {
                    false => Settlement::Ack,
                    true if self.delays_retries => settings.retry_later(&received),
                    true => Settlement::Retry,
                }
            }
        };
        let (stop, began) = (Stop::new(), Instant::now());
        let stopping = async {
            timeout(600 * MINUTE, queue.emptied()).await.unwrap();
            stop.by(Instant::now() + MINUTE);
        };
        let run = |index| {
            let handler = handler.clone();
            let handler = move |received| handler(index < self.broken, received);
            consumer.run(Arc::new(queue.clone()), handler, stop.clone())
        };
        let (reports, ()) = tokio::join!(join_all((0..self.consumers).map(run)), stopping);
        let mut state = queue.state();
        let dead_lettered: u64 = reports.iter().map(|report| report.dead_lettered).sum();
        assert_eq!(dead_lettered, state.dead.len() as u64, "{self:?}");
        state.dead.sort_unstable();
        let acked = state.acked_at.iter();
        Outcome {
            dead: state.dead.clone(),
            acked_after: acked.map(|(number, at)| (*number, *at - began)).collect(),
            max_in_flight: state.max_in_flight,
            has_opened: history.get().contains(&ConsumerHealth::BreakerOpen),
        }
    }

    /// Runs an outage of this length, and returns the outcome and the seconds from its end until
    /// consuming resumes.
    async fn outage(self, messages: usize, length: Duration) -> (Outcome, u64) {
        let mut random = self.random();
        // A quarter of the outages precede the first delivery.
        let start = Duration::from_millis(random.u64(..400).saturating_sub(100));
        // The end falls anywhere between two probes.
        let end = start + length + length.mul_f64(random.f64() / 10.0);
        let began = Instant::now();
        let fails = move |_| (start..end).contains(&began.elapsed());
        let outcome = self.run(&BACKLOG[..messages], fails).await;
        let acked = outcome.acked_after.values();
        let mut later: Vec<_> = acked.filter_map(|at| at.checked_sub(end)).collect();
        later.sort_unstable();
        // The first acknowledgement is the probe. A small queue may have no second one.
        let resumed = later.get(1).or(later.last()).map_or(0, Duration::as_secs);
        (outcome, resumed)
    }

    /// Returns the maximum number of seconds by which the breaker delays a good message. In a FIFO
    /// queue, a message behind a bad one of its group is exempt.
    async fn delay(self, arrivals: &[Duration], bad: Vec<usize>) -> u64 {
        let is_bad = |bad: Vec<usize>| move |number| bad.binary_search(&number).is_ok();
        let with = self.run(arrivals, is_bad(bad.clone())).await;
        assert_eq!(with.dead, bad, "{self:?}");
        let case = Self {
            has_breaker: false,
            ..self
        };
        let without = case.run(arrivals, is_bad(bad.clone())).await;
        let is_exempt = |good: usize| {
            let mut earlier = bad.iter().take_while(|bad| **bad < good);
            matches!(self.kind, Kind::Fifo { .. })
                && earlier.any(|bad| self.kind.group_of(*bad) == self.kind.group_of(good))
        };
        let good = with.acked_after.iter().filter(|(it, _)| !is_exempt(**it));
        let delays = good.map(|(number, after)| after.saturating_sub(without.acked_after[number]));
        delays.max().unwrap_or_default().as_secs_f64().ceil() as u64
    }
}

/// One measurement of every case.
#[derive(Default)]
struct Measurements(Vec<(u64, Case)>);

impl Measurements {
    /// Prints a summary and the cases above `limit`, and returns their number.
    fn count_above(mut self, limit: u64, name: &str) -> usize {
        self.0.sort_by_key(|(value, _)| *value);
        let cases = self.0.len();
        let (median, max) = (self.0[cases / 2].0, self.0[cases - 1].0);
        self.0.retain(|(value, _)| *value > limit);
        println!(
            "{name}: median {median}, max {max}; {} of {cases} above {limit}",
            self.0.len()
        );
        for (value, case) in &self.0 {
            println!("  {value}: {case:?}");
        }
        self.0.len()
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_breaker_an_outage_dead_letters_the_whole_queue() {
    let case = Case {
        has_breaker: false,
        kind: Kind::OldestFirst,
        concurrency: 8,
        ..cases().next().unwrap()
    };
    let end = Instant::now() + 10 * MINUTE;
    let outcome = case.run(&BACKLOG, move |_| Instant::now() < end).await;
    assert_eq!(outcome.dead.len(), MESSAGES);
}

#[tokio::test(start_paused = true)]
async fn a_ten_minute_outage_dead_letters_at_most_one_percent_and_consuming_resumes_within_a_minute()
 {
    let (mut dead, mut resumed) = (Measurements::default(), Measurements::default());
    for case in cases() {
        let (outcome, seconds) = case.outage(MESSAGES, 10 * MINUTE).await;
        assert!(outcome.acked_after.len() > MESSAGES / 2, "{case:?}");
        // The limit covers the held deliveries, ten deliveries per handler, and one more receive.
        let limit = 100 + 11 * case.concurrency;
        assert!(outcome.max_in_flight <= limit, "{case:?}");
        dead.0.push((outcome.dead.len() as u64, case));
        resumed.0.push((seconds, case));
    }
    let misses = [
        dead.count_above(10, "outage: dead letters"),
        resumed.count_above(59, "outage: seconds to resume"),
    ];
    assert_eq!(misses, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn small_queues_and_several_consumers_lose_at_most_ten_messages_each_to_an_outage() {
    let (mut dead, mut resumed) = (Measurements::default(), Measurements::default());
    for case in cases().map(Case::sometimes_shared) {
        // The breaker needs five failed first deliveries after the last success. A small queue may
        // have none left if the outage interrupts its handlers, or if retries are immediate.
        let case = Case {
            delays_retries: true,
            interrupts: false,
            ..case
        };
        for (messages, seconds) in [(10, 76), (10, 600), (50, 10), (50, 600), (MESSAGES, 600)] {
            let (outcome, seconds) = case.outage(messages, seconds * SECOND).await;
            let per_consumer = outcome.dead.len().div_ceil(case.consumers);
            dead.0.push((per_consumer as u64, case));
            resumed.0.push((seconds, case));
        }
    }
    let misses = [
        dead.count_above(10, "small and shared queues: dead letters per consumer"),
        resumed.count_above(59, "small and shared queues: seconds to resume"),
    ];
    assert_eq!(misses, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn one_success_during_an_outage_does_not_expose_the_held_messages() {
    let mut dead = Measurements::default();
    for case in cases() {
        let case = Case {
            delays_retries: true,
            ..case
        };
        let mut arrivals = vec![Duration::ZERO; 80];
        arrivals.push(MINUTE);
        let end = Instant::now() + 5 * MINUTE;
        let fails = move |number| number < 80 && Instant::now() < end;
        let outcome = case.run(&arrivals, fails).await;
        dead.0.push((outcome.dead.len() as u64, case));
    }
    assert_eq!(
        dead.count_above(10, "a success in an outage: dead letters"),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn with_a_single_attempt_an_open_breaker_receives_only_probes() {
    for case in cases().filter(|case| case.concurrency <= 8) {
        let case = Case {
            max_attempts: 1,
            ..case
        };
        let (outcome, resumed) = case.outage(MESSAGES, 10 * MINUTE).await;
        // Five failures open the breaker, while two receives may be in progress. There are up to 16
        // probes.
        let limit = 5 + 2 * case.concurrency + 16;
        assert!(outcome.dead.len() <= limit, "{case:?}: {:?}", outcome.dead);
        assert!(resumed < 60, "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn five_percent_of_scattered_bad_messages_do_not_open_the_breaker() {
    let mut opened = Measurements::default();
    for case in cases() {
        let mut bad = case.random().choose_multiple(0..MESSAGES, 50);
        // If no success follows them, the slow failures at the end of the queue do form a row.
        bad.retain(|it| *it != MESSAGES - 1);
        bad.sort_unstable();
        let expected = bad.clone();
        let outcome = case.run(&BACKLOG, move |it| bad.contains(&it)).await;
        assert_eq!(outcome.dead, expected, "{case:?}");
        opened.0.push((outcome.has_opened.into(), case));
    }
    assert_eq!(opened.count_above(0, "5% bad: opened"), 0);
}

#[tokio::test(start_paused = true)]
async fn up_to_ninety_bad_messages_in_a_row_do_not_delay_the_good_ones_behind_them() {
    let mut delay = Measurements::default();
    for case in cases().map(Case::sometimes_shared) {
        let mut random = case.random();
        let first = random.usize(..100).saturating_sub(30);
        let length = random.choice([5, 10, 20, 90]).unwrap();
        let bad = Vec::from_iter(first..first + length);
        delay.0.push((case.delay(&BACKLOG[..300], bad).await, case));
    }
    assert_eq!(
        delay.count_above(5, "a row of bad messages: seconds of delay"),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn bad_messages_do_not_delay_good_ones_that_arrive_minutes_later() {
    let mut delay = Measurements::default();
    for case in cases().map(Case::sometimes_shared) {
        // The attempts that the breaker has postponed compete with good messages for handlers.
        let case = Case {
            failure_ms: 0,
            ..case
        };
        let mut random = case.random();
        let length = random.choice([5, 10, 20, 90]).unwrap();
        let mut arrivals = vec![Duration::ZERO; length];
        let mut arrival = random.u32(1..400) * SECOND;
        for _ in 0..20 {
            arrivals.push(arrival);
            arrival += random.choice([0, 0, 1, 30]).unwrap() * SECOND;
        }
        let bad = Vec::from_iter(0..length);
        delay.0.push((case.delay(&arrivals, bad).await, case));
    }
    assert_eq!(delay.count_above(5, "later arrivals: seconds of delay"), 0);
}

#[tokio::test(start_paused = true)]
async fn good_messages_are_not_delayed_if_half_of_all_are_bad() {
    let mut delay = Measurements::default();
    for case in cases().map(Case::sometimes_shared) {
        let mut bad = case.random().choose_multiple(0..300, 150);
        bad.sort_unstable();
        delay.0.push((case.delay(&BACKLOG[..300], bad).await, case));
    }
    assert_eq!(delay.count_above(5, "50% bad: seconds of delay"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_longer_run_of_bad_messages_is_dead_lettered_and_delays_good_ones_by_about_the_limit() {
    let mut delay = Measurements::default();
    for case in cases() {
        let first = case.random().usize(..100).saturating_sub(30);
        let bad = Vec::from_iter(first..first + 200);
        delay.0.push((case.delay(&BACKLOG[..400], bad).await, case));
    }
    assert_eq!(
        delay.count_above(16 * 60, "200 bad messages: seconds of delay"),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn one_broken_consumer_of_four_delays_no_fifo_message_for_over_a_minute() {
    let arrivals = Vec::from_iter((0..400).map(|number| number * SECOND / 5));
    let (mut wait, mut dead) = (Measurements::default(), Measurements::default());
    for case in cases() {
        for kind in [Kind::Fifo { groups: 20 }, Kind::FifoBatches { groups: 20 }] {
            let case = Case {
                kind,
                consumers: 4,
                broken: 1,
                delays_retries: true,
                ..case
            };
            let outcome = case.run(&arrivals, |_| false).await;

            let waits = outcome
                .acked_after
                .iter()
                .map(|(number, after)| *after - arrivals[*number]);
            wait.0.push((waits.max().unwrap().as_secs(), case));
            dead.0.push((outcome.dead.len() as u64, case));
        }
    }

    let misses = [
        wait.count_above(59, "a broken consumer: seconds of waiting"),
        // A probe costs an attempt, so the broken consumer can, rarely, win all those of one message.
        dead.count_above(1, "a broken consumer: dead letters"),
    ];
    assert_eq!(misses, [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn with_fifo_batches_a_bad_group_does_not_delay_another() {
    let mut wait = Measurements::default();
    for case in cases() {
        let case = Case {
            // With seeds 3 and 4, good messages arrive between the probes of an open breaker.
            seed: case.seed + 2,
            kind: Kind::FifoBatches { groups: 2 },
            concurrency: 8,
            failure_ms: 0,
            ..case
        };
        // The bad group has a backlog, and the good one a message every 5 to 15 seconds.
        let (mut random, mut arrivals, mut next) = (case.random(), Vec::new(), Duration::ZERO);
        for _ in 0..100 {
            arrivals.extend([next, SECOND]);
            next += random.u32(5..=15) * SECOND;
        }

        let outcome = case.run(&arrivals, |number| number % 2 == 1).await;

        assert_eq!(outcome.acked_after.len(), 100, "{case:?}");
        let waits = outcome
            .acked_after
            .iter()
            .map(|(number, after)| *after - arrivals[*number]);
        wait.0.push((waits.max().unwrap().as_secs(), case));
    }
    assert_eq!(wait.count_above(0, "a bad group: seconds of waiting"), 0);
}
