//! Tests that each message group is handled serially and in order, and that groups run
//! concurrently.

use dispatch_api::ErrorClass;
use dispatch_api::consume::{ConsumerReport, Received, SettleError, Settlement, SourceError};
use tokio::time::{Duration, sleep};

use super::support::{Log, SECOND, Scripted, Step, acks_after, run_until_empty, settings};

const A: Option<&str> = Some("A");
const B: Option<&str> = Some("B");

#[tokio::test(start_paused = true)]
async fn a_slow_message_with_more_of_its_group_buffered_delays_no_other_group() {
    let mut first = vec![("a1", A), ("a2", A), ("a3", A)];
    let others = ["B", "C", "D", "E", "F"];
    first.extend(others.map(|group| (group, Some(group))));
    let later: Vec<Step> = [
        "G", "H", "I", "J", "K", "L", "M", "N", "O", "P", "Q", "R", "S", "T",
    ]
    .into_iter()
    .map(|group| Step::Returns(vec![(group, Some(group))]))
    .collect();
    let subscription = Scripted::ordered(std::iter::once(Step::Returns(first)).chain(later));
    run_until_empty(
        &subscription,
        settings(8),
        |received: Received| async move {
            match received.id() {
                "a1" => sleep(100 * SECOND).await,
                _ => sleep(SECOND).await,
            }
            Settlement::Ack
        },
    )
    .await;
    let settled = subscription.settled(Settlement::Ack);
    let (groups, group_a) = settled.split_at(19);
    assert_eq!(group_a, ["a1", "a2", "a3"]);
    assert_eq!(groups.len(), 19, "all of B to T were done while A was held");
}

#[tokio::test(start_paused = true)]
async fn a_group_is_handled_one_message_at_a_time_and_in_order_across_receives() {
    let subscription = Scripted::ordered([
        Step::Returns(vec![("a1", A), ("b1", B), ("a2", A)]),
        Step::Returns(vec![("a3", A)]),
        Step::Returns(vec![("b2", B)]),
    ]);
    let log = Log::default();
    run_until_empty(&subscription, settings(4), log.acks_after(SECOND)).await;
    assert_eq!(log.get().max_running, 2);
    let begun = &log.get().begun;
    for (group, expected) in [("a", vec!["a1", "a2", "a3"]), ("b", vec!["b1", "b2"])] {
        let of_group = begun.iter().filter(|id| id.starts_with(group));
        assert_eq!(of_group.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_message_of_a_group_waits_for_the_settlement_and_for_a_free_handler() {
    let first = vec![("a1", Some("a")), ("a2", Some("a"))];
    let second = vec![("b1", Some("b")), ("c1", Some("c"))];
    let subscription = Scripted::ordered([Step::Returns(first), Step::Returns(second)]);
    subscription.set_settlement_latency(SECOND);
    let log = Log::default();
    let report = run_until_empty(&subscription, settings(2), log.acks_after(3 * SECOND)).await;
    assert_eq!((report.acked, log.get().max_running), (4, 2));
    assert_eq!(log.get().begun, ["a1", "b1", "a2", "c1"]);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_is_not_ordered_handles_a_group_in_parallel() {
    let subscription = Scripted::unordered([Step::Returns(vec![("a1", A), ("a2", A)])]);
    let log = Log::default();
    run_until_empty(&subscription, settings(2), log.acks_after(SECOND)).await;
    assert_eq!(log.get().max_running, 2);
}

#[tokio::test(start_paused = true)]
async fn on_a_retry_the_rest_of_the_group_goes_back_unhandled_and_other_groups_do_not() {
    for retry in [Settlement::Retry, Settlement::RetryAfter(SECOND)] {
        let subscription = Scripted::ordered([Step::Returns(vec![
            ("a1", A),
            ("a2", A),
            ("b1", B),
            ("a3", A),
            ("b2", B),
        ])]);
        let log = Log::default();
        let handler = log.handler(Duration::ZERO, move |received| match received.id() {
            "a1" => retry,
            _ => Settlement::Ack,
        });
        let report = run_until_empty(&subscription, settings(5), handler).await;
        assert_eq!(log.get().begun, ["a1", "b1", "b2"]);
        let settled = subscription.record().settled.clone();
        let first = settled.iter().find(|(id, _)| id.starts_with('a'));
        assert_eq!(
            first,
            Some(&("a1".to_owned(), retry)),
            "the head goes first"
        );
        let back = subscription.settled(Settlement::Retry);
        assert!(
            back.ends_with(&["a2".to_owned(), "a3".to_owned()]),
            "{back:?}"
        );
        assert_eq!((report.acked, report.retried, report.given_back), (2, 1, 2));
        assert!(report.is_complete());
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_redelivered_before_its_retry_is_confirmed_restarts_its_group() {
    let subscription = Scripted::ordered([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        // The broker redelivers the first message before the response to its retry arrives.
        Step::Returns(vec![("a1", A), ("a2", A)]),
    ]);
    let (begun, report) = retry_a1_once(&subscription).await;
    assert_eq!(begun, ["a1", "a1", "a2"]);
    assert_eq!((report.acked, report.retried, report.given_back), (2, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_locked_group_from_a_later_receive_restart_the_group() {
    // The first message had no attempt left, so the broker removed it and continued with the group.
    let subscription = Scripted::ordered([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        Step::Returns(vec![("a3", A)]),
    ]);
    let (begun, report) = retry_a1_once(&subscription).await;
    assert_eq!(begun, ["a1", "a3"]);
    assert_eq!((report.acked, report.retried, report.given_back), (1, 1, 1));
}

/// Retries the first delivery of `a1`. Returns the ids in the order handled, and the report.
async fn retry_a1_once(subscription: &Scripted) -> (Vec<String>, ConsumerReport) {
    let log = Log::default();
    let begun = log.clone();
    let retries_once = move |received: &Received| {
        let begun = &begun.get().begun;
        let is_first = begun.iter().filter(|id| *id == "a1").count() == 1;
        match received.id() == "a1" && is_first {
            true => Settlement::Retry,
            false => Settlement::Ack,
        }
    };
    let handler = log.handler(SECOND, retries_once);
    let report = run_until_empty(subscription, settings(4), handler).await;
    let begun = log.get().begun.clone();
    (begun, report)
}

#[tokio::test(start_paused = true)]
async fn messages_from_later_receives_are_released_with_the_rest_of_their_group() {
    let subscription = Scripted::log([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        Step::Returns(vec![("a3", A), ("b1", B)]),
        Step::ReturnsAfter(3 * SECOND, vec![("a1", A), ("a2", A), ("a3", A)]),
    ]);
    let (begun, report) = retry_a1_once(&subscription).await;
    let group_a: Vec<&String> = begun.iter().filter(|id| *id != "b1").collect();
    // The third receive started before the release, and begins with the first released message.
    assert_eq!(group_a, ["a1", "a1", "a2", "a3"]);
    assert_eq!((report.acked, report.retried, report.given_back), (4, 1, 2));
}

#[tokio::test(start_paused = true)]
async fn messages_that_arrive_while_their_group_is_being_released_are_released_too() {
    let subscription = Scripted::log([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        // This receive is open during the release, and returns later messages of the group.
        Step::ReturnsAfter(2 * SECOND, vec![("a3", A), ("a4", A)]),
        Step::Returns(vec![("a1", A), ("a2", A)]),
        Step::Returns(vec![("a3", A), ("a4", A)]),
    ]);
    subscription.set_settlement_latency(SECOND / 4);
    let (begun, report) = retry_a1_once(&subscription).await;
    assert_eq!(begun, ["a1", "a1", "a2", "a3", "a4"]);
    assert_eq!((report.acked, report.retried, report.given_back), (4, 1, 3));
}

#[tokio::test(start_paused = true)]
async fn a_released_group_restarts_with_the_messages_of_the_next_receive() {
    // A retry can be a copy, with an id of its own.
    let subscription = Scripted::log([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        Step::ReturnsAfter(2 * SECOND, vec![("b1", B)]),
        Step::Returns(vec![("a2", A), ("a1 as a copy", A)]),
    ]);
    let (begun, report) = retry_a1_once(&subscription).await;
    let group_a: Vec<&String> = begun.iter().filter(|id| *id != "b1").collect();
    assert_eq!(group_a, ["a1", "a2", "a1 as a copy"]);
    assert_eq!((report.acked, report.retried, report.given_back), (3, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_failed_settlement_releases_the_rest_of_its_group() {
    let error = || SourceError::new(ErrorClass::Transient, "Timeout", "no answer");
    for failure in [SettleError::Lost(None), SettleError::Unknown(error())] {
        let subscription =
            Scripted::ordered([Step::Returns(vec![("a1", A), ("a2", A), ("b1", B)])]);
        subscription.fail_next_settlement("a1", failure);
        let log = Log::default();
        let handler = log.acks_after(Duration::ZERO);
        let report = run_until_empty(&subscription, settings(3), handler).await;
        assert_eq!(log.get().begun, ["a1", "b1"]);
        assert_eq!(subscription.settled(Settlement::Retry), ["a2"]);
        assert_eq!(
            (report.acked, report.given_back, report.unsettled),
            (1, 1, 1)
        );
        assert!(!report.is_complete());
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_continues_after_a_dropped_message() {
    let subscription = Scripted::ordered([Step::Returns(vec![("a1", A), ("a2", A)])]);
    let report = run_until_empty(
        &subscription,
        settings(2),
        |received: Received| async move {
            match received.id() {
                "a1" => Settlement::Drop,
                _ => Settlement::Ack,
            }
        },
    )
    .await;
    assert_eq!((report.dropped, report.acked), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn buffering_is_bounded_if_a_source_keeps_delivering_a_blocked_group() {
    let steps = (0..200).map(|_| Step::Returns(vec![("a", A)]));
    let subscription = Scripted::ordered(steps);
    let (stop, running) =
        super::support::start(&subscription, settings(2), acks_after(250 * SECOND));
    sleep(200 * SECOND).await;
    assert_eq!(
        subscription.record().receives.len(),
        20,
        "ten for each handler"
    );
    stop.by(tokio::time::Instant::now() + 100 * SECOND);
    let report = running.await.unwrap();
    assert_eq!(
        (report.received, report.given_back, report.acked),
        (20, 19, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_retried_in_place_lets_no_later_one_overtake() {
    let subscription = Scripted::copies([
        Step::Returns(vec![("a1", A), ("a2", A)]),
        Step::Returns(vec![("a1", A), ("a3", A)]),
        Step::ReturnsAfter(2 * SECOND, vec![]),
        Step::Returns(vec![("a1", A), ("a2", A), ("a3", A)]),
    ]);
    let (begun, _) = retry_a1_once(&subscription).await;
    assert_eq!(begun, ["a1", "a1", "a2", "a3"]);
}
