//! A selection by tenant covers a deleted tenant's hooks only if it says so.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, REUSE_ACME};
use crate::support::has;
use crate::support::stores::on_both_stores;

const SIGNED: &str = "[sources.signed]\nprovider = 'github'\nsecret = 'secret'\n\
                      on_verify_failure = 'quarantine'\nsinks = ['main']";

/// Gives `acme` this many dead letters and quarantined requests.
async fn fail(host: &Host, path: &str, body: &str, count: u64) {
    let before = host.get("/v1/dlq").await["total"].as_u64().unwrap();
    host.put_sinks(path, json!([host.sink("out", "missing")]))
        .await;
    for _ in 0..count {
        host.send("acme/shop", body).await;
        assert_eq!(host.try_send("acme/signed", body).await, 202);
    }
    host.wait_for("/v1/dlq", "total", json!(before + count))
        .await;
}

/// `acme` was deleted with three of each.
async fn after_a_deletion() -> Host {
    let host = Host::start(SIGNED).await;
    fail(&host, ACME, "old hook", 3).await;
    host.delete("/v1/tenants/acme", 200).await;
    host
}

/// Its successor has one of each.
async fn after_a_reuse() -> Host {
    let host = after_a_deletion().await;
    fail(&host, REUSE_ACME, "new hook", 1).await;
    host
}

async fn expect_in_lists(host: &Host, selection: &str, expected: usize) {
    for list in ["hooks?", "hooks?text=hook&", "dlq?", "quarantine?"] {
        let page = host.get(&format!("/v1/{list}{selection}")).await;
        let entries = page["entries"].as_array().unwrap();
        assert_eq!(entries.len(), expected, "{list}{selection}");
    }
    for count in ["dlq", "dlq/groups"] {
        let response = host.get(&format!("/v1/{count}?{selection}")).await;
        assert_eq!(response["total"], expected, "{count}?{selection}");
    }
}

async fn a_list_by_tenant_shows_one_holder_of_the_name() {
    let host = after_a_deletion().await;
    expect_in_lists(&host, "tenant=acme", 3).await;

    fail(&host, REUSE_ACME, "new hook", 1).await;
    for (selection, expected) in [
        ("", 4),
        ("tenant=acme", 1),
        ("tenant=acme&until=2999-01-01", 1),
        ("tenant=acme&deleted=true", 3),
        ("tenant=globex&deleted=true", 0),
    ] {
        expect_in_lists(&host, selection, expected).await;
    }

    let id = host.get("/v1/dlq").await["entries"][3]["id"].clone();
    let by_id = format!("/v1/dlq?tenant=acme&id={}", id.as_str().unwrap());
    assert_eq!(host.get(&by_id).await["total"], 1);

    host.delete("/v1/tenants/acme", 200).await;
    for selection in ["tenant=acme", "tenant=acme&deleted=true"] {
        expect_in_lists(&host, selection, 4).await;
    }
    host.operate("tenants delete acme --erase").await;
    expect_in_lists(&host, "", 0).await;
}

async fn a_discard_by_tenant_spares_the_other_holder_of_the_name() {
    for (flags, spared) in [("--tenant acme", 3), ("--tenant acme --deleted", 1)] {
        let host = after_a_reuse().await;
        for (command, list) in [("discard", "dlq"), ("quarantine discard", "quarantine")] {
            host.operate(&format!("{command} {flags}")).await;

            let page = host.get(&format!("/v1/{list}")).await;
            let entries = page["entries"].as_array().unwrap();
            assert_eq!(entries.len(), spared, "{command} {flags}");
            host.delete(&format!("/v1/{list}?deleted=true"), 400).await;
        }
    }
}

async fn a_replay_by_tenant_counts_and_sends_one_holder_of_the_name() {
    let host = after_a_reuse().await;
    let preview = async |mut replay: Value, status| {
        replay["tenant"] = "acme".into();
        host.call(Method::POST, "/v1/replays/preview", replay, status)
            .await
    };
    for (replay, total) in [
        (json!({"kind": "dlq"}), 1),
        (json!({"kind": "quarantine"}), 1),
        (json!({"to": "main"}), 1),
        (json!({"to": "main", "deleted": true}), 3),
    ] {
        let response = preview(replay.clone(), 200).await;
        assert_eq!(response["total"], total, "{replay}");
    }
    for kind in ["dlq", "quarantine", "delivered"] {
        let replay = json!({"kind": kind, "since": "1h", "deleted": true});
        has(&preview(replay, 400).await.to_string(), "--to");
    }

    host.operate("replay --to main --tenant acme --deleted")
        .await;

    host.expect("main", &["old hook"; 3]).await;
}

async fn a_token_for_one_tenant_cannot_select_a_deleted_one() {
    let token = "token-of-the-tenant";
    let host = Host::start(&format!(
        "[[admin.auth.tokens]]\ntoken = '{token}'\nscopes = ['tenant:acme', 'dlq:read']"
    ))
    .await;
    for (query, status) in [("tenant=acme", 200), ("tenant=acme&deleted=true", 403)] {
        let url = format!("{}/v1/dlq?{query}", host.service.admin);
        let response = host.client.get(url).bearer_auth(token).send().await;
        assert_eq!(response.unwrap().status(), status, "{query}");
    }
}

on_both_stores!(
    a_list_by_tenant_shows_one_holder_of_the_name,
    a_discard_by_tenant_spares_the_other_holder_of_the_name,
    a_replay_by_tenant_counts_and_sends_one_holder_of_the_name,
    a_token_for_one_tenant_cannot_select_a_deleted_one,
);
