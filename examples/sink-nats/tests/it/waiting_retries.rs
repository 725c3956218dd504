//! Delayed retries count toward `max_ack_pending`. They must stop no good message, and an outage must
//! not use up the attempts of a whole backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerHealth, Received, Source, SourceExt as _, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use futures_util::future::{join_all, try_join_all};
use sink_nats::{NatsSource, SourceOptions};
use tokio::time::{sleep, timeout};

use crate::support::server::NatsServer;
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};

/// No retry becomes due during a test.
const LONG: Duration = Duration::from_secs(800);

fn limited(server: &NatsServer) -> impl Source {
    source(server, None).max_attempts(5).dead_letter("dead")
}

fn source(server: &NatsServer, max_ack_pending: Option<u64>) -> NatsSource {
    let mut options = SourceOptions::new([server.address()], "HOOKS", "worker");
    (options.wait_ms, options.max_ack_pending) = (Some(300), max_ack_pending);
    NatsSource::new(&options, &HostServices::new()).unwrap()
}

/// Starts a server with messages whose bodies are their numbers.
async fn filled(messages: usize) -> NatsServer {
    let server = NatsServer::start("");
    server.create_stream().await;
    let dead_letters = server
        .create_stream_with(|it| (it.name, it.subjects) = ("DEAD".into(), vec!["dead".into()]));
    dead_letters.await;
    let jetstream = server.jetstream().await;
    for numbers in Vec::from_iter(0..messages).chunks(500) {
        let publish = async |number: &usize| {
            let stored = jetstream.publish("hooks.acme", number.to_string().into());
            stored.await.unwrap().await
        };
        try_join_all(numbers.iter().map(publish)).await.unwrap();
    }
    server
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_new_consumer_gets_the_largest_limit_that_is_allowed_and_an_existing_one_keeps_its_own() {
    // The account's limit, the option of an earlier source, and the consumer's limit afterwards.
    for (cap, earlier, expected) in [
        (None, None, 100_000),
        (Some(5_000), None, 5_000),
        (None, Some(1_000), 1_000),
    ] {
        let accounts = cap.map_or_else(String::new, |cap: u32| {
            format!(
                "accounts {{ A {{ jetstream {{ max_ack_pending: {cap} }}, \
                 users: [{{ user: a, password: a }}] }} }}\nno_auth_user: a"
            )
        });
        let server = NatsServer::start(&accounts);
        let stream = server.create_stream().await;
        let plan = SubscriptionPlan::new();
        if cap.is_some() {
            let error = source(&server, Some(6_000))
                .open(&plan)
                .await
                .err()
                .unwrap();
            assert_eq!(error.code(), "ConsumerRefused");
        }

        for option in [earlier, None] {
            source(&server, option).open(&plan).await.unwrap();
        }
        let info = stream.consumer_info("worker").await.unwrap();
        assert_eq!(info.config.max_ack_pending, expected);
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn good_messages_continue_while_a_quarter_fail() {
    let messages = sized(6_000, 50_000);
    let server = filled(messages).await;
    let good = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&good);
    let handler = async move |received: Received| {
        if received.json::<usize>()?.is_multiple_of(4) {
            return Err("a bad message".into());
        }
        counted.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };

    let all = async || good.load(Ordering::Relaxed) == messages / 4 * 3;
    let consumer = Consumer::default().retry_pause(LONG);
    let running = consumer.run_until(limited(&server), handler, until("good messages", all));
    assert_eq!(running.await.unwrap().acked as usize, messages / 4 * 3);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn an_outage_begins_about_a_thousand_messages_however_many_consumers_run() {
    for consumers in [1, 3] {
        let server = filled(5_000).await;
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let handler = async move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(5)).await;
            Err("an outage".into())
        };

        // A consumer that has received less than the others may stop before its share.
        let stop = async || {
            until("the limit", async || calls.load(Ordering::Relaxed) >= 500).await;
            sleep(Duration::from_secs(2)).await;
        };
        let run = |_| {
            let consumer = Consumer::default().retry_pause(LONG);
            consumer.run_until(limited(&server), handler.clone(), stop())
        };
        join_all((0..consumers).map(run)).await;

        // The estimate of the other consumers can be one too low.
        let calls = calls.load(Ordering::Relaxed);
        assert!(calls <= 1_600, "{calls} calls of {consumers} consumers");
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_health_names_a_limit_that_retries_fill() {
    let server = filled(50).await;
    let consumer = Consumer::default().retry_pause(Duration::from_millis(100));
    let mut health = consumer.health();
    let recovery = Arc::new(AtomicUsize::new(0));
    let has_recovered = Arc::clone(&recovery);
    let handler = async move |_| match has_recovered.load(Ordering::Relaxed) {
        0 => Err("an outage".into()),
        _ => Ok(()),
    };

    let stop = async {
        for state in [ConsumerHealth::AckLimitReached, ConsumerHealth::Ok] {
            let reached = timeout(HANG_TIMEOUT, health.wait_for(|it| *it == state));
            reached.await.unwrap().unwrap();
            recovery.store(1, Ordering::Relaxed);
        }
    };
    let running = consumer.run_until(source(&server, Some(10)), handler, stop);
    running.await.unwrap();
}
