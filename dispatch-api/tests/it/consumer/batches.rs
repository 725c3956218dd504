//! Groups that are handled in batches: the order of their settlements, and their last attempts.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Consumer, Settlement, Stop};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::redrive_queue::{Kind, RedriveQueue};
use super::support::{Log, SECOND, Scripted, Step, settings, start};
use crate::test_size::sized;

/// Returns a response with these messages of one group.
fn batch(group: &'static str, ids: &'static str) -> Step {
    Step::Returns(ids.split(' ').map(|id| (id, Some(group))).collect())
}

fn take_settled(subscription: &Scripted) -> String {
    let mut record = subscription.record();
    let mut ids = Vec::from_iter(record.settled.drain(..).map(|(id, _)| id));
    ids.sort();
    ids.join(" ")
}

#[tokio::test(start_paused = true)]
async fn every_free_handler_requests_a_whole_batch() {
    let subscription =
        Scripted::ordered_batches(["A", "B", "C", "D"].map(|it| batch(it, "0 1 2 3 4 5 6 7 8 9")));
    let log = Log::default();
    let _running = start(&subscription, settings(3), log.acks_after(SECOND));

    sleep(5 * SECOND).await;
    assert_eq!(log.get().max_running, 3);
    let sizes = Vec::from_iter(subscription.record().receives.iter().map(|it| it.1));
    assert_eq!(sizes, [10; 3]);
}

#[tokio::test(start_paused = true)]
async fn releases_wait_for_the_acks_of_their_group_but_handlers_do_not() {
    for (ids, handled, acked, released) in [
        ("a b c", 3, "a b c", ""),
        ("a b-fails c", 2, "a", "b-fails c"),
        ("last1-fails last2 c", 2, "last2", "c last1-fails"),
        (
            "last1-drops last2-fails last3",
            3,
            "last3",
            "last1-drops last2-fails",
        ),
    ] {
        let subscription = Scripted::ordered_batches([batch("A", ids)]);
        subscription.set_settlement_latency(10 * SECOND);
        let log = Log::default();
        let handler = log.handler(SECOND, |received| match received.id().split_once('-') {
            Some((_, "fails")) => Settlement::Retry,
            Some(_) => Settlement::Drop,
            None => Settlement::Ack,
        });
        let _running = start(&subscription, settings(1), handler);

        sleep(5 * SECOND).await;
        assert_eq!(log.get().begun.len(), handled, "{ids}");
        for expected in [acked, released] {
            sleep(10 * SECOND).await;
            assert_eq!(take_settled(&subscription), expected, "{ids}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_handles_last_attempts_until_its_deadline_and_releases_the_rest() {
    for (grace_period, acked, dead_lettered) in [(60, 3, 0), (5, 0, 3)] {
        let messages = [
            ("last1", "A"),
            ("last2", "A"),
            ("a", "A"),
            ("b", "B"),
            ("last3", "C"),
        ];
        let messages = messages.map(|(id, group)| (id, Some(group)));
        let subscription = Scripted::ordered_batches([Step::Returns(messages.to_vec())]);
        let (stop, running) = start(
            &subscription,
            settings(1),
            Log::default().acks_after(10 * SECOND),
        );

        sleep(SECOND).await;
        stop.by(Instant::now() + grace_period * SECOND);
        let report = running.await.unwrap();
        assert_eq!(
            (report.acked, report.dead_lettered, report.given_back),
            (acked, dead_lettered, 2)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_bad_messages_are_dead_lettered_through_restarts_and_an_open_breaker() {
    const MESSAGES: usize = 100;

    for seed in 0..sized(20, 300) {
        let mut random = fastrand::Rng::with_seed(seed);
        let groups = random.choice([1, 3, 20]).unwrap();
        let queue = RedriveQueue::new(
            Kind::FifoBatches { groups },
            random.u32(1..=5),
            &[Duration::ZERO; MESSAGES],
            seed,
        );
        let bad_percent = random.choice([2, 20, 80]).unwrap();
        let bad = Vec::from_iter((0..MESSAGES).filter(|_| random.u8(..100) < bad_percent));

        let mut settings = settings(random.usize(1..=8));
        settings.breaker_limit = random.choice([0, 60]).unwrap() * SECOND;
        let consumer = Consumer::new(settings);
        let failure = random
            .choice([Settlement::Retry, Settlement::RetryAfter(SECOND)])
            .unwrap();
        let log = Log::default();
        let run = |stop: &Stop| {
            let bad = bad.clone();
            let handler = log.handler(SECOND / 10, move |received| {
                match bad.contains(&received.id().parse().unwrap()) {
                    true => failure,
                    false => Settlement::Ack,
                }
            });
            consumer.run(Arc::new(queue.clone()), handler, stop.clone())
        };

        let consumers = random.choice([1, 4]).unwrap();
        for lifetime_ms in [random.u64(..1_000), random.u64(..5_000), 10_000_000] {
            let stop = Stop::new();
            let stopping = async {
                let _ = timeout(Duration::from_millis(lifetime_ms), queue.emptied()).await;
                stop.by(Instant::now() + 60 * SECOND);
            };
            let (reports, ()) =
                tokio::join!(join_all((0..consumers).map(|_| run(&stop))), stopping);
            assert!(reports.iter().all(|it| it.is_complete()), "seed {seed}");
        }

        let mut state = queue.state();
        state.dead.sort_unstable();
        assert_eq!(state.dead, bad, "seed {seed}");

        // A stable sort keeps the order in which each group was handled.
        let mut handled: Vec<usize> = log
            .get()
            .begun
            .iter()
            .map(|id| id.parse().unwrap())
            .collect();
        handled.sort_by_key(|number| number % groups);
        assert!(
            handled.is_sorted_by_key(|number| (number % groups, number)),
            "seed {seed}: {handled:?}"
        );
        handled.retain(|number| !bad.contains(number));
        assert_eq!(handled.len(), MESSAGES - bad.len(), "seed {seed}");
    }
}
