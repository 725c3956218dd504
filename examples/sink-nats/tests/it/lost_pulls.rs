//! Tests the pulls that follow a lost connection. After a reset they must stay large, but beside an
//! unreadable message, large pulls would use up the attempts of good messages.

use std::collections::BTreeMap;
use std::iter::zip;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{SourceExt as _, Subscription};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::consuming::{at_most, create_dead_stream, next, publish, source};
use crate::support::server::NatsServer;
use crate::support::{publish_unreadable, soon};
use crate::tap::Tap;
use crate::wait::until;

/// The number of good messages that follow each fault.
const MESSAGES: usize = 50;

/// The number of lost connections after which the remaining messages count as stuck.
const MAX_LOSSES: usize = 10;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// This number of resets, each while a pull is open.
    Resets(usize),
    UnreadableHeader,
}

#[derive(Clone, Copy, Debug)]
struct Input {
    fault: Fault,
    workers: usize,
    max_attempts: u32,
    ack_wait_ms: u64,
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_reset_does_not_shrink_pulls_and_an_unreadable_message_dead_letters_no_other() {
    let table = [
        (Fault::Resets(1), 1, 2, 600_000),
        (Fault::Resets(3), 1, 2, 600_000),
        (Fault::UnreadableHeader, 1, 2, 2_000),
        (Fault::UnreadableHeader, 3, 5, 1_000),
    ];

    // Starting a server blocks the thread, which the rows share.
    let servers = table.map(|_| NatsServer::start(""));
    let rows = zip(table, &servers).map(async |(row, server)| {
        let (fault, workers, max_attempts, ack_wait_ms) = row;
        let input = Input {
            fault,
            workers,
            max_attempts,
            ack_wait_ms,
        };
        (!soon(holds(input, server)).await).then_some(input)
    });

    let failed: Vec<_> = join_all(rows).await.into_iter().flatten().collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Injects the fault, prints the figures, and returns whether they are acceptable.
async fn holds(input: Input, server: &NatsServer) -> bool {
    server.create_stream().await;
    let mut dead = create_dead_stream(server).await;
    let tap = Tap::start(server, Duration::ZERO).await;

    let mut workers = Vec::new();
    for _ in 0..input.workers {
        let source = source(server, |options| {
            options.servers = Some(vec![tap.address.clone()]);
            options.ack_wait_ms = Some(input.ack_wait_ms);
            options.wait_ms = Some(60_000);
            options.timeout_ms = Some(60_000);
            options.connect_timeout_ms = Some(60_000);
        });
        let source = source.max_attempts(input.max_attempts);
        workers.push(source.dead_letter("dead.hooks").open().await.unwrap());
    }

    match input.fault {
        Fault::Resets(count) => {
            let mut pulls = Vec::new();
            for _ in 0..count {
                reset_during_a_pull(server, &tap, &workers[0]).await;
                pulls.push(pulls_for_a_backlog(server, &tap, &workers[0]).await);
            }

            println!("{input:?}: {pulls:?} pulls for {MESSAGES} messages");
            pulls.iter().all(|count| *count < MESSAGES)
        }
        Fault::UnreadableHeader => {
            publish_unreadable(server).await;
            publish_backlog(server).await;

            let backoff = Duration::from_millis(input.ack_wait_ms + 250);
            let attempts = first_attempts(&workers, backoff).await;

            let (handled, latest) = (attempts.len(), attempts.values().max());
            let dead_letters = dead.info().await.unwrap().state.messages;
            println!(
                "{input:?}: {handled} handled by attempt {latest:?}, {dead_letters} dead letters"
            );
            handled == MESSAGES
        }
    }
}

async fn reset_during_a_pull(server: &NatsServer, tap: &Tap, worker: &Arc<dyn Subscription>) {
    publish(server, "good").await;
    next(worker).await.ack().await.unwrap();

    let before = tap.pulls().len();
    let (lost, ()) = tokio::join!(worker.receive(at_most(1)), async {
        tap.pull_after(before).await;
        tap.reset();
    });
    assert_eq!(lost.unwrap_err().code(), "ConnectionLost");

    // Otherwise the server could send a message to the lost pull.
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    let is_gone = async || stream.consumer_info("worker").await.unwrap().num_waiting == 0;
    until("the server has dropped the pull", is_gone).await;
}

async fn pulls_for_a_backlog(
    server: &NatsServer,
    tap: &Tap,
    worker: &Arc<dyn Subscription>,
) -> usize {
    publish_backlog(server).await;
    let before = tap.pulls().len();

    let mut left = MESSAGES;
    while left > 0 {
        for delivery in worker.receive(at_most(left)).await.unwrap() {
            delivery.ack().await.unwrap();
            left -= 1;
        }
    }
    tap.pulls().len() - before
}

async fn publish_backlog(server: &NatsServer) {
    let jetstream = server.jetstream().await;
    for _ in 0..MESSAGES {
        let stored = jetstream.publish("hooks.acme", "good".into()).await;
        stored.unwrap().await.unwrap();
    }
}

/// Acknowledges the good messages, and returns the attempt in which each id was first received.
///
/// After each loss, the next worker takes over. This is the worst case if `backoff` exceeds the ack
/// wait, because all lost messages are then due for that worker's first pull.
async fn first_attempts(
    workers: &[Arc<dyn Subscription>],
    backoff: Duration,
) -> BTreeMap<String, u32> {
    let mut attempts = BTreeMap::new();
    for worker in workers.iter().cycle().take(MAX_LOSSES) {
        while let Ok(deliveries) = worker.receive(at_most(64)).await {
            for delivery in deliveries {
                let received = delivery.received();
                let first = attempts.entry(received.id().to_owned());
                first.or_insert(received.redelivery_count().unwrap());
                drop(delivery.ack().await);
            }
            if attempts.len() == MESSAGES {
                return attempts;
            }
        }
        sleep(backoff).await;
    }
    attempts
}
