//! Tests the number and size of a consumer's concurrent receives, and its rate limit.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Handler, Received, Settlement, SourceError};
use dispatch_api::routes::RateLimit;
use tokio::time::{Instant, sleep};

use super::support::{Log, SECOND, Scripted, Step, acks_after, run_until_empty, settings, start};

const MILLISECOND: Duration = Duration::from_millis(1);

fn messages(count: usize) -> Vec<(&'static str, Option<&'static str>)> {
    vec![("m", None); count]
}

/// Returns steps that each respond after a second, with these numbers of messages.
fn responses(sizes: impl IntoIterator<Item = usize>) -> impl Iterator<Item = Step> {
    let response = |size| Step::ReturnsAfter(SECOND, messages(size));
    sizes.into_iter().map(response)
}

/// Returns the number of receives that started in each of these seconds.
fn receives_in(subscription: &Scripted, seconds: std::ops::Range<u64>) -> Vec<usize> {
    let receives = &subscription.record().receives;
    let second_of = |at: Instant| (at - receives[0].0).as_secs();
    let count = |second| {
        receives
            .iter()
            .filter(|it| second_of(it.0) == second)
            .count()
    };
    seconds.map(count).collect()
}

#[tokio::test(start_paused = true)]
async fn full_responses_multiply_the_receives_and_an_empty_queue_has_one() {
    for (max, concurrency, expected) in [
        (1, 3, [1, 2, 3, 3, 3, 3, 3, 3]),
        (1, 100, [1, 2, 4, 8, 16, 32, 64, 64]),
        (10, 35, [1, 2, 3, 3, 3, 3, 3, 3]),
        (10, 1_000, [1, 2, 4, 8, 16, 32, 64, 64]),
    ] {
        let steps = responses(vec![max; 300]);
        let subscription = match max {
            1 => Scripted::single(steps),
            _ => Scripted::batches_of_ten(steps),
        };
        let handler = acks_after(Duration::ZERO);
        let _running = start(&subscription, settings(concurrency), handler);
        sleep(300 * SECOND).await;
        assert_eq!(receives_in(&subscription, 0..8), expected);
        let idle: usize = receives_in(&subscription, 200..260).iter().sum();
        assert_eq!(idle, 3, "one poll of 20 seconds at a time");
        assert!(subscription.record().receives.iter().all(|it| it.1 == max));
    }
}

#[tokio::test(start_paused = true)]
async fn a_prompt_response_of_any_size_opens_a_receive_and_a_poll_that_waited_closes_one() {
    for (millis, open) in [
        (vec![20], 2),
        (vec![20, 20, 50], 4),
        (vec![5, 200, 200], 4),
        (vec![20, 20, 2_000], 2),
        (vec![5_000; 3], 1),
    ] {
        let steps = millis
            .iter()
            .map(|it| Step::ReturnsAfter(*it * MILLISECOND, messages(1)));
        let subscription = Scripted::batches_of_ten(steps);
        let _running = start(&subscription, settings(200), acks_after(Duration::ZERO));
        sleep(19 * SECOND).await;
        assert_eq!(
            subscription.record().receives.len() - millis.len(),
            open,
            "{millis:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_receive_is_replaced_while_other_polls_are_open() {
    let lost = Step::Fails(SourceError::transient("Reset", ""));
    let message = || Step::Returns(messages(1));
    let subscription = Scripted::single([message(), Step::Hangs, lost, message()]);
    let _running = start(&subscription, settings(8), acks_after(Duration::ZERO));
    for (millis, acked) in [(190, 1), (20, 2)] {
        sleep(millis * MILLISECOND).await;
        assert_eq!(subscription.settled(Settlement::Ack).len(), acked);
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_that_declares_no_limit_has_one_receive() {
    let subscription = Scripted::unordered(responses([10; 10]));
    let _running = start(&subscription, settings(200), acks_after(Duration::ZERO));
    sleep(10 * SECOND).await;
    assert_eq!(receives_in(&subscription, 0..4), [1; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_free_handler_waits_for_others_for_an_eighth_of_its_run_and_a_second_at_most() {
    for (runs, next_receive) in [
        (["800", "850", "1600"], 902),
        (["80000", "80500", "85000"], 81_000),
    ] {
        let first = runs.map(|millis| (millis, None));
        let steps = [Step::Returns(first.to_vec()), Step::Hangs];
        let subscription = Scripted::batches_of_ten(steps);
        let _running = start(
            &subscription,
            settings(3),
            |received: Received| async move {
                sleep(received.id().parse::<u32>().unwrap() * MILLISECOND).await;
                Settlement::Ack
            },
        );
        sleep(100 * SECOND).await;
        let receives = &subscription.record().receives;
        let second = (receives[1].0 - receives[0].0, receives[1].1);
        assert_eq!(
            (second, receives.len()),
            ((next_receive * MILLISECOND, 2), 2)
        );
    }
}

/// A handler that records when it starts. Its first run takes `first`, and the others no time.
fn timed(starts: &Arc<Mutex<Vec<Instant>>>, first: Duration) -> impl Handler + use<> {
    let starts = Arc::clone(starts);
    move |_: Received| {
        let mut starts = starts.lock().unwrap();
        let time = if starts.is_empty() {
            first
        } else {
            Duration::ZERO
        };
        starts.push(Instant::now());
        async move {
            sleep(time).await;
            Settlement::Ack
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_start_at_the_rate_limit_and_never_exceed_its_burst() {
    let backlog = || [Step::Returns(messages(100))];
    let after_a_long_poll = || [Step::ReturnsAfter(19 * SECOND, messages(1))].into_iter();
    for burst in [1, 5, 30] {
        for (subscription, first) in [
            (Scripted::unordered(backlog()), 0),
            (Scripted::batches_of_ten(backlog()), 0),
            (
                Scripted::batches_of_ten(after_a_long_poll().chain(backlog())),
                0,
            ),
            // The group's messages accumulate behind its slow first one.
            (
                Scripted::log([Step::Returns(vec![("m", Some("A")); 100])]),
                5,
            ),
        ] {
            let mut settings = settings(8);
            settings.rate_limit = RateLimit::new(5.0, NonZeroU32::new(burst).unwrap());
            let starts = Arc::default();
            let handler = timed(&starts, first * SECOND);
            let report = run_until_empty(&subscription, settings, handler).await;
            assert_eq!(report.acked, report.received);
            let starts = starts.lock().unwrap();
            for (index, start) in starts.iter().enumerate() {
                for (later, at) in starts[index..].iter().enumerate() {
                    let beyond_burst = (later as u32 + 1).saturating_sub(burst);
                    assert!(*at - *start >= beyond_burst * 200 * MILLISECOND, "{burst}");
                }
            }
            let elapsed = starts[99] - starts[0];
            assert!(elapsed <= (first + 20) * SECOND, "{burst}: {elapsed:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_excess_of_a_rate_limit_is_not_received_and_the_rest_comes_in_batches() {
    let subscription = Scripted::batches_of_ten([Step::Returns(messages(10_000))]);
    let mut settings = settings(200);
    settings.rate_limit = RateLimit::new(100.0, NonZeroU32::new(100).unwrap());
    let log = Log::default();
    let (stop, running) = start(&subscription, settings, log.acks_after(Duration::ZERO));
    sleep(10 * SECOND + MILLISECOND).await;
    stop.by(Instant::now());
    let report = running.await.unwrap();
    assert_eq!((report.received, report.acked), (1_100, 1_100));
    assert_eq!(subscription.record().receives.len(), 110);
}

#[tokio::test(start_paused = true)]
async fn at_a_low_rate_a_receive_waits_for_one_token_only() {
    let subscription = Scripted::batches_of_ten([Step::Returns(messages(100))]);
    let mut settings = settings(20);
    settings.rate_limit = RateLimit::new(0.1, NonZeroU32::new(20).unwrap());
    let log = Log::default();
    let _running = start(&subscription, settings, log.acks_after(Duration::ZERO));
    sleep(11 * SECOND).await;
    assert_eq!(log.get().begun.len(), 21);
}
