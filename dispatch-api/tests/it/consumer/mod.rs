//! The consumer over a scripted subscription, on a paused clock.

mod batch_handler;
mod batches;
mod breaker;
mod caller;
mod failing;
mod failing_keys;
mod fallible;
mod groups;
mod health;
mod holding;
mod prefetching;
mod properties;
mod receiving;
mod redrive_queue;
mod reopening;
mod retry_delay;
mod stopping;
mod support;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Received, Settlement};
use tokio::time::sleep;

use self::support::{Log, SECOND, Scripted, Step, acks_after, run_until_empty, settings};

#[tokio::test(start_paused = true)]
async fn the_concurrency_limit_is_reached_and_never_exceeded() {
    let first = ["a", "b", "c"].map(|id| (id, None)).to_vec();
    let second = ["d", "e", "f"].map(|id| (id, None)).to_vec();
    let subscription = Scripted::unordered([Step::Returns(first), Step::Returns(second)]);
    let log = Log::default();
    let report = run_until_empty(&subscription, settings(3), log.acks_after(SECOND)).await;
    assert_eq!(log.get().max_running, 3);
    assert_eq!((report.received, report.acked), (6, 6));
    assert!(report.is_complete());
}

#[tokio::test(start_paused = true)]
async fn a_receive_requests_no_more_messages_than_there_are_free_handlers() {
    let subscription = Scripted::unordered([
        Step::Returns(vec![("a", None), ("b", None)]),
        Step::Returns(vec![("c", None)]),
    ]);
    run_until_empty(&subscription, settings(4), acks_after(SECOND)).await;
    let requested: Vec<usize> = subscription
        .record()
        .receives
        .iter()
        .map(|(_, n)| *n)
        .collect();
    assert_eq!(requested[..3], [4, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_received_while_every_handler_runs() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a", None), ("b", None)])]);
    run_until_empty(&subscription, settings(2), acks_after(100 * SECOND)).await;
    let record = subscription.record();
    let waited = record.receives[1].0 - record.receives[0].0;
    assert_eq!(waited, 100 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_settlement_does_not_occupy_a_handler_slot() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a", None), ("b", None)])]);
    subscription.set_settlement_latency(100 * SECOND);
    let report = run_until_empty(&subscription, settings(1), acks_after(SECOND)).await;
    assert_eq!(report.acked, 2);
    let record = subscription.record();
    let began = record.receives[0].0;
    let second = (record.receives[1].0 - began, record.receives[1].1);
    assert_eq!(second, (SECOND, 1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_source_has_at_most_ten_unsettled_deliveries_per_handler() {
    let messages: Vec<(&str, Option<&str>)> = (0..30).map(|_| ("m", None)).collect();
    let subscription = Scripted::unordered([Step::Returns(messages)]);
    subscription.set_settlement_latency(100 * SECOND);
    let handler = acks_after(Duration::ZERO);
    let report = run_until_empty(&subscription, settings(2), handler).await;
    assert_eq!(report.acked, 30);
    let record = subscription.record();
    let began = record.receives[0].0;
    let first = record.receives.iter().filter(|(at, _)| *at == began);
    assert_eq!(first.map(|(_, requested)| requested).sum::<usize>(), 20);
}

#[tokio::test(start_paused = true)]
async fn one_slow_handler_holds_nobody_else_up() {
    let steps = ["b", "c", "d", "e"].map(|id| Step::Returns(vec![(id, None)]));
    let first = Step::Returns(vec![("slow", None)]);
    let subscription = Scripted::unordered(std::iter::once(first).chain(steps));
    run_until_empty(
        &subscription,
        settings(2),
        |received: Received| async move {
            if received.id() == "slow" {
                sleep(100 * SECOND).await;
            }
            Settlement::Ack
        },
    )
    .await;
    let settled = subscription.settled(Settlement::Ack);
    assert_eq!(settled, ["b", "c", "d", "e", "slow"]);
}

#[tokio::test(start_paused = true)]
async fn each_delivery_is_settled_with_the_result_of_its_handler() {
    let ids = ["ack", "retry", "after", "drop"].map(|id| (id, None));
    let subscription = Scripted::unordered([Step::Returns(ids.to_vec())]);
    let report = run_until_empty(
        &subscription,
        settings(4),
        |received: Received| async move {
            match received.id() {
                "ack" => Settlement::Ack,
                "retry" => Settlement::Retry,
                "after" => Settlement::RetryAfter(7 * SECOND),
                _ => Settlement::Drop,
            }
        },
    )
    .await;
    let mut settled = subscription.record().settled.clone();
    settled.sort_by(|a, b| a.0.cmp(&b.0));
    let expected = [
        ("ack", Settlement::Ack),
        ("after", Settlement::RetryAfter(7 * SECOND)),
        ("drop", Settlement::Drop),
        ("retry", Settlement::Retry),
    ];
    assert_eq!(settled, expected.map(|(id, how)| (id.to_owned(), how)));
    assert_eq!((report.acked, report.retried, report.dropped), (1, 2, 1));
    assert!(report.is_complete());
}

#[tokio::test(start_paused = true)]
async fn until_empty_ends_after_an_empty_receive_with_nothing_in_flight() {
    let subscription = Scripted::unordered([
        Step::Returns(vec![("a", None)]),
        Step::Returns(Vec::new()),
        Step::Returns(vec![("b", None)]),
    ]);
    // The first empty receive returns while "a" is in flight.
    let report = run_until_empty(
        &subscription,
        settings(2),
        acks_after(Duration::from_millis(150)),
    )
    .await;
    assert_eq!((report.received, report.acked), (2, 2));
    assert_eq!(subscription.record().closed, 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_receive_that_began_after_the_last_settlement_shows_that_nothing_is_left() {
    let subscription = Scripted::unordered([
        Step::Returns(vec![("a", None)]),
        // This receive is open while "a" is retried.
        Step::ReturnsAfter(3 * SECOND, Vec::new()),
        Step::Returns(vec![("a", None)]),
    ]);
    let report = run_until_empty(&subscription, settings(2), |_: Received| async {
        sleep(SECOND).await;
        Settlement::Retry
    })
    .await;
    assert_eq!((report.received, report.retried), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn until_empty_waits_for_retry_delays_of_a_minute_and_reports_longer_ones() {
    for (pause, received, postponed) in [(60, 2, 1), (61, 1, 1)] {
        let subscription = Scripted::unordered([Step::Returns(vec![("a", None)])]);
        let returning = tokio::spawn({
            let subscription = subscription.clone();
            async move {
                sleep(Duration::from_secs(pause)).await;
                subscription.push(Step::Returns(vec![("a", None)]));
            }
        });
        let requested = Arc::new(Mutex::new(vec![
            Duration::from_secs(3_600),
            Duration::from_secs(pause),
        ]));
        let report = run_until_empty(&subscription, settings(2), move |_: Received| {
            let pause = requested.lock().unwrap().pop().unwrap();
            async move { Settlement::RetryAfter(pause) }
        })
        .await;
        returning.abort();
        assert_eq!((report.received, report.postponed), (received, postponed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_is_a_dead_letter_unless_a_log_releases_it() {
    let steps = || {
        [Step::Returns(vec![
            ("last 1", Some("A")),
            ("last 2", Some("A")),
        ])]
    };
    for (subscription, expected) in [
        (Scripted::ordered(steps()), (2, 0)),
        (Scripted::log(steps()), (1, 1)),
    ] {
        let handler = |_: Received| async { Settlement::RetryAfter(600 * SECOND) };
        let report = run_until_empty(&subscription, settings(2), handler).await;
        assert_eq!((report.dead_lettered, report.given_back), expected);
        assert_eq!((report.retried, report.postponed), (0, 0));
        assert!(report.is_complete());
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_that_returns_empty_responses_at_once_is_not_polled_in_a_busy_loop() {
    let empty = || Step::Returns(Vec::new());
    let subscription = Scripted::unordered([
        Step::Returns(vec![("a", None)]),
        empty(),
        empty(),
        empty(),
        empty(),
    ]);
    run_until_empty(
        &subscription,
        settings(2),
        acks_after(Duration::from_millis(700)),
    )
    .await;
    let record = subscription.record();
    let empties = record.receives[1..].windows(2);
    for pair in empties {
        let apart = pair[1].0 - pair[0].0;
        assert!(apart >= Duration::from_millis(200), "{apart:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn until_empty_needs_two_empty_responses_in_a_row() {
    let message = || vec![("m", Some("A"))];
    let responses = [
        vec![],
        message(),
        vec![],
        message(),
        vec![],
        vec![],
        message(),
    ];
    let subscription = Scripted::ordered(responses.map(Step::Returns));
    let report = run_until_empty(&subscription, settings(1), acks_after(SECOND)).await;
    assert_eq!(report.acked, 2);
}
