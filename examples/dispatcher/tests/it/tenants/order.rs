//! Strict order in ordinary trouble: a missing queue, a rollout that changes the queue, and replays.

use std::mem::replace;
use std::ops::Range;

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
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

/// Gives `acme` an ordered sink for this queue, and then sends it these hooks.
async fn move_and_send(host: &Host, queue: &str, numbers: Range<usize>) {
    let sink = with(host.sink(queue, queue), "ordered", true);
    host.put_sinks(ACME, json!([sink])).await;
    for number in numbers {
        host.send("acme/shop", &number.to_string()).await;
    }
}

async fn until_none_is_pending(host: &Host) {
    host.wait_for("/v1/hooks?state=waiting", "entries", json!([]))
        .await;
}

async fn a_replay_after_a_move_keeps_strict_order() {
    let host = start("main").await;
    // Several moves, so that some step of the replay has hooks of both sinks.
    for first in [0, 10, 20] {
        host.put_sinks(ACME, json!(["main"])).await;
        for number in first..first + 7 {
            host.send("acme/shop", &number.to_string()).await;
        }
        until_none_is_pending(&host).await;
        move_and_send(&host, "new", first + 7..first + 10).await;
        until_none_is_pending(&host).await;
    }

    // With the default lag, a busy machine would replay one hook at a time.
    let replay =
        json!({"kind": "delivered", "tenant": "acme", "since": "1h", "max_lag_ms": 600_000});
    let live = stored_bodies(&host.sqs, "new").len();
    host.call(Method::POST, "/v1/replays", replay, 202).await;
    let replayed = || stored_bodies(&host.sqs, "new").split_off(live);
    until("30 replayed hooks", async || replayed().len() >= 30).await;
    assert_eq!(replayed(), Vec::from_iter((0..30).map(|it| it.to_string())));
}

async fn a_replay_keeps_strict_order_at_each_sink_that_has_replaced_one() {
    for (is_first_ordered, is_first_paused) in [(true, false), (true, true), (false, true)] {
        let host = start("main").await;
        let first = with(host.sink("first", "old"), "ordered", is_first_ordered);
        let second = with(host.sink("second", "new"), "ordered", true);
        let routes = [json!(["main"]), json!([first, second])];
        for (turn, sinks) in routes.iter().cycle().take(4).enumerate() {
            host.put_sinks(ACME, sinks.clone()).await;
            for number in 3 * turn..3 * turn + 3 {
                host.send("acme/shop", &number.to_string()).await;
            }
            until_none_is_pending(&host).await;
        }

        if is_first_paused {
            host.post("/v1/sinks/acme:first/pause").await;
        }
        let replay = json!({"kind": "delivered", "since": "1h", "max_lag_ms": 600_000});
        let replay = host.call(Method::POST, "/v1/replays", replay, 202).await;
        let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap());
        if is_first_paused {
            let cause = "the tenant `acme` or the sink `acme:first` is paused";
            host.wait_for(&path, "waiting", json!(cause)).await;
            host.post("/v1/sinks/acme:first/resume").await;
        }
        host.wait_for(&path, "state", json!("done")).await;
        until_none_is_pending(&host).await;

        let expected = Vec::from_iter((0..12).map(|it| it.to_string()));
        for queue in ["new"].into_iter().chain(is_first_ordered.then_some("old")) {
            assert_eq!(stored_bodies(&host.sqs, queue).split_off(6), expected);
        }
        let replay = host.get(&path).await;
        assert_eq!([&replay["total"], &replay["moved"]], [24, 24]);
    }
}

async fn a_move_keeps_the_order_of_requeued_hooks_that_are_blocked() {
    let host = Host::start("[dispatch.retry]\nbase_ms = 3600000\nmax_ms = 3600000").await;
    move_and_send(&host, "old", 0..4).await;
    until_none_is_pending(&host).await;
    let hooks = host.get("/v1/hooks").await;
    let hooks = hooks["entries"].as_array().unwrap().iter().rev();
    let ids = Vec::from_iter(hooks.map(|hook| hook["id"].as_str().unwrap()));

    move_and_send(&host, "missing", 0..0).await;
    for id in &ids {
        host.post(&format!("/v1/hooks/{id}/resend")).await;
    }
    until(
        "the first hook has failed, and blocks the others",
        async || host.get("/v1/blocked-keys").await["entries"][0]["waiting"] == 3,
    )
    .await;

    // The second hook becomes the head, and has not failed when it moves.
    host.post("/v1/tenants/acme/pause").await;
    host.operate(&format!("abandon {}", ids[0])).await;
    move_and_send(&host, "new", 0..0).await;
    host.post("/v1/tenants/acme/resume").await;
    expect_in_order(&host, "new", 1..4).await;
}

on_both_stores!(
    a_missing_queue_delays_an_ordered_sink_and_reorders_nothing,
    a_replay_after_a_move_keeps_strict_order,
    a_replay_keeps_strict_order_at_each_sink_that_has_replaced_one,
    a_move_keeps_the_order_of_requeued_hooks_that_are_blocked,
);
on_postgres!(a_rollout_changes_the_queue_of_an_ordered_sink_once);
