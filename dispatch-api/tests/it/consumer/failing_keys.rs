//! Failing keys and outages on simulated queues that delete old messages, with default settings.
//!
//! `--nocapture` shows the measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerHealth, Received, Settlement, Stop};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::redrive_queue::{Kind, Limits, RedriveQueue};
use super::support::SECOND;
use crate::test_size::sized;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// The random part of a request's time.
const AVERAGE_LATENCY: Duration = Duration::from_millis(5);
/// The delays between five attempts, with the most jitter.
const SCHEDULE: Duration = Duration::from_secs(540);

const fn fifo(groups: usize) -> Kind {
    Kind::Fifo { groups }
}

const fn log(groups: usize) -> Kind {
    Kind::InPlaceLog { groups }
}

#[derive(Clone, Copy, Debug)]
struct Situation {
    kind: Kind,
    limits: Limits,
    /// The messages that are there at the start.
    backlog: usize,
    /// The time between two later messages of one key. They arrive until the end.
    interval: Option<Duration>,
    length: Duration,
    consumers: usize,
    /// How long each consumer runs before another replaces it.
    lifetime: Duration,
    has_breaker: bool,
    /// The average time of a request.
    round_trip: Duration,
}

/// A call of the handler.
#[derive(Clone, Copy)]
struct Call {
    number: usize,
    key: usize,
    attempt: u32,
    at: Duration,
}

struct Outcome {
    dead: Vec<usize>,
    /// For each key, the age of its oldest unfinished message at the worst time.
    max_lags: BTreeMap<usize, Duration>,
}

impl Situation {
    fn new(kind: Kind, length: Duration) -> Self {
        Self {
            kind,
            limits: Limits {
                retention: 4 * DAY,
                // The limit of a NATS consumer that the source has created.
                unacknowledged: 100_000,
                // Kafka's buffer, with records of 1 KiB.
                buffer: 32_000,
            },
            backlog: 0,
            interval: None,
            length,
            consumers: 1,
            lifetime: length,
            has_breaker: false,
            round_trip: Duration::from_millis(20),
        }
    }

    fn every(self, interval: Duration) -> Self {
        let interval = Some(interval);
        Self { interval, ..self }
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn arrivals(self) -> Vec<Duration> {
        let step = self.interval.map(|it| it / self.kind.groups() as u32);
        let later = step.into_iter().flat_map(|it| (0..).map(move |n| it * n));
        let mut arrivals = vec![Duration::ZERO; self.backlog];
        arrivals.extend(later.take_while(|at| *at < self.length));
        arrivals
    }

    /// Fails if a message expires, or if a key is handled out of order.
    async fn run(self, fails: impl Fn(Call) -> bool + Clone + Send + Sync + 'static) -> Outcome {
        let (arrivals, began) = (Arc::new(self.arrivals()), Instant::now());
        let mut queue = RedriveQueue::new(self.kind, 5, &arrivals, 1);
        queue.subscribers = self.consumers;
        queue.polls_race = self.consumers > 1;
        queue.state().limits = self.limits;
        queue.state().delay = self.round_trip - AVERAGE_LATENCY;

        let latest = Arc::new(Mutex::new(BTreeMap::<usize, usize>::new()));
        let max_lags = Arc::new(Mutex::new(BTreeMap::<usize, Duration>::new()));
        let handler = {
            let (arrivals, max_lags) = (Arc::clone(&arrivals), Arc::clone(&max_lags));
            async move |received: Received| {
                let number: usize = received.id().parse().unwrap();
                let call = Call {
                    number,
                    key: self.kind.group_of(number).unwrap_or_default(),
                    attempt: received.redelivery_count().unwrap(),
                    at: began.elapsed(),
                };
                if let Some(key) = self.kind.group_of(number) {
                    let previous = latest.lock().unwrap().insert(key, number);
                    assert!(previous <= Some(number), "{number} is late: {self:?}");
                }
                let lag = call.at - arrivals[number];
                let mut max_lags = max_lags.lock().unwrap();
                let max_lag = max_lags.entry(call.key).or_default();
                *max_lag = lag.max(*max_lag);

                match fails(call) {
                    true => Err("the dependency has failed".into()),
                    false => Ok(()),
                }
            }
        };

        let consume = async |_| {
            while began.elapsed() < self.length {
                let consumer = match self.has_breaker {
                    true => Consumer::default().with_breaker(),
                    false => Consumer::default(),
                };
                let running =
                    consumer.run_until(queue.clone(), handler.clone(), sleep(self.lifetime));
                running.await.unwrap();
            }
        };
        join_all((0..self.consumers).map(consume)).await;

        let state = queue.state();
        assert_eq!(state.expired.len(), 0, "messages have expired: {self:?}");
        let mut max_lags = max_lags.lock().unwrap().clone();
        let dead = BTreeSet::from_iter(&state.dead);
        for (number, arrival) in arrivals.iter().enumerate() {
            if !dead.contains(&number) && !state.acked_at.contains_key(&number) {
                let key = self.kind.group_of(number).unwrap_or_default();
                let max_lag = max_lags.entry(key).or_default();
                *max_lag = (self.length - *arrival).max(*max_lag);
            }
        }
        Outcome {
            dead: state.dead.clone(),
            max_lags,
        }
    }
}

impl Outcome {
    fn max_lag(&self, is_selected: impl Fn(usize) -> bool) -> Duration {
        let lags = self.max_lags.iter().filter(|(key, _)| is_selected(**key));
        lags.map(|(_, lag)| *lag).max().unwrap()
    }
}

/// Prints the cases, and fails if any has missed its bound.
#[derive(Default)]
struct Table {
    misses: usize,
}

impl Table {
    fn check<T: PartialOrd + std::fmt::Debug>(&mut self, case: &str, value: T, bound: T) {
        let verdict = if value <= bound { "" } else { ": MISSED" };
        println!("{case}: {value:.0?}, at most {bound:.0?}{verdict}");
        self.misses += usize::from(value > bound);
    }

    fn finish(self) {
        assert_eq!(self.misses, 0);
    }
}

/// Whether a message is among this many in a hundred.
fn is_among(percent: u32, number: usize) -> bool {
    fastrand::Rng::with_seed(number as u64).u32(..100) < percent
}

#[tokio::test(start_paused = true)]
async fn a_key_that_always_fails_stops_falling_behind_and_loses_nothing() {
    let keys = sized(3, 50);
    let busy = |kind| Situation::new(kind, 21 * MINUTE).every(sized(20, 1) * SECOND);
    let (on_fifo, batches) = (busy(fifo(keys)), busy(Kind::FifoBatches { groups: keys }));
    let shared = on_fifo.with(|it| (it.consumers, it.length) = (3, 3 * it.length));
    let on_log = busy(log(keys)).every(sized(200, 1) * SECOND / 10);
    let paused = busy(log(keys)).with(|it| it.limits.buffer = 40);
    let guarded = |situation: Situation| situation.with(|it| it.has_breaker = true);

    let for_days = |kind| {
        let situation = Situation::new(kind, sized(6 * HOUR, 8 * DAY)).every(2 * MINUTE);
        situation.with(|it| (it.limits.retention, it.limits.buffer) = (it.length / 2, 20))
    };
    let restarted = for_days(fifo(2)).with(|it| it.lifetime = HOUR);

    // The failing keys, the percentage of other messages that fail once, and the retry schedules.
    let mut table = Table::default();
    for (case, situation, failing, percent, schedules) in [
        ("FIFO", on_fifo, 1, 0, 2),
        ("FIFO, a breaker", guarded(on_fifo), 1, 0, 2),
        ("FIFO, three consumers", shared, 1, 0, 6),
        ("FIFO, batches", batches, 1, 0, 2),
        ("FIFO, other failures", on_fifo, 1, 2, 2),
        ("FIFO, days", for_days(fifo(2)), 1, 0, 2),
        ("FIFO, days, restarts", restarted, 1, 0, 2),
        ("log", on_log, 1, 0, 2),
        ("log, days", for_days(log(2)), 1, 0, 2),
        ("log, paused", paused, 1, 0, 2),
        ("log, paused, a breaker", guarded(paused), 1, 0, 2),
        ("log, paused, two keys", paused, 2, 0, 2),
    ] {
        let fails = move |call: Call| {
            call.key < failing || call.attempt == 1 && is_among(percent, call.number)
        };
        let outcome = situation.run(fails).await;

        let keys = situation.kind.groups();
        assert!(outcome.dead.iter().all(|it| it % keys < failing), "{case}");
        let lags = [true, false].map(|it| outcome.max_lag(|key| (key < failing) == it));
        table.check(&format!("{case}: its lag"), lags[0], schedules * SCHEDULE);
        table.check(
            &format!("{case}: others' lag"),
            lags[1],
            schedules * SCHEDULE,
        );
    }
    table.finish();
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_days_dead_letters_messages_before_they_expire() {
    let retention = sized(HOUR, DAY);
    for kind in [fifo(1), fifo(3), log(1), log(3)] {
        for has_breaker in [false, true] {
            let situation = Situation::new(kind, 2 * retention).every(3 * MINUTE);
            let situation = situation.with(|it| {
                (it.limits.retention, it.limits.buffer) = (retention, 20);
                it.has_breaker = has_breaker;
            });

            let lag = situation.run(|_| true).await.max_lag(|_| true);
            let expected = retention / 2..retention / 2 + SCHEDULE;
            assert!(expected.contains(&lag), "{lag:?}: {situation:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_all_keys_does_not_empty_the_queue_into_the_dead_letters() {
    let (half_hour, six_hours) = (HOUR / 2, 6 * HOUR);
    let backlog =
        |kind, length| Situation::new(kind, length).with(|it| it.backlog = sized(10_000, 50_000));
    let paused = |kind| backlog(kind, half_hour).with(|it| it.limits.buffer = 500);
    let shared = |kind| backlog(kind, half_hour).with(|it| it.consumers = 3);
    let nats = Kind::OneReceive;

    // Before the outage, one message in twenty fails once.
    fn outage(call: Call) -> bool {
        call.at >= SECOND / 2 || call.attempt == 1 && is_among(5, !call.number)
    }
    let total: fn(Call) -> bool = outage;
    // The handler ignores one message in ten, which therefore succeeds.
    let partial: fn(Call) -> bool = |call| outage(call) && !is_among(10, call.number);
    let in_backlog: fn(Call) -> bool = |call| call.number >= 1_000;

    // The last column has the dead letters of 0.2.0.
    let small = [
        (backlog(fifo(3), six_hours), partial, 141),
        (backlog(fifo(50), half_hour), total, 179),
        (paused(log(2)), in_backlog, 6),
        (paused(log(50)), in_backlog, 176),
        (backlog(nats, half_hour), partial, 3_491),
    ];
    let large = [
        (backlog(fifo(50), half_hour), partial, 177),
        (shared(fifo(50)), total, 180),
        (backlog(log(1), six_hours), total, 47),
        (backlog(fifo(2), six_hours), total, 95),
        (backlog(fifo(1), six_hours), total, 47),
        (backlog(fifo(50), six_hours), total, 2_373),
        (backlog(log(50), six_hours), total, 2_371),
        (backlog(log(50_000), half_hour), total, 3_514),
        (backlog(log(50_000), six_hours), total, 31_310),
        (backlog(nats, half_hour), total, 3_491),
        (backlog(nats, six_hours), total, 47_503),
        (shared(nats), total, 3_517),
    ];

    let mut table = Table::default();
    for (situation, fails, before) in small.iter().chain(sized(&[][..], &large)) {
        let Situation {
            kind,
            length,
            consumers,
            ..
        } = situation;
        let case = format!("{kind:?}, {length:?}, {consumers} consumers");
        table.check(
            &case,
            situation.run(*fails).await.dead.len(),
            before * 6 / 5,
        );
    }

    // Failing keys have paused this partition before the outage, while others succeeded. Only reading
    // on shows the outage, which costs at most the records in the buffer.
    let dead = paused(log(50)).run(total).await.dead.len();
    table.check("already paused", dead, 111 + 500);
    table.finish();
}

#[tokio::test(start_paused = true)]
async fn only_a_key_that_has_run_out_of_retries_loses_them_for_its_old_messages() {
    // The first key's messages are numbered 0, 2, 4 and so on, and are soon older than a schedule.
    let always = |dead: &'static [usize]| move |call: Call| dead.contains(&call.number);
    for kind in [fifo(2), log(2)] {
        let situation = Situation::new(kind, HOUR)
            .every(MINUTE)
            .with(|it| it.backlog = 20);

        // After a success, the key survives a failure of three minutes again.
        let since = Arc::new(Mutex::new(None));
        let fails = move |call: Call| {
            let is_early = || call.at < *since.lock().unwrap().get_or_insert(call.at) + 3 * MINUTE;
            always(&[0, 2])(call) || call.number == 6 && is_early()
        };
        assert_eq!(situation.run(fails).await.dead, [0, 2], "{kind:?}");

        // A new message of an exhausted key has its whole schedule.
        let quiet = Situation::new(kind, HOUR).every(20 * MINUTE);
        let fails = |call: Call| call.key == 0 && call.at < 26 * MINUTE;
        assert_eq!(quiet.run(fails).await.dead, [0], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_delay_that_the_handler_chose_is_never_shortened() {
    for kind in [fifo(2), log(2)] {
        let queue = RedriveQueue::new(kind, 2, &[Duration::ZERO; 200], 1);
        let handler = async |received: Received| match received.group() {
            Some("0") => Settlement::RetryAfter(HOUR),
            _ => Settlement::Ack,
        };

        let consumer = Consumer::default();
        let mut running = pin!(consumer.run(Arc::new(queue.clone()), handler, Stop::new()));
        timeout(HOUR / 2, &mut running).await.unwrap_err();
        let is_blocked = *consumer.health().borrow() == ConsumerHealth::PartitionBlocked;
        assert_eq!(is_blocked, kind == log(2));

        timeout(5 * HOUR - 29 * MINUTE, running).await.unwrap_err();
        assert_eq!(queue.state().dead.len(), 5, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_retries_stop_no_good_message() {
    let backlog = sized(6_000, 50_000);
    // A quarter of the backlog fails. A good message follows every five seconds, among the retries.
    let is_bad = move |number: usize| number < backlog && number.is_multiple_of(4);
    for kind in [Kind::OneReceive, log(2 * backlog)] {
        let situation = Situation::new(kind, 10 * MINUTE).every(5 * SECOND * kind.groups() as u32);
        let times = Arc::new(Mutex::new(Vec::new()));
        let successes = Arc::clone(&times);
        let fails = move |call: Call| {
            let mut successes = successes.lock().unwrap();
            successes.extend((!is_bad(call.number)).then_some(call.at));
            is_bad(call.number)
        };
        // Retries go first, so the handlers must be able to keep up with them.
        let situation =
            situation.with(|it| (it.backlog, it.round_trip) = (backlog, AVERAGE_LATENCY));
        situation.run(fails).await;

        let times = times.lock().unwrap();
        let pause = times.windows(2).map(|it| it[1] - it[0]).max().unwrap();
        assert_eq!(times.len(), backlog / 4 * 3 + 120, "{kind:?}");
        assert!(pause < 10 * SECOND, "{kind:?}: {pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_of_retries_is_no_outage_if_they_are_deliberate_or_unlimited() {
    let deliberate = |received: &Received| received.exempt_from_breaker();
    for (is_unlimited, mark) in [(false, deliberate as fn(&Received)), (true, |_| {})] {
        let mut queue = RedriveQueue::new(Kind::OneReceive, 5, &[Duration::ZERO; 1_501], 1);
        queue.hides_attempt_limit = is_unlimited;
        let handler = move |received: Received| async move {
            mark(&received);
            match received.id() {
                "1500" => Settlement::Ack,
                _ => Settlement::RetryAfter(HOUR),
            }
        };

        let consumer = Consumer::default();
        let running = consumer.run(Arc::new(queue.clone()), handler, Stop::new());
        timeout(10 * SECOND, running).await.unwrap_err();
        assert_eq!(queue.state().acked_at.len(), 1, "{is_unlimited}");
    }
}
