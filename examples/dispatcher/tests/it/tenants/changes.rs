//! Creating tenants and swapping their sinks.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{CANARY, has, server_with};
use crate::wait::until;

const INVOICE: &str = r#"{"type":"invoice.paid"}"#;
const ORDER: &str = r#"{"type":"order.created"}"#;

async fn a_swap_moves_the_backlog_of_one_tenant_and_survives_a_restart() {
    let mut host = Host::start("").await;
    assert_eq!(host.try_send("acme/shop", "too early").await, 404);
    let created = host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    assert_eq!(created["created"], true);
    let same_name = json!([host.sink("out", "other")]);
    host.put_sinks("/v1/tenants/globex/sinks", same_name).await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", "first").await;
    host.send("acme/shop", "second").await;
    host.send("globex/shop", "neighbour").await;
    host.expect("other", &["neighbour"]).await;

    let swapped = host
        .put_sinks(ACME, json!([host.sink("next", "new")]))
        .await;
    assert_eq!(swapped["sinks"][0]["secret_access_key"], "[REDACTED]");
    host.restart().await;
    assert_eq!(host.get(ACME).await["paused"], true);
    host.post("/v1/tenants/acme/resume").await;
    host.send("acme/shop", "third").await;
    host.expect("new", &["first", "second", "third"]).await;

    host.put_sinks(ACME, Value::Null).await;
    host.send("acme/shop", "shared").await;
    host.expect("main", &["shared"]).await;
    host.expect("old", &[]).await;
}

async fn a_dry_run_checks_the_destinations_and_previews_the_backlog() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", "pending").await;

    let dry_run = format!("{ACME}?dry_run=true");
    for (sink, status) in [
        (host.sink("next", "new"), "ok"),
        (host.sink("next", "{tenant_id}-missing"), "failed"),
        (json!({"name": "next", "type": "log"}), "skipped"),
    ] {
        let report = host.put_sinks(&dry_run, json!([sink])).await;
        assert_eq!(report["checks"][0]["status"], status, "{report}");
        let moved = &report["moves"][0];
        assert_eq!(
            json!([moved["from"], moved["to"], moved["pending"]]),
            json!(["acme:out", ["acme:next"], 1])
        );
        let (old, new) = (&moved["from_destination"], &moved["to_destinations"][0]);
        assert!(old.as_str().unwrap().starts_with("sqs old"), "{old}");
        assert!(new.is_string() && new != old, "{new}");
    }
    host.post("/v1/tenants/acme/resume").await;
    host.expect("old", &["pending"]).await;
}

async fn an_invalid_sink_or_filter_names_field_and_cause_and_changes_nothing() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let before = host.get(ACME).await;
    let unlisted = server_with(&["hooks"]).await;
    let sink = |key: &str, value: Value| with(host.sink("out", "new"), key, value);
    let without_keys =
        json!({"kind": "sqs", "region": "us-east-1", "queue_url": unlisted.queue_url("hooks")});
    for (invalid, field, cause) in [
        (json!(5), "", "expected an object"),
        (json!({}), ".kind", "is missing"),
        (
            json!("mian"),
            ".name",
            "has no sink `mian`; the closest name is `main`",
        ),
        (sink("kind", json!("sqss")), ".kind", "did you mean `sqs`"),
        (sink("name", json!("a:b")), ".name", "letters, digits"),
        (sink("name", json!("valid")), ".name", "another sink"),
        (
            sink("regoin", json!(CANARY)),
            ".regoin",
            "did you mean `region`",
        ),
        (sink("timeout_ms", json!(CANARY)), ".timeout_ms", "expected"),
        (
            sink("concurrency", json!(0)),
            ".concurrency",
            "expected 1 to 1024",
        ),
        (
            sink("filter", json!({"tenant": {"prefx": "a"}})),
            ".filter.tenant.prefx",
            "`prefix`",
        ),
        (before["sinks"][0].clone(), ".secret_access_key", "REDACTED"),
        (without_keys, ".queue_url", "credentials"),
        (
            sink("http", json!({"root_certificates": ["dispatcher.toml"]})),
            ".http.root_certificates",
            "allow",
        ),
    ] {
        let body = json!({"sinks": [host.sink("valid", "new"), invalid]});
        let error = host.call(Method::PUT, ACME, body, 400).await;
        assert_eq!(error["field"], format!("sinks[1]{field}"), "{error}");
        has(error["message"].as_str().unwrap(), cause);
        assert!(!error.to_string().contains(CANARY), "{error}");
    }
    for body in [json!({}), json!({"sinks": []}), json!({"sinks": "main"})] {
        let error = host
            .call(Method::PUT, "/v1/tenants/globex/sinks", body, 400)
            .await;
        assert_eq!(error["field"], "sinks");
    }
    assert_eq!(host.get(ACME).await, before);
    assert_eq!(host.try_send("globex/shop", "hook").await, 404);
    host.send("acme/shop", "hook").await;
    host.expect("old", &["hook"]).await;
}

async fn filters_apply_alike_in_the_file_the_api_and_an_explanation() {
    let host = Host::start(
        r#"[tenants.globex]
           sinks = [{ name = "main", filter = { event_type = { prefix = "invoice." } } }]"#,
    )
    .await;
    let filter = json!({"event_type": {"prefix": "invoice."}});
    host.put_sinks(
        ACME,
        json!([with(host.sink("out", "new"), "filter", filter)]),
    )
    .await;
    for (tenant, queue) in [("acme", "new"), ("globex", "main")] {
        for (body, is_selected) in [(ORDER, false), (INVOICE, true)] {
            let sample = json!({"source": "shop", "tenant": tenant, "body": body});
            let explained = host.call(Method::POST, "/v1/explain", sample, 200).await;
            assert_eq!(explained["sinks"][0]["selected"], is_selected);
            host.send(&format!("{tenant}/shop"), body).await;
        }
        host.expect(queue, &[INVOICE]).await;
    }
}

async fn tenants_of_the_file_are_listed_but_read_only() {
    let host = Host::start("[tenants.globex]\nsinks = [\"main\"]\n[tenants.hooli]").await;
    for name in ["a", "b", "c"] {
        host.create_source(json!({"name": name, "sinks": ["main"]}))
            .await;
    }
    host.put_sinks("/v1/tenants/hooli/sinks", json!(["main"]))
        .await;
    let body = json!({"sinks": ["main"]});
    host.call(Method::PUT, "/v1/tenants/globex/sinks", body, 409)
        .await;
    host.delete("/v1/tenants/globex?erase=true", 409).await;
    host.call(Method::POST, "/v1/tenants/typo/pause", Value::Null, 404)
        .await;

    for (query, expected) in [
        ("", json!(["acme", "api", "acme"])),
        ("&cursor=acme", json!(["globex", "file", "globex"])),
        ("&cursor=globex", json!(["hooli", "api", null])),
    ] {
        let page = host.get(&format!("/v1/tenants?limit=1{query}")).await;
        let entry = &page["entries"][0];
        assert_eq!(
            json!([entry["tenant"], entry["managed_by"], page["next_cursor"]]),
            expected
        );
    }
}

async fn a_pause_follows_an_unnamed_sink_to_its_new_destination() {
    let host = Host::start("").await;
    let sinks = |queue| json!([with(host.sink("", queue), "name", Value::Null)]);
    let name = async || {
        host.get("/v1/sinks").await["sinks"][0]["name"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    host.create_source(json!({"name": "own", "sinks": sinks("old")}))
        .await;
    host.post(&format!("/v1/sinks/{}/pause", name().await))
        .await;
    host.send("acme/own", "before").await;

    let source = json!({"verify": {"type": "none"}, "sinks": sinks("new")});
    host.call(Method::PUT, "/v1/tenants/acme/sources/own", source, 200)
        .await;
    host.send("acme/own", "after").await;
    let sample = json!({"source": "acme.own"});
    let route = host.call(Method::POST, "/v1/explain", sample, 200).await;
    let successor = format!("/v1/sinks/{}", route["sinks"][0]["sink"].as_str().unwrap());
    host.wait_for(&successor, "waiting", json!(2)).await;
    host.expect("new", &[]).await;
    host.post(&format!("{successor}/resume")).await;
    host.expect("new", &["before", "after"]).await;
}

async fn a_change_reaches_another_node() {
    let mut host = Host::start("").await;
    let mut other = Service::start(&host.workplace, &[]).await;
    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    std::mem::swap(&mut host.service, &mut other);
    until("the other node accepts the hook", async || {
        host.try_send("acme/shop", "hook").await == 201
    })
    .await;
    host.expect("new", &["hook"]).await;
}

async fn a_source_that_shadows_one_of_the_file_gets_a_warning() {
    let host = Host::start("").await;
    let source = host
        .create_source(json!({"name": "shop", "sinks": ["main"]}))
        .await;
    has(&source["warnings"].to_string(), "/webhooks/acme/shop");
}

/// The keys that the warnings of a response are about.
fn warned(response: &Value) -> Vec<&str> {
    let warnings = response["warnings"].as_array().into_iter().flatten();
    let keys = warnings.map(|warning| warning.as_str().unwrap().split(':').next().unwrap());
    keys.collect()
}

async fn an_edit_keeps_the_secrets_and_reports_what_it_gives_up() {
    const SOURCE: &str = "/v1/tenants/acme/sources/pay";
    let host = Host::start("").await;
    let created = host
        .create_source(json!({
            "name": "pay", "event_type": {"json": "type"}, "sinks": [host.sink("out", "old")],
            "verify": {"type": "token", "location": "query", "param": "t", "secret": CANARY},
        }))
        .await;
    assert_eq!(warned(&created), [""; 0]);
    let put =
        async |body: &Value, status| host.call(Method::PUT, SOURCE, body.clone(), status).await;
    let url = format!("acme/pay?t={CANARY}");

    let mut edited = with(created, "keep_unchanged", true);
    edited["sinks"][0]["filter"] = json!({"event_type": "invoice.paid"});
    edited["sinks"][0]["concurrency"] = json!(1);
    put(&with(edited.clone(), "keep_unchanged", false), 400).await;
    put(&with(edited.clone(), "accepted_status", 200), 400).await;
    assert_eq!(warned(&put(&edited, 200).await), [""; 0]);
    host.send(&url, ORDER).await;
    host.send(&url, INVOICE).await;
    host.expect("old", &[INVOICE]).await;

    host.post("/v1/tenants/acme/pause").await;
    host.send(&url, INVOICE).await;
    edited["verify"]["secret"] = json!(CANARY);
    let lenient = with(edited.clone(), "on_verify_failure", "accept_flag");
    assert_eq!(warned(&put(&lenient, 200).await), ["on_verify_failure"]);
    edited["verify"] = json!({"type": "none"});
    edited["sinks"][0] = with(
        host.sink("out", "new"),
        "filter",
        json!({"event_type": "x"}),
    );
    let dry_run = format!("{SOURCE}?dry_run=true");
    let preview = host.call(Method::PUT, &dry_run, edited.clone(), 200).await;
    for response in [preview, put(&edited, 200).await] {
        assert_eq!(warned(&response), ["verify", "sinks"]);
        has(&response.to_string(), "a backlog of 1 at `acme.pay.out`");
    }
    assert_eq!(warned(&host.get(SOURCE).await), [""; 0]);

    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.send("acme/shop", ORDER).await;
    let volatile = json!([{"name": "out", "kind": "log", "filter": {"event_type": "x"}}]);
    let warnings = host.put_sinks(ACME, volatile).await["warnings"].to_string();
    has(&warnings, "none of these sinks is durable");
    has(&warnings, "a backlog of 1 at `acme:out`");
}

async fn a_backlog_moves_while_other_tenants_keep_changing() {
    let host = Host::start("").await;
    let ordered = |name, queue| json!([with(host.sink(name, queue), "ordered", true)]);
    host.put_sinks(ACME, ordered("out", "old")).await;
    host.post("/v1/sinks/acme:out/pause").await;
    host.send("acme/shop", "hook").await;
    let change = async |tenant: &str| {
        let path = format!("/v1/tenants/{tenant}/sinks");
        for queue in ["main", "other"].into_iter().cycle() {
            host.put_sinks(&path, ordered("out", queue)).await;
        }
    };
    let swap = async {
        host.put_sinks(ACME, ordered("next", "new")).await;
        host.post("/v1/sinks/acme:next/resume").await;
        host.expect("new", &["hook"]).await;
    };
    tokio::select! {
        () = swap => {}
        _ = async { tokio::join!(change("globex"), change("initech")) } => unreachable!(),
    }
}

on_both_stores!(
    a_swap_moves_the_backlog_of_one_tenant_and_survives_a_restart,
    a_dry_run_checks_the_destinations_and_previews_the_backlog,
    an_invalid_sink_or_filter_names_field_and_cause_and_changes_nothing,
    filters_apply_alike_in_the_file_the_api_and_an_explanation,
    tenants_of_the_file_are_listed_but_read_only,
    a_pause_follows_an_unnamed_sink_to_its_new_destination,
    a_source_that_shadows_one_of_the_file_gets_a_warning,
    an_edit_keeps_the_secrets_and_reports_what_it_gives_up,
    a_backlog_moves_while_other_tenants_keep_changing,
);

on_postgres!(a_change_reaches_another_node,);
