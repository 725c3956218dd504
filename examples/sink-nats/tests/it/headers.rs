//! Tests the source beside a message whose headers another producer wrote.

use std::iter::zip;

use dispatch_api::consume::SourceExt as _;
use futures_util::future::join_all;

use crate::consuming::{at_most, create_dead_stream, publish, source};
use crate::support::server::NatsServer;
use crate::support::{NOT_UTF8, publish_headers, soon};

/// The number of good messages that follow the unusual one.
const MESSAGES: usize = 20;

/// The effects of one unusual message.
#[derive(Debug, Default, PartialEq)]
struct Effects {
    /// The value of its header `X-Note`, if it was received.
    note: Option<String>,
    /// Whether any receive returned several good messages.
    has_batches: bool,
    /// The highest attempt in which a good message was first received.
    last_attempt: u32,
    dead_letters: u64,
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn only_an_unreadable_header_causes_single_pulls_and_none_causes_dead_letters() {
    let readable = |note: &str| Effects {
        note: Some(note.to_owned()),
        has_batches: true,
        last_attempt: 1,
        dead_letters: 0,
    };
    let unreadable = Effects {
        note: None,
        has_batches: false,
        last_attempt: 2,
        dead_letters: 0,
    };
    let table: [(&[u8], _); 5] = [
        (b"NATS/1.0\r\nX-Note: a\rb", readable("a b")),
        (NOT_UTF8, unreadable),
        // Older servers store a producer's status line, which resembles their responses to a pull.
        (b"NATS/1.0 100\r\nX-Note: a", readable("a")),
        (b"NATS/1.0 404\r\nX-Note: a", readable("a")),
        (b"NATS/1.0 503\r\nX-Note: a", readable("a")),
    ];

    // Starting a server blocks the thread, which the rows share.
    let servers = table.each_ref().map(|_| NatsServer::start(""));
    let rows = zip(&table, &servers).map(|((headers, _), server)| soon(consume(server, headers)));
    let found = join_all(rows).await;

    assert_eq!(found, table.map(|(_, expected)| expected));
}

/// Stores a message with `headers` in front of the good ones, and acknowledges all of those.
async fn consume(server: &NatsServer, headers: &[u8]) -> Effects {
    server.create_stream().await;
    let mut dead = create_dead_stream(server).await;
    publish_headers(server, headers).await;
    for _ in 0..MESSAGES {
        publish(server, "good").await;
    }

    let source = source(server, |options| {
        options.ack_wait_ms = Some(5_000);
        options.wait_ms = Some(60_000);
        options.timeout_ms = Some(60_000);
        options.connect_timeout_ms = Some(60_000);
    });
    let source = source.max_attempts(3).dead_letter("dead.hooks");
    let subscription = source.open().await.unwrap();

    let (mut effects, mut left) = (Effects::default(), MESSAGES);
    while left > 0 {
        let before = left;
        for delivery in subscription.receive(at_most(64)).await.unwrap_or_default() {
            let received = delivery.received();
            if let [(_, note)] = received.attributes() {
                effects.note = Some(String::from_utf8_lossy(note).into_owned());
            } else {
                let attempt = received.redelivery_count().unwrap();
                effects.last_attempt = effects.last_attempt.max(attempt);
                left -= 1;
            }
            delivery.ack().await.unwrap();
        }
        effects.has_batches |= before - left > 1;
    }

    effects.dead_letters = dead.info().await.unwrap().state.messages;
    effects
}
