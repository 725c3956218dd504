//! A store of any schema version opens with all its contents.

use std::collections::BTreeSet;

use dispatch_api::message::{Content, Message};
use serde_json::json;

use super::data_path;
use super::json::has_values;
use super::node::{Node, State, send};
use crate::support::Workplace;
use crate::support::postgres::{self, Database};

#[tokio::test]
async fn every_sqlite_format_opens_whole() {
    for version in 1..=current_sqlite_version().await {
        let mut node = Node::on_sqlite(&format!("sqlite-{version}")).await;
        verify(&node).await;

        // `send` only reads a store with a paused tenant.
        if node
            .expected
            .responses
            .contains_key("/v1/tenants/stored/sinks")
        {
            node.post("/v1/tenants/stored/resume", "").await;
        }
        // `send` uses a table that `serve` does not: the positions in its input files.
        node.service.child.kill().await.unwrap();
        node.workplace
            .write("input", r#"{"source_id":"shop","body":"new"}"#);
        let ran = node.workplace.send("", &["--input", "input"]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
    }
}

/// Runs `send` beside a fixture, whose API-managed tenant `stored` must not get the shared sink.
async fn send_beside(workplace: &Workplace, url: &str, has_stored_tenant: bool) {
    let key = "01".repeat(32);
    let config = format!(
        "store = {{ url = '{url}', secrets_key = '{key}' }}
         sinks.log.kind = 'log'
         sources.shop = {{ trust_url_tenant = true, sinks = ['log'] }}"
    );
    workplace.write("dispatcher.toml", &config);
    let hook = r#"{"source_id":"shop","tenant_id":"stored","body":"{}"}"#;
    let ran = workplace.send(hook, &[]).await;
    let lines = ran.json_lines();
    assert_eq!(lines.len(), 1, "{}", ran.stderr);
    assert_eq!(
        lines[0]["sink"] == "log",
        !has_stored_tenant,
        "{}",
        ran.stderr
    );
}

#[tokio::test]
async fn send_reads_every_sqlite_format_of_a_service_without_migrating_it() {
    for (version, dump) in dumps("sqlite") {
        let workplace = Workplace::new("");
        let path = workplace.path("hooks.db");
        let db = rusqlite::Connection::open(&path).unwrap();
        db.execute_batch(&dump).unwrap();
        // A pause alone would make it leave the store as it is.
        if version == 2 {
            db.execute_batch("DELETE FROM pauses").unwrap();
        }
        drop(db);
        let before = std::fs::read(&path).unwrap();
        send_beside(&workplace, "sqlite:hooks.db", version >= 4).await;
        assert!(std::fs::read(&path).unwrap() == before, "version {version}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn send_reads_every_postgres_format() {
    for (_, dump) in dumps("postgres") {
        let database = Database::empty(&postgres::server()).await;
        database.client.batch_execute(&dump).await.unwrap();
        let has_stored_tenant = dump.contains("dispatch.tenants VALUES ('stored'");
        send_beside(&Workplace::new(""), &database.url, has_stored_tenant).await;
    }
}

fn dumps(store: &str) -> impl Iterator<Item = (i64, String)> {
    (1..).map_while(move |version| {
        let path = data_path(&format!("stores/{store}-{version}/store.sql"));
        Some((version, std::fs::read_to_string(path).ok()?))
    })
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_postgres_format_opens_whole() {
    let server = postgres::server();
    let database = Database::create(&server).await;
    let current = "SELECT max(version) FROM dispatch.version";
    let current: i64 = database
        .client
        .query_one(current, &[])
        .await
        .unwrap()
        .get(0);
    for version in 1..=current {
        verify(&Node::on_postgres(&format!("postgres-{version}"), &server).await).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_sqlite_format_is_restored_into_postgres_whole() {
    let server = postgres::server();
    for version in 1..=current_sqlite_version().await {
        verify(&Node::restored(&format!("sqlite-{version}"), &server).await).await;
    }
}

/// The other tests require that the newest fixture has the current version.
#[test]
fn the_data_model_lists_every_table() {
    let page = include_str!("../../../src/store/DATA-MODEL.md");
    for (store, fixture) in [("SQLite", "sqlite"), ("PostgreSQL", "postgres")] {
        let mut documented = BTreeSet::new();
        for cells in page
            .lines()
            .map(|line| Vec::from_iter(line.split('|').map(str::trim)))
        {
            if matches!(cells[..], [_, _, of, ..] if of == store || of == "Both") {
                documented.extend(cells[1].split(", ").map(|name| name.trim_matches('`')));
            }
        }
        let path = |version| data_path(&format!("stores/{fixture}-{version}/store.sql"));
        let newest = (1..).map(path).take_while(|path| path.exists()).last();
        let dump = std::fs::read_to_string(newest.unwrap()).unwrap();
        let tables = dump
            .lines()
            .filter_map(|line| line.strip_prefix("CREATE "))
            .filter_map(|rest| rest.trim_start_matches("UNLOGGED ").strip_prefix("TABLE "));
        let tables = tables.filter_map(|rest| {
            rest.trim_start_matches("dispatch.")
                .split([' ', '('])
                .next()
        });
        assert_eq!(BTreeSet::from_iter(tables), documented, "{store}");
    }
}

async fn current_sqlite_version() -> i64 {
    let workplace =
        Workplace::new("store.url = 'sqlite:hooks.db'\nsinks.log.kind = 'log'\n[sources]");
    assert_eq!(workplace.send("", &[]).await.status, 0);
    rusqlite::Connection::open(workplace.path("hooks.db"))
        .unwrap()
        .pragma_query_value(None, "user_version", |row| row.get(0))
        .unwrap()
}

async fn verify(node: &Node) {
    for (path, recorded) in &node.expected.responses {
        node.wait_for(path, recorded).await;
    }
    verify_backlog(node).await;
    verify_bodies(node).await;
    verify_dedupe_keys(node).await;
    verify_quarantine(node).await;
}

/// The request was quarantined under a wrong secret. This node has the right one.
async fn verify_quarantine(node: &Node) {
    let Some(quarantine) = node.expected.responses.get("/v1/quarantine") else {
        return;
    };
    let id = quarantine["entries"][0]["id"].as_str().unwrap();
    node.post("/v1/replays", r#"{"kind":"quarantine"}"#).await;
    let delivered = json!({"deliveries": [{"sink": "main", "state": "delivered"}]});
    node.wait_for(&format!("/v1/hooks/{id}"), &delivered).await;
}

/// The pause holds. Pending and replayed hooks arrive once, and no other hook is sent again.
async fn verify_backlog(node: &Node) {
    let hooks = &node.expected.hooks;
    let paused = hooks.iter().filter(|hook| hook.sink == "paused").count();
    node.post("/v1/sinks/down/resume", "").await;
    node.wait_for("/v1/sinks", &json!({"waiting": paused, "dead_letters": 1}))
        .await;
    assert!(node.sqs.messages("paused").unwrap().is_empty());

    node.sqs.create_queue("missing", []).await.unwrap();
    node.post("/v1/sinks/paused/resume", "").await;
    node.post("/v1/replays", r#"{"kind":"dlq"}"#).await;
    node.wait_for("/v1/sinks", &json!({"waiting": 0, "dead_letters": 0}))
        .await;

    for hook in hooks {
        let queue = node.sqs.messages(&hook.sink).unwrap();
        let arrived: Vec<_> = queue
            .iter()
            .map(|message| Message::decode(message.body.as_bytes()).unwrap())
            .filter(|message| message.id == hook.id)
            .map(|message| message.content)
            .collect();
        let expected = match hook.state {
            // It exceeds the sink's `inline_max_bytes`.
            State::Waiting if hook.dedupe_key == "compressed" => {
                assert!(matches!(arrived[..], [Content::Claim(_)]), "{arrived:?}");
                continue;
            }
            State::Waiting | State::Dead => vec![Content::Inline(hook.body().into())],
            State::Delivered | State::Discarded => vec![],
        };
        assert_eq!(arrived, expected, "{}", hook.dedupe_key);
    }
}

async fn verify_bodies(node: &Node) {
    for hook in &node.expected.hooks {
        let url = node.admin_url(&format!("/v1/hooks/{}/body", hook.id));
        assert_eq!(node.download(&url).await, hook.body());
        if hook.dedupe_key == "large" {
            let mut claims = node.workplace.path("claims/main").read_dir().unwrap();
            let claim = claims.next().unwrap().unwrap().file_name();
            let url = node.claims_url(&format!("/v1/claims/main/{}", claim.display()));
            assert_eq!(node.download(&url).await, hook.body());
        }
    }
}

/// One of the hooks belongs to the API-managed source, which requires its stored token.
async fn verify_dedupe_keys(node: &Node) {
    for hook in &node.expected.hooks {
        let request = node
            .client
            .post(node.ingest_url(&hook.path))
            .bearer_auth("fixture-token")
            .header("x-event-id", &hook.dedupe_key)
            .body(hook.body());
        let response = send(request).await;
        let duplicate = json!({"id": hook.id, "duplicate": true});
        assert!(
            has_values(&response.json, &duplicate),
            "{}: {response:?}",
            hook.dedupe_key
        );
    }
}
