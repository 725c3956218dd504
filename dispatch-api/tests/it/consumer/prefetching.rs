//! Prefetching keeps quick handlers busy, and harms neither slow ones nor other consumers.
//!
//! A round trip to the simulated queue takes 5 ms on average.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::without_early_cancellation;
use dispatch_api::consume::{
    Consumer, ConsumerHealth, ConsumerReport, Handler, Received, Settlement, Stop,
};
use dispatch_api::routes::RateLimit;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::redrive_queue::{Kind, RedriveQueue};
use super::support::{self, Log, SECOND, Scripted, Step, settings};
use crate::test_size::sized;

const MILLI: Duration = Duration::from_millis(1);
const HANDLERS: usize = 4;
const KINDS: [Kind; 3] = [
    Kind::OldestFirst,
    Kind::OneReceive,
    Kind::Fifo { groups: 100 },
];

fn backlog(kind: Kind, attempts: u32, messages: usize, seed: u64) -> RedriveQueue {
    RedriveQueue::new(kind, attempts, &vec![Duration::ZERO; messages], seed)
}

fn start(queue: &RedriveQueue, handler: impl Handler) -> (Stop, JoinHandle<ConsumerReport>) {
    let (queue, stop) = (Arc::new(queue.clone()), Stop::new());
    let requested = stop.clone();
    let running = async move {
        Consumer::new(settings(HANDLERS))
            .run(queue, handler, requested)
            .await
    };
    (stop, tokio::spawn(running))
}

fn number(received: &Received) -> usize {
    received.id().parse().unwrap()
}

fn unhandled_dead_letters(queue: &RedriveQueue, log: &Log) -> Vec<usize> {
    let handled =
        BTreeSet::<usize>::from_iter(log.get().begun.iter().map(|it| it.parse().unwrap()));
    let mut dead = queue.state().dead.clone();
    dead.retain(|number| !handled.contains(number));
    dead
}

/// Acknowledges `count` messages from number 300 on after `slow`, and the others after a millisecond.
fn turning_slow(log: &Log, count: usize, slow: Duration) -> impl Handler + use<> {
    let log = log.clone();
    move |received: Received| {
        let running = log.begin(&received);
        async move {
            let is_slow = (300..300 + count).contains(&number(&received));
            sleep(if is_slow { slow } else { MILLI }).await;
            drop(running);
            Settlement::Ack
        }
    }
}

#[tokio::test(start_paused = true)]
async fn quick_handlers_stay_busy_and_within_the_concurrency() {
    for kind in KINDS {
        let (queue, log, began) = (backlog(kind, 5, 2_000, 1), Log::default(), Instant::now());
        let _running = start(&queue, log.acks_after(4 * MILLI));
        queue.emptied().await;

        let busy = (4 * MILLI * 2_000).div_duration_f64(began.elapsed()) / HANDLERS as f64;
        assert!(
            busy > 0.75,
            "{kind:?}: the handlers were busy for {busy} of the time"
        );
        assert_eq!(log.get().max_running, HANDLERS, "{kind:?}");
        assert!(queue.state().max_in_flight <= 11 * HANDLERS, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn quick_handlers_keep_prefetching_on_a_link_that_has_become_slow() {
    for kind in KINDS {
        let queue = backlog(kind, 5, 3_000, 1);
        let _running = start(&queue, Log::default().acks_after(MILLI));
        sleep(100 * MILLI).await;
        queue.state().delay = 200 * MILLI;
        sleep(5 * SECOND).await;

        let before = queue.state().acked_at.len();
        sleep(5 * SECOND).await;

        // Without prefetching, each handler finishes at most one message in a round trip.
        let acked = queue.state().acked_at.len() - before;
        assert!(acked > 2 * 25 * HANDLERS, "{kind:?}: {acked}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_trickle_does_not_multiply_the_open_receives() {
    let arrivals = Vec::from_iter((0..400).map(|number| 50 * MILLI * number));
    // A FIFO receive takes one message, and each success allows one prefetch until the next response.
    for (kind, expected) in KINDS.into_iter().zip([1, 1, HANDLERS + 1]) {
        let queue = RedriveQueue::new(kind, 5, &arrivals, 1);
        let _running = start(&queue, Log::default().acks_after(MILLI));
        sleep(10 * SECOND).await;

        let mut max_open = 0;
        for _ in 0..100 {
            sleep(70 * MILLI).await;
            max_open = max_open.max(queue.state().open_receives);
        }

        assert_eq!(max_open, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_prefetched_for_slow_handlers_or_for_messages_with_few_attempts() {
    for (handler_time, attempts) in [(2 * SECOND, 5), (200 * MILLI, 5), (MILLI, 1), (MILLI, 4)] {
        // A FIFO message is in flight for exactly as long as it counts as in progress.
        let queue = backlog(Kind::Fifo { groups: 100 }, attempts, 200, 1);
        let _running = start(&queue, Log::default().acks_after(handler_time));
        queue.emptied().await;
        assert_eq!(
            queue.state().max_in_flight,
            HANDLERS,
            "{handler_time:?}, {attempts} attempts"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_consumer_gets_the_prefetched_messages_of_handlers_that_have_turned_slow() {
    // With three of five attempts used, a release is too costly, so nothing is prefetched.
    for (attempts, used) in [(5, 0), (5, 1), (5, 2), (10, 1), (u32::MAX, 20)] {
        for kind in KINDS {
            let case = format!("{kind:?}, {used} of {attempts} attempts");
            let (queue, first, second) = (
                backlog(kind, attempts, 380, 1),
                Log::default(),
                Log::default(),
            );
            queue.state().use_attempts(used);
            let _first = start(&queue, turning_slow(&first, 80, 200 * SECOND));
            sleep(2 * SECOND).await;
            let _second = start(&queue, second.acks_after(MILLI));

            sleep(10 * SECOND).await;
            assert_eq!(second.get().begun.len(), 80 - HANDLERS, "{case}");
            assert!(queue.state().dead.is_empty(), "{case}");
        }
    }
}

/// One job in ten is long, and one of three consumers is replaced every ten seconds.
#[tokio::test(start_paused = true)]
async fn restarts_dead_letter_no_more_jobs_than_they_would_without_prefetching() {
    let run = async |attempts, used, seed, may_prefetch: bool| {
        let mut queue = backlog(Kind::OldestFirst, attempts, 1_000, seed);
        queue.hides_attempt_limit = !may_prefetch;
        queue.state().use_attempts(used);
        let handler = move |received: Received| async move {
            let mut random = fastrand::Rng::with_seed(seed << 16 | number(&received) as u64);
            let is_long = number(&received) > 200 && random.u8(..10) == 0;
            sleep(if is_long { 120 * SECOND } else { 4 * MILLI }).await;
            Settlement::Ack
        };

        let mut stops = VecDeque::from([(); 3].map(|()| start(&queue, handler).0));
        for _ in 0..12 {
            sleep(10 * SECOND).await;
            stops.pop_front().unwrap().by(Instant::now() + 25 * SECOND);
            stops.push_back(start(&queue, handler).0);
        }
        queue.emptied().await;
        stops.iter().for_each(|stop| stop.by(Instant::now()));
        queue.state().dead.len()
    };

    let mut excess = 0;
    let rows = [(3, 0), (5, 1), (4, 0), (5, 0), (5, 2), (6, 1), (10, 1)];
    for (attempts, used) in rows.into_iter().take(sized(2, rows.len())) {
        let (mut with, mut without) = (0, 0);
        for seed in 0..sized(2, 8) {
            with += run(attempts, used, seed, true).await;
            without += run(attempts, used, seed, false).await;
        }
        println!(
            "{used} of {attempts} attempts used: {with} dead letters, and {without} without prefetching"
        );
        excess += with.saturating_sub(without);
    }
    assert_eq!(excess, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stop_starts_no_handler_after_its_deadline_and_dead_letters_no_unhandled_message() {
    for seed in 0..60 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (kind, attempts) = (random.choice(KINDS).unwrap(), random.u32(1..=6));
        let (queue, log) = (backlog(kind, attempts, 400, seed), Log::default());

        for _ in 0..4 {
            let (stop, running) = start(&queue, turning_slow(&log, 100, 60 * SECOND));
            sleep(MILLI * random.choice([50, 200, 2_000, 8_000]).unwrap()).await;
            let grace_period = SECOND * random.choice([1, 25]).unwrap();
            stop.by(Instant::now() + grace_period);

            sleep(grace_period).await;
            let begun = log.get().begun.len();
            assert!(running.await.unwrap().is_complete(), "seed {seed}");
            assert_eq!(log.get().begun.len(), begun, "seed {seed}");
        }

        assert_eq!(unhandled_dead_letters(&queue, &log), [0; 0], "seed {seed}");
    }
}

/// Each stop releases messages to consumers that are prefetching, and that are stopped next.
#[tokio::test(start_paused = true)]
async fn a_rolling_restart_dead_letters_no_unhandled_message() {
    for seed in 0..60 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (kind, attempts) = (random.choice(KINDS).unwrap(), random.u32(4..=6));
        let long_jobs = random.choice([HANDLERS, 3 * HANDLERS, 60]).unwrap();
        let (queue, log) = (backlog(kind, attempts, 4_000, seed), Log::default());
        let handler = || turning_slow(&log, long_jobs, 60 * SECOND);

        let (mut stop, mut running) = start(&queue, handler());
        sleep(SECOND).await;
        for _ in 0..8 {
            let grace_period = SECOND * random.choice([1, 25]).unwrap();
            stop.by(Instant::now() + grace_period);
            sleep(grace_period - 100 * MILLI).await;
            let successor = start(&queue, handler());
            assert!(running.await.unwrap().is_complete(), "seed {seed}");
            sleep(200 * MILLI).await;
            (stop, running) = successor;
        }
        stop.by(Instant::now());
        running.await.unwrap();

        assert_eq!(unhandled_dead_letters(&queue, &log), [0; 0], "seed {seed}");
    }
}

/// Each consumer meets the released messages behind a backlog, when it is already prefetching.
#[tokio::test(start_paused = true)]
async fn repeated_stops_during_long_jobs_dead_letter_no_unhandled_message() {
    let arrivals = Vec::from_iter((0..2_400_u32).map(|number| match number.checked_sub(400) {
        None => Duration::ZERO,
        Some(later) => 40 * SECOND * (later / 250) + 38 * SECOND,
    }));

    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let attempts = random.choice([5, 6]).unwrap();
        let long_jobs = random.choice([HANDLERS, 3 * HANDLERS, 60]).unwrap();
        let queue = RedriveQueue::new(Kind::RetriesLast, attempts, &arrivals, seed);
        let log = Log::default();

        for _ in 0..8 {
            let next_start = Instant::now() + 40 * SECOND;
            let (stop, running) = start(&queue, turning_slow(&log, long_jobs, 60 * SECOND));
            sleep(SECOND).await;
            stop.by(Instant::now() + SECOND * random.choice([1, 25]).unwrap());
            assert!(running.await.unwrap().is_complete(), "seed {seed}");
            sleep_until(next_start).await;
        }

        assert_eq!(unhandled_dead_letters(&queue, &log), [0; 0], "seed {seed}");
        assert_eq!(log.get().max_running, HANDLERS, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_cancels_handlers_early_only_for_a_waiting_last_attempt() {
    for (job, messages, acked) in [
        (24_900 * MILLI, &["job", "quick"][..], &["job"][..]),
        (23 * SECOND, &["last", "last job"], &["last job", "last"]),
        (60 * SECOND, &["last", "last job"], &["last"]),
        (60 * SECOND, &["last", "last job", "last job"], &["last"]),
    ] {
        // The step returns more messages than were requested, as if they were prefetched. The last
        // attempt that arrives last starts first.
        let step = Step::ReturnsAfter(
            Duration::ZERO,
            messages.iter().map(|id| (*id, None)).collect(),
        );
        let subscription = Scripted::unordered([step]);
        let handler = move |received: Received| async move {
            sleep(if received.id().ends_with("job") {
                job
            } else {
                MILLI
            })
            .await;
            Settlement::Ack
        };
        let (stop, running) = support::start(&subscription, settings(1), handler);

        sleep(MILLI).await;
        stop.by(Instant::now() + 25 * SECOND);
        assert!(running.await.unwrap().is_complete(), "{messages:?}");
        assert_eq!(subscription.settled(Settlement::Ack), acked, "{messages:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_cancels_only_as_many_handlers_as_needed_and_spares_last_attempts() {
    // The second receive exceeds the one free handler, so `last 2` has to wait behind `last 3`.
    let subscription = Scripted::unordered([
        Step::Returns(vec![("last 1", None), ("job", None), ("job", None)]),
        Step::ReturnsAfter(
            MILLI,
            vec![("unstarted", None), ("last 2", None), ("last 3", None)],
        ),
    ]);
    let (stop, running) = support::start(
        &subscription,
        settings(4),
        |received: Received| async move {
            sleep(if received.id() == "last 2" {
                MILLI
            } else {
                24_900 * MILLI
            })
            .await;
            Settlement::Ack
        },
    );

    sleep(2 * MILLI).await;
    stop.by(Instant::now() + 25 * SECOND);
    assert!(running.await.unwrap().is_complete());
    let mut acked = subscription.settled(Settlement::Ack);
    acked.sort();
    assert_eq!(acked, ["job", "last 1", "last 2", "last 3"]);
}

#[tokio::test(start_paused = true)]
async fn without_early_cancellation_all_prefetched_messages_start_in_one_turn() {
    for kind in KINDS {
        let (queue, log, stop) = (backlog(kind, 5, 400, 1), Log::default(), Stop::new());
        let consumer = without_early_cancellation(Consumer::new(settings(HANDLERS)));
        let handler = turning_slow(&log, 100, 2 * SECOND);
        let mut running = pin!(consumer.run(Arc::new(queue), handler, stop.clone()));
        while log.get().begun.len() < 300 + HANDLERS {
            timeout(MILLI, &mut running).await.unwrap_err();
        }

        stop.by(Instant::now() + 3 * SECOND);
        let report = running.await;
        assert_eq!(report.given_back, 0, "{kind:?}");
        assert!(report.abandoned > 0, "{kind:?}: nothing was prefetched");
    }
}

#[tokio::test(start_paused = true)]
async fn no_good_fifo_message_is_dead_lettered_behind_a_poison_message() {
    let queue = backlog(Kind::Fifo { groups: 20 }, 5, 1_000, 1);
    let handler = Log::default().handler(MILLI, |received| {
        // The followers in its group fail once each.
        let is_follower = number(received) > 500 && number(received).is_multiple_of(20);
        match number(received) == 500 || is_follower && received.redelivery_count() == Some(1) {
            true => Settlement::Retry,
            false => Settlement::Ack,
        }
    });
    let _running = start(&queue, handler);

    queue.emptied().await;
    assert_eq!(queue.state().dead, [500]);
}

#[tokio::test(start_paused = true)]
async fn a_long_handler_does_not_keep_the_others_from_receiving() {
    let arrivals = Vec::from_iter((0..20).map(|number| 100 * MILLI * number));
    let queue = RedriveQueue::new(Kind::OneReceive, 5, &arrivals, 1);
    let _running = start(&queue, |received: Received| async move {
        sleep(if number(&received) == 1 {
            240 * SECOND
        } else {
            MILLI
        })
        .await;
        Settlement::Ack
    });

    sleep(5 * SECOND).await;
    assert_eq!(queue.state().acked_at.len(), 19);
}

#[tokio::test(start_paused = true)]
async fn slow_handlers_reach_a_rate_limit_whose_burst_is_below_the_concurrency() {
    for kind in KINDS {
        let (queue, log) = (Arc::new(backlog(kind, 5, 100, 1)), Log::default());
        let mut settings = settings(10);
        settings.rate_limit = RateLimit::new(1.0, NonZeroU32::MIN);
        let consumer = Consumer::new(settings);

        let running = consumer.run(queue, log.acks_after(8 * SECOND), Stop::new());
        timeout(30 * SECOND, running).await.unwrap_err();
        assert!((29..=31).contains(&log.get().begun.len()), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_delivery_is_not_handled_once_its_lease_is_lost() {
    // This step returns more messages than were requested, as if they were prefetched.
    let steps = || {
        [Step::ReturnsAfter(
            MILLI,
            vec![("a", Some("a")), ("b", Some("b")), ("c", None)],
        )]
    };
    for subscription in [Scripted::log(steps()), Scripted::ordered(steps())] {
        let log = Log::default();
        let _running = support::start(&subscription, settings(1), log.acks_after(3 * SECOND));
        sleep(SECOND).await;
        subscription.lose_leases();

        sleep(20 * SECOND).await;
        assert_eq!(log.get().begun, ["a"]);
        assert_eq!(subscription.settled(Settlement::Retry), ["b", "c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn released_messages_do_not_keep_the_breaker_from_opening() {
    let (queue, began) = (backlog(Kind::OldestFirst, 5, 1_000, 1), Instant::now());
    let handler = move |_| async move {
        let is_outage = (100 * MILLI..600 * SECOND).contains(&began.elapsed());
        sleep(if is_outage { 10 * SECOND } else { MILLI }).await;
        if is_outage {
            Settlement::RetryAfter(SECOND)
        } else {
            Settlement::Ack
        }
    };
    let consumer = Consumer::new(settings(HANDLERS)).with_breaker();
    let health = consumer.health();

    let mut running = pin!(consumer.run(Arc::new(queue), handler, Stop::new()));
    timeout(25 * SECOND, &mut running).await.unwrap_err();
    assert_eq!(*health.borrow(), ConsumerHealth::BreakerOpen);
}

#[tokio::test(start_paused = true)]
async fn recurring_slow_handlers_cost_at_most_one_round_of_attempts() {
    let queue = backlog(Kind::OldestFirst, 5, 2_000, 1);
    let (stop, running) = start(&queue, |received: Received| async move {
        let is_slow = number(&received) % 200 >= 200 - HANDLERS;
        sleep(if is_slow { 20 * SECOND } else { MILLI }).await;
        Settlement::Ack
    });

    queue.emptied().await;
    stop.by(Instant::now());
    let released = running.await.unwrap().given_back;
    assert!((1..=9 * HANDLERS as u64).contains(&released), "{released}");
}
