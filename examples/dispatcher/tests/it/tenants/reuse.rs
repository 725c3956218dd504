//! A tenant that takes the name of a deleted one.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::fixture::{ACME, Host, REUSE_ACME, with};
use crate::machine::free_port;
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{client_builder, has, stored_bodies};
use crate::wait::{eventually, until};

const CLAIM_CHECK: &str =
    "[claim_check]\nurl = \"file://{dir}claims\"\nport = 0\nauth.mode = 'token'";
const TOKENS: &str = r#"
[[admin.auth.tokens]]
token = "token-of-the-operator"
[[admin.auth.tokens]]
token = "token-of-the-tenant"
scopes = ["tenant:acme", "claims:read", "dlq:read", "hooks:read", "metrics:read", "quarantine:read", "replays:read", "sources:read"]
"#;

fn client_of(owner: &str) -> Client {
    let token = format!("Bearer token-of-the-{owner}").parse().unwrap();
    let builder = client_builder().default_headers(HeaderMap::from_iter([(AUTHORIZATION, token)]));
    builder.build().unwrap()
}

/// The gateway's status for the `index`th claim reference in the queue `new`.
async fn redeem(host: &Host, index: usize) -> u16 {
    until("a reference", async || {
        stored_bodies(&host.sqs, "new").len() > index
    })
    .await;
    let reference = stored_bodies(&host.sqs, "new").remove(index);
    let (gateway, id) = (
        host.service.claims.as_ref().unwrap(),
        reference.rsplit(':').next().unwrap(),
    );
    let request = client_of("tenant").get(format!("{gateway}/v1/claims/acme/{id}"));
    request.send().await.unwrap().status().as_u16()
}

/// Which of the tenant's lists and counts have anything in them, for its own token.
async fn traces(host: &mut Host) -> Vec<&'static str> {
    host.client = client_of("tenant");
    let mut found = Vec::new();
    for (name, path, pointer) in [
        ("hooks", "hooks", "/entries/0"),
        ("dead letters", "dlq", "/entries/0"),
        ("quarantine", "quarantine", "/entries/0"),
        ("quarantine count", "sinks", "/quarantined"),
        ("outages", "outages", "/entries/0"),
        ("rejections", "rejections", "/entries/0"),
        ("replays", "replays", "/replays/0"),
        (
            "last hook",
            "sources?search=shop",
            "/entries/0/last_hook_at",
        ),
        ("last error", "sinks/acme:dead", "/last_error"),
        ("dead letter count", "sinks/acme:dead", "/dead_letters"),
        ("problems", "status", "/problems/0"),
    ] {
        let response = host.get(&format!("/v1/{path}")).await;
        let value = response.pointer(pointer);
        found.extend(
            value
                .is_some_and(|it| !it.is_null() && *it != 0)
                .then_some(name),
        );
    }
    host.client = client_of("operator");
    found
}

async fn the_token_of_a_new_tenant_sees_nothing_of_its_predecessor() {
    let mut host = Host::start(&format!("{CLAIM_CHECK}{TOKENS}")).await;
    host.client = client_of("operator");
    let by_claim = with(host.sink("out", "new"), "inline_max_bytes", 1);
    host.put_sinks(ACME, json!([by_claim, host.sink("dead", "missing")]))
        .await;
    host.create_source(json!({
        "name": "signed", "sinks": ["main"],
        "verify": {"type": "github", "secret": "secret"}, "on_verify_failure": "quarantine",
    }))
    .await;
    host.send("acme/shop", "of the predecessor").await;
    let forged = host
        .client
        .post(host.service.url.replace("github", "acme/signed"));
    let forged = forged.header("x-hub-signature-256", format!("sha256={}", "0".repeat(64)));
    assert_eq!(forged.body("{}").send().await.unwrap().status(), 202);
    host.wait_for("/v1/sinks/acme:dead", "dead_letters", json!(1))
        .await;
    let replay = json!({"kind": "filtered", "tenant": "acme", "since": "1h"});
    host.call(Method::POST, "/v1/replays", replay, 202).await;
    let now = host.get("/v1/status").await["at"].clone();
    host.execute(&format!(
        "INSERT INTO outages VALUES('main', 'acme', {now}, {now}, 0, 0, 'Down')"
    ))
    .await;
    assert_eq!(traces(&mut host).await.len(), 11);

    host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    assert_eq!(
        redeem(&host, 0).await,
        200,
        "its consumers drain their queue"
    );
    host.put_sinks(REUSE_ACME, json!([by_claim, host.sink("dead", "other")]))
        .await;
    assert_eq!(traces(&mut host).await, [""; 0]);
    assert_eq!(redeem(&host, 0).await, 404);

    host.send("acme/shop", "of the new tenant").await;
    assert_eq!(redeem(&host, 1).await, 200);
    assert_eq!(traces(&mut host).await, ["hooks", "last hook"]);
}

/// A service at which an earlier release has accepted two hooks for `acme` since its deletion.
async fn with_hooks_after_a_deletion() -> Host {
    let mut host = Host::start("").await;
    host.edit_file("[sources.shop]", "[sources.shop]\ntrust_url_tenant = true");
    host.reload("configuration reloaded").await;
    host.post("/v1/sinks/main/pause").await;
    for _ in 0..2 {
        host.send("acme/shop", "for the deleted tenant").await;
    }
    host.stop().await;
    host.execute(
        "INSERT INTO ended_tenants(tenant, last_hook, at, epoch)
         SELECT 'acme', 0, 0, max(epoch) FROM route_log",
    )
    .await;
    host.resume().await;
    host
}

async fn a_write_reports_the_hooks_that_stay_with_the_deleted_tenant() {
    let host = with_hooks_after_a_deletion().await;
    for query in ["&dry_run=true", ""] {
        let sinks = json!([host.sink("out", "new")]);
        let change = host.put_sinks(&format!("{REUSE_ACME}{query}"), sinks).await;
        let moves = change["moves"].as_array().unwrap().iter();
        let moves =
            Value::from_iter(moves.map(|it| json!([it["from"], it["outcome"], it["pending"]])));
        assert_eq!(moves, json!([["main", "dead_lettered", 2]]));
        has(
            &change["warnings"].to_string(),
            "belongs to the deleted tenant",
        );
    }
    host.wait_for("/v1/dlq", "total", json!(2)).await;
    host.send("acme/shop", "for the new tenant").await;
    host.expect("new", &["for the new tenant"]).await;
}

async fn a_tenant_of_the_file_inherits_no_hooks_either() {
    let mut host = with_hooks_after_a_deletion().await;
    let sink = crate::support::sqs_sink(&host.sqs.queue_url("new"));
    host.edit_file(
        "[store]",
        &format!("[sinks.own]\n{sink}[tenants.acme]\nsinks = ['own']\n[store]"),
    );
    host.restart().await;
    host.operate("tenants set acme --reuse").await;
    host.wait_for("/v1/dlq", "total", json!(2)).await;
    host.send("acme/shop", "for the new tenant").await;
    host.expect("new", &["for the new tenant"]).await;
}

async fn an_interrupted_erasure_is_completed_without_the_successors_data() {
    let mut host = Host::start(CLAIM_CHECK).await;
    let by_claim = json!([with(host.sink("out", "new"), "inline_max_bytes", 1)]);
    host.put_sinks(ACME, by_claim.clone()).await;
    host.send("acme/shop", "of the predecessor").await;
    until("a reference", async || {
        stored_bodies(&host.sqs, "new").len() == 1
    })
    .await;
    host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    host.stop().await;
    // As after a crash that followed the first transaction of an erasure, and a reuse by an earlier
    // release.
    host.execute(
        "UPDATE ended_tenants SET erased_hook = last_hook, erased_at = at, erasure_stage = 1,
             reused_epoch = epoch",
    )
    .await;

    let sink = crate::support::sqs_sink(&host.sqs.queue_url("new"));
    let own = format!(
        "[sinks.own]\n{sink}inline_max_bytes = 1\n[tenants.acme]\nsinks = ['own']\n[store]"
    );
    host.edit_file("[store]", &own);
    host.resume().await;
    host.send("acme/shop", "of the new tenant").await;
    until("a reference", async || {
        stored_bodies(&host.sqs, "new").len() == 2
    })
    .await;

    host.service.says("completed the erasure of a tenant").await;
    assert!(!host.get("/v1/status").await.to_string().contains("erasure"));
    let hooks = host.get("/v1/hooks").await;
    assert_eq!(hooks["entries"].as_array().unwrap().len(), 1, "{hooks}");
    let bodies = fs::read_dir(host.workplace.path("claims/acme")).unwrap();
    let bodies = Vec::from_iter(bodies.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()));
    assert_eq!(bodies, ["of the new tenant"]);
}

/// The first response that meets the condition.
async fn until_text(host: &Host, path: &str, is_wanted: impl Fn(&str) -> bool) -> String {
    eventually(async || {
        let text = host.get(path).await.to_string();
        match is_wanted(&text) {
            true => Ok(text),
            false => Err(format!("{path}: {text}")),
        }
    })
    .await
}

async fn a_deletion_spares_the_hooks_and_the_pause_of_a_successor() {
    let mut host = Host::start("").await;
    let other = Service::start(&host.workplace, &[]).await;
    host.post("/v1/sinks/main/pause").await;
    let source = json!({"name": "own", "sinks": ["main"]});
    let begin_deletion = async |host: &Host, path: &str| {
        let url = format!("{}/v1/tenants/{path}", other.admin);
        let deletion = tokio::spawn(host.client.delete(url).send());
        until_text(host, "/v1/tenants/acme/sources", |it| {
            !it.contains("acme.own")
        })
        .await;
        async move || assert!(deletion.await.unwrap().unwrap().status().is_success())
    };
    let pending = async |host: &Host| {
        let hooks = host.get("/v1/hooks").await;
        let hooks = hooks["entries"].as_array().unwrap().iter();
        Vec::from_iter(hooks.map(|hook| hook["deliveries"][0]["state"] == "waiting"))
    };

    // Without another source, the tenant could not get the deleted one again.
    host.create_source(with(source.clone(), "name", "second"))
        .await;
    host.create_source(source.clone()).await;
    host.send("acme/own", "of the predecessor").await;
    for path in ["acme/sources/own", "acme"] {
        let finish = begin_deletion(&host, &format!("{path}?deliveries=dead_letter")).await;
        host.operate("tenants set acme --reuse").await;
        host.create_source(source.clone()).await;
        host.send("acme/own", "of the successor").await;
        finish().await;
        assert_eq!(pending(&host).await[..2], [true, false], "{path}");
    }

    let finish = begin_deletion(&host, "acme?deliveries=dead_letter").await;
    host.operate("tenants set acme --reuse").await;
    host.edit_file("[store]", "[tenants.acme]\n[store]");
    host.reload("configuration reloaded").await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", "of the file's tenant").await;
    finish().await;
    assert_eq!(pending(&host).await[..2], [true, false]);
    has(&host.get("/v1/status").await.to_string(), "tenant_paused");
}

async fn another_node_shows_the_new_tenant_nothing_of_its_predecessor() {
    let mut host = Host::start(&format!("{CLAIM_CHECK}{TOKENS}")).await;
    host.client = client_of("operator");
    let other = Service::start(&host.workplace, &[]).await;
    let by_claim = json!([with(host.sink("out", "new"), "inline_max_bytes", 1)]);
    host.put_sinks(ACME, by_claim.clone()).await;

    for round in 0..3 {
        host.send("acme/shop", "of the predecessor").await;
        assert_eq!(redeem(&host, round).await, 200);
        let reference = stored_bodies(&host.sqs, "new").remove(round);
        let (gateway, id) = (other.claims.as_ref(), reference.rsplit(':').next());
        let url = format!("{}/v1/claims/acme/{}", gateway.unwrap(), id.unwrap());
        let claim = client_of("tenant").get(url);
        host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
            .await;

        host.put_sinks(REUSE_ACME, by_claim.clone()).await;

        assert_eq!(claim.send().await.unwrap().status(), 404);
    }
}

async fn another_node_lists_no_hook_that_arrived_while_the_name_was_vacant() {
    let mut host = Host::start(TOKENS).await;
    host.client = client_of("operator");
    let other = Service::start(&host.workplace, &[]).await;
    host.put_sinks(ACME, Value::Null).await;

    for _ in 0..3 {
        let hooks = client_of("tenant").get(format!("{}/v1/hooks", other.admin));
        host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
            .await;
        host.execute("SELECT enqueue('shop', 'acme', 'for the deleted tenant')")
            .await;

        host.put_sinks(REUSE_ACME, Value::Null).await;

        has(
            &hooks.send().await.unwrap().text().await.unwrap(),
            r#""entries":[]"#,
        );
    }
}

/// A service whose tenant `acme` was deleted with one dead letter. Returns the id of its hook.
async fn with_a_dead_letter_of_a_deleted_tenant() -> (Host, String) {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.post("/v1/sinks/acme:out/pause").await;
    host.send("acme/shop", "of the predecessor").await;
    host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    until_text(&host, "/v1/status", |it| {
        it.contains("of acme at acme:out.")
    })
    .await;

    let id = host.get("/v1/dlq").await["entries"][0]["id"].clone();
    (host, id.as_str().unwrap().to_owned())
}

async fn the_reuse_of_a_name_ends_the_replays_of_its_predecessor() {
    for is_in_file in [false, true] {
        let (mut host, id) = with_a_dead_letter_of_a_deleted_tenant().await;
        let unreachable = format!("http://127.0.0.1:{}/000000000000/down", free_port());
        let sink = crate::support::sqs_sink(&unreachable);
        host.edit_file("[store]", &format!("[sinks.down]\n{sink}[store]"));
        host.reload("configuration reloaded").await;

        // While the name is vacant, one replay is delivered and one stays pending.
        for to in ["main", "down"] {
            let replay = json!({"to": to, "since": "1h"});
            host.call(Method::POST, "/v1/replays", replay, 202).await;
        }
        host.expect("main", &["of the predecessor"]).await;
        host.wait_for("/v1/sinks/down", "waiting", json!(1)).await;

        if is_in_file {
            host.operate("tenants set acme --reuse").await;
            host.edit_file("[store]", "[tenants.acme]\n[store]");
            host.reload("configuration reloaded").await;
        } else {
            let change = host.put_sinks(REUSE_ACME, Value::Null).await;
            has(&change["warnings"].to_string(), "a backlog of 1 at `down`");
        }

        host.wait_for("/v1/dlq?sink=down&code=TenantRemoved", "total", json!(1))
            .await;
        let by_id = json!({"to": "main", "id": id});
        host.call(Method::POST, "/v1/replays", by_id, 202).await;
        host.expect("main", &["of the predecessor"; 2]).await;
    }
}

async fn a_replay_until_the_day_of_a_deletion_sends_only_the_hooks_of_the_predecessor() {
    let (host, _) = with_a_dead_letter_of_a_deleted_tenant().await;
    let received_at = host.get("/v1/hooks").await["entries"][0]["received_at"].as_u64();
    let received_at = UNIX_EPOCH + Duration::from_millis(received_at.unwrap());
    let time = humantime::format_rfc3339(received_at).to_string();
    let (day, _) = time.split_once('T').unwrap();
    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    host.send("acme/shop", "of the successor").await;
    host.expect("new", &["of the successor"]).await;

    let later = "2999-01-01";
    for (replay, status) in [
        (json!({"to": "main", "tenant": "acme", "until": later}), 400),
        (
            json!({"to": "main", "tenant": "acme", "since": "1h", "until": later}),
            400,
        ),
        (json!({"to": "main", "tenant": "acme", "since": "1h"}), 200),
        (
            json!({"to": "main", "tenant": "acme", "since": later, "until": later}),
            200,
        ),
        (
            json!({"to": "acme:out", "since": "1h", "until": later}),
            200,
        ),
    ] {
        host.call(Method::POST, "/v1/replays/preview", replay, status)
            .await;
    }

    let replay = json!({"to": "main", "tenant": "acme", "until": day});
    host.call(Method::POST, "/v1/replays", replay, 202).await;

    host.expect("main", &["of the predecessor"]).await;
    assert_eq!(
        host.get("/v1/dlq").await["entries"][0]["tenant_deleted"],
        true
    );
}

async fn the_operator_is_not_advised_to_replay_to_the_new_tenant() {
    let (host, _) = with_a_dead_letter_of_a_deleted_tenant().await;
    until_text(&host, "/v1/status", |it| it.contains("replay --to SINK")).await;

    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;

    let sink = host.get("/v1/sinks/acme:out").await;
    assert_eq!(
        json!([sink["state"], sink["dead_letters"]]),
        json!(["healthy", 0])
    );
    let status = host
        .workplace
        .run(&["status", "--url", &host.service.admin])
        .await;
    has(&status.stdout, "warning: 1 dead letter of acme.");
    has(&status.stdout, "a sink that the new tenant cannot read");
    has(
        &status.stdout,
        &format!("$ dispatcher dead-letters --url {}\n", host.service.admin),
    );
    assert!(!status.stdout.contains("--to"), "{}", status.stdout);
}

async fn a_request_that_spans_the_reuse_is_reported_as_the_deleted_tenants() {
    let quarantining = "[sources.signed]\nprovider = 'github'\nsecret = 'secret'\n\
                        on_verify_failure = 'quarantine'\nsinks = ['main']";
    for source in ["shop", "signed"] {
        let host = Host::start(quarantining).await;
        host.put_sinks(ACME, Value::Null).await;
        let address = host.service.url.split('/').nth(2).unwrap();
        let mut upload = BufReader::new(TcpStream::connect(address).await.unwrap());
        let head = format!(
            "POST /webhooks/acme/{source} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\
             expect: 100-continue\r\ncontent-length: 2\r\n\r\n"
        );
        upload.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        upload.read_line(&mut response).await.unwrap();
        has(&response, "100 Continue");

        host.delete("/v1/tenants/acme", 200).await;
        host.put_sinks(REUSE_ACME, Value::Null).await;
        upload.write_all(b"{}").await.unwrap();

        upload.read_to_string(&mut response).await.unwrap();
        has(&response, "HTTP/1.1 503");
        until_text(&host, "/v1/status", |it| {
            it.contains("named a deleted tenant: acme.")
        })
        .await;
    }
}

on_postgres!(
    a_deletion_spares_the_hooks_and_the_pause_of_a_successor,
    another_node_shows_the_new_tenant_nothing_of_its_predecessor,
    another_node_lists_no_hook_that_arrived_while_the_name_was_vacant,
);

on_both_stores!(
    the_token_of_a_new_tenant_sees_nothing_of_its_predecessor,
    a_write_reports_the_hooks_that_stay_with_the_deleted_tenant,
    a_tenant_of_the_file_inherits_no_hooks_either,
    an_interrupted_erasure_is_completed_without_the_successors_data,
    the_reuse_of_a_name_ends_the_replays_of_its_predecessor,
    a_request_that_spans_the_reuse_is_reported_as_the_deleted_tenants,
    a_replay_until_the_day_of_a_deletion_sends_only_the_hooks_of_the_predecessor,
    the_operator_is_not_advised_to_replay_to_the_new_tenant,
);
