//! Which hooks reach the shared sinks, and the filtered ones, through each entrance.

use reqwest::Method;
use serde_json::{Value, json};

use super::embedder;
use super::fixture::{ACME, Host};
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{Ran, has, postgres, sqs_sink};
use crate::wait::until;

const SOURCES: &str = r#"
[sources.open]
verify.type = "none"
trust_url_tenant = true
sinks = ["main"]
"#;

/// A source, a tenant, and the code of the dead letter if the hook must not reach the shared sink.
const CASES: [(&str, &str, Option<&str>); 10] = [
    ("shop", "default", None),
    ("shop", "globex", None),
    ("shop", "Acme", Some("UnknownTenant")),
    ("shop", "gone", Some("TenantRemoved")),
    ("shop", "dropped", Some("TenantRemoved")),
    ("open", "dropped", Some("TenantRemoved")),
    ("open", "default", None),
    ("open", "globex", None),
    ("open", "Acme", None),
    ("open", "gone", Some("TenantRemoved")),
];

/// `acme` has its own sink, `globex` uses the shared one, and `gone` used it until its deletion.
/// `dropped` had its own sink until it was removed from the file.
async fn host_with_tenants() -> Host {
    let dropped = "[tenants.dropped]\nsinks = ['own']";
    let mut host = Host::start(&format!("{SOURCES}[sinks.own]\nkind = 'log'\n{dropped}")).await;
    host.edit_file(dropped, "");
    host.reload("configuration reloaded").await;

    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    for tenant in ["globex", "gone"] {
        let path = format!("/v1/tenants/{tenant}/sinks");
        host.put_sinks(&path, Value::Null).await;
    }
    host.delete("/v1/tenants/gone", 200).await;
    host
}

/// The bodies of the admitted cases.
fn admitted() -> Vec<String> {
    let cases = CASES.iter().filter(|(.., code)| code.is_none());
    Vec::from_iter(cases.map(|(source, tenant, _)| format!("{source} {tenant}")))
}

async fn expect_shared(host: &Host, bodies: &[String]) {
    let bodies = Vec::from_iter(bodies.iter().map(String::as_str));
    host.expect("main", &bodies).await;
}

async fn send(host: &Host, source: &str, tenant: &str, body: &str) -> Ran {
    let line = json!({"source_id": source, "tenant_id": tenant, "body": body});
    host.workplace.send(&line.to_string(), &[]).await
}

async fn enqueue(host: &Host, source: &str, tenant: &str, body: &str) {
    let db = postgres::connect(&host.store).await;
    let sql = "SELECT dispatch.enqueue($1::text, $2::text, $3::text)";
    db.execute(sql, &[&source, &tenant, &body]).await.unwrap();
}

async fn http_and_send_admit_the_same_tenants() {
    let host = host_with_tenants().await;

    for (source, tenant, code) in CASES {
        let body = format!("{source} {tenant}");
        let status = host.try_send(&format!("{tenant}/{source}"), &body).await;
        assert_eq!(status, code.map_or(201, |_| 404), "{body}");

        let ran = send(&host, source, tenant, &body).await;
        assert_eq!(ran.json_lines()[0]["code"].as_str(), code, "{body}");
        assert_eq!(ran.status, code.map_or(0, |_| 3), "{body}");
    }

    expect_shared(&host, &[admitted(), admitted()].concat()).await;
}

async fn an_enqueued_hook_of_an_unknown_tenant_waits_and_can_be_replayed() {
    let mut host = host_with_tenants().await;
    for (source, tenant, _) in CASES {
        enqueue(&host, source, tenant, &format!("{source} {tenant}")).await;
    }

    expect_shared(&host, &admitted()).await;
    until("the status names the hooks that wait", async || {
        let status = host.get("/v1/status").await;
        status.to_string().contains("5 enqueued hooks")
    })
    .await;

    // The service would wait for five minutes. An embedding program with its routes does not.
    host.stop().await;
    let config = host.workplace.read("dispatcher.toml");
    embedder::run(&config, &[], 0, 5).await;
    host.resume().await;
    for (code, count) in [("UnknownTenant", 1), ("TenantRemoved", 4)] {
        let hooks = host.get(&format!("/v1/hooks?code={code}")).await;
        assert_eq!(hooks["entries"].as_array().unwrap().len(), count, "{code}");
    }

    let filtered = json!({"kind": "filtered", "sink": "main", "since": "1h"});
    let replay = host.call(Method::POST, "/v1/replays", filtered, 202).await;
    let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap());
    host.wait_for(&path, "state", json!("done")).await;

    let sinks = json!([host.sink("out", "other")]);
    host.put_sinks("/v1/tenants/Acme/sinks", sinks).await;
    let replay = json!({"kind": "dlq", "tenant": "Acme"});
    host.call(Method::POST, "/v1/replays", replay, 202).await;
    host.expect("other", &["shop Acme"]).await;
    host.wait_for("/v1/dlq", "total", json!(4)).await;
    expect_shared(&host, &admitted()).await;
}

async fn an_unreadable_body_reaches_no_filtered_sink_unless_the_source_says_so() {
    const READABLE: &str = r#"{"account":"a"}"#;
    const UNREADABLE: &str = r#"{"n":NaN,"account":"a"}"#;
    let mut host = Host::start("").await;
    let sink = |name: &str| format!("[sinks.{name}]\n{}", sqs_sink(&host.sqs.queue_url(name)));
    let route = "sinks = ['main', { name = 'old', filter.'json.account' = 'a' }, \
                 { name = 'new', filter.'json.account' = 'b' }]";
    let more = format!(
        "{}{}[sources.strict]\nverify.type = 'none'\n{route}\n\
         [sources.lenient]\nverify.type = 'none'\non_unreadable = 'deliver'\n{route}\n[store]",
        sink("old"),
        sink("new")
    );
    host.edit_file("[store]", &more);
    host.reload("configuration reloaded").await;

    for (source, body, dead_letters) in [
        ("strict", READABLE, 0),
        ("strict", UNREADABLE, 2),
        ("lenient", UNREADABLE, 0),
    ] {
        host.send(source, body).await;
        let ran = send(&host, source, "default", body).await;
        let codes = ran.stdout.matches("UnreadableBody").count();
        assert_eq!(codes, dead_letters, "{}", ran.stdout);
        if !host.is_on_sqlite() {
            enqueue(&host, source, "default", body).await;
        }
    }

    let entrances = if host.is_on_sqlite() { 2 } else { 3 };
    host.wait_for("/v1/dlq", "total", json!(2 * (entrances - 1)))
        .await;
    let all = [READABLE, UNREADABLE, UNREADABLE];
    host.expect("main", &all.repeat(entrances)).await;
    host.expect("old", &all[..2].repeat(entrances)).await;
    host.expect("new", &[UNREADABLE].repeat(entrances)).await;

    host.workplace.write("body", UNREADABLE);
    let ran = host.operate("explain --source strict body").await;
    has(&ran.stdout, "dead-lettered, because its filter cannot read");
}

on_both_stores!(
    http_and_send_admit_the_same_tenants,
    an_unreadable_body_reaches_no_filtered_sink_unless_the_source_says_so,
);
on_postgres!(an_enqueued_hook_of_an_unknown_tenant_waits_and_can_be_replayed);
