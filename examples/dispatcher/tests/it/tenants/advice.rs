//! Advice works when it is followed word for word.

use std::process::Stdio;

use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use super::fixture::{ACME, Host, REUSE_ACME, with};
use crate::support::has;
use crate::support::service::signed;
use crate::support::stores::on_both_stores;
use crate::wait::{HANG_TIMEOUT, until};

/// The parts of a message that are in backticks.
fn quoted(message: &str) -> impl Iterator<Item = &str> {
    message.split('`').skip(1).step_by(2)
}

async fn the_dead_letters_of_a_deleted_tenant_say_how_to_recover_them() {
    let host = Host::start("").await;
    let sinks = json!([host.sink("queue", "new")]);
    host.put_sinks(ACME, sinks.clone()).await;
    host.post("/v1/tenants/acme/pause").await;
    for body in ["1", "2"] {
        host.send("acme/shop", body).await;
    }
    host.operate("tenants delete acme --dead-letter").await;
    host.wait_for("/v1/dlq", "total", json!(2)).await;
    host.put_sinks(REUSE_ACME, sinks).await;
    host.send("acme/shop", "later").await;

    // At its old destination, the replay requeues the dead letter itself. Elsewhere, that remains.
    let hooks = host.get("/v1/hooks?state=dead").await;
    for (hook, sink) in hooks["entries"]
        .as_array()
        .unwrap()
        .iter()
        .zip(["main", "acme:queue"])
    {
        let id = hook["id"].as_str().unwrap();
        let letter = async || host.get(&format!("/v1/dlq?id={id}")).await["entries"][0].clone();
        let advice = letter().await["reason"].as_str().unwrap().to_owned();
        has(&advice, "instead of --id");
        for line in quoted(&advice).filter_map(|it| it.strip_prefix("dispatcher ")) {
            if !letter().await.is_null() {
                host.operate(&line.replace("SINK", sink).replace("ID", id))
                    .await;
            }
        }
    }
    host.expect("new", &["1", "later"]).await;
    host.expect("main", &["2"]).await;
    host.wait_for("/v1/dlq", "total", json!(0)).await;
}

async fn resuming_a_tenant_ends_its_backoffs_and_no_others() {
    const FAR_FUTURE: i64 = 9_000_000_000_000;
    let mut host = Host::start("").await;
    for tenant in ["acme", "globex"] {
        host.put_sinks(&format!("/v1/tenants/{tenant}/sinks"), json!(["main"]))
            .await;
        host.post(&format!("/v1/tenants/{tenant}/pause")).await;
        host.send(&format!("{tenant}/shop"), tenant).await;
    }
    host.stop().await;
    host.execute(&format!(
        "UPDATE deliveries SET attempts = 1, first_at = due, due = {FAR_FUTURE}"
    ))
    .await;
    host.resume().await;

    host.operate("tenants resume acme").await;
    for (tenant, is_in_backoff) in [("acme", false), ("globex", true)] {
        let hooks = host.get(&format!("/v1/hooks?tenant={tenant}")).await;
        let due = &hooks["entries"][0]["deliveries"][0]["due_at"];
        assert_eq!(*due == FAR_FUTURE, is_in_backoff, "{hooks}");
    }
    host.expect("main", &["acme"]).await;
}

async fn a_new_destination_asks_for_its_secrets_again() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("queue", "old")]))
        .await;
    let shown = host.get(ACME).await["sinks"][0].clone();
    let edited = with(shown, "queue_url", host.sqs.queue_url("new"));
    let request = json!({"sinks": [edited], "keep_unchanged": true});
    let error = host.call(Method::PUT, ACME, request, 400).await;
    has(&error.to_string(), "enter this secret again");

    let request = json!({"sinks": [host.sink("queue", "new")], "keep_unchanged": true});
    host.call(Method::PUT, ACME, request, 200).await;
}

async fn send_names_the_id_of_a_tenants_own_source() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("queue", "new")]))
        .await;
    host.create_source(json!({"name": "billing"})).await;
    let send = async |source: &str| {
        let hook = json!({"source_id": source, "tenant_id": "acme", "body": "1"});
        host.workplace.send(&hook.to_string(), &[]).await
    };

    let message = send("billing").await.stderr;
    let (_, advice) = message.split_once("write ").expect(&message);
    assert_eq!(send(quoted(advice).next().unwrap()).await.status, 0);
    host.expect("new", &["1"]).await;
}

async fn a_release_reports_the_pause_that_delays_it() {
    let host = Host::start("").await;
    let source = |secret| {
        json!({
            "sinks": ["main"], "on_verify_failure": "quarantine",
            "verify": {"type": "github", "secret": secret},
        })
    };
    host.create_source(with(source("wrong"), "name", "own"))
        .await;
    let (body, signature) = signed(1);
    let request = host
        .client
        .post(host.service.url.replace("github", "acme/own"));
    let request = request
        .header("x-hub-signature-256", signature)
        .body(body.clone());
    assert_eq!(request.send().await.unwrap().status(), 202);
    host.call(
        Method::PUT,
        "/v1/tenants/acme/sources/own",
        source("github-demo"),
        200,
    )
    .await;
    host.post("/v1/tenants/acme/pause").await;

    let mut release = host
        .workplace
        .command(&["quarantine", "release", "--source", "acme.own"]);
    release.args(["--url", &host.service.admin]);
    let mut child = release
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let report = async {
        while !lines
            .next_line()
            .await
            .unwrap()
            .unwrap()
            .contains("is paused")
        {}
    };
    timeout(HANG_TIMEOUT, report).await.unwrap();

    host.post("/v1/tenants/acme/resume").await;
    until("the command ends", async || {
        child.try_wait().unwrap().is_some()
    })
    .await;
    host.expect("main", &[&body]).await;
}

on_both_stores!(
    the_dead_letters_of_a_deleted_tenant_say_how_to_recover_them,
    resuming_a_tenant_ends_its_backoffs_and_no_others,
    a_new_destination_asks_for_its_secrets_again,
    send_names_the_id_of_a_tenants_own_source,
    a_release_reports_the_pause_that_delays_it,
);
