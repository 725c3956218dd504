//! Tests the size and the expiry of pulls. A large pull holds its messages at `max_ack_pending`, a
//! small one costs a round trip for each message, and on NATS 2.9 a short one can lose an attempt.

use std::iter::zip;
use std::time::Duration;

use async_nats::jetstream::consumer::pull;
use futures_util::future::join_all;

use crate::consuming::{at_most, next, open, publish};
use crate::support::server::NatsServer;
use crate::support::soon;
use crate::tap::Tap;
use crate::traffic::{Arrival, Figures, Handler, Traffic};
use crate::wait::until;

const SHORT_EXPIRY: Duration = Duration::from_millis(50);

const BACKLOG: Traffic = Traffic {
    messages: 100,
    arrival: Arrival::Backlog,
    handler: Handler::Ack,
    workers: 1,
    max_ack_pending: 1_000,
    delayed: 0,
    wait_ms: 20_000,
    round_trip: Duration::ZERO,
};

/// Twenty messages arrive in each round trip.
const SLOW_LINK: Traffic = Traffic {
    messages: 400,
    arrival: Arrival::Steady(Duration::from_millis(2)),
    round_trip: Duration::from_millis(40),
    ..BACKLOG
};

type Check = fn(&Figures) -> bool;

/// Whether the server loses an attempt if a redelivery happens to become due as a pull expires.
async fn can_lose_attempts(server: &NatsServer) -> bool {
    let client = async_nats::connect(server.address()).await.unwrap();
    client.server_info().version.starts_with("2.9.")
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn pulls_neither_hold_messages_nor_cost_attempts_order_or_round_trips() {
    let table: [(&str, Traffic, Check); 6] = [
        (
            "no pull holds the message that takes the last free slot",
            Traffic {
                messages: 7,
                arrival: Arrival::Trickle(Duration::from_millis(100)),
                max_ack_pending: 10,
                delayed: 9,
                ..BACKLOG
            },
            |it| (it.pulls.iter()).all(|pull| pull.batch == 1 || pull.expiry <= SHORT_EXPIRY),
        ),
        (
            "every pull of a receive without a wait expires",
            Traffic {
                workers: 2,
                max_ack_pending: 4,
                wait_ms: 0,
                ..BACKLOG
            },
            |it| it.pulls.iter().all(|pull| !pull.expiry.is_zero()),
        ),
        (
            "400 quick retries cause no short pulls",
            Traffic {
                messages: 10,
                handler: Handler::Retry(40, SHORT_EXPIRY),
                ..BACKLOG
            },
            // Each message of the backlog can take a short pull.
            |it| {
                it.pulls
                    .iter()
                    .filter(|pull| pull.expiry <= SHORT_EXPIRY)
                    .count()
                    <= 10
            },
        ),
        (
            "four workers keep the order with one unsettled message",
            Traffic {
                workers: 4,
                max_ack_pending: 1,
                ..BACKLOG
            },
            Figures::is_ordered,
        ),
        (
            "a steady stream shares the round trips of a slow link",
            SLOW_LINK,
            |it| it.pulls.len() <= 200,
        ),
        (
            "a batch handler shares them too",
            Traffic {
                handler: Handler::Batches(100),
                ..SLOW_LINK
            },
            |it| it.pulls.len() <= 200,
        ),
    ];

    // Starting a server blocks the thread, which the rows share.
    let servers = table.map(|_| NatsServer::start(""));
    let rows = zip(table, &servers).map(async |((rule, traffic, holds), server)| {
        let figures = soon(traffic.run(server)).await;
        println!("{rule}: {figures}");
        let keeps_attempts = figures.lost_attempts() == 0 || can_lose_attempts(server).await;
        (!(holds(&figures) && keeps_attempts)).then_some(rule)
    });

    let broken: Vec<_> = join_all(rows).await.into_iter().flatten().collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_last_message_and_the_limits_decide_the_next_pull() {
    let server = NatsServer::start("");

    // The last message's attempt, the messages behind it, `wait_ms` and the consumer's
    // `max_expires`; then the size and the expiry of the next pull.
    for (attempt, backlog, wait_ms, max_expires_ms, expected) in [
        (1, 0, 900, 0, (1, 900)),
        (1, 1, 900, 0, (10, 50)),
        (2, 0, 900, 0, (10, 750)),
        (2, 1, 900, 0, (10, 50)),
        (1, 0, 0, 0, (1, 50)),
        (2, 0, 0, 0, (10, 50)),
        (1, 0, 0, 20, (1, 20)),
    ] {
        let stream = server.create_stream().await;
        let config = pull::Config {
            durable_name: Some("worker".to_owned()),
            max_expires: Duration::from_millis(max_expires_ms),
            ..pull::Config::default()
        };
        stream.create_consumer(config).await.unwrap();
        for _ in 0..=backlog {
            publish(&server, "a").await;
        }

        let tap = Tap::start(&server, Duration::ZERO).await;
        let opening = open(&server, |options| {
            options.servers = Some(vec![tap.address.clone()]);
            options.ack_wait_ms = None;
            options.wait_ms = Some(wait_ms);
        });
        let subscription = opening.await.unwrap();
        let mut last = next(&subscription).await;
        if attempt == 2 {
            last.retry_after(Duration::ZERO).await.unwrap();
            last = next(&subscription).await;
        }
        assert_eq!(last.received().redelivery_count(), Some(attempt));
        last.ack().await.unwrap();

        // A message ends the pull without waiting for its expiry.
        publish(&server, "a").await;
        let before = tap.pulls().len();
        subscription.receive(at_most(10)).await.unwrap();

        let pull = tap.pulls()[before];
        assert_eq!((pull.batch, pull.expiry.as_millis()), expected);
        let jetstream = server.jetstream().await;
        jetstream.delete_stream("HOOKS").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_short_pull_follows_several_new_messages_unless_it_can_lose_an_attempt() {
    let server = NatsServer::start("");
    server.create_stream().await;
    let tap = Tap::start(&server, Duration::ZERO).await;
    let opening = open(&server, |options| {
        options.servers = Some(vec![tap.address.clone()]);
        options.ack_wait_ms = Some(600_000);
        options.wait_ms = Some(900);
    });
    let subscription = opening.await.unwrap();

    until("one pull takes the last several messages", async || {
        for _ in 0..3 {
            publish(&server, "a").await;
        }

        let (mut left, mut last_count) = (3, 0);
        while left > 0 {
            last_count = subscription.receive(at_most(10)).await.unwrap().len();
            left -= last_count;
        }
        last_count > 1
    })
    .await;

    publish(&server, "a").await;
    let before = tap.pulls().len();
    subscription.receive(at_most(10)).await.unwrap();

    let expected = match can_lose_attempts(&server).await {
        true => (1, 900),
        false => (10, 50),
    };
    let pull = tap.pulls()[before];
    assert_eq!((pull.batch, pull.expiry.as_millis()), expected);
}
