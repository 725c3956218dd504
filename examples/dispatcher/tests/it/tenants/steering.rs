//! What an operator sees of routing, and the ways to override it.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::sqs_sink;
use crate::support::stores::on_both_stores;
use crate::wait::{eventually, until};

/// Waits for the status to have exactly these problems. A loaded database adds others for a while.
async fn expect_problems(host: &Host, query: &str, expected: &[&str]) {
    eventually(async || {
        let status = host.get(&format!("/v1/status{query}")).await;
        let problems = status["problems"].as_array().unwrap();
        match problems.iter().map(|it| &it["kind"]).eq(expected) {
            true => Ok(()),
            false => Err(format!("{problems:?}, expected {expected:?}")),
        }
    })
    .await;
}

async fn a_replay_to_a_sink_respects_its_filter_and_its_tenant() {
    let mut host = Host::start("").await;
    let sink = |name: &str| format!("[sinks.{name}]\n{}\n", sqs_sink(&host.sqs.queue_url(name)));
    let more = format!(
        "{}{}[tenants.globex]\nsinks = ['other']\n\
         [sources.crm]\nverify.type = 'none'\ntenant = 'globex'\nsinks = ['other']\n[store]",
        sink("other"),
        sink("old")
    );
    host.edit_file("[store]", &more);
    host.edit_file(
        r#"["main"]"#,
        "[{ name = 'main', filter = { event_type = 'public' } }]",
    );
    host.reload("configuration reloaded").await;
    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    let (public, payroll, foreign) = (r#"{"type":"public"}"#, r#"{"type":"payroll"}"#, "{}");
    host.send("acme/shop", public).await;
    host.send("acme/shop", payroll).await;
    host.send("globex/shop", foreign).await;
    host.expect("new", &[public, payroll]).await;
    host.expect("other", &[foreign]).await;

    for (to, queue, expected) in [
        ("main", "main", &[public][..]),
        ("other", "other", &[foreign, foreign]),
        ("acme:out", "new", &[public, payroll, public, payroll]),
        ("old", "old", &[public, payroll, foreign]),
    ] {
        let request = json!({"to": to, "since": "1h"});
        let replay = host.call(Method::POST, "/v1/replays", request, 202).await;
        let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap());
        host.wait_for(&path, "state", json!("done")).await;
        host.expect(queue, expected).await;
    }
    for (request, status) in [
        (json!({"to": "missing", "since": "1h"}), 404),
        (json!({"to": "acme:out", "tenant": "globex"}), 400),
        (json!({"to": "main", "since": "1h", "kind": "dlq"}), 400),
        (json!({"to": "main"}), 400),
    ] {
        host.call(Method::POST, "/v1/replays", request, status)
            .await;
    }
}

async fn an_unreadable_body_can_be_dead_lettered_at_the_sinks_whose_filters_need_it() {
    let host = Host::start("").await;
    let filtered = with(
        host.sink("a", "new"),
        "filter",
        json!({"json.account": "a"}),
    );
    let sinks = json!([filtered, host.sink("all", "other")]);
    host.create_source(json!({"name": "own", "sinks": sinks}))
        .await;
    host.send("acme/own", "not JSON").await;
    host.wait_for("/v1/dlq", "total", json!(1)).await;
    host.expect("other", &["not JSON"]).await;
    host.expect("new", &[]).await;

    let hooks = host.get("/v1/hooks?code=UnreadableBody").await;
    let id = hooks["entries"][0]["id"].as_str().unwrap();
    host.post(&format!("/v1/hooks/{id}/resend?sink=acme.own.a"))
        .await;
    host.expect("new", &["not JSON"]).await;
}

async fn a_paused_node_moves_backlogs_and_delivers_nothing_until_a_reload() {
    let mut host = Host::start("").await;
    host.edit_file("[admin]", "dispatch.paused = true\n[admin]");
    host.reload("configuration reloaded").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.send("acme/shop", "held").await;
    host.put_sinks(ACME, json!([host.sink("next", "new")]))
        .await;
    let id = host.get("/v1/hooks").await["entries"][0]["id"].clone();
    let path = format!("/v1/hooks/{}", id.as_str().unwrap());
    until("the hook has moved", async || {
        host.get(&path).await["reroutes"][0] != Value::Null
    })
    .await;
    expect_problems(&host, "", &["delivery_paused"]).await;
    host.expect("new", &[]).await;

    host.edit_file("dispatch.paused = true", "");
    host.reload("configuration reloaded").await;
    host.expect("new", &["held"]).await;
    host.expect("old", &[]).await;
    let nodes = host.get("/v1/nodes").await;
    let nodes = nodes["nodes"].as_array().unwrap();
    assert_eq!((nodes.len(), &nodes[0]["is_active"]), (1, &json!(true)));
}

async fn the_status_names_a_tenant_whose_hooks_are_all_filtered() {
    let host = Host::start("").await;
    let filtered = with(
        host.sink("out", "new"),
        "filter",
        json!({"event_type": "paid"}),
    );
    host.put_sinks(ACME, json!([filtered])).await;
    for _ in 0..10 {
        host.send("acme/shop", "{}").await;
    }
    expect_problems(&host, "?tenant=acme", &["all_filtered"]).await;
    expect_problems(&host, "?tenant=globex", &[]).await;
    host.send("acme/shop", r#"{"type":"paid"}"#).await;
    expect_problems(&host, "", &[]).await;
}

/// Pauses `main` with a backlog, and replaces it at the shared source with the sink `next`.
async fn replace_paused_sink(host: &mut Host, more: &str) {
    let next = sqs_sink(&host.sqs.queue_url("new"));
    host.edit_file("[store]", &format!("[sinks.next]\n{next}\n{more}\n[store]"));
    host.reload("configuration reloaded").await;
    host.post("/v1/sinks/main/pause").await;
    host.send("shop", "first").await;
    host.send("shop", "second").await;
    host.edit_file(r#"["main"]"#, r#"["next"]"#);
    host.reload("configuration reloaded").await;
}

async fn is_paused(host: &Host, sink: &str) -> bool {
    let sinks = host.get("/v1/sinks").await;
    let mut sinks = sinks["sinks"].as_array().unwrap().iter();
    let sink = sinks.find(|it| it["name"] == sink).unwrap();
    sink["state"] == "paused"
}

async fn a_pause_passes_to_a_sink_that_the_file_had_only_defined() {
    let mut host = Host::start("").await;
    replace_paused_sink(&mut host, "").await;
    assert!(is_paused(&host, "next").await);
    host.post("/v1/sinks/next/resume").await;
    host.expect("new", &["first", "second"]).await;
}

async fn a_resend_takes_only_its_own_hook_from_a_paused_backlog() {
    let mut host = Host::start("").await;
    replace_paused_sink(
        &mut host,
        "[sources.crm]\nverify.type = 'none'\nsinks = ['next']",
    )
    .await;
    let hooks = host.get("/v1/hooks").await;
    let path = |index: usize| {
        format!(
            "/v1/hooks/{}",
            hooks["entries"][index]["id"].as_str().unwrap()
        )
    };
    host.post(&format!("{}/resend", path(0))).await;
    host.expect("new", &["second"]).await;
    assert_eq!(host.get(&path(1)).await["deliveries"][0]["sink"], "main");
}

on_both_stores!(
    a_replay_to_a_sink_respects_its_filter_and_its_tenant,
    an_unreadable_body_can_be_dead_lettered_at_the_sinks_whose_filters_need_it,
    a_paused_node_moves_backlogs_and_delivers_nothing_until_a_reload,
    the_status_names_a_tenant_whose_hooks_are_all_filtered,
    a_pause_passes_to_a_sink_that_the_file_had_only_defined,
    a_resend_takes_only_its_own_hook_from_a_paused_backlog,
);
