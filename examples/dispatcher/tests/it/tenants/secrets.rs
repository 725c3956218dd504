//! Requests to a node whose copy of a source is outdated.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{Host, REUSE_ACME};
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::wait::eventually;

const SOURCE: &str = "/v1/tenants/acme/sources/billing";

/// A source with a bearer token, which its handshake requires too.
fn source(secret: impl Into<Value>, sinks: &[&str]) -> Value {
    json!({
        "name": "billing", "sinks": sinks,
        "verify": {"type": "token", "secret": secret.into()},
        "handshakes": [{"when": {"query:ping": true}}],
    })
}

/// Posts a request whose body is its secret. `target` follows `/webhooks/acme/`.
async fn try_post(host: &Host, node: &Service, target: &str, secret: &str) -> u16 {
    let url = node.url.replace("github", &format!("acme/{target}"));
    let request = host.client.post(url).bearer_auth(secret);
    let response = request.body(secret.to_owned()).send().await.unwrap();
    response.status().as_u16()
}

/// Retries after 503, with which a node responds if it cannot read the store within a second.
async fn post(host: &Host, node: &Service, target: &str, secret: &str) -> u16 {
    eventually(async || match try_post(host, node, target, secret).await {
        503 => Err("the node responds with 503"),
        status => Ok(status),
    })
    .await
}

async fn after_a_rotation_every_node_has_only_the_new_secret() {
    let host = Host::start("").await;
    let other = Service::start(&host.workplace, &[]).await;
    let secret = |number: usize| format!("secret-number-{number}");
    host.create_source(source(secret(0), &["main"])).await;
    assert_eq!(post(&host, &other, "billing", &secret(0)).await, 201);

    // Each rotation gets one request, which is the first that the other node sees after it.
    let rows = [
        ("billing", true, 201),
        ("billing", false, 401),
        ("billing?ping=1", true, 200),
        ("billing?ping=1", false, 401),
    ];
    for (number, (target, is_current, expected)) in (1..).zip(rows.repeat(3)) {
        let rotated = source(secret(number), &["main"]);
        host.call(Method::PUT, SOURCE, rotated, 200).await;

        let secret = secret(number - usize::from(!is_current));
        let status = post(&host, &other, target, &secret).await;
        assert_eq!(status, expected, "{target}, {is_current}");
    }
}

async fn a_name_can_be_reused_and_posted_to_on_another_node_at_once() {
    let host = Host::start("").await;
    let other = Service::start(&host.workplace, &[]).await;
    for (queue, earlier) in [("old", "main"), ("new", "old"), ("other", "new")] {
        host.put_sinks(REUSE_ACME, json!([host.sink("out", queue)]))
            .await;
        let [secret, earlier] = [queue, earlier].map(|it| format!("the-secret-for-{it}"));
        host.create_source(source(&*secret, &[])).await;

        assert_eq!(post(&host, &other, "billing", &secret).await, 201);
        assert_eq!(post(&host, &other, "billing", &earlier).await, 401);
        host.expect(queue, &[&secret]).await;
        host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
            .await;
    }
}

/// The total of the metric's series that have this label.
async fn metric(host: &Host, name: &str, label: &str) -> u64 {
    let text = host.get("/metrics").await;
    let lines = text.as_str().unwrap().lines();
    let series = lines.filter(|line| line.starts_with(name) && line.contains(label));
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    series.map(value).sum()
}

async fn a_request_that_starts_again_counts_once() {
    let host = Host::start("").await;
    let (kept, revoked) = ("the-secret-that-stays", "the-revoked-secret");
    host.create_source(source(json!([kept, revoked]), &["main"]))
        .await;
    // The node is not told of these changes.
    let change = async |to: &str| {
        host.execute(&format!(
            "UPDATE sources SET spec = replace(spec, '{revoked}', '{to}')"
        ))
        .await;
    };

    change(revoked).await;
    assert_eq!(post(&host, &host.service, "billing", kept).await, 201);
    change("the-next-secret").await;
    assert_eq!(post(&host, &host.service, "billing", revoked).await, 401);

    host.expect("main", &[kept]).await;
    let requests = "ankusa_ingest_requests_total";
    for (outcome, expected) in [("committed", 1), ("rejected", 1)] {
        assert_eq!(
            metric(&host, requests, outcome).await,
            expected,
            "{outcome}"
        );
    }
}

on_postgres!(
    after_a_rotation_every_node_has_only_the_new_secret,
    a_name_can_be_reused_and_posted_to_on_another_node_at_once,
);

on_both_stores!(a_request_that_starts_again_counts_once);
