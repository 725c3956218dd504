//! Counts the allocations and the memory of a send. These tests have their own program, because
//! they replace its allocator. Pass `--nocapture` to see the figures.
//!
//! Only the test's thread is counted. It runs the HTTP client, but not the server.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

use std::sync::{Arc, mpsc};
use std::time::Duration;

use allocation_counter::measure;
use async_trait::async_trait;
use dispatch_api::plugin::{BuiltSink, DrainReport, Guarantees, HostServices};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sender, Sink, SinkError};
use futures_util::future::poll_immediate;
use sink_sqs::{Outgoing, QueueOptions, SqsQueue};
use sink_testkit::sqs::SqsServer;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, unconstrained};
use tokio::time::Instant;

fn with_queue(test: impl FnOnce(&Runtime, SqsQueue)) {
    let background = Runtime::new().unwrap();
    let server = background.block_on(SqsServer::start()).unwrap();
    let url = background.block_on(server.create_queue("orders", []));
    let options = QueueOptions {
        region: Some("us-east-1".to_owned()),
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        timeout_ms: Some(300_000),
        ..QueueOptions::default()
    };
    let queue = SqsQueue::for_queue_with(url.unwrap(), options, &HostServices::new()).unwrap();

    // On a paused clock, no batch leaves early because the machine is busy. The blocked thread
    // keeps that clock from advancing by itself.
    let mut builder = Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let (_running, ended) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || ended.recv());
    test(&runtime, queue);
}

#[test]
fn a_send_in_a_full_batch_makes_at_most_16_allocations() {
    const CALLERS: u64 = 40;
    const SENDS: u64 = 4_000;

    with_queue(|runtime, queue| {
        let send_all = async |sends| {
            let left = Arc::new(Semaphore::new(sends as usize));
            let mut callers = JoinSet::new();
            for _ in 0..CALLERS {
                let (queue, left) = (queue.clone(), Arc::clone(&left));
                callers.spawn(async move {
                    while left.forget_permits(1) == 1 {
                        queue.send(Outgoing::bytes(&[b'x'; 256][..])).await.unwrap();
                    }
                });
            }
            callers.join_all().await;
        };
        runtime.block_on(send_all(CALLERS));

        let count = measure(|| runtime.block_on(send_all(SENDS))).count_total;
        println!("{:.1} allocations per send", count as f64 / SENDS as f64);
        assert!(count <= 16 * SENDS);
    });
}

#[test]
fn a_waiting_send_takes_at_most_3_kb_and_returns_it_when_dropped() {
    /// As many small messages as a tenant can have in progress.
    const SENDS: i64 = 32_768;

    with_queue(|runtime, queue| {
        let mut waiting = Vec::new();
        let mut start_all = || {
            let start_all = unconstrained(async {
                for _ in 0..SENDS {
                    let mut send = Box::pin(queue.send("x".repeat(100)));
                    assert!(poll_immediate(&mut send).await.is_none());
                    waiting.push(send);
                }
            });
            measure(|| runtime.block_on(start_all)).bytes_current / SENDS
        };

        let (in_progress, bytes) = (start_all(), start_all());
        println!("{in_progress} bytes per send in progress, and {bytes} per waiting send");
        assert!(in_progress <= 5_000 && bytes <= 3_000);

        let drop_all = async {
            drop(waiting);
            // Each step also lets the runtime remove some of the cancelled tasks.
            for _ in 0..4_000 {
                tokio::time::advance(Duration::from_millis(1)).await;
            }
        };
        let freed = -measure(|| runtime.block_on(drop_all)).bytes_current / SENDS;
        let left = (in_progress + bytes - freed) / 2;
        println!("{left} bytes per dropped send");
        assert!(left <= 100);
    });
}

#[derive(Debug)]
struct Discard;

#[async_trait]
impl Sink for Discard {
    async fn deliver(&self, _: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(false)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

/// With one caller, no two sends share their tenant's state, so this is the most expensive case.
#[test]
fn a_routed_send_to_a_sink_that_does_nothing_makes_at_most_16_allocations() {
    const SENDS: u64 = 1_000;

    let sink = |name: &str| NamedSink::new(name, BuiltSink::new(Arc::new(Discard)));
    let table = RouteTable::new()
        .with_source("shop", [sink("shared")], Default::default())
        .with_tenant("acme", [sink("own")]);
    let sender = Sender::for_routes(TenantRoutes::new(table), "shop");
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();

    let send_all = async |sends| {
        for tenant in ["acme", "globex"].into_iter().cycle().take(sends as usize) {
            let message = Outgoing::bytes(&[b'x'; 256][..]).tenant(tenant);
            sender.send(message).await.unwrap();
        }
    };
    runtime.block_on(send_all(2));

    let count = measure(|| runtime.block_on(send_all(SENDS))).count_total;
    println!(
        "{:.1} allocations per routed send",
        count as f64 / SENDS as f64
    );
    assert!(count <= 16 * SENDS);
}
