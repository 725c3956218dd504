//! The status of single tenants, nodes and limits.

use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::post;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Api;
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres, store_url};
use crate::support::{self, Workplace, has};
use crate::wait::eventually;

/// A file whose sink `main` has this path at a destination that treats each tenant by its name.
async fn config(store: &str, path: &str, more: &str) -> String {
    let respond = async |headers: HeaderMap, body: String| {
        let status = match headers["x-ankusa-tenant"].to_str().unwrap() {
            _ if body == "poison" => StatusCode::INTERNAL_SERVER_ERROR,
            "down" => StatusCode::INTERNAL_SERVER_ERROR,
            "busy" => StatusCode::TOO_MANY_REQUESTS,
            "slow" => {
                sleep(Duration::from_millis(500)).await;
                StatusCode::OK
            }
            _ => StatusCode::OK,
        };
        let wait =
            (status == StatusCode::TOO_MANY_REQUESTS).then_some([(header::RETRY_AFTER, "3600")]);
        (status, wait, "")
    };
    let mock = Router::new()
        .route("/broken", post(StatusCode::BAD_GATEWAY))
        .route("/{*any}", post(respond));
    let mock = dispatcher::listen(([127, 0, 0, 1], 0).into(), mock)
        .await
        .unwrap();
    format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}
         admin.port = 0
         store.url = '{store}'
         sources.github.verify.type = 'none'
         sources.github.sinks = ['main']
         tenants = {{ down = {{}}, busy = {{}}, slow = {{}}, good = {{}} }}
         [sinks.main]
         kind = 'http'
         allow_private = true
         url = 'http://{mock}/{path}'
         {more}"
    )
}

async fn start(config: &str) -> (Workplace, Service) {
    let workplace = Workplace::new(config);
    let service = Service::start(&workplace, &[]).await;
    (workplace, service)
}

impl Api<'_> {
    async fn send(&self, tenant: &str, count: usize) {
        let url = self.0.url.replace("github", &format!("{tenant}/github"));
        for _ in 0..count {
            self.1.post(&url).body("{}").send().await.unwrap();
        }
    }

    async fn problem(&self, kind: &str) -> Value {
        let find = |problems: &Value| {
            let mut problems = problems.as_array().unwrap().iter();
            problems.find(|problem| problem["kind"] == kind).cloned()
        };
        let status = self.until_matches("/v1/status", "/problems", |all| find(all).is_some());
        find(&status.await["problems"]).unwrap()
    }
}

async fn each_tenant_has_its_own_state_and_error() {
    for path in ["shared", "{tenant_id}"] {
        let (_workplace, service) = start(&config(&store_url(), path, "").await).await;
        let api = Api(&service, support::client());
        for tenant in ["busy", "down", "good"] {
            api.send(tenant, 6).await;
        }
        api.until("/v1/sinks/main", "/down_tenants", json!(["down"]))
            .await;
        api.until("/v1/sinks/main", "/waiting", json!(12)).await;
        let sink = api
            .until("/v1/sinks/main", "/state", json!("failing"))
            .await;
        assert_eq!(
            [&sink["tenants_failing"], &sink["tenants_throttled"]],
            [1, 1]
        );
        let problem = api.problem("tenants_failing").await;
        assert_eq!(
            [&problem["level"], &problem["tenant_id"]],
            ["critical", "down"]
        );
        assert_eq!(api.problem("sink_throttled").await["tenant_id"], "busy");
        api.command("status", 3).await;
        api.command("status --level critical", 3).await;
        api.command("status --level critical --tenant down", 3)
            .await;
        api.command("status --level critical --tenant busy", 0)
            .await;
        api.command("status --tenant good", 0).await;

        for (tenant, state, status) in [("down", "down", "500"), ("busy", "throttled", "429")] {
            let lanes = api.get(&format!("/v1/lanes?state={state}")).await;
            assert_eq!(
                (&lanes["total"], &lanes["entries"][0]["tenant_id"]),
                (&json!(1), &json!(tenant))
            );
            has(
                &api.command(&format!("lanes --tenant {tenant}"), 0)
                    .await
                    .stdout,
                status,
            );
            has(
                &api.command(&format!("status --tenant {tenant}"), 3)
                    .await
                    .stdout,
                status,
            );
            let outages = format!("/v1/outages?tenant={tenant}");
            let outages = api
                .until(&outages, "/entries/0/tenant_id", json!(tenant))
                .await;
            assert_eq!(outages["entries"][0]["throttled"], tenant == "busy");
        }
    }
}

async fn a_hook_in_backoff_keeps_its_tenant_failing_unless_that_is_paused() {
    let retry = "[dispatch.retry]\nbase_ms = 200000\njitter = false";
    let (_workplace, service) = start(&config(&store_url(), "shared", retry).await).await;
    let api = Api(&service, support::client());
    let url = service.url.replace("github", "good/github");
    api.1.post(url).body("poison").send().await.unwrap();
    api.until("/v1/sinks/main", "/retrying", json!(1)).await;
    api.send("good", 1).await;

    assert_eq!(api.problem("tenants_failing").await["tenant_id"], "good");
    let lane = &api.get("/v1/lanes").await["entries"][0];
    assert_eq!(lane["state"], "failing");
    assert!(lane["oldest_due_ms"].as_i64() >= Some(3_000));
    has(&api.command("status --tenant good", 3).await.stdout, "500");

    api.command("tenants pause good", 0).await;
    api.until("/v1/sinks/main", "/state", json!("healthy"))
        .await;
}

async fn the_status_names_the_limit_that_a_backlog_waits_for() {
    for (option, limit) in [
        ("concurrency = 1", "concurrency"),
        ("rate_limit = { rate = 1, scope = 'cluster' }", "rate_limit"),
    ] {
        let (_workplace, service) = start(&config(&store_url(), "shared", option).await).await;
        let api = Api(&service, support::client());
        api.while_paused(api.send("slow", 100)).await;
        // The problem would end with the backlog.
        let problem = tokio::select! {
            problem = api.problem("sink_limited") => problem,
            () = send_forever(&api, "slow") => unreachable!("the traffic does not end"),
        };
        has(problem["summary"].as_str().unwrap(), limit);
    }
}

async fn an_adaptive_limit_is_shown() {
    let config = config(&store_url(), "shared", "").await;
    let (_workplace, service) = start(&config).await;
    let api = Api(&service, support::client());

    // The limit rises only while a backlog waits for it.
    eventually(async || {
        let sink = api.get("/v1/sinks/main").await;
        if sink["concurrency"].as_u64() > Some(8) {
            return Ok(());
        }

        if sink["waiting"].as_u64() < Some(20) {
            api.while_paused(api.send("slow", 150)).await;
        }
        Err(sink)
    })
    .await;

    let metrics = api
        .1
        .get(format!("{}/metrics", service.admin))
        .send()
        .await
        .unwrap();
    has(
        &metrics.text().await.unwrap(),
        "ankusa_dispatch_concurrency_limit{",
    );
}

async fn an_outage_ends_with_its_backlog() {
    let (_workplace, service) = start(&config(&store_url(), "shared", "").await).await;
    let api = Api(&service, support::client());
    api.send("busy", 1).await;
    api.until("/v1/outages", "/entries/0/tenant_id", json!("busy"))
        .await;
    api.command("abandon --tenant busy", 0).await;
    api.until("/v1/nodes", "/nodes/0/failing_sinks", json!([]))
        .await;
}

async fn a_hook_for_an_unknown_tenant_needs_action() {
    let (_workplace, service) = start(&config(&store_url(), "shared", "").await).await;
    let api = Api(&service, support::client());
    api.send("acme", 1).await;
    assert_eq!(api.problem("unknown_tenant").await["tenant_id"], "acme");
    has(&api.command("status", 3).await.stdout, "[tenants.acme]");
}

async fn an_enqueued_hook_needs_action_until_its_source_exists() {
    let store = store_url();
    let config = config(&store, "shared", "").await;
    let (workplace, service) = start(&config).await;
    let api = Api(&service, support::client());
    let database = support::postgres::connect(&store).await;
    let enqueue = "SELECT dispatch.enqueue('orders', 'good', '{}')";
    database.batch_execute(enqueue).await.unwrap();
    assert_eq!(api.problem("unknown_source").await["source_id"], "orders");
    for (line, status) in [
        ("status --tenant good", 3),
        ("hooks --state waiting --sink (unrouted)", 0),
    ] {
        has(&api.command(line, status).await.stdout, "orders");
    }
    api.command("status --tenant slow", 0).await;

    workplace.write(
        "dispatcher.toml",
        &format!("sources.orders = {{ verify.type = 'none', sinks = ['main'] }}\n{config}"),
    );
    support::signal(&service.child, "-HUP");
    api.until("/v1/status", "/level", json!("ok")).await;
}

async fn a_failing_node_stops_no_other_and_is_named() {
    let store = store_url();
    let (_workplace, bad) = start(&config(&store, "broken", "").await).await;
    let bad = Api(&bad, support::client());
    bad.send("good", 20).await;
    bad.problem("sink_down").await;

    let (_workplace, good) = start(&config(&store, "shared", "").await).await;
    let good = Api(&good, support::client());
    good.until("/v1/sinks/main", "/waiting", json!(0)).await;
    let nodes = good.get("/v1/nodes").await;
    for api in [&good, &bad] {
        let summary = tokio::select! {
            problem = api.problem("node_failing") => problem["summary"].to_string(),
            () = send_forever(&bad, "good") => unreachable!("the traffic does not end"),
        };
        has(&summary, nodes["nodes"][0]["id"].as_str().unwrap());
    }
}

async fn a_paused_node_defers_to_those_that_deliver() {
    let store = store_url();
    let broken = config(&store, "broken", "").await;
    let (workplace, mut paused) = start(&broken).await;
    let api = Api(&paused, support::client());
    api.send("good", 20).await;
    api.problem("sink_down").await;
    let with_pause = format!("dispatch.paused = true\n{broken}");
    workplace.write("dispatcher.toml", &with_pause);
    support::signal(&paused.child, "-HUP");
    paused.says("configuration reloaded").await;
    let paused = Api(&paused, support::client());

    // The backlog of a paused tenant keeps the first node's circuit breaker from expiring.
    paused.command("tenants pause good", 0).await;
    let (_workplace, other) = start(&config(&store, "shared", "").await).await;
    let other = Api(&other, support::client());
    for api in [&paused, &other] {
        api.until(
            "/v1/lanes?tenant=good",
            "/entries/0/last_error",
            Value::Null,
        )
        .await;
    }

    // The other node makes the attempt, which fails.
    paused.send("down", 1).await;
    let hooks = paused.get("/v1/hooks?tenant=down").await;
    let id = hooks["entries"][0]["id"].as_str().unwrap();
    paused.command(&format!("resend {id}"), 3).await;
}

async fn a_resume_ends_the_throttle_on_every_node() {
    let config = config(&store_url(), "shared", "").await;
    let (_workplace, throttled) = start(&config).await;
    let throttled = Api(&throttled, support::client());
    throttled.send("busy", 1).await;
    throttled.problem("sink_throttled").await;
    let failed_at = "/entries/0/last_error/at";
    let before = throttled.get("/v1/lanes").await;

    // This node takes the request, and delivers nothing itself.
    let (_workplace, idle) = start(&format!("dispatch.paused = true\n{config}")).await;
    let url = format!("{}/v1/sinks/main/resume", idle.admin);
    assert_eq!(throttled.1.post(url).send().await.unwrap().status(), 200);
    let is_later = |at: &Value| at.as_i64() > before.pointer(failed_at).unwrap().as_i64();
    throttled
        .until_matches("/v1/lanes", failed_at, is_later)
        .await;
}

async fn send_forever(api: &Api<'_>, tenant: &str) {
    loop {
        api.send(tenant, 1).await;
        sleep(Duration::from_millis(50)).await;
    }
}

on_both_stores!(
    each_tenant_has_its_own_state_and_error,
    a_hook_in_backoff_keeps_its_tenant_failing_unless_that_is_paused,
    the_status_names_the_limit_that_a_backlog_waits_for,
    an_adaptive_limit_is_shown,
    an_outage_ends_with_its_backlog,
    a_hook_for_an_unknown_tenant_needs_action,
);

on_postgres!(
    an_enqueued_hook_needs_action_until_its_source_exists,
    a_failing_node_stops_no_other_and_is_named,
    a_paused_node_defers_to_those_that_deliver,
    a_resume_ends_the_throttle_on_every_node,
);
