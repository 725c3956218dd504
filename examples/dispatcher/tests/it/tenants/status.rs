//! What the status and `check` report about a tenant's own sinks.

use serde_json::json;

use super::fixture::{ACME, Host};
use crate::support::has;
use crate::support::stores::on_both_stores;

async fn a_live_check_names_the_tenants_that_it_skips() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;

    let command = ["check", "--live", "--config", "dispatcher.toml"];
    let ran = host.workplace.run(&command).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    has(&ran.stdout, "API-managed sinks of acme: not verified");
}

async fn a_paused_tenant_pauses_only_its_own_sinks() {
    let host = Host::start("[sinks.own]\nkind = 'log'\n[tenants.globex]\nsinks = ['own']").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;

    for (tenant, sink) in [("acme", "acme:out"), ("globex", "own")] {
        for (action, state) in [("pause", "paused"), ("resume", "healthy")] {
            host.post(&format!("/v1/tenants/{tenant}/{action}")).await;
            host.wait_for(&format!("/v1/sinks/{sink}"), "state", json!(state))
                .await;
            assert_eq!(host.get("/v1/sinks/main").await["state"], "healthy");
        }
    }
}

on_both_stores!(
    a_live_check_names_the_tenants_that_it_skips,
    a_paused_tenant_pauses_only_its_own_sinks,
);
