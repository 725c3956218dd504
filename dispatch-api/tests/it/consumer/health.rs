//! The health that a consumer reports, by the results of its handlers and settlements.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::ConsumerHealth::{
    self, BreakerOpen, LeasesLost, NotConsuming, NothingAcknowledged, Ok, PartitionBlocked,
    SettlementsFailing,
};
use dispatch_api::consume::{Consumer, ConsumerSettings, Received, SettleError, Settlement, Stop};
use tokio::time::sleep;

use super::redrive_queue::{Kind, RedriveQueue};
use super::support::{HealthHistory, SECOND, Scripted, Step, settings};

/// Delivers one message per word, and returns the changes of health between the start and the end.
async fn changes(mut settings: ConsumerSettings, words: &str) -> Vec<ConsumerHealth> {
    let subscription = Scripted::unordered([]);
    for (number, word) in words.split_whitespace().enumerate() {
        let id = &*format!("{word} {number}").leak();
        subscription.push(Step::ReturnsAfter(SECOND, vec![(id, None)]));
        if word.ends_with('!') {
            subscription.fail_next_settlement(id, SettleError::Lost(None));
        }
    }
    let handler = |received: Received| async move {
        match received.id().split([' ', '!']).next().unwrap() {
            "ack" => Settlement::Ack,
            "drop" => Settlement::Drop,
            "retry" => Settlement::Retry,
            "later" => Settlement::RetryAfter(SECOND),
            "exempt" => {
                received.exempt_from_breaker();
                Settlement::Retry
            }
            "hang" => std::future::pending().await,
            _ => unreachable!("a handler that panics"),
        }
    };
    settings.until_empty = true;
    let history = Arc::new(HealthHistory::default());
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&history) as _);
    consumer
        .run(Arc::new(subscription), handler, Stop::new())
        .await;
    let mut changes = history.get();
    assert_eq!((changes.remove(0), changes.pop()), (Ok, Some(NotConsuming)));
    changes
}

#[tokio::test(start_paused = true)]
async fn health_follows_the_results() {
    // `!` marks a settlement that fails.
    for (words, expected) in [
        ("retry later hang panic retry ack", &[BreakerOpen, Ok][..]),
        (&("retry ".repeat(120) + "ack"), &[BreakerOpen, Ok]),
        (
            &("retry ".repeat(130) + "ack"),
            &[BreakerOpen, NothingAcknowledged, Ok],
        ),
        (&"drop exempt ".repeat(9), &[]),
        (
            &("drop exempt ".repeat(10) + "ack"),
            &[NothingAcknowledged, Ok],
        ),
        ("ack! ack! ack ack! ack!", &[]),
        ("retry! drop! ack! ack", &[SettlementsFailing, Ok]),
        ("ack! retry ack! retry ack! retry", &[SettlementsFailing]),
    ] {
        assert_eq!(
            changes(settings(1).with_breaker(), words).await,
            expected,
            "{words}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_reported_without_the_breaker_too() {
    assert_eq!(
        changes(settings(1), &"retry ".repeat(20)).await,
        [NothingAcknowledged]
    );
}

#[tokio::test(start_paused = true)]
async fn one_exempted_message_is_no_alarm_but_twenty_are() {
    for (messages, attempts, expected) in [
        (1, 5, &[Ok, NotConsuming][..]),
        (1, 50, &[Ok, NotConsuming]),
        (20, 5, &[Ok, NothingAcknowledged, NotConsuming]),
    ] {
        let arrivals = vec![Duration::ZERO; messages];
        let queue = Arc::new(RedriveQueue::new(Kind::OldestFirst, attempts, &arrivals, 0));
        let history = Arc::new(HealthHistory::default());
        let mut settings = settings(8);
        settings.until_empty = true;

        let handler = |received: Received| async move {
            received.exempt_from_breaker();
            Settlement::Retry
        };
        let consumer = Consumer::new(settings).with_observer(Arc::clone(&history) as _);
        consumer.run(queue, handler, Stop::new()).await;
        assert_eq!(
            history.get(),
            expected,
            "{messages} with {attempts} attempts"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_queue_that_only_dead_letters_is_not_healthy() {
    let queue = Arc::new(RedriveQueue::new(
        Kind::OldestFirst,
        5,
        &[Duration::ZERO; 3],
        0,
    ));
    let history = Arc::new(HealthHistory::default());
    let mut settings = settings(8).with_breaker();
    settings.until_empty = true;
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&history) as _);
    consumer
        .run(queue, |_| async { Settlement::Retry }, Stop::new())
        .await;
    assert_eq!(history.get(), [Ok, NothingAcknowledged, NotConsuming]);
}

#[tokio::test(start_paused = true)]
async fn leases_that_are_lost_again_and_again_are_reported_until_that_ends() {
    // Each job takes a minute, and a quick message follows it. `x` loses its leases, and `-` waits.
    for (jobs, at_once, expected) in [
        ("xx", 1, &[][..]),
        ("x", 5, &[]),
        ("xx-xx", 1, &[]),
        ("xxkxx", 1, &[]),
        ("xxxx", 1, &[LeasesLost]),
        ("xxxk", 1, &[LeasesLost, Ok]),
        ("xxx-", 1, &[LeasesLost, Ok]),
    ] {
        let (subscription, history) = (Scripted::unordered([]), Arc::new(HealthHistory::default()));
        let consumer = Consumer::new(settings(8)).with_observer(Arc::clone(&history) as _);
        let handler = |received: Received| async move {
            sleep(SECOND * if received.id() == "job" { 58 } else { 0 }).await;
            sleep(SECOND * if received.lease().is_lost() { 2 } else { 0 }).await;
            Settlement::Ack
        };

        let script = async {
            for job in jobs.chars() {
                if job == '-' {
                    sleep(1_200 * SECOND).await;
                    continue;
                }
                subscription.push(Step::Returns(vec![("job", None); at_once]));
                sleep(30 * SECOND).await;
                if job == 'x' {
                    subscription.lose_leases();
                }
                sleep(40 * SECOND).await;
                subscription.push(Step::Returns(vec![("quick", None)]));
                sleep(10 * SECOND).await;
            }
        };
        tokio::select! {
            _ = consumer.run(Arc::new(subscription.clone()), handler, Stop::new()) => unreachable!(),
            () = script => assert_eq!(history.get()[1..], *expected, "{jobs}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_fails_for_over_a_schedule_blocks_its_partition_until_its_records_are_gone() {
    // The first of two keys fails for this many of its records.
    let log = Kind::InPlaceLog { groups: 2 };
    for (kind, failing, expected) in [
        (log, 1, &[][..]),
        (log, 5, &[PartitionBlocked, Ok]),
        (log, 30, &[PartitionBlocked, Ok]),
        (Kind::Fifo { groups: 2 }, 30, &[]),
    ] {
        let arrivals = Vec::from_iter((0..60).map(|number| number * 30 * SECOND));
        let queue = RedriveQueue::new(kind, 5, &arrivals, 0);
        let history = Arc::new(HealthHistory::default());
        let handler = async move |received: Received| match received.json::<usize>()? {
            number if number % 2 == 0 && number / 2 < failing => Err("a bad record".into()),
            _ => Result::Ok(()),
        };

        let consumer = Consumer::default().with_observer(Arc::clone(&history) as _);
        let running = consumer.run_until(queue, handler, sleep(3_600 * SECOND));
        running.await.unwrap();

        let mut changes = history.get();
        // Once the other key has no more records, the handler does acknowledge nothing.
        changes
            .iter_mut()
            .filter(|it| **it == NothingAcknowledged)
            .for_each(|it| *it = Ok);
        changes.dedup();
        assert_eq!(
            changes[1..changes.len() - 1],
            *expected,
            "{kind:?}, {failing}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_channel_follows_the_health_until_the_consumer_is_dropped() {
    let subscription = Scripted::unordered([Step::ReturnsAfter(SECOND, vec![("last", None)])]);
    let consumer = Consumer::default();
    let mut health = consumer.health();
    assert_eq!(*health.borrow(), NotConsuming);

    let changes = async {
        for expected in [Ok, NothingAcknowledged] {
            health.changed().await.unwrap();
            assert_eq!(*health.borrow(), expected);
        }
    };
    tokio::select! {
        _ = consumer.run(Arc::new(subscription), async |_| Settlement::Retry, Stop::new()) => unreachable!(),
        () = changes => {}
    }

    assert_eq!(*health.borrow(), NotConsuming);
}
