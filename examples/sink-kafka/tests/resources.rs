//! Tests which sinks share a producer, and that it ends with the last of them.
//!
//! These tests have their own program, because they count the threads of the process. A producer of
//! another test can outlive its sinks by their timeout, while a lookup waits for a broker that is gone.

#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

#[expect(dead_code, reason = "the program `sharing` uses the other helpers")]
#[path = "sharing/host.rs"]
mod host;
#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::fs;

use futures_util::future::join_all;
use serde_json::json;

use crate::host::{Host, PRODUCERS, store};
use crate::wait::until;

fn threads_named(name: &str) -> usize {
    let threads = fs::read_dir("/proc/self/task").unwrap();
    let names = threads.filter_map(|it| fs::read_to_string(it.ok()?.path().join("comm")).ok());
    names.filter(|it| it.trim() == name).count()
}

fn sockets() -> usize {
    let files = fs::read_dir("/proc/self/fd").unwrap();
    let targets = files.filter_map(|it| fs::read_link(it.ok()?.path()).ok());
    targets
        .filter(|it| it.to_string_lossy().starts_with("socket:"))
        .count()
}

/// Waits until the process has that many producers, besides the client of the mock cluster.
async fn until_producers(count: usize) {
    let has_count = async || threads_named("rdk:main") == count + 1;
    until(&format!("{count} producers exist"), has_count).await;
}

#[tokio::test]
async fn producers_do_not_grow_with_the_topics_and_end_with_the_last_sink() {
    let host = Host::start(json!({"timeout_ms": 20_000})).await;
    until_producers(0).await;
    let sockets_before = sockets();

    let mut sinks = Vec::new();
    for (topics, producers) in [(3, 3), (PRODUCERS, PRODUCERS), (100, PRODUCERS)] {
        sinks.extend(host.tenants("tenant", sinks.len()..topics).await);
        join_all(sinks.iter().map(store)).await;
        until_producers(producers).await;
    }
    assert!((1..=16).contains(&threads_named("dispatch-shared")));

    sinks.truncate(1);
    until_producers(1).await;
    store(&sinks[0]).await;

    drop(sinks);
    until_producers(0).await;
    until("the threads and sockets are released", async || {
        threads_named("dispatch-shared") == 0 && sockets() <= sockets_before
    })
    .await;
}

#[tokio::test]
async fn a_set_has_a_producer_for_each_256_files_but_at_least_8_and_at_most_32() {
    for (files, producers) in [(256, 8), (2_303, 8), (2_304, 9), (usize::MAX, 32)] {
        let host = Host::with_file_limit(files, json!({"timeout_ms": 20_000})).await;
        until_producers(0).await;

        let sinks = host.tenants("tenant", 0..40).await;
        join_all(sinks.iter().map(store)).await;
        until_producers(producers).await;
    }
}

#[tokio::test]
async fn sinks_with_different_credentials_never_share_a_producer() {
    let host = Host::start(json!({"timeout_ms": 20_000})).await;
    host.mock.create_topic("hooks", 1, 1).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();

    let mut sinks = Vec::new();
    for (password, key, producers) in [
        ("one", "first", 1),
        ("one", "first", 1),
        ("two", "first", 2),
        ("two", "renewed", 3),
    ] {
        // Without TLS and SASL, the client ignores both.
        fs::write(&file, key).unwrap();
        let properties = json!({"sasl.password": password, "ssl.key.location": file.path()});
        let sink = host.sink_with("hooks", &json!({"properties": properties}));
        store(&sink).await;
        sinks.push(sink);
        until_producers(producers).await;
    }
}
