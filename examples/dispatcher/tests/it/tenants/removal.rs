//! Deleting and erasing tenants.

use std::fs;
use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, REUSE_ACME, with};
use crate::support::postgres;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::wait::until;

const MARKER: &str = "marker-of-the-erased-tenant";

async fn the_backlog_of_a_deleted_tenant_is_dead_lettered_before_the_response() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old"), "main"]))
        .await;
    host.create_source(json!({"name": "own", "sinks": ["main"]}))
        .await;
    host.post("/v1/tenants/acme/pause").await;
    host.post("/v1/sinks/acme:out/pause").await;
    host.send("acme/shop", "to two sinks").await;
    host.send("acme/own", "to one sink").await;

    assert_eq!(host.delete("/v1/tenants/acme", 409).await["pending"], 3);
    let removed = host
        .delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    assert_eq!(removed["dead_lettered"], 3);
    for path in ["acme/shop", "acme/own"] {
        assert_eq!(host.try_send(path, "too late").await, 404);
    }
    host.delete("/v1/tenants/acme", 404).await;

    // A new tenant of the same name inherits neither the backlog nor a pause.
    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    host.send("acme/shop", "fresh").await;
    host.expect("new", &["fresh"]).await;
    host.expect("main", &[]).await;
}

async fn a_deletion_recalls_the_deliveries_that_were_claimed_ahead() {
    let slow = "rate_limit = { rate = 0.001, burst = 1 }\n[sources.shop]";
    let mut host = Host::start("").await;
    host.edit_file("[sources.shop]", slow);
    host.reload("configuration reloaded").await;
    for (tenant, query, field, count) in [
        ("acme", "deliveries=dead_letter", "dead_lettered", 5),
        ("globex", "erase=true", "erased", 6),
    ] {
        host.put_sinks(&format!("/v1/tenants/{tenant}/sinks"), Value::Null)
            .await;
        for _ in 0..6 {
            host.send(&format!("{tenant}/shop"), tenant).await;
        }
        host.expect("main", &["acme"]).await;
        let removed = host
            .delete(&format!("/v1/tenants/{tenant}?{query}"), 200)
            .await;
        assert_eq!(removed[field], count);
        assert_eq!(
            host.get("/v1/hooks?state=waiting").await["entries"],
            json!([])
        );
    }
}

async fn a_new_tenant_does_not_inherit_a_pause() {
    let host = Host::start("").await;
    let source = json!({"name": "own", "sinks": [host.sink("out", "new")]});
    host.create_source(source.clone()).await;
    let queries = ["erase=false", "erase=true"];
    for (index, query) in queries.into_iter().enumerate() {
        host.post("/v1/sinks/acme.own.out/pause").await;
        host.post("/v1/tenants/acme/pause").await;
        host.delete(&format!("/v1/tenants/acme?{query}"), 200).await;
        host.operate("tenants set acme --reuse").await;
        host.create_source(source.clone()).await;
        host.send("acme/own", query).await;
        host.expect("new", &queries[..=index]).await;
    }
}

async fn an_erased_tenant_leaves_no_trace_in_the_api_or_on_disk() {
    let host =
        Host::start("[claim_check]\nurl = \"file://{dir}claims\"\nport = 0\nauth.mode = 'none'")
            .await;
    let by_claim = |queue| with(host.sink("out", queue), "inline_max_bytes", 1);
    host.put_sinks("/v1/tenants/globex/sinks", json!([by_claim("other")]))
        .await;
    host.send("globex/shop", "body-of-the-neighbour").await;
    let mut ordered = with(by_claim("new"), "ordered", true);
    ordered["ordering_key"] = json!({"json": "id"});
    host.put_sinks(ACME, json!([ordered, host.sink("dead", "missing")]))
        .await;
    host.create_source(json!({"name": "own", "dedupe": {"json": "id"}, "sinks": ["main"]}))
        .await;
    host.create_source(json!({
        "name": "signed", "sinks": ["main"],
        "verify": {"type": "github", "secret": MARKER}, "on_verify_failure": "quarantine",
    }))
    .await;

    // Delivered, dead-lettered, pending and quarantined, in bodies that span database pages.
    let body = json!({"id": MARKER, "type": MARKER, "text": MARKER.repeat(500)}).to_string();
    host.send("acme/shop", &body).await;
    for queue in ["new", "other"] {
        until(queue, async || host.sqs.messages(queue).unwrap().len() == 1).await;
    }
    host.wait_for("/v1/dlq", "total", json!(1)).await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", &body).await;
    host.send("acme/own", &body).await;
    let forged = host
        .client
        .post(host.service.url.replace("github", "acme/signed"));
    let forged = forged.header("x-hub-signature-256", format!("sha256={}", "0".repeat(64)));
    assert_eq!(forged.body(body).send().await.unwrap().status(), 202);
    let mut bodies = Vec::new();
    for list in ["/v1/hooks", "/v1/quarantine"] {
        for entry in host.get(&format!("{list}?tenant=acme")).await["entries"]
            .as_array()
            .unwrap()
        {
            bodies.push(format!("{list}/{}/body", entry["id"].as_str().unwrap()));
        }
    }
    assert_eq!(bodies.len(), 4);
    let (directory, claims) = (host.workplace.path(""), host.workplace.path("claims"));
    assert_eq!(files_with(&claims, MARKER).len(), 1);

    assert_eq!(
        host.delete("/v1/tenants/acme?erase=true", 200).await["erased"],
        3
    );

    assert_eq!(files_with(&directory, MARKER), Vec::<PathBuf>::new());
    for path in bodies {
        host.call(Method::GET, &path, Value::Null, 404).await;
    }
    for list in [
        "hooks",
        "dlq",
        "dlq/groups",
        "quarantine",
        "blocked-keys",
        "sinks",
        "tenants",
    ] {
        let response = host.get(&format!("/v1/{list}")).await.to_string();
        assert!(!response.contains(MARKER), "{response}");
    }
    assert_eq!(files_with(&claims, "body-of-the-neighbour").len(), 1);
    assert_eq!(
        host.get("/v1/hooks").await["entries"][0]["tenant_id"],
        "globex"
    );
    assert_eq!(
        host.delete("/v1/tenants/acme?erase=true", 200).await["erased"],
        0
    );
}

fn files_with(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(text) {
            found.push(path);
        }
    }
    found
}

async fn a_new_tenant_does_not_inherit_hooks_of_a_transaction_that_outlasts_the_deletion() {
    let host = Host::start("").await;
    let enqueue = |body: &str| format!("SELECT dispatch.enqueue('shop', 'acme', '{body}')");
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let application = postgres::connect(&host.store).await;
    let begin = format!("BEGIN; {}", enqueue("for the deleted tenant"));
    application.batch_execute(&begin).await.unwrap();
    host.delete("/v1/tenants/acme", 200).await;
    application.batch_execute("COMMIT").await.unwrap();
    host.wait_for("/v1/dlq", "total", json!(1)).await;

    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    let later = enqueue("for the new tenant");
    application.batch_execute(&later).await.unwrap();
    host.expect("new", &["for the new tenant"]).await;
}

async fn an_undeclared_tenant_with_delivered_hooks_can_be_deleted() {
    let host = Host::start(
        "[sources.open]\nverify.type = 'none'\ntrust_url_tenant = true\nsinks = ['main']",
    )
    .await;
    host.delete("/v1/tenants/acme", 404).await;
    for path in ["acme/open", "open"] {
        host.send(path, "hook").await;
    }
    host.wait_for("/v1/hooks?state=waiting", "entries", json!([]))
        .await;
    host.delete("/v1/tenants/default", 404).await;
    host.delete("/v1/tenants/acme", 200).await;
    host.delete("/v1/tenants/acme", 404).await;
}

async fn a_removed_tenants_quarantined_requests_do_not_reach_the_shared_sinks() {
    // Of the body `hook`, with the secret `right`.
    const SIGNATURE: &str =
        "sha256=89f347a765cf757bce360814cc2bd3472a5300f51a41a4cc3113410d463cfb9c";
    let tenant = "[tenants.acme]\nsinks = ['own']";
    let mut host = Host::start(&format!(
        "[sources.open]\ntrust_url_tenant = true\nsinks = ['main']\n\
         verify = {{ type = 'github', secret = 'wrong' }}\non_verify_failure = 'quarantine'\n\
         [sinks.own]\nkind = 'log'\n{tenant}"
    ))
    .await;
    let quarantine = async |host: &Host| {
        let url = host.service.url.replace("github", "acme/open");
        let request = host.client.post(url).body("hook");
        let response = request.header("x-hub-signature-256", SIGNATURE).send();
        assert_eq!(response.await.unwrap().status(), 202);
    };
    quarantine(&host).await;
    host.edit_file(tenant, "");
    host.reload("configuration reloaded").await;
    host.edit_file("'wrong'", "'right'");
    host.reload("configuration reloaded").await;

    let release = async |host: &Host| {
        let release = json!({"kind": "quarantine"});
        let replay = host.call(Method::POST, "/v1/replays", release, 202).await;
        let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap());
        host.wait_for(&path, "state", json!("done")).await;
        host.get(&path).await["moved"].clone()
    };
    assert_eq!(release(&host).await, 0);

    host.edit_file("[sinks.own]", "[tenants.acme]\n[sinks.own]");
    host.reload("configuration reloaded").await;
    assert_eq!(release(&host).await, 1);
    host.expect("main", &["hook"]).await;
}

on_both_stores!(
    an_undeclared_tenant_with_delivered_hooks_can_be_deleted,
    a_removed_tenants_quarantined_requests_do_not_reach_the_shared_sinks,
    the_backlog_of_a_deleted_tenant_is_dead_lettered_before_the_response,
    a_deletion_recalls_the_deliveries_that_were_claimed_ahead,
    a_new_tenant_does_not_inherit_a_pause,
    an_erased_tenant_leaves_no_trace_in_the_api_or_on_disk,
);

on_postgres!(a_new_tenant_does_not_inherit_hooks_of_a_transaction_that_outlasts_the_deletion,);
