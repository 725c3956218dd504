//! Tests that the messages of one webhook source are pipelined and stored in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use dispatch_api::{Envelope, Sink as _};
use futures_util::FutureExt as _;
use serde_json::json;
use sink_testkit::backlog::{Backlog, Rates};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::fake::FakeServer;
use crate::support::server::NatsServer;
use crate::support::{built, ctx, envelope_of, sink};

const LATENCY: Duration = Duration::from_millis(20);

fn hooks(count: usize) -> Vec<Envelope> {
    (0..count).map(|_| envelope_of(vec![b'x'; 1024])).collect()
}

fn assert_published_in_order(server: &FakeServer, hooks: &[Envelope]) {
    let published = server.published();
    assert_eq!(published.len(), hooks.len());
    for (position, ((_, id), hook)) in published.iter().zip(hooks).enumerate() {
        let hook = hook.id().to_string();
        assert!(id.starts_with(&hook), "position {position}: {id}");
    }
}

/// Relays one connection, and delays everything that the server sends by [`LATENCY`].
async fn relay(listener: TcpListener, server: String) {
    let (mut client, _) = listener.accept().await.unwrap();
    let mut server = TcpStream::connect(server).await.unwrap();
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let (queue, mut queued) = mpsc::unbounded_channel();
    let read = async {
        let mut buffer = BytesMut::with_capacity(1 << 20);
        while let Ok(1..) = from_server.read_buf(&mut buffer).await {
            let due = Instant::now() + LATENCY;
            queue.send((due, buffer.split())).unwrap();
        }
    };
    let write = async {
        while let Some((due, chunk)) = queued.recv().await {
            sleep_until(due).await;
            to_client.write_all(&chunk).await.unwrap();
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        () = read => {}
        () = write => {}
    }
}

#[tokio::test]
async fn the_dispatcher_sends_a_whole_wave_before_the_first_ack() {
    // An idle tenant's first wave is its first claim.
    let hooks = hooks(8);
    let server = FakeServer::start(None).await;
    server.withhold_acks_until(hooks.len());
    let options = json!({"servers": [server.address()], "timeout_ms": 60_000});
    let backlog = Backlog::start("github", built(&options));
    backlog.push(&hooks);
    backlog.delivered().await;
    assert_published_in_order(&server, &hooks);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_first_poll_fixes_the_order_across_tasks() {
    // This count exceeds both a task's cooperative budget and the client's command queue.
    let hooks = hooks(2_500);
    let server = FakeServer::start(None).await;
    let sink = Arc::new(sink(&server.address(), &json!({"timeout_ms": 60_000})));
    let mut deliveries = Vec::new();
    for hook in hooks.clone() {
        let sink = Arc::clone(&sink);
        let delivery = async move { sink.deliver(&hook, &ctx()).await }.shared();
        delivery.clone().now_or_never();
        // Exhausts the budget, as a busy caller does.
        tokio::task::consume_budget().now_or_never();
        deliveries.push(delivery);
    }
    let tasks: JoinSet<_> = deliveries.into_iter().rev().collect();
    for result in tasks.join_all().await {
        result.unwrap();
    }
    assert_published_in_order(&server, &hooks);
}

/// This also covers a task on an idle runtime, which is not polled either.
#[tokio::test]
async fn a_delivery_that_is_no_longer_polled_keeps_its_position_and_blocks_no_other() {
    let (hooks, ctx) = (hooks(2), ctx());
    let server = FakeServer::start(None).await;
    let sink = sink(&server.address(), &json!({"timeout_ms": 20_000}));
    let mut stalled = sink.deliver(&hooks[0], &ctx);
    (&mut stalled).now_or_never();
    sink.deliver(&hooks[1], &ctx).await.unwrap();
    assert_published_in_order(&server, &hooks);
}

/// With `--nocapture`, prints the measured rates.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server"]
async fn a_backlog_is_stored_in_order_at_20_ms_of_latency() {
    let server = NatsServer::start("");
    let mut stream = server.create_stream().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = json!({
        "servers": [proxy.local_addr().unwrap()],
        "timeout_ms": 60_000,
        "connect_timeout_ms": 60_000,
    });
    tokio::spawn(relay(proxy, server.address()));

    let hooks = hooks(2_000);
    println!("{}", Rates::measure(built(&options), &hooks).await);

    assert_eq!(stream.info().await.unwrap().state.messages, 2_000);
    for (sequence, hook) in (1..).zip(&hooks) {
        let message = stream.get_raw_message(sequence).await.unwrap();
        let id = message.headers.get("Nats-Msg-Id").unwrap();
        let (id, hook) = (id.as_str(), hook.id().to_string());
        assert!(id.starts_with(&hook), "sequence {sequence}: {id}");
    }
}
