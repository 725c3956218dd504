//! Strict order in ordinary trouble: a missing queue, and a rollout that changes the queue.

use std::mem::replace;
use std::ops::Range;

use serde_json::{Value, json};

use super::fixture::Host;
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{has, stored_bodies};
use crate::wait::{eventually, until};

/// Starts a service whose sink is strictly ordered, and sends to this queue.
async fn start(queue: &str) -> Host {
    let mut host = Host::start("[dispatch.retry]\nmax_ms = 500").await;
    host.edit_file("[sinks.main]", "[sinks.main]\nordered = true");
    host.edit_file(&host.sqs.queue_url("main"), &host.sqs.queue_url(queue));
    host.reload("configuration reloaded").await;
    host
}

async fn send(host: &Host, numbers: Range<usize>) {
    for number in numbers {
        host.send("shop", &number.to_string()).await;
    }
}

async fn expect_in_order(host: &Host, queue: &str, numbers: Range<usize>) {
    let bodies = || stored_bodies(&host.sqs, queue);
    until(queue, async || bodies().len() >= numbers.len()).await;
    assert_eq!(bodies(), Vec::from_iter(numbers.map(|it| it.to_string())));
}

/// Waits until the status has a problem that `is_wanted`, and returns it.
async fn problem(host: &Host, is_wanted: impl Fn(&Value) -> bool) -> Value {
    eventually(async || {
        let status = host.get("/v1/status").await;
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.find(|it| is_wanted(it)).cloned().ok_or(status)
    })
    .await
}

async fn a_missing_queue_delays_an_ordered_sink_and_reorders_nothing() {
    let host = start("later").await;
    send(&host, 0..10).await;
    until("six attempts", async || host.sqs.requests().len() >= 6).await;
    host.sqs.create_queue("later", []).await.unwrap();
    expect_in_order(&host, "later", 0..10).await;
    host.wait_for("/v1/status", "problems", json!([])).await;
}

async fn a_rollout_changes_the_queue_of_an_ordered_sink_once() {
    let mut host = start("old").await;
    host.edit_file(&host.sqs.queue_url("old"), &host.sqs.queue_url("new"));
    let mut other = Service::start(&host.workplace, &[]).await;
    for number in 0..20 {
        other = replace(&mut host.service, other);
        send(&host, number..number + 1).await;
    }
    expect_in_order(&host, "old", 0..20).await;
    let rollout = problem(&host, |it| it["kind"] == "rollout").await;
    let summary = rollout["summary"].as_str().unwrap();
    has(summary, "the address of main on node ");
    has(summary, &format!(":{})", other.child.id().unwrap()));

    host.stop().await;
    host.service = other;
    send(&host, 20..30).await;
    expect_in_order(&host, "new", 20..30).await;
    expect_in_order(&host, "old", 0..20).await;
}

on_both_stores!(a_missing_queue_delays_an_ordered_sink_and_reorders_nothing);
on_postgres!(a_rollout_changes_the_queue_of_an_ordered_sink_once);
