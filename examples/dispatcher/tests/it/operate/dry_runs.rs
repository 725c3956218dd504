//! Requests that must change nothing: dry runs, and writes with an unknown parameter.

use reqwest::Method;
use serde_json::{Value, json};

use super::Api;
use super::shop::Shop;
use crate::support::stores::on_both_stores;
use crate::support::{self, has};

const SOURCES: &str = "/v1/tenants/acme/sources";
const SOURCE: &str = "/v1/tenants/acme/sources/own";

fn definition(name: &str, sink: &str) -> Value {
    json!({"name": name, "verify": {"type": "none"}, "sinks": [{"name": sink, "kind": "log"}]})
}

/// The paused tenant `acme` has two pending hooks at its own source, and one at a shared sink.
async fn with_backlog(shop: &Shop) -> Api<'_> {
    let api = Api(&shop.service, support::client());
    assert_eq!(api.post(SOURCES, definition("own", "old")).await.0, 201);
    assert_eq!(api.post("/v1/tenants/acme/pause", Value::Null).await.0, 200);
    for (path, key) in [("acme.own", "1"), ("acme.own", "2"), ("acme/shop", "3")] {
        shop.send(path, "paid", key).await;
    }
    api
}

async fn state(api: &Api<'_>) -> [Value; 3] {
    [
        api.get("/v1/tenants").await,
        api.get(SOURCES).await,
        api.get("/v1/hooks").await["entries"].clone(),
    ]
}

async fn every_write_rejects_an_unknown_query_parameter() {
    let shop = Shop::start("").await;
    let api = with_backlog(&shop).await;
    let before = state(&api).await;
    let document = api.get("/openapi.json").await;
    let mut writes = 0;
    for (path, operations) in document["paths"].as_object().unwrap() {
        let methods = operations.as_object().unwrap().keys();
        for method in methods.filter(|method| *method != "get") {
            let path = path
                .replace("{tenant}", "acme")
                .replace("sources/{name}", "sources/own")
                .replace("{name}", "main")
                .replace("{id}", before[2][0]["id"].as_str().unwrap());
            let method: Method = method.to_uppercase().parse().unwrap();
            let mut unknown = vec!["dryrun"];
            if !path.starts_with("/v1/tenants/") {
                unknown.push("dry_run");
            }
            for name in unknown {
                let url = format!("{path}?{name}=true");
                let (status, error) = api.ask(method.clone(), &url, Value::Null).await;
                assert_eq!(
                    (status, &error["error"], &error["field"]),
                    (400, &json!("invalid_filter"), &json!(name)),
                    "{method} {url}"
                );
            }
            writes += 1;
        }
    }
    assert!(writes >= 18, "{writes}");
    for path in [
        "/v1/sinks/main/pause?tenant=acme",
        "/v1/tenants/acme/resume?dry_run=true&dry_run=false",
        "/v1/tenants/acme/resume?dry_run=maybe",
    ] {
        assert_eq!(api.post(path, Value::Null).await.0, 400, "{path}");
    }
    assert_eq!(api.get("/v1/sinks/main").await["state"], "healthy");
    assert_eq!(state(&api).await, before);

    for path in [
        "/v1/replays/preview?kind=filtered&since=1h&event_type=paid&tenant_id=acme",
        "/v1/dlq?tenant=nobody",
    ] {
        assert_eq!(api.post(path, Value::Null).await.0, 200, "{path}");
    }
}

async fn a_dry_run_previews_each_write_and_changes_nothing() {
    let shop = Shop::start("").await;
    let api = with_backlog(&shop).await;
    let before = state(&api).await;
    let preview = async |method, path: &str, body| {
        let (status, preview) = api.ask(method, path, body).await;
        assert_eq!((status, &preview["dry_run"]), (200, &json!(true)), "{path}");
        assert_eq!(state(&api).await, before, "{path}");
        preview
    };

    let path = format!("{SOURCE}?dry_run=true");
    let replaced = preview(Method::PUT, &path, definition("own", "new")).await;
    assert_eq!(replaced["checks"][0]["sink"], "acme.own.new");
    let moved = &replaced["moves"][0];
    assert_eq!(
        (&moved["from"], &moved["to"], &moved["pending"]),
        (&json!("acme.own.old"), &json!(["acme.own.new"]), &json!(2))
    );
    let path = format!("{SOURCES}?dry_run=true");
    let created = preview(Method::POST, &path, definition("other", "out")).await;
    assert_eq!(created["ingest_path"], "/webhooks/acme.other");

    for (path, dead_lettered, erased) in [
        (format!("{SOURCE}?deliveries=dead_letter"), 2, 0),
        ("/v1/tenants/acme?deliveries=dead_letter".to_owned(), 3, 0),
        ("/v1/tenants/acme?erase=true".to_owned(), 0, 3),
    ] {
        let in_query = preview(Method::DELETE, &format!("{path}&dry_run=true"), Value::Null).await;
        assert_eq!(
            (&in_query["dead_lettered"], &in_query["erased"]),
            (&json!(dead_lettered), &json!(erased)),
            "{path}"
        );
        let in_body = preview(Method::DELETE, &path, json!({"dry_run": true})).await;
        assert_eq!(in_body, in_query);
    }
    for path in ["acme/resume?dry_run=true", "globex/pause?dry_run=true"] {
        preview(Method::POST, &format!("/v1/tenants/{path}"), Value::Null).await;
    }
    let flag = json!({"dry_run": true});
    preview(Method::POST, "/v1/tenants/acme/resume", flag).await;

    for command in ["pause globex", "resume acme", "delete acme --erase"] {
        let ran = api
            .command(&format!("tenants {command} --dry-run"), 0)
            .await;
        has(&ran.stderr, "dry run, nothing was changed");
    }
    assert_eq!(state(&api).await, before);
    let path = "/v1/tenants/acme?deliveries=dead_letter";
    assert_eq!(
        api.ask(Method::DELETE, path, Value::Null).await.1,
        json!({"tenant": "acme", "dead_lettered": 3, "erased": 0})
    );
}

async fn a_dry_run_fails_like_the_real_request() {
    let shop = Shop::start("[tenants.fixed]\nsinks = ['main']").await;
    let api = with_backlog(&shop).await;
    let valid = || definition("own", "out");
    let misplaced =
        json!({"dry_run": true, "verify": {"type": "none"}, "sinks": [{"kind": "log"}]});
    for (method, path, body, status) in [
        (Method::POST, "acme/sources", valid(), 409),
        (Method::POST, "acme/sources", definition("a b", "out"), 400),
        (Method::PUT, "acme/sources/missing", valid(), 404),
        (
            Method::PUT,
            "acme/sources/own",
            json!({"verify": {"type": "none"}, "sinks": []}),
            400,
        ),
        (Method::PUT, "acme/sources/own", misplaced.clone(), 400),
        (Method::DELETE, "acme/sources/own", Value::Null, 409),
        (Method::DELETE, "acme/sources/missing", Value::Null, 404),
        (Method::PUT, "acme/sinks", misplaced, 400),
        (Method::PUT, "fixed/sinks", json!({"sinks": null}), 409),
        (Method::DELETE, "acme", Value::Null, 409),
        (Method::DELETE, "fixed", Value::Null, 409),
        (Method::DELETE, "missing", Value::Null, 404),
        (Method::POST, "a.b/pause", Value::Null, 400),
        (Method::POST, "a.b/resume", Value::Null, 400),
    ] {
        let path = format!("/v1/tenants/{path}");
        let dry_run = format!("{path}?dry_run=true");
        let previewed = api.ask(method.clone(), &dry_run, body.clone()).await;
        assert_eq!(previewed.0, status, "{method} {path}: {}", previewed.1);
        assert_eq!(previewed, api.ask(method, &path, body).await, "{path}");
    }
}

on_both_stores!(
    every_write_rejects_an_unknown_query_parameter,
    a_dry_run_previews_each_write_and_changes_nothing,
    a_dry_run_fails_like_the_real_request,
);
