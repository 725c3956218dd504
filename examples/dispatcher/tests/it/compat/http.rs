//! The previous release's routes, JSON fields and metrics.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::Value;

use super::json::has_shape;
use super::node::{Node, send};
use super::{RELEASE, read, recorded_files};
use crate::support::postgres;
use crate::wait::eventually;

/// The store fixtures of the release's schema versions.
const SQLITE_FIXTURE: &str = "sqlite-9";
const POSTGRES_FIXTURE: &str = "postgres-15";

/// A request, and the release's response to it. Its line may have `{name}` placeholders.
#[derive(Deserialize)]
struct Exchange {
    /// Method and URL.
    request: String,
    body: Option<Value>,
    status: u16,
    response: Value,
}

#[tokio::test]
async fn routes_keep_their_statuses_and_fields_on_sqlite() {
    for file in recorded_files("routes", ".ndjson") {
        verify_routes(&file, &Node::on_sqlite(SQLITE_FIXTURE).await).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn routes_keep_their_statuses_and_fields_on_postgres() {
    let server = postgres::server();
    for file in recorded_files("routes", ".ndjson") {
        verify_routes(&file, &Node::on_postgres(POSTGRES_FIXTURE, &server).await).await;
    }
}

async fn verify_routes(file: &str, node: &Node) {
    let mut placeholders = HashMap::from([
        ("admin", node.admin_url("")),
        ("ingest", node.ingest_url("")),
        ("claims", node.claims_url("")),
    ]);
    for hook in &node.expected.hooks {
        placeholders.insert(&hook.dedupe_key, hook.id.clone());
    }
    let quarantined = &node.expected.responses["/v1/quarantine"]["entries"][0]["id"];
    placeholders.insert("quarantined", quarantined.as_str().unwrap().to_owned());

    for line in read(file).lines() {
        let mut line = line.to_owned();
        for (name, value) in &placeholders {
            line = line.replace(&format!("{{{name}}}"), value);
        }
        let exchange: Exchange = serde_json::from_str(&line).unwrap();
        let response = exchange.verify(node).await;
        for (name, field) in [("id", "id"), ("cursor", "next_cursor")] {
            if let Some(value) = response[field].as_str() {
                placeholders.insert(name, value.to_owned());
            }
        }
    }

    let events = node.client.get(node.admin_url("/v1/sinks"));
    let mut events = events
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    assert!(
        events
            .chunk()
            .await
            .unwrap()
            .unwrap()
            .starts_with(b"data: {")
    );
}

impl Exchange {
    async fn verify(&self, node: &Node) -> Value {
        let (method, url) = self.request.split_once(' ').unwrap();
        eventually(async || {
            let mut request = node.client.request(method.parse().unwrap(), url);
            if let Some(body) = &self.body {
                request = request
                    .header("content-type", "application/json")
                    .body(body.to_string());
            }
            let actual = send(request).await;
            if actual.status == self.status && has_shape(&actual.json, &self.response) {
                return Ok(actual.json);
            }
            let difference = format!(
                "{}\nexpected {} {}\n     got {} {}",
                self.request, self.status, self.response, actual.status, actual.json
            );
            // A read may have to wait for an earlier request's delivery.
            assert!(method == "GET", "{difference}");
            Err(difference)
        })
        .await
    }
}

#[tokio::test]
async fn metrics_keep_their_names_types_and_labels() {
    let node = Node::on_sqlite(SQLITE_FIXTURE).await;
    let post_hook = async |path| send(node.client.post(node.ingest_url(path)).body("{}")).await;
    let scrape =
        async || String::from_utf8(node.download(&node.admin_url("/metrics")).await).unwrap();

    // A metric appears with its first event.
    post_hook("/webhooks/signed").await;
    post_hook("/webhooks/filtered").await;
    assert_eq!(post_hook("/webhooks/unknown").await.status, 404);
    assert_eq!(post_hook("/webhooks/acme.managed").await.status, 401);
    send(node.client.get(node.claims_url("/v1/claims/main/unknown"))).await;
    node.post("/v1/sinks/missing/pause", "").await;
    node.post("/v1/replays", r#"{"kind":"dlq"}"#).await;
    eventually(async || find_metric(&scrape().await, "ankusa_replay_throttled_total counter"))
        .await;
    node.post("/v1/sinks/missing/resume", "").await;
    eventually(async || find_metric(&scrape().await, "ankusa_replay_moved_total counter")).await;

    let recorded = read(&format!("{RELEASE}/metrics.txt"));
    eventually(async || {
        // These fail until the circuit breaker opens.
        post_hook("/webhooks/missing/shop").await;
        let scraped = scrape().await;
        recorded
            .lines()
            .try_for_each(|metric| find_metric(&scraped, metric))
    })
    .await;
}

/// Looks for a metric given as `NAME TYPE LABEL...`.
fn find_metric(scraped: &str, metric: &str) -> Result<(), String> {
    let mut words = metric.split(' ');
    let (name, kind) = (words.next().unwrap(), words.next().unwrap());
    let header = format!("# TYPE {name} {kind}");
    let sample = scraped.lines().skip_while(|line| *line != header).nth(1);
    let has_labels =
        |sample: &str| words.all(|label| sample.split(['{', ',', '=']).any(|part| part == label));
    match sample.is_some_and(has_labels) {
        true => Ok(()),
        false => Err(format!("no `{metric}` in\n{scraped}")),
    }
}
