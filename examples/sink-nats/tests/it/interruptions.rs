//! Tests the source on a slow link, beside an unreadable message, and while a server restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dispatch_api::consume::Subscription;
use tokio::time::sleep;

use crate::consuming::{at_most, next, open, pending_counts, publish};
use crate::relay::{Action, relay};
use crate::support::server::NatsServer;
use crate::support::{publish_unreadable, soon};
use crate::wait::until;
use crate::wire::Frame;

async fn server_with(messages: usize) -> NatsServer {
    let server = NatsServer::start("");
    server.create_stream().await;
    for _ in 0..messages {
        publish(&server, "good").await;
    }
    server
}

/// Opens a subscription whose leases outlast the test.
async fn open_at(server: &NatsServer, address: String) -> Arc<dyn Subscription> {
    let opening = open(server, |options| {
        options.servers = Some(vec![address]);
        options.ack_wait_ms = Some(60_000);
        options.timeout_ms = Some(3_000);
    });
    opening.await.unwrap()
}

/// Acknowledges `count` messages, and returns their attempts. It ignores failed receives.
async fn attempts(subscription: &Arc<dyn Subscription>, count: usize) -> Vec<u32> {
    let mut attempts = Vec::new();
    while attempts.len() < count {
        for delivery in subscription.receive(at_most(100)).await.unwrap_or_default() {
            attempts.extend(delivery.received().redelivery_count());
            delivery.ack().await.unwrap();
        }
    }
    attempts
}

fn is_delivery(frame: &Frame) -> bool {
    frame.word(3).starts_with("$JS.ACK.")
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_pull_outlasts_the_timeout_while_its_messages_arrive() {
    let server = server_with(20).await;
    let slow = relay(&server, |frame| match is_delivery(frame) {
        true => Action::Delay(Duration::from_millis(200)),
        false => Action::Forward,
    });
    let subscription = open_at(&server, slow.await).await;

    assert_eq!(soon(attempts(&subscription, 20)).await, [1; 20]);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn pulls_shrink_if_the_link_cannot_carry_them_within_the_ack_wait_or_the_timeout() {
    for (ack_wait_ms, timeout_ms) in [(4_000, 60_000), (60_000, 4_000)] {
        let server = server_with(60).await;
        let slow = relay(&server, |frame| match is_delivery(frame) {
            true => Action::Delay(Duration::from_millis(100)),
            false => Action::Forward,
        });
        let servers = Some(vec![slow.await]);
        let opening = open(&server, |options| {
            options.servers = servers;
            options.ack_wait_ms = Some(ack_wait_ms);
            options.timeout_ms = Some(timeout_ms);
        });
        let subscription = opening.await.unwrap();

        let first = subscription.receive(at_most(30)).await.unwrap();
        let second = subscription.receive(at_most(30)).await.unwrap();

        assert_eq!(first.len(), 30);
        assert!((1..=10).contains(&second.len()), "{}", second.len());
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_pull_whose_expiry_is_not_reported_is_no_error() {
    let server = server_with(0).await;
    let without_statuses = relay(&server, |frame| match frame.verb() {
        "HMSG" => Action::Discard,
        _ => Action::Forward,
    });
    let servers = Some(vec![without_statuses.await]);
    let subscription = open(&server, |it| it.servers = servers).await.unwrap();

    assert!(subscription.receive(at_most(10)).await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn an_unreadable_message_costs_those_behind_it_one_attempt_at_most() {
    let server = server_with(2).await;
    publish_unreadable(&server).await;
    for _ in 0..8 {
        publish(&server, "good").await;
    }

    // Reconnecting must not move to the second address, because that would look like a failover.
    let contacts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&contacts);
    let other = relay(&server, move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
        Action::Forward
    });
    let servers = Some(vec![server.address(), other.await]);
    let opening = open(&server, |options| {
        options.servers = servers;
        options.ack_wait_ms = Some(5_000);
        options.wait_ms = Some(20_000);
    });

    let attempts = soon(attempts(&opening.await.unwrap(), 10)).await;

    assert!(attempts.iter().all(|it| *it <= 2), "{attempts:?}");
    assert_eq!(contacts.load(Ordering::SeqCst), 0);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_pull_that_is_lost_in_a_crash_does_not_limit_later_pulls() {
    let mut server = server_with(0).await;
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    let opening = open(&server, |options| {
        options.ack_wait_ms = Some(600_000);
        options.wait_ms = Some(60_000);
    });
    let subscription = opening.await.unwrap();

    let (lost, ()) = tokio::join!(subscription.receive(at_most(1)), async {
        let is_waiting = async || stream.consumer_info("worker").await.unwrap().num_waiting == 1;
        until("the pull is open", is_waiting).await;
        server.kill();
    });
    assert_eq!(lost.unwrap_err().code(), "ConnectionLost");
    server.restart();

    until("a receive returns several messages", async || {
        publish(&server, "a").await;
        publish(&server, "b").await;
        subscription.receive(at_most(10)).await.unwrap().len() > 1
    })
    .await;
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_consumer_that_is_briefly_not_found_does_not_count_as_deleted() {
    let server = server_with(2).await;
    let faults = Arc::new(AtomicUsize::new(0));
    let left = Arc::clone(&faults);
    let starting = relay(&server, move |frame| {
        let is_lookup = String::from_utf8_lossy(&frame.payload).contains("consumer_info_response");
        if !is_lookup || left.load(Ordering::SeqCst) == 0 {
            return Action::Forward;
        }
        left.fetch_sub(1, Ordering::SeqCst);
        Action::ReplacePayload(r#"{"error":{"code":404,"err_code":10014}}"#)
    });
    let subscription = open_at(&server, starting.await).await;
    let (first, second) = (next(&subscription).await, next(&subscription).await);

    // A settlement looks up the consumer only if the last lookup is old.
    sleep(Duration::from_millis(100)).await;
    faults.store(1, Ordering::SeqCst);
    first.ack().await.unwrap();
    assert_eq!(faults.swap(1, Ordering::SeqCst), 0);
    assert!(subscription.receive(at_most(1)).await.unwrap().is_empty());

    // A longer absence is reported, but does not invalidate the deliveries in flight.
    faults.store(usize::MAX, Ordering::SeqCst);
    let error = subscription.receive(at_most(1)).await.unwrap_err();
    assert_eq!(error.code(), "ConsumerNotFound");
    faults.store(0, Ordering::SeqCst);
    second.ack().await.unwrap();
    assert_eq!(pending_counts(&server).await, (0, 0));
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_subscription_settles_the_messages_of_a_consumer_that_another_one_recreated() {
    let server = server_with(1).await;
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    let subscription = open_at(&server, server.address()).await;
    let old = next(&subscription).await;

    stream.delete_consumer("worker").await.unwrap();
    sleep(Duration::from_millis(100)).await;
    assert_eq!(old.ack().await.unwrap_err().code(), "ConsumerNotFound");

    open_at(&server, server.address()).await;
    next(&subscription).await.ack().await.unwrap();
}
