//! Tenants that pass between the API and the file. `routing` draws the ordinary cases.

use std::mem::replace;

use reqwest::Method;
use serde_json::json;

use super::fixture::{ACME, Host};
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{has, sqs_sink};

const OVERRIDE: &str = "[tenants.acme]\nsinks = ['main']\n[store]";
const WITHOUT_SINKS: &str = "set the tenant's sinks through the API";

async fn a_definition_that_an_earlier_release_left_overridden_does_not_come_back() {
    let mut host = Host::start("").await;
    host.edit_file("[store]", OVERRIDE);
    host.reload("configuration reloaded").await;
    host.stop().await;
    host.execute(r#"INSERT INTO tenants(tenant, spec) VALUES('acme', '{"sinks": null}')"#)
        .await;

    host.edit_file(OVERRIDE, "[store]");
    host.resume().await;
    host.send("acme/shop", "hook").await;
    has(&host.get(ACME).await["error"].to_string(), WITHOUT_SINKS);
    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    host.expect("new", &["hook"]).await;
    host.expect("main", &[]).await;
}

/// Gives a tenant of the API a dedicated sink in the file, leaves a backlog there, and rolls back.
async fn roll_back_a_dedicated_sink() -> Host {
    let mut host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let sink = sqs_sink(&host.sqs.queue_url("other"));
    let dedicated = format!("[sinks.own]\n{sink}[tenants.acme]\nsinks = ['own']\n[store]");
    host.edit_file("[store]", &dedicated);
    host.reload("configuration reloaded").await;
    host.post("/v1/tenants/acme/pause").await;
    host.send("acme/shop", "pending").await;

    host.edit_file(&dedicated, "[store]");
    host.reload("configuration reloaded").await;
    host.post("/v1/tenants/acme/resume").await;
    host.send("acme/shop", "after the rollback").await;
    host
}

async fn a_rollback_keeps_a_tenant_of_the_api_and_its_hooks() {
    let mut host = roll_back_a_dedicated_sink().await;
    host.restart().await;
    host.send("acme/shop", "after a restart").await;
    has(
        &host.get("/v1/status").await["problems"].to_string(),
        WITHOUT_SINKS,
    );

    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    host.expect("new", &["pending", "after the rollback", "after a restart"])
        .await;
    for queue in ["main", "old", "other"] {
        host.expect(queue, &[]).await;
    }
}

async fn only_the_api_ends_a_tenant_that_it_created() {
    let mut host = roll_back_a_dedicated_sink().await;
    host.edit_file("[store]", "[tenants.acme]\n[store]");
    host.reload("configuration reloaded").await;
    host.expect("main", &["pending", "after the rollback"])
        .await;

    host.edit_file("[tenants.acme]\n", "");
    host.reload("configuration reloaded").await;
    host.send("acme/shop", "held").await;
    let deleted = host
        .delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    assert_eq!(deleted["dead_lettered"], 1);
    assert_eq!(host.try_send("acme/shop", "rejected").await, 404);
}

async fn a_canary_that_is_rolled_back_takes_no_tenant_from_the_api() {
    let mut host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    host.edit_file("[store]", OVERRIDE);
    let canary = Service::start(&host.workplace, &[]).await;
    let active = replace(&mut host.service, canary);
    host.reload("configuration reloaded").await;
    host.stop().await;

    host.service = active;
    assert_eq!(host.get(ACME).await["sinks"][0]["name"], "out");
    host.send("acme/shop", "hook").await;
    host.expect("new", &["hook"]).await;
}

async fn a_canary_cannot_write_a_tenant_of_the_active_file() {
    let mut host = Host::start("").await;
    host.edit_file("[store]", OVERRIDE);
    host.reload("configuration reloaded").await;
    host.edit_file(OVERRIDE, "[store]");
    let canary = Service::start(&host.workplace, &[]).await;
    let _active = replace(&mut host.service, canary);

    host.call(Method::PUT, ACME, json!({"sinks": null}), 409)
        .await;
    host.delete("/v1/tenants/acme?erase=true", 409).await;
}

on_both_stores!(
    a_definition_that_an_earlier_release_left_overridden_does_not_come_back,
    a_rollback_keeps_a_tenant_of_the_api_and_its_hooks,
    only_the_api_ends_a_tenant_that_it_created,
);

on_postgres!(
    a_canary_that_is_rolled_back_takes_no_tenant_from_the_api,
    a_canary_cannot_write_a_tenant_of_the_active_file,
);
