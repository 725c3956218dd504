//! Tests how a consumer handles failing handlers, failing receives and panicking observers.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{
    Consumer, Lease, Observer, Received, SettleError, Settlement, SourceError, Stop,
};
use tokio::time::sleep;

use super::support::{SECOND, Scripted, Step, acks_after, run_until_empty, settings};

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_handler_or_its_future_is_retried_later_and_affects_no_other_delivery() {
    let ids = ["call", "future", "fine"].map(|id| (id, None)).to_vec();
    let subscription = Scripted::unordered([Step::Returns(ids)]);
    let report = run_until_empty(&subscription, settings(3), |received: Received| {
        assert!(received.id() != "call", "a panic in the call");
        async move {
            assert!(received.id() != "future", "a panic in the future");
            Settlement::Ack
        }
    })
    .await;
    for (id, settlement) in &subscription.record().settled {
        let is_later = matches!(settlement, Settlement::RetryAfter(_));
        assert_eq!(is_later, id != "fine", "{id} {settlement:?}");
    }
    assert_eq!((report.retried, report.acked), (2, 1));
    let told = subscription.record().events.clone();
    assert!(told.contains(&"call panicked".to_owned()), "{told:?}");
    assert!(told.contains(&"future panicked".to_owned()), "{told:?}");
}

#[test]
fn a_failed_handler_is_retried_after_pauses_that_double_up_to_a_quarter_of_an_hour() {
    let settings = settings(1);
    let pauses = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900];
    for (count, pause) in (1..).zip(pauses).chain([(u32::MAX, 900)]) {
        let received =
            Received::new("m", "", Lease::unlimited()).with_redelivery_count(Some(count));
        let Settlement::RetryAfter(asked) = settings.retry_later(&received) else {
            unreachable!("a retry without a pause");
        };
        let (asked, pause) = (asked.as_secs_f64(), f64::from(pause));
        assert!(
            (pause * 0.8..=(pause * 1.2).min(900.0)).contains(&asked),
            "{asked} after delivery {count}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_panics_when_it_is_dropped_is_retried_and_frees_its_slot() {
    struct Fragile;
    impl Drop for Fragile {
        fn drop(&mut self) {
            assert!(std::thread::panicking(), "a panic in the end of a handler");
        }
    }
    let steps = ["fragile", "a", "b"].map(|id| Step::Returns(vec![(id, None)]));
    let subscription = Scripted::unordered(steps);
    let mut settings = settings(1);
    settings.handler_timeout = SECOND;
    let report = run_until_empty(&subscription, settings, |received: Received| async move {
        if received.id() == "fragile" {
            let _fragile = Fragile;
            std::future::pending::<()>().await;
        }
        Settlement::Ack
    })
    .await;
    assert_eq!((report.received, report.acked, report.retried), (3, 2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_takes_too_long_is_dropped_and_its_delivery_is_retried_later() {
    let subscription = Scripted::unordered([Step::Returns(vec![("slow", None)])]);
    let mut settings = settings(1);
    settings.handler_timeout = 3 * SECOND;
    let report = run_until_empty(&subscription, settings, acks_after(100 * SECOND)).await;
    assert_eq!((report.retried, report.acked), (1, 0));
    let record = subscription.record();
    assert_eq!(record.events, ["slow timed out", "slow retry_after ok"]);
    assert_eq!(record.receives[1].0 - record.receives[0].0, 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn receives_that_fail_are_repeated_after_a_pause_that_grows_up_to_its_bound() {
    let cases = [
        (
            ErrorClass::Transient,
            vec![200, 400, 800, 1_600, 3_200, 5_000, 5_000],
        ),
        (
            ErrorClass::Permanent,
            vec![1_000, 2_000, 4_000, 5_000, 5_000, 5_000, 5_000],
        ),
        (
            ErrorClass::Config,
            vec![1_000, 2_000, 4_000, 5_000, 5_000, 5_000, 5_000],
        ),
        // A delay that the broker requests applies until the consumer's own backoff exceeds it.
        (
            ErrorClass::RetryAfter(Duration::from_millis(1_500)),
            vec![1_500, 1_500, 1_500, 1_600, 3_200, 5_000, 5_000],
        ),
        // No delay exceeds `max_pause`.
        (
            ErrorClass::RetryAfter(Duration::from_secs(3_600)),
            vec![5_000; 7],
        ),
    ];
    for (class, pauses) in cases {
        let failures = (0..7).map(|_| Step::Fails(SourceError::new(class, "Broken", "")));
        let subscription = Scripted::unordered(failures.chain([Step::Returns(vec![("a", None)])]));
        let mut settings = settings(1);
        settings.max_pause = 5 * SECOND;
        let report = run_until_empty(&subscription, settings, acks_after(Duration::ZERO)).await;
        assert_eq!((report.failed_receives, report.acked), (7, 1), "{class:?}");
        let record = subscription.record();
        let apart: Vec<u128> = record
            .receives
            .windows(2)
            .take(7)
            .map(|pair| (pair[1].0 - pair[0].0).as_millis())
            .collect();
        assert_eq!(apart, pauses, "{class:?}");
        let mut events: Vec<String> = (1..=7)
            .zip(pauses)
            .map(|(in_a_row, pause)| format!("Broken {in_a_row} {pause}"))
            .collect();
        events.push("recovered after 7".to_owned());
        events.push("a ack ok".to_owned());
        assert_eq!(record.events, events);
    }
}

#[tokio::test(start_paused = true)]
async fn a_successful_receive_resets_the_backoff() {
    let fails = || Step::Fails(SourceError::transient("Broken", ""));
    let subscription = Scripted::unordered([
        fails(),
        fails(),
        Step::Returns(vec![("a", None)]),
        fails(),
        Step::Returns(vec![("b", None)]),
    ]);
    run_until_empty(&subscription, settings(1), acks_after(Duration::ZERO)).await;
    let events = subscription.record().events.clone();
    assert!(events.contains(&"Broken 1 200".to_owned()));
    assert!(events.contains(&"Broken 2 400".to_owned()));
    assert_eq!(
        events.iter().filter(|line| *line == "Broken 1 200").count(),
        2
    );
}

/// An observer that panics at every settlement and failure.
struct Panicking;

impl Observer for Panicking {
    fn settled(&self, _: &Received, _: Settlement, _: Result<(), &SettleError>) {
        unreachable!("an observer that panics");
    }

    fn handler_panicked(&self, _: &Received) {
        unreachable!("an observer that panics");
    }

    fn handler_timed_out(&self, _: &Received) {
        unreachable!("an observer that panics");
    }

    fn receive_failed(&self, _: &SourceError, _: u64, _: Duration) {
        unreachable!("an observer that panics");
    }

    fn receive_recovered(&self, _: u64) {
        unreachable!("an observer that panics");
    }
}

#[tokio::test(start_paused = true)]
async fn an_observer_that_panics_changes_nothing() {
    let ids = ["fine", "panics", "slow"].map(|id| (id, None)).to_vec();
    let subscription = Scripted::unordered([
        Step::Fails(SourceError::transient("Broken", "")),
        Step::Returns(ids),
    ]);
    let mut settings = settings(3);
    settings.until_empty = true;
    settings.handler_timeout = SECOND;
    let consumer = Consumer::new(settings).with_observer(Arc::new(Panicking));
    let handler = |received: Received| async move {
        assert!(received.id() != "panics");
        if received.id() == "slow" {
            sleep(100 * SECOND).await;
        }
        Settlement::Ack
    };
    let report = consumer
        .run(Arc::new(subscription.clone()), handler, Stop::new())
        .await;
    assert_eq!((report.received, report.acked, report.retried), (3, 1, 2));
    assert!(report.is_complete());
}
