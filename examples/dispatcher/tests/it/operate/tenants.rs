//! The commands for tenants, sources and filters.

use reqwest::Method;
use serde_json::{Value, json};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, SqsServer};

use super::{Api, ids, serve_with};
use crate::support::service::{Service, post};
use crate::support::stores::on_both_stores;
use crate::support::{self, has, server_with};
use crate::wait::until;

fn queue_sink(server: &SqsServer, queue: &str) -> Value {
    json!({
        "name": queue, "kind": "sqs", "queue_url": server.queue_url(queue), "region": "us-east-1",
        "access_key_id": "test", "secret_access_key": "test", "timeout_ms": 30_000,
    })
}

async fn a_tenant_is_created_swapped_and_erased_by_commands() {
    let server = server_with(&["hooks", "old", "new"]).await;
    let (workplace, mut service) = serve_with(&server, |config| {
        config + "[tenants.fixed]\nsinks = ['main']"
    })
    .await;
    let api = Api(&service, support::client());
    let set = async |words: &str, sink: Value, status| {
        workplace.write("sinks.json", &json!({"sinks": [sink]}).to_string());
        let file = workplace.path("sinks.json");
        let line = format!("tenants set {words} {}", file.display());
        let ran = api.command(&line, status).await;
        ran.stdout + &ran.stderr
    };
    let sink = |queue| queue_sink(&server, queue);

    has(&set("acme", sink("old"), 0).await, "created");
    has(&set("fixed", sink("old"), 1).await, "tenant_read_only");
    let invalid = json!({"name": "out", "kind": "log", "filter": {"evnt": "a"}});
    has(&set("acme", invalid, 1).await, "sinks[0].filter");
    has(
        &api.command("tenants show acme", 0).await.stdout,
        "[REDACTED]",
    );
    let first_page = api.command("tenants list --limit 1", 0).await;
    has(&first_page.stderr, "--after acme");
    has(
        &api.command("tenants list --after acme", 0).await.stdout,
        "fixed",
    );

    api.command("tenants pause acme", 0).await;
    let url = service.url.replace("github", "acme/github");
    assert_eq!(post(&api.1, &url, 0).await, Some(201));
    has(
        &api.command("tenants delete acme", 1).await.stderr,
        "--dead-letter",
    );
    has(&set("acme --dry-run", sink("missing"), 1).await, "failed");
    has(
        &set("acme --dry-run", sink("new"), 0).await,
        "acme:old: 1 -> acme:new",
    );
    set("acme", sink("new"), 0).await;
    api.command("tenants resume acme", 0).await;
    until("the hook arrives", async || ids(&server, "new").len() == 1).await;
    assert!(ids(&server, "old").is_empty());

    let erased = api.command("tenants delete acme --erase --json", 0).await;
    assert_eq!(erased.json_lines()[0]["erased"], 1);
    api.command("tenants show acme", 1).await;
    api.command("tenants delete acmee --erase", 1).await;

    let config = std::fs::read_to_string(workplace.path("dispatcher.toml")).unwrap();
    let (without_tenant, _) = config.split_once("[tenants.fixed]").unwrap();
    workplace.write("dispatcher.toml", without_tenant);
    support::signal(&service.child, "-HUP");
    service.says("configuration reloaded").await;
    let api = Api(&service, support::client());
    api.command("tenants delete fixed --erase", 0).await;
}

async fn a_filtered_hook_is_explained_and_resent_but_never_to_a_shared_sink() {
    let server = server_with(&["hooks", "out"]).await;
    let (workplace, service) = serve_with(&server, |config| {
        config.replace("dedupe =", "event_type = { json = 'event' }\ndedupe =")
    })
    .await;
    let api = Api(&service, support::client());
    let select = async |event_type: &str| {
        let mut sink = queue_sink(&server, "out");
        sink["filter"] = json!({"event_type": event_type});
        let body = json!({"sinks": [sink]});
        let (status, change) = api.ask(Method::PUT, "/v1/tenants/acme/sinks", body).await;
        assert_eq!(status, 200, "{change}");
    };
    let resend = async |event_type: &str, status| {
        let page = api.get(&format!("/v1/hooks?event_type={event_type}")).await;
        let id = page["entries"][0]["id"].as_str().unwrap();
        api.command(&format!("resend {id}"), status).await.stderr
    };
    workplace.write("sample.json", r#"{"event":7}"#);
    let sample = workplace.path("sample.json");
    let explain = format!("explain --source github --tenant acme {}", sample.display());

    let offline = ["explain", "--config=dispatcher.toml", "--source=github"];
    has(&workplace.run(&offline).await.stdout, "main  selected");

    select("1").await;
    let url = service.url.replace("github", "acme/github");
    for event in [7, 8] {
        assert_eq!(post(&api.1, &url, event).await, Some(201));
    }
    has(
        &api.command("hooks --state filtered", 0).await.stdout,
        "filtered    7",
    );
    has(&api.command(&explain, 0).await.stdout, "acme:out  filtered");
    has(&resend("7", 1).await, "hook_filtered");

    select("7").await;
    has(&api.command(&explain, 0).await.stdout, "acme:out  selected");
    resend("7", 0).await;
    until("the hook arrives", async || ids(&server, "out").len() == 1).await;

    api.command("tenants delete acme --dead-letter", 0).await;
    resend("8", 1).await;
}

async fn a_deleted_sources_backlog_is_dead_lettered_before_the_response() {
    let server = server_with(&["hooks", "out"]).await;
    let failure = Fault::answer(Answer::error(ErrorCode::InternalFailure));
    server.fault(Operation::SendMessageBatch, failure);
    let (_workplace, service) = serve_with(&server, |config| config).await;
    let api = Api(&service, support::client());
    let source = json!({
        "name": "shop",
        "verify": {"type": "none"},
        "sinks": [queue_sink(&server, "out")],
        "retry": {"base_ms": 600_000, "max_ms": 600_000},
    });
    assert_eq!(api.post("/v1/tenants/acme/sources", source).await.0, 201);
    let url = service.url.replace("github", "acme.shop");
    assert_eq!(post(&api.1, &url, 0).await, Some(201));
    api.until("/v1/hooks", "/entries/0/deliveries/0/attempts", json!(1))
        .await;

    let path = "/v1/tenants/acme/sources/shop?deliveries=dead_letter";
    assert_eq!(api.ask(Method::DELETE, path, Value::Null).await.0, 204);
    assert_eq!(api.get("/v1/dlq?source_id=acme.shop").await["total"], 1);
}

async fn broken_tenants_and_sources_are_listed_with_the_cause() {
    let server = server_with(&["hooks"]).await;
    let spare = "[sinks.spare]\nkind = 'log'\n";
    let (workplace, mut service) = serve_with(&server, |config| config + spare).await;
    let api = Api(&service, support::client());
    let sinks = json!([{"kind": "configured", "name": "spare"}, {"kind": "log", "name": "own"}]);
    api.ask(
        Method::PUT,
        "/v1/tenants/acme/sinks",
        json!({"sinks": sinks}),
    )
    .await;
    api.post(
        "/v1/tenants/globex/sources",
        json!({"name": "shop", "verify": {"type": "none"}, "sinks": sinks}),
    )
    .await;
    service.child.kill().await.unwrap();

    let config = workplace.read("dispatcher.toml").replace(spare, "");
    workplace.write("dispatcher.toml", &config);
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let url = service.url.replace("github", "acme/github");
    assert_eq!(post(&api.1, &url, 0).await, Some(201));
    for sink in ["acme:own", "globex.shop.own", "spare"] {
        api.until(&format!("/v1/sinks/{sink}"), "/state", json!("broken"))
            .await;
    }
    let broken = api.command("tenants list --broken", 0).await.stdout;
    let causes = broken.lines().filter(|line| line.contains("spare"));
    assert_eq!(causes.count(), 2, "{broken}");
    has(
        &api.command("tenants sources globex", 0).await.stdout,
        "spare",
    );
}

async fn only_an_unchanged_sink_keeps_its_secrets() {
    let server = server_with(&["hooks", "other"]).await;
    let (_workplace, service) = serve_with(&server, |config| config).await;
    let api = Api(&service, support::client());
    let put = async |sink: &Value, keep: bool| {
        let body = json!({"sinks": [sink], "keep_unchanged": keep});
        api.ask(Method::PUT, "/v1/tenants/acme/sinks", body).await
    };
    let sink = json!({
        "name": "out", "kind": "sqs", "queue_url": server.queue_url("hooks"), "region": "us-east-1",
        "access_key_id": "test", "secret_access_key": support::CANARY,
    });
    let mut redacted = put(&sink, false).await.1["sinks"][0].clone();
    assert_eq!(put(&redacted, false).await.0, 400);
    assert_eq!(put(&redacted, true).await.0, 200);
    redacted["filter"] = json!({"event_type": "paid"});
    assert_eq!(put(&redacted, true).await.0, 200);
    redacted["queue_url"] = json!(server.queue_url("other"));
    assert_eq!(put(&redacted, true).await.0, 400);
}

on_both_stores!(
    a_tenant_is_created_swapped_and_erased_by_commands,
    a_filtered_hook_is_explained_and_resent_but_never_to_a_shared_sink,
    a_deleted_sources_backlog_is_dead_lettered_before_the_response,
    broken_tenants_and_sources_are_listed_with_the_cause,
    only_an_unchanged_sink_keeps_its_secrets,
);
