//! Tests tenants that have their own credentials, and share the host's threads.

use std::num::NonZeroUsize;

use dispatch_api::Sink as _;
use dispatch_api::consume::Registration;
use dispatch_api::plugin::HostServices;
use futures_util::FutureExt as _;
use serde_json::json;
use sink_nats::{NatsSink, NatsSource};

use crate::fake::FakeServer;
use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, sink_in};
use crate::threads::Threads;
use crate::wait::until;

/// Builds a sink with its own user, whose timeouts a busy machine does not reach.
fn tenant(services: &HostServices, server: &str, number: usize) -> NatsSink {
    let options = json!({
        "user": format!("user-{number}"), "password": "password",
        "timeout_ms": 300_000, "connect_timeout_ms": 300_000,
    });
    sink_in(services, server, &options)
}

#[tokio::test]
async fn users_share_the_threads_and_their_sockets_and_tasks_end_with_their_sinks() {
    const TENANTS: usize = 6;
    let (server, services) = (FakeServer::start(None).await, HostServices::new());
    let threads = Threads::of(&services);

    let mut sinks = Vec::from_iter((0..TENANTS).map(|it| tenant(&services, &server.address(), it)));
    for sink in &sinks {
        sink.deliver(&envelope(), &ctx()).await.unwrap();
    }
    let runtimes = threads.in_use();
    assert_eq!(threads.users().iter().sum::<usize>(), TENANTS);
    assert_eq!(server.open(), TENANTS);
    assert!(runtimes.tasks() >= TENANTS);

    sinks.truncate(1);
    until("the end of the others", async || server.open() == 1).await;
    sinks[0].deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(server.accepted(), TENANTS);

    drop(sinks);
    until("the end", async || server.open() + runtimes.tasks() == 0).await;
    threads.released().await;
}

#[tokio::test]
async fn the_client_of_a_lost_connection_ends_without_another_handshake() {
    let (server, services) = (FakeServer::start(None).await, HostServices::new());
    let threads = Threads::of(&services);
    let sink = tenant(&services, &server.address(), 0);
    sink.deliver(&envelope(), &ctx()).await.unwrap();

    server.close_all();

    until("the client's end", async || threads.in_use().tasks() == 0).await;
    assert_eq!(server.accepted(), 1);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_tasks_of_a_subscription_end_with_it_although_its_thread_continues() {
    let (server, services) = (NatsServer::start(""), HostServices::new());
    server.create_stream().await;
    let threads = Threads::of(&services);
    let sink = tenant(&services, &server.address(), 0);
    sink.deliver(&envelope(), &ctx()).await.unwrap();

    // A timer that waited for the first extension would outlast the test.
    let options = json!({
        "servers": [server.address()], "stream": "HOOKS", "durable": "worker",
        "ack_wait_ms": 3_600_000,
    });
    let source = NatsSource::from_options(&options, &services).unwrap();
    let subscription = Registration::new(source).open().await.unwrap();
    let unsettled = subscription.receive(NonZeroUsize::MIN).await.unwrap();
    subscription.receive(NonZeroUsize::MIN).now_or_never();
    let runtimes = threads.in_use();

    drop((sink, subscription, unsettled));

    until("the end of the tasks", async || runtimes.tasks() == 0).await;
    threads.released().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn loading_the_systems_root_certificates_blocks_no_shared_thread() {
    use std::process::Command;

    // The client reads the path from the environment of the process.
    const CHILD: &str = "SINK_NATS_TEST_ROOTS";
    let Some(pipe) = std::env::var_os(CHILD) else {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("roots.pem");
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );

        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .envs([(CHILD, &pipe), ("SSL_CERT_FILE", &pipe)])
            .output()
            .unwrap();
        let shown = String::from_utf8_lossy(&output.stdout);
        return assert!(shown.contains("1 passed"), "{shown}");
    };

    let (server, services) = (FakeServer::start(None).await, HostServices::new());
    let threads = Threads::of(&services);
    let neighbour = tenant(&services, &server.address(), 0);
    neighbour.deliver(&envelope(), &ctx()).await.unwrap();

    let encrypting = tenant(&services, &format!("tls://{}", server.address()), 1);
    tokio::spawn(async move { encrypting.deliver(&envelope(), &ctx()).await });
    // This returns once the client has opened the pipe, from which it then reads without end.
    let writer = tokio::task::spawn_blocking(|| std::fs::File::create(pipe));
    let _writer = writer.await.unwrap().unwrap();

    threads.in_use().assert_responsive().await;
    neighbour.deliver(&envelope(), &ctx()).await.unwrap();
}
