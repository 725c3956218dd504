//! The deliveries that an open circuit breaker holds, and when it settles them.

use std::time::Duration;

use dispatch_api::consume::{Received, Settlement};
use tokio::time::{Instant, sleep};

use super::support::{Log, SECOND, Scripted, Step, settings, start};

const DELAY: Duration = Duration::from_secs(100);

/// Returns a step whose five failing messages open the breaker. The first four are settled, and the
/// fifth is held.
fn opening_step() -> Step {
    Step::Returns(["1", "2", "3", "4", "5"].map(|id| (id, None)).to_vec())
}

fn fails_unless_good(received: &Received) -> Settlement {
    match received.id() {
        "good" => return Settlement::Ack,
        "exempt" => received.exempt_from_breaker(),
        _ => {}
    }
    Settlement::RetryAfter(DELAY)
}

/// Returns the settlements after the first four, with their delays in seconds.
fn later_settlements(subscription: &Scripted) -> Vec<String> {
    let describe = |(id, settlement): &(String, Settlement)| match settlement {
        Settlement::RetryAfter(delay) => format!("{id} after {}", delay.as_secs()),
        _ => id.clone(),
    };
    let settled = &subscription.record().settled;
    settled[4..].iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn a_success_the_limit_or_a_stop_settles_held_deliveries_with_their_remaining_delay() {
    for ending in ["success", "limit", "stop"] {
        let more = ["6", "7", "last", "exempt"].map(|id| (id, None));
        let subscription = Scripted::unordered([opening_step(), Step::Returns(more.to_vec())]);
        let mut settings = settings(1).with_breaker();
        if ending == "limit" {
            settings.breaker_limit = 5 * SECOND;
        }
        let handler = Log::default().handler(Duration::ZERO, fails_unless_good);
        let (stop, _running) = start(&subscription, settings, handler);
        sleep(4 * SECOND).await;
        let mut expected = vec!["last after 100", "exempt after 100", "5 after 98"];
        assert_eq!(later_settlements(&subscription), expected);
        sleep(SECOND).await;
        match ending {
            "success" => {
                subscription.push(Step::Returns(vec![("good", None)]));
                expected.push("good");
            }
            "stop" => stop.by(Instant::now() + 30 * SECOND),
            _ => {}
        }
        sleep(SECOND / 2).await;
        expected.extend(["6 after 95", "7 after 95"]);
        assert_eq!(later_settlements(&subscription), expected, "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn receiving_stops_at_a_hundred_held_deliveries_and_each_probe_makes_room_for_one() {
    let subscription =
        Scripted::unordered([opening_step(), Step::Returns(vec![("bad", None); 500])]);
    let log = Log::default();
    let handler = log.handler(Duration::ZERO, fails_unless_good);
    let _running = start(&subscription, settings(1).with_breaker(), handler);
    for (seconds, probes) in [(1, 0), (2, 1), (4, 2), (8, 3)] {
        sleep(seconds * SECOND).await;
        assert_eq!(log.get().begun.len(), 4 + 100 + probes);
        assert_eq!(later_settlements(&subscription).len(), probes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_held_delivery_blocks_its_group_but_no_handler() {
    let (a, b) = (Some("A"), Some("B"));
    let steps = || {
        [
            opening_step(),
            Step::ReturnsAfter(SECOND / 4, vec![("bad", a), ("behind", a)]),
            Step::ReturnsAfter(SECOND / 4, vec![("other", b)]),
        ]
    };
    for (subscription, released) in [(Scripted::ordered(steps()), 1), (Scripted::log(steps()), 0)] {
        let log = Log::default();
        let handler = log.handler(Duration::ZERO, fails_unless_good);
        let _running = start(&subscription, settings(1).with_breaker(), handler);
        sleep(SECOND).await;
        assert_eq!(log.get().begun[5..], ["bad", "other"]);
        assert_eq!(subscription.settled(Settlement::Retry).len(), released);
        sleep(10 * SECOND).await;
        assert_eq!(subscription.settled(Settlement::Retry), ["behind"]);
        assert_eq!(log.get().begun.len(), 7);
    }
}

#[tokio::test(start_paused = true)]
async fn probes_that_go_to_other_consumers_double_until_one_returns() {
    let subscription =
        Scripted::unordered([opening_step(), Step::Returns(vec![("bad", None); 50])]);
    let handler = Log::default().handler(Duration::ZERO, fails_unless_good);
    let _running = start(&subscription, settings(1).with_breaker(), handler);
    sleep(SECOND).await;
    for (seconds, settled) in [(2, 1), (4, 3), (8, 7)] {
        sleep(seconds * SECOND).await;
        assert_eq!(later_settlements(&subscription).len(), settled);
    }
    subscription.push(Step::Returns(vec![("bad", None)]));
    sleep(16 * SECOND).await;
    assert_eq!(later_settlements(&subscription).len(), 8);
}

#[tokio::test(start_paused = true)]
async fn after_five_last_attempts_only_probes_are_received() {
    let last = [
        "last 1", "last 2", "last 3", "last 4", "last 5", "last 6", "last 7",
    ];
    let subscription = Scripted::unordered([Step::Returns(last.map(|id| (id, None)).to_vec())]);
    let log = Log::default();
    let handler = log.handler(Duration::ZERO, fails_unless_good);
    let _running = start(&subscription, settings(1).with_breaker(), handler);
    for (seconds, started) in [(1, 5), (2, 6), (4, 7)] {
        sleep(seconds * SECOND).await;
        assert_eq!(log.get().begun.len(), started);
    }
}

#[tokio::test(start_paused = true)]
async fn deliveries_whose_leases_are_lost_use_up_no_probe() {
    let subscription =
        Scripted::unordered([opening_step(), Step::Returns(vec![("lost", None); 20])]);
    let handler = Log::default().handler(Duration::ZERO, fails_unless_good);
    let _running = start(&subscription, settings(1).with_breaker(), handler);
    sleep(SECOND).await;
    subscription.lose_leases();
    subscription.push(Step::Returns(vec![("redelivered", None)]));
    sleep(2 * SECOND).await;
    assert_eq!(
        later_settlements(&subscription)[21..],
        ["redelivered after 99"]
    );
}
