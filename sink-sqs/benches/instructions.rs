//! A deterministic workload of 1 KiB hooks, whose instructions `scripts/instructions.sh` counts.
//!
//! Usage: `instructions batched|single|engine MESSAGES`. `engine` sends batches through routes, an
//! outbox in memory and a dispatcher. The server runs in a child process, which is not counted.

#![allow(
    clippy::unwrap_used,
    reason = "a measurement that cannot go on stops here"
)]

use std::io::{BufRead as _, BufReader, Read as _};
use std::num::NonZeroU32;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dispatch_api::dispatch::{Dispatcher, MemoryOutbox, Stop};
use dispatch_api::message::{HeaderField, Verification};
use dispatch_api::plugin::{BuiltSink, HostServices};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Sink as _};
use sink_sqs::{SinkOptions, SqsSink};
use sink_testkit::sqs::SqsServer;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const BODY_BYTES: usize = 1_024;

/// Like the message count, a multiple of the batch size, so that every batch is full regardless of
/// timing.
const OUTSTANDING: usize = 80;

/// Messages sent before the measurement, to set up connections, thread-local buffers and the
/// signing key.
const WARM_UP: usize = 400;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    match &*arguments.iter().map(|text| &**text).collect::<Vec<_>>() {
        ["server"] => runtime.block_on(serve()),
        [mode @ ("batched" | "single" | "engine"), messages] => {
            let messages: usize = messages.parse().unwrap();
            assert!(
                messages > 0 && messages.is_multiple_of(OUTSTANDING),
                "MESSAGES has to be a multiple of {OUTSTANDING}"
            );
            send(&runtime, mode, messages);
        }
        _ => println!("run scripts/instructions.sh"),
    }
}

/// Serves until standard input closes, which also happens if the parent dies.
async fn serve() {
    let server = SqsServer::start().await.unwrap();
    println!("{}", server.create_queue("hooks", []).await.unwrap());
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()))
        .await
        .unwrap()
        .unwrap();
}

fn server() -> (Child, String) {
    let mut server = Command::new(std::env::current_exe().unwrap())
        .arg("server")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut queue_url = String::new();
    BufReader::new(server.stdout.take().unwrap())
        .read_line(&mut queue_url)
        .unwrap();
    (server, queue_url.trim().to_owned())
}

fn send(runtime: &Runtime, mode: &str, messages: usize) {
    let batch = mode != "single";
    let (mut server, queue_url) = server();
    let services = HostServices::new().with_seed(7);
    let options = SinkOptions {
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        batch: Some(batch),
        // Only full batches are sent.
        batch_linger_ms: Some(60_000),
        timeout_ms: Some(60_000),
        ..SinkOptions::new(&queue_url, "us-east-1")
    };
    let sink = Arc::new(SqsSink::new(options, &services).unwrap());
    // Without batching, send one request at a time: concurrency is up to the host.
    let outstanding = if batch { OUTSTANDING } else { 1 };
    let warm_up = hooks(&services, WARM_UP);
    let hooks = hooks(&services, messages);
    let table = RouteTable::new().with_source(
        "github",
        [NamedSink::new(
            "main",
            BuiltSink::new(Arc::clone(&sink) as _),
        )],
        Default::default(),
    );
    let routes = Arc::new(TenantRoutes::new(table));
    let outbox = Arc::new(MemoryOutbox::new());
    if mode == "engine" {
        let (outbox, routes) = (Arc::clone(&outbox), Arc::clone(&routes));
        let dispatcher = Dispatcher::new(outbox, routes, services.clone(), Default::default());
        runtime.spawn(async move { dispatcher.run(Stop::new()).await });
    }
    let deliver = |hooks| match mode {
        "engine" => dispatch_all(Arc::clone(&routes), Arc::clone(&outbox), hooks),
        _ => deliver_all(Arc::clone(&sink), hooks, outstanding),
    };
    runtime.block_on(deliver(warm_up));
    counted(runtime, deliver(Arc::clone(&hooks)));
    // Free the hooks outside the measurement.
    drop(hooks);
    drop(server.stdin.take());
    server.wait().unwrap();
}

/// The measured section. The script selects it by name, so it must not be inlined.
#[inline(never)]
fn counted(runtime: &Runtime, deliveries: std::pin::Pin<Box<dyn Future<Output = ()>>>) {
    runtime.block_on(deliveries);
}

fn deliver_all(
    sink: Arc<SqsSink>,
    hooks: Arc<Vec<Envelope>>,
    outstanding: usize,
) -> std::pin::Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move {
        let next = Arc::new(AtomicUsize::new(0));
        let mut workers = JoinSet::new();
        for _ in 0..outstanding {
            let (sink, hooks, next) = (Arc::clone(&sink), Arc::clone(&hooks), Arc::clone(&next));
            workers.spawn(async move {
                let ctx = DeliveryContext::attempt(NonZeroU32::MIN);
                while let Some(hook) = hooks.get(next.fetch_add(1, Ordering::Relaxed)) {
                    sink.deliver(hook, &ctx).await.unwrap();
                }
            });
        }
        while let Some(ended) = workers.join_next().await {
            ended.unwrap();
        }
    })
}

fn dispatch_all(
    routes: Arc<TenantRoutes>,
    outbox: Arc<MemoryOutbox>,
    hooks: Arc<Vec<Envelope>>,
) -> std::pin::Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move {
        for hook in hooks.iter() {
            outbox.push(hook, routes.route(hook).unwrap().sinks);
        }
        while !outbox.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
}

fn hooks(services: &HostServices, count: usize) -> Arc<Vec<Envelope>> {
    let body = body();
    let hook = |index: usize| {
        Envelope::new(
            services.new_envelope_id(),
            "github",
            1_767_225_600_000,
            body.clone(),
        )
        .with_tenant(["acme", "globex", "initech"][index % 3])
        .with_request("POST", "/hooks/github")
        .with_headers([
            HeaderField::new("Host", "hooks.example.com"),
            HeaderField::new("User-Agent", "GitHub-Hookshot/9c1f0d2"),
            HeaderField::new("Accept", "*/*"),
            HeaderField::new("Content-Type", "application/json"),
            HeaderField::new("X-GitHub-Event", "push"),
            HeaderField::new("X-GitHub-Delivery", format!("delivery-{index:08}")),
            HeaderField::new("X-Hub-Signature-256", "sha256=5f0c3a1be7d94c0f8a6e2d1b"),
        ])
        .with_content_type("application/json")
        .with_dedupe_key(format!("delivery-{index:08}"))
        .with_verification(Verification::new("ok", false))
    };
    Arc::new((0..count).map(hook).collect())
}

fn body() -> bytes::Bytes {
    let mut text = String::from("{\"events\":[");
    while text.len() < BODY_BYTES {
        text.push_str("{\"id\":4711,\"ref\":\"5f0c3a1be7d94c0f\",\"forced\":false},");
    }
    text.truncate(BODY_BYTES);
    text.into()
}
