//! Sources that use their tenant's sinks. `routing` tests what becomes of their backlog.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::has;
use crate::support::stores::on_both_stores;
use crate::wait::until;

const SOURCES: &str = "/v1/tenants/acme/sources";
const BILLING: &str = "/v1/tenants/acme/sources/billing";

async fn a_source_without_sinks_needs_those_of_its_tenant() {
    let host = Host::start("").await;
    let source = json!({"name": "billing", "verify": {"type": "none"}});
    let error = host.call(Method::POST, SOURCES, source.clone(), 400).await;
    has(&error["message"].to_string(), "tenants set");

    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.create_source(source).await;
    let change = host.put_sinks(ACME, Value::Null).await;
    has(
        &change["warnings"].to_string(),
        "sinks again: `acme.billing`",
    );
    host.send("acme/billing", "1").await;
    let edit = json!({"verify": {"type": "none"}, "on_verify_failure": "quarantine"});
    host.call(Method::PUT, BILLING, edit, 200).await;

    let alarm = async || {
        let status = host.get("/v1/status").await;
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.find(|it| it["kind"] == "broken").cloned()
    };
    let problem = alarm().await.unwrap();
    assert_eq!(problem["level"], "critical");
    assert_eq!(
        problem["summary"],
        "No sink receives the hooks of source acme.billing."
    );
    has(&problem.to_string(), "no longer has sinks");
    until("the removed sink is shown as broken", async || {
        let status = host.get("/v1/sinks").await;
        let mut sinks = status["sinks"].as_array().unwrap().iter();
        sinks.any(|it| it["name"] == "acme:out" && it["state"] == "broken")
    })
    .await;

    let change = host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    assert_eq!(change["warnings"], json!([]));
    assert_eq!(change["moves"][0]["pending"], 1);
    host.expect("new", &["1"]).await;
    assert_eq!(alarm().await, None);
}

async fn a_source_without_sinks_can_be_sent_back_with_its_secret_redacted() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let verify = json!({"type": "token", "location": "query", "param": "token", "secret": "0123456789abcdef"});
    host.create_source(json!({"name": "billing", "verify": verify, "sinks": null}))
        .await;

    let shown = host.get(BILLING).await;
    assert_eq!(shown["sinks"], json!([]));
    let request = with(shown.clone(), "keep_unchanged", true);
    assert_eq!(host.call(Method::PUT, BILLING, request, 200).await, shown);

    host.send("acme/billing?token=0123456789abcdef", "1").await;
    host.expect("old", &["1"]).await;
}

async fn a_source_that_bypasses_its_tenants_sinks_gets_a_warning() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;

    let source = json!({"name": "billing", "verify": {"type": "none"}, "sinks": ["main"]});
    let dry_run = format!("{SOURCES}?dry_run=true");
    let preview = host.call(Method::POST, &dry_run, source.clone(), 200).await;
    for change in [preview, host.create_source(source).await] {
        has(
            &change["warnings"].to_string(),
            "bypass the tenant's own sinks (`acme:out`)",
        );
    }
}

async fn a_source_that_loses_its_sinks_by_omission_gets_a_warning() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.create_source(json!({"name": "billing", "sinks": ["main"]}))
        .await;

    for had_sinks in [true, false] {
        let source = json!({"verify": {"type": "none"}});
        let change = host.call(Method::PUT, BILLING, source, 200).await;
        let is_warned = change.to_string().contains("sinks: is not set");
        assert_eq!(is_warned, had_sinks, "{change}");
    }
}

on_both_stores!(
    a_source_that_loses_its_sinks_by_omission_gets_a_warning,
    a_source_that_bypasses_its_tenants_sinks_gets_a_warning,
    a_source_without_sinks_can_be_sent_back_with_its_secret_redacted,
    a_source_without_sinks_needs_those_of_its_tenant,
);
