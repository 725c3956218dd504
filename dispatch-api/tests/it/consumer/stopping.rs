//! Graceful shutdown of a consumer: it meets its deadline, and reports every delivery.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerReport, Received, Settlement, SourceError, Stop};
use tokio::time::{Instant, sleep};

use super::support::{Log, SECOND, Scripted, Step, acks_after, settings, start};

const A: Option<&str> = Some("A");

#[tokio::test(start_paused = true)]
async fn a_stop_lets_handlers_finish_and_a_locked_group_continue_while_a_receive_is_open() {
    struct Case {
        subscription: Scripted,
        concurrency: usize,
        released_after_secs: u32,
        acked: u64,
        ended_after_secs: u32,
    }

    let steps = || {
        [Step::Returns(vec![
            ("a1", A),
            ("a2", A),
            ("a3", A),
            ("a4", A),
        ])]
    };
    let cases = [
        Case {
            subscription: Scripted::ordered(steps()),
            concurrency: 4,
            released_after_secs: 20,
            acked: 3,
            ended_after_secs: 23,
        },
        Case {
            subscription: Scripted::log(steps()),
            concurrency: 4,
            released_after_secs: 1,
            acked: 1,
            ended_after_secs: 19,
        },
        // The only handler is busy, so no receive is open.
        Case {
            subscription: Scripted::ordered([Step::ReturnsAfter(
                Duration::ZERO,
                vec![("a", A); 4],
            )]),
            concurrency: 1,
            released_after_secs: 1,
            acked: 1,
            ended_after_secs: 7,
        },
    ];

    for case in cases {
        let (stop, running) = start(
            &case.subscription,
            settings(case.concurrency),
            acks_after(8 * SECOND),
        );
        sleep(SECOND).await;
        let stopped_at = Instant::now();
        stop.by(stopped_at + 60 * SECOND);

        sleep(case.released_after_secs * SECOND).await;
        assert_eq!(
            case.subscription.settled(Settlement::Retry).len() as u64,
            4 - case.acked
        );

        let report = running.await.unwrap();
        assert_eq!(
            (report.acked, report.given_back, report.abandoned),
            (case.acked, 4 - case.acked, 0)
        );
        assert!(report.is_complete());
        assert_eq!(stopped_at.elapsed(), case.ended_after_secs * SECOND);
        assert_eq!(case.subscription.record().closed, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_does_not_continue_a_group_whose_next_handler_the_deadline_would_cancel() {
    let steps = || [Step::Returns(vec![("a", A); 10])];
    for (handler_time, grace_period, acked) in [(9, 25, 1), (2, 10, 4)] {
        for subscription in [
            Scripted::ordered(steps()),
            Scripted::ordered_batches(steps()),
        ] {
            let handler = acks_after(handler_time * SECOND);
            let (stop, running) = start(&subscription, settings(10), handler);
            sleep(SECOND).await;
            stop.by(Instant::now() + grace_period * SECOND);

            let report = running.await.unwrap();
            assert_eq!(
                (report.acked, report.given_back, report.abandoned),
                (acked, 10 - acked, 0)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_handles_the_last_attempts_of_a_locked_group_and_releases_the_rest() {
    let locked: fn([Step; 1]) -> Scripted = Scripted::ordered;

    // A handler takes two seconds, and the stop begins after one.
    let mut missed = Vec::new();
    for (broker, ids, grace_secs, handled, released, stop_secs) in [
        (locked, "last1 last2 last3", 60, "last1 last2 last3", "", 5),
        (locked, "a b last1 c", 60, "a b last1", "c", 5),
        // The deadline leaves less than the usual margin.
        (locked, "last1 last2", 4, "last1 last2", "", 3),
        // Nothing else prolongs a stop, and the deadline holds.
        (locked, "a b c", 60, "a", "b c", 1),
        (
            locked,
            "last1 last2 last3",
            2,
            "last1 last2",
            "last2 last3",
            2,
        ),
        // A last attempt does not overtake a message that is to be retried.
        (locked, "a-fails last1", 60, "a-fails", "a-fails last1", 1),
        (
            Scripted::ordered_batches,
            "a last1 b",
            60,
            "a last1",
            "b",
            3,
        ),
        // A release costs no attempt here.
        (Scripted::log, "last1 last2", 60, "last1", "last2", 1),
    ] {
        let messages = ids.split(' ').map(|id| (id, A)).collect();
        let subscription = broker([Step::ReturnsAfter(Duration::ZERO, messages)]);
        let log = Log::default();
        let handler = log.handler(2 * SECOND, |it| match it.id().ends_with("fails") {
            true => Settlement::Retry,
            false => Settlement::Ack,
        });
        let (stop, running) = start(&subscription, settings(1), handler);

        sleep(SECOND).await;
        let stopped_at = Instant::now();
        stop.by(stopped_at + grace_secs * SECOND);
        running.await.unwrap();

        let mut retried = subscription.settled(Settlement::Retry);
        retried.sort();
        let (begun, retried) = (log.get().begun.join(" "), retried.join(" "));
        let outcome = (&*begun, &*retried, stopped_at.elapsed().as_secs());
        if outcome != (handled, released, stop_secs) {
            missed.push(format!("{ids}, within {grace_secs} s: {outcome:?}"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_consumer_cancels_its_handlers_and_finishes_its_settlements() {
    let subscription =
        Scripted::unordered([Step::Returns(vec![("handled", None), ("running", None)])]);
    subscription.set_settlement_latency(5 * SECOND);
    let log = Log::default();
    let (_stop, running) = start(&subscription, settings(1), log.acks_after(2 * SECOND));

    sleep(3 * SECOND).await;
    running.abort();
    sleep(SECOND / 2).await;
    assert_eq!(log.get().running, 0);

    sleep(60 * SECOND).await;
    assert_eq!(
        subscription.record().settled,
        [("handled".to_owned(), Settlement::Ack)]
    );
}

#[tokio::test(start_paused = true)]
async fn messages_received_after_a_stop_are_handled_if_a_release_would_cost_an_attempt() {
    let slow_receive = || Step::ReturnsAfter(10 * SECOND, vec![("a", A), ("b", None)]);
    for (subscription, handled) in [
        (Scripted::ordered([slow_receive()]), 2),
        // A log-based broker counts no attempts, so its deliveries are released instead.
        (Scripted::log([slow_receive()]), 0),
    ] {
        let (stop, running) = start(&subscription, settings(4), acks_after(Duration::ZERO));
        sleep(SECOND).await;
        stop.by(Instant::now() + 30 * SECOND);
        let report = running.await.unwrap();
        assert_eq!((report.acked, report.given_back), (handled, 2 - handled));
        let receives = subscription.record().receives.len();
        assert_eq!(receives, 1, "nothing more was received");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_still_runs_at_the_deadline_is_dropped_and_its_delivery_is_released() {
    let subscription = Scripted::unordered([Step::Returns(vec![("fast", None), ("slow", None)])]);
    let log = Log::default();
    let (stop, running) = start(&subscription, settings(2), {
        let log = log.clone();
        move |received: Received| {
            let log = log.clone();
            async move {
                let _running = log.begin(&received);
                match received.id() {
                    "fast" => sleep(3 * SECOND).await,
                    _ => sleep(100 * SECOND).await,
                }
                Settlement::Ack
            }
        }
    });
    sleep(SECOND).await;
    let stopped_at = Instant::now();
    stop.by(stopped_at + 5 * SECOND);
    let report = running.await.unwrap();
    assert_eq!(stopped_at.elapsed(), 5 * SECOND);
    assert_eq!(log.get().running, 0);
    assert_eq!((report.acked, report.abandoned, report.retried), (1, 1, 0));
    assert_eq!(subscription.settled(Settlement::Retry), ["slow"]);
    assert!(report.is_complete());
}

#[tokio::test(start_paused = true)]
async fn settlements_that_are_under_way_at_the_deadline_are_waited_for() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a", None)])]);
    subscription.set_settlement_latency(4 * SECOND);
    let (stop, running) = start(&subscription, settings(1), acks_after(2 * SECOND));
    sleep(SECOND).await;
    stop.by(Instant::now() + 2 * SECOND);
    let report = running.await.unwrap();
    assert_eq!((report.acked, report.abandoned), (1, 0));
    assert_eq!(subscription.settled(Settlement::Ack), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_receive_that_never_ends_is_dropped_at_the_deadline() {
    let subscription = Scripted::unordered([Step::Hangs]);
    let (stop, running) = start(&subscription, settings(1), acks_after(Duration::ZERO));
    sleep(SECOND).await;
    let stopped_at = Instant::now();
    stop.by(stopped_at + 5 * SECOND);
    assert_eq!(running.await.unwrap(), ConsumerReport::default());
    assert_eq!(stopped_at.elapsed(), 5 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_stop_before_the_start_receives_nothing_and_closes() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a", None)])]);
    let stop = Stop::new();
    stop.by(Instant::now() + SECOND);
    let consumer = Consumer::new(settings(1));
    let handler = acks_after(Duration::ZERO);
    let report = consumer
        .run(Arc::new(subscription.clone()), handler, stop)
        .await;
    assert_eq!(report, ConsumerReport::default());
    assert_eq!(subscription.record().receives.len(), 0);
    assert_eq!(subscription.record().closed, 1);
}

#[tokio::test(start_paused = true)]
async fn the_earliest_of_several_stop_deadlines_applies() {
    let subscription = Scripted::unordered([Step::Returns(vec![("slow", None)])]);
    let (stop, running) = start(&subscription, settings(1), acks_after(1_000 * SECOND));
    sleep(SECOND).await;
    let stopped_at = Instant::now();
    stop.by(stopped_at + 100 * SECOND);
    sleep(SECOND).await;
    stop.by(stopped_at + 200 * SECOND);
    stop.by(stopped_at + 10 * SECOND);
    let report = running.await.unwrap();
    assert_eq!(stopped_at.elapsed(), 10 * SECOND);
    assert_eq!(report.abandoned, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_the_backoff_after_a_failed_receive() {
    let subscription = Scripted::unordered([Step::Fails(SourceError::config("Broken", ""))]);
    let mut settings = settings(1);
    settings.pause = 1_000 * SECOND;
    settings.max_pause = 1_000 * SECOND;
    let (stop, running) = start(&subscription, settings, acks_after(Duration::ZERO));
    sleep(SECOND).await;
    let stopped_at = Instant::now();
    stop.by(stopped_at + 30 * SECOND);
    assert_eq!(running.await.unwrap().failed_receives, 1);
    assert_eq!(stopped_at.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_may_run_again_after_its_stop() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a", None)])]);
    let consumer = Consumer::new({
        let mut settings = settings(1);
        settings.until_empty = true;
        settings
    });
    for id in ["a", "b"] {
        if id == "b" {
            subscription.push(Step::Returns(vec![("b", None)]));
        }
        let handler = acks_after(Duration::ZERO);
        let report = consumer
            .run(Arc::new(subscription.clone()), handler, Stop::new())
            .await;
        assert_eq!(report.acked, 1, "{id}");
    }
}
