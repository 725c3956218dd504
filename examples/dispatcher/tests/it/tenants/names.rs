//! The name of a deleted tenant is rejected until an operator reuses it.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, REUSE_ACME};
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{has, sqs_sink, stored_bodies};
use crate::wait::{eventually, until};

const CURE: &str = "dispatcher tenants set acme --reuse";
const TRUSTING: &str =
    "[sources.open]\nverify.type = 'none'\ntrust_url_tenant = true\nsinks = ['main']";

/// A service whose tenant `acme` was deleted with one dead letter.
async fn after_a_deletion() -> Host {
    let host = Host::start(TRUSTING).await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", "of the deleted tenant").await;
    host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    host
}

/// One way in which the file can name `acme`.
struct Naming {
    text: &'static str,
    path: &'static str,
    queue: &'static str,
}

const NAMINGS: [Naming; 3] = [
    Naming {
        text: "[tenants.acme]\nsinks = ['own']\n",
        path: "acme/shop",
        queue: "new",
    },
    Naming {
        text: "[tenants.acme]\n",
        path: "acme/open",
        queue: "main",
    },
    Naming {
        text: "[sources.billing]\nverify.type = 'none'\ntenant = 'acme'\nsinks = ['own']\n",
        path: "billing",
        queue: "new",
    },
];

impl Naming {
    fn add_to(&self, host: &Host) {
        let sink = sqs_sink(&host.sqs.queue_url("new"));
        host.edit_file(
            "[store]",
            &format!("[sinks.own]\n{sink}{}[store]", self.text),
        );
    }
}

async fn problem_of_kind(host: &Host, kind: &str) -> Option<Value> {
    let status = host.get("/v1/status").await;
    let mut problems = status["problems"].as_array().unwrap().iter();
    problems.find(|it| it["kind"] == kind).cloned()
}

async fn post_to(host: &Host, node: &Service, path: &str) -> u16 {
    let request = host.client.post(node.url.replace("github", path));
    request.body("hook").send().await.unwrap().status().as_u16()
}

async fn the_api_rejects_a_deleted_name_and_no_other() {
    let host = after_a_deletion().await;
    let source = json!({"name": "own", "verify": {"type": "none"}, "sinks": ["main"]});
    for (method, path, body, accepted) in [
        (
            Method::PUT,
            "sinks?dry_run=true",
            json!({"sinks": null}),
            200,
        ),
        (Method::PUT, "sinks", json!({"sinks": ["main"]}), 200),
        (Method::POST, "sources?dry_run=true", source.clone(), 200),
        (Method::POST, "sources", source, 201),
        (
            Method::POST,
            "sources",
            json!({"name": "follows", "verify": {"type": "none"}}),
            201,
        ),
    ] {
        let of = |tenant| format!("/v1/tenants/{tenant}/{path}");
        let error = host
            .call(method.clone(), &of("acme"), body.clone(), 409)
            .await;
        assert_eq!(error["error"], "tenant_deleted", "{path}");
        for text in [CURE, "?reuse=true", "tokens", "senders", "queues"] {
            has(&error.to_string(), text);
        }
        host.call(method, &of("globex"), body, accepted).await;
    }

    host.put_sinks(&format!("{REUSE_ACME}&dry_run=true"), Value::Null)
        .await;
    host.call(Method::PUT, ACME, json!({"sinks": null}), 409)
        .await;
}

async fn reuse_undoes_a_mistaken_deletion() {
    let host = after_a_deletion().await;
    let id = host.get("/v1/dlq").await["entries"][0]["id"].clone();
    let id = id.as_str().unwrap();
    let definition = json!({"sinks": [host.sink("out", "old")]});
    host.workplace.write("sinks.json", &definition.to_string());
    let set = [
        "tenants",
        "set",
        "acme",
        "sinks.json",
        "--url",
        &host.service.admin,
    ];
    has(&host.workplace.run(&set).await.stderr, CURE);

    for result in ["created", "updated"] {
        let ran = host.operate("tenants set acme sinks.json --reuse").await;
        has(&ran.stdout, result);
    }

    let resend = format!("/v1/hooks/{id}/resend");
    let advice = host.call(Method::POST, &resend, json!({}), 409).await;
    has(
        &advice.to_string(),
        "only the deleted tenant's customer can read",
    );
    host.operate(&format!("replay --to acme:out --id {id}"))
        .await;
    host.send("acme/shop", "later").await;
    host.expect("old", &["of the deleted tenant", "later"])
        .await;
}

async fn reuse_without_a_definition_changes_only_a_deleted_name() {
    let host = after_a_deletion().await;
    let globex = "/v1/tenants/globex/sinks";
    host.put_sinks(globex, json!(["main"])).await;
    let before = host.get(globex).await;
    let ran = host.operate("tenants set globex --reuse").await;
    has(&ran.stdout, "unchanged");
    assert_eq!(host.get(globex).await, before);

    let source = json!({"name": "own", "verify": {"type": "none"}, "sinks": ["main"]});
    host.operate("tenants set acme --reuse").await;
    assert_eq!(host.try_send("acme/open", "too early").await, 404);
    host.delete("/v1/tenants/acme", 200).await;
    host.call(
        Method::POST,
        "/v1/tenants/acme/sources",
        source.clone(),
        409,
    )
    .await;

    host.operate("tenants set acme --reuse").await;
    host.create_source(source).await;
    host.send("acme/own", "of the new tenant").await;
    host.expect("main", &["of the new tenant"]).await;
}

async fn a_reload_with_a_deleted_name_fails_until_it_is_reused() {
    for naming in NAMINGS {
        let mut host = after_a_deletion().await;
        naming.add_to(&host);

        host.reload(CURE).await;
        host.service.says("reload failed").await;
        assert_eq!(host.try_send(naming.path, "too early").await, 404);
        let problem = problem_of_kind(&host, "reload_failed").await.unwrap();
        has(&problem.to_string(), CURE);

        host.operate("tenants set acme --reuse").await;
        host.reload("configuration reloaded").await;
        host.send(naming.path, "of the new tenant").await;
        host.expect(naming.queue, &["of the new tenant"]).await;
    }
}

async fn a_start_withholds_a_deleted_name_until_it_is_reused() {
    for naming in NAMINGS {
        let mut host = after_a_deletion().await;
        naming.add_to(&host);

        // A start must not make the name look used to the next one.
        for _ in 0..2 {
            host.restart().await;
            assert_eq!(host.try_send(naming.path, "too early").await, 503);
        }
        host.put_sinks(
            "/v1/tenants/globex/sinks",
            json!([host.sink("out", "other")]),
        )
        .await;
        host.send("globex/shop", "of another tenant").await;
        host.expect("other", &["of another tenant"]).await;
        let problem = problem_of_kind(&host, "broken").await.unwrap();
        assert_eq!(problem["level"], "critical");
        assert_eq!(problem["tenant_id"], "acme");
        has(&problem.to_string(), CURE);
        host.call(Method::PUT, ACME, json!({"sinks": null}), 409)
            .await;
        host.reload(CURE).await;

        host.operate("tenants set acme --reuse").await;

        host.send(naming.path, "of the new tenant").await;
        host.expect(naming.queue, &["of the new tenant"]).await;
        assert_eq!(problem_of_kind(&host, "broken").await, None);
        assert_eq!(problem_of_kind(&host, "rejections").await, None);
        host.restart().await;
        host.send(naming.path, "after a restart").await;
    }
}

async fn a_withheld_tenant_takes_sinks_only_if_the_file_sets_none() {
    for (naming, status) in NAMINGS.iter().zip([400, 200]) {
        let mut host = after_a_deletion().await;
        naming.add_to(&host);
        host.restart().await;

        let definition = json!({"sinks": [host.sink("out", "other")]});
        let response = host.call(Method::PUT, REUSE_ACME, definition, status).await;

        if status == 200 {
            host.send(naming.path, "of the new tenant").await;
            host.expect("other", &["of the new tenant"]).await;
        } else {
            has(&response.to_string(), "without a file");
            assert_eq!(host.try_send(naming.path, "too early").await, 503);
        }
    }
}

async fn a_reload_without_the_name_ends_the_problem() {
    let mut host = after_a_deletion().await;
    NAMINGS[1].add_to(&host);
    host.restart().await;

    host.edit_file(NAMINGS[1].text, "");
    host.reload("configuration reloaded").await;

    assert_eq!(problem_of_kind(&host, "broken").await, None);
    assert_eq!(host.try_send("acme/open", "hook").await, 404);
}

async fn a_name_that_the_file_removed_or_an_earlier_release_reused_stays_in_use() {
    let mut host = after_a_deletion().await;
    host.stop().await;
    host.execute("UPDATE ended_tenants SET reused_epoch = epoch")
        .await;
    NAMINGS[0].add_to(&host);
    host.resume().await;
    host.send("acme/shop", "reused").await;
    host.expect("new", &["reused"]).await;

    // The oldest releases did not record a reuse.
    host.execute("UPDATE ended_tenants SET reused_epoch = NULL")
        .await;
    host.edit_file(NAMINGS[0].text, "#removed\n");
    host.reload("configuration reloaded").await;
    host.edit_file("#removed\n", NAMINGS[0].text);
    host.restart().await;
    host.send("acme/shop", "added again").await;
}

async fn trust_url_tenant_admits_every_name_but_a_deleted_one() {
    let mut host = after_a_deletion().await;
    // This one never had sinks or a declaration.
    host.send("initech/open", "undeclared").await;
    host.expect("main", &["undeclared"]).await;
    host.delete("/v1/tenants/initech?deliveries=dead_letter", 200)
        .await;

    let expect_statuses = async |host: &Host| {
        for (tenant, status) in [("acme", 404), ("initech", 404), ("globex", 201)] {
            let path = format!("{tenant}/open");
            assert_eq!(host.try_send(&path, tenant).await, status, "{tenant}");
        }
    };
    expect_statuses(&host).await;
    host.reload("configuration reloaded").await;
    expect_statuses(&host).await;
    host.restart().await;
    expect_statuses(&host).await;

    host.put_sinks(REUSE_ACME, Value::Null).await;
    host.send("acme/open", "of the new tenant").await;
}

async fn every_node_rejects_a_deleted_name_at_once() {
    let host = Host::start(TRUSTING).await;
    let other = Service::start(&host.workplace, &[]).await;
    for _ in 0..2 {
        host.put_sinks(REUSE_ACME, Value::Null).await;
        assert_eq!(post_to(&host, &other, "acme/open").await, 201);

        host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
            .await;

        assert_eq!(post_to(&host, &other, "acme/open").await, 404);
        let put = host.client.put(format!("{}{ACME}", other.admin));
        let response = put.body(r#"{"sinks": null}"#).send().await.unwrap();
        assert_eq!(response.status(), 409);
    }
}

async fn a_canary_follows_the_deletion_and_the_reuse_at_another_node() {
    let host = Host::start("").await;
    host.put_sinks(ACME, Value::Null).await;
    NAMINGS[0].add_to(&host);
    let canary = Service::start(&host.workplace, &[]).await;
    let is_reported = async || host.get("/v1/status").await.to_string().contains("acme");

    host.delete("/v1/tenants/acme", 200).await;
    until("a report of the canary", is_reported).await;
    assert_eq!(post_to(&host, &canary, "acme/shop").await, 503);

    host.operate("tenants set acme --reuse").await;
    eventually(async || match post_to(&host, &canary, "acme/shop").await {
        201 => Ok(()),
        status => Err(status.to_string()),
    })
    .await;
    host.expect("new", &["hook"]).await;
    assert_eq!(stored_bodies(&host.sqs, "main"), [""; 0]);
}

on_postgres!(
    every_node_rejects_a_deleted_name_at_once,
    a_canary_follows_the_deletion_and_the_reuse_at_another_node,
);

on_both_stores!(
    the_api_rejects_a_deleted_name_and_no_other,
    reuse_undoes_a_mistaken_deletion,
    reuse_without_a_definition_changes_only_a_deleted_name,
    a_reload_with_a_deleted_name_fails_until_it_is_reused,
    a_start_withholds_a_deleted_name_until_it_is_reused,
    a_withheld_tenant_takes_sinks_only_if_the_file_sets_none,
    a_reload_without_the_name_ends_the_problem,
    a_name_that_the_file_removed_or_an_earlier_release_reused_stays_in_use,
    trust_url_tenant_admits_every_name_but_a_deleted_one,
);
