//! What `restore` checks and reports.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use super::Api;
use crate::support::service::Service;
use crate::support::{self, CANARY, Ran, Workplace, has};

fn config(keys: &str) -> String {
    format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}
         admin.port = 0
         sources.shop.verify.type = 'none'
         sources.shop.sinks = ['main']
         sinks.main.kind = 'log'
         [store]
         url = 'sqlite:hooks.db'
         {keys}"
    )
}

fn key(digit: &str) -> String {
    format!("secrets_key = '{}'", digit.repeat(64))
}

/// A stopped store with the key `1`, which has changed since `copy.db` was taken.
async fn changed_after_backup() -> Workplace {
    let workplace = Workplace::new(&config(&key("1")));
    let mut service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let set = async |tenant: &str, sink: &str| {
        let body = json!({"sinks": [{"name": sink, "kind": "log"}]});
        let path = format!("/v1/tenants/{tenant}/sinks?reuse=true");
        assert_eq!(api.ask(Method::PUT, &path, body).await.0, 200);
    };
    for tenant in ["acme", "gone", "reused", "rewritten", "untouched"] {
        set(tenant, "old").await;
    }
    let verify = json!({"type": "token", "secret": CANARY});
    let source = json!({"name": "own", "verify": verify, "sinks": [{"kind": "log"}]});
    let add_source = async |tenant: &str| {
        let path = format!("/v1/tenants/{tenant}/sources");
        assert_eq!(api.post(&path, source.clone()).await.0, 201);
    };
    add_source("sourced").await;
    let backup = ["backup", "--store", "hooks.db", "copy.db"];
    assert_eq!(workplace.run(&backup).await.status, 0);
    for (tenant, sink) in [("acme", "new"), ("late", "new"), ("rewritten", "old")] {
        set(tenant, sink).await;
    }
    add_source("acme").await;
    for tenant in ["gone", "reused", "sourced"] {
        let path = format!("/v1/tenants/{tenant}");
        assert_eq!(api.ask(Method::DELETE, &path, Value::Null).await.0, 200);
    }
    set("reused", "old").await;
    service.child.kill().await.unwrap();
    workplace
}

async fn restore(workplace: &Workplace, keys: &str, status: i32) -> Ran {
    workplace.write("dispatcher.toml", &config(keys));
    let command = ["restore", "--config", "dispatcher.toml", "copy.db"];
    let ran = workplace.run(&command).await;
    assert_eq!(ran.status, status, "{}", ran.stderr);
    assert!(!ran.stdout.contains(CANARY) && !ran.stderr.contains(CANARY));
    ran
}

#[tokio::test]
async fn a_restore_requires_the_backups_key_and_lists_the_changes_that_it_undoes() {
    let workplace = changed_after_backup().await;
    let wrong = restore(&workplace, &key("2"), 1).await;
    has(&wrong.stderr, "store.secrets_key has only");
    let missing = restore(&workplace, "", 1).await;
    has(&missing.stderr, "is not set; nothing was restored");

    let restored = restore(&workplace, &key("1"), 0).await;
    let lines: Vec<&str> = restored.stdout.lines().collect();
    assert_eq!(
        lines[1..lines.len() - 1],
        [
            "tenant sourced: deleted after the backup; its backlog in the backup is pending again",
            "tenant acme: changed after the backup; its earlier definition applies again",
            "source acme.own: created after the backup; it no longer exists",
            "tenant gone: deleted after the backup; it exists again",
            "tenant late: created after the backup; it no longer exists",
            "tenant reused: deleted and created again after the backup; the deleted one exists again: delete the tenant before you create its successor",
            "source sourced.own: deleted after the backup; it exists again",
        ]
    );
    has(&restored.stderr, "dispatcher tenants resume acme");
    let service = Service::start(&workplace, &[]).await;
    let status = Api(&service, support::client()).get("/v1/sinks").await;
    let paused = json!(["acme", "gone", "late", "reused", "sourced"]);
    assert_eq!(status["paused_tenants"], paused);
    for tenant in ["acme", "late"] {
        let path = format!("/v1/tenants/{tenant}/resume");
        let resumed = Api(&service, support::client())
            .post(&path, Value::Null)
            .await;
        assert_eq!(resumed.0, 200, "{tenant}: {}", resumed.1);
    }
    assert!(
        !restored.stderr.contains("could not"),
        "{}",
        restored.stderr
    );
}

#[tokio::test]
async fn a_restore_onto_a_lost_volume_prints_the_backups_time() {
    let workplace = Workplace::new(&config(""));
    let hook = r#"{"source_id":"shop","body":"a hook"}"#;
    assert_eq!(workplace.send(hook, &[]).await.status, 0);
    assert_eq!(workplace.run(&["backup", "copy.db"]).await.status, 0);
    rusqlite::Connection::open(workplace.path("copy.db"))
        .and_then(|db| db.execute("UPDATE hooks SET kept_at = 1767225600000", []))
        .unwrap();
    let written = UNIX_EPOCH + Duration::from_secs(1_767_229_200);
    let backup = std::fs::File::open(workplace.path("copy.db")).unwrap();
    backup.set_modified(written).unwrap();
    std::fs::remove_file(workplace.path("hooks.db")).unwrap();
    assert_eq!(
        restore(&workplace, "", 0).await.stdout,
        "restored 1 hook, 0 pending deliveries, 0 dead letters; the last hook arrived on Thu, 01 Jan \
         2026 00:00:00 GMT; the backup's file was written on Thu, 01 Jan 2026 01:00:00 GMT\n"
    );
}

#[tokio::test]
async fn a_restore_needs_neither_the_keys_variable_nor_a_readable_store() {
    let workplace = changed_after_backup().await;
    let restored = restore(&workplace, "secrets_key = '${NO_SUCH_VARIABLE}'", 0).await;
    has(&restored.stderr, "could not check store.secrets_key");
    has(&restored.stderr, "NO_SUCH_VARIABLE");
    has(&restored.stdout, "tenant acme: possibly changed");
    has(&restored.stdout, "tenant gone: deleted");
    assert!(!restored.stdout.contains("untouched"));

    workplace.write("hooks.db", "this is not a database");
    let restored = restore(&workplace, &key("1"), 0).await;
    has(&restored.stderr, "could not compare");
    has(&restored.stderr, "dispatcher tenants resume untouched");
    let service = Service::start(&workplace, &[]).await;
    let tenants = Api(&service, support::client()).get("/v1/tenants").await;
    assert_eq!(tenants["entries"].as_array().unwrap().len(), 6);
    let status = Api(&service, support::client()).get("/v1/sinks").await;
    assert_eq!(status["paused_tenants_total"], 6);
}

#[tokio::test]
async fn a_restore_lists_erasures_pauses_and_cancellations_and_an_erasure_names_its_leftover() {
    let workplace = Workplace::new(&config("[tenants.paused]\n[tenants.resumed]"));
    let mut service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let ask = async |method: Method, path: &str, body: Value| {
        let (status, response) = api.ask(method, &format!("/v1/{path}"), body).await;
        assert!(status < 300, "{path}: {response}");
        response
    };
    ask(Method::PUT, "tenants/acme/sinks", json!({"sinks": null})).await;
    ask(Method::DELETE, "tenants/acme", Value::Null).await;
    ask(Method::POST, "tenants/resumed/pause", Value::Null).await;
    let db = rusqlite::Connection::open(workplace.path("hooks.db")).unwrap();
    let replay =
        "INSERT INTO replays(id, state, filter, rate, max_lag_ms, created_at, updated_at, total)
                  VALUES('r1', 'paused', '{}', 1, 1, 1, 1, 1), ('r2', 'paused', '{}', 1, 1, 1, 1, 1)";
    db.execute(replay, []).unwrap();
    drop(db);
    let backup = ["backup", "--store", "hooks.db", "copy.db"];
    assert_eq!(workplace.run(&backup).await.status, 0);

    ask(Method::DELETE, "tenants/acme?erase=true", Value::Null).await;
    for path in [
        "tenants/paused/pause",
        "tenants/resumed/resume",
        "sinks/main/pause",
    ] {
        ask(Method::POST, path, Value::Null).await;
    }
    ask(Method::PATCH, "replays/r1", json!({"state": "cancelled"})).await;
    service.child.kill().await.unwrap();
    // The paused sink stands for a successor that the backup lacks.
    let later = "UPDATE replays SET state = 'done' WHERE id = 'r2';
                 INSERT INTO sink_names VALUES('main#3', 'main', 0);
                 UPDATE pauses SET sink = 'main#3'";
    let db = rusqlite::Connection::open(workplace.path("hooks.db")).unwrap();
    db.execute_batch(later).unwrap();
    drop(db);
    let restored = restore(&workplace, "", 0).await;
    let lines: Vec<&str> = restored.stdout.lines().collect();
    assert_eq!(
        lines[1..lines.len() - 1],
        [
            "tenant acme: erased after the backup; its data in the backup is stored again",
            "tenant paused: paused after the backup",
            "sink main: paused after the backup",
            "tenant resumed: resumed after the backup; it is paused again",
            "replay r1: cancelled after the backup; it is unfinished again",
            "replay r2: finished or cancelled after the backup; it is unfinished again",
        ]
    );

    has(&restored.stderr, "dispatcher resume main");
    has(&restored.stderr, "dispatcher replays --cancel r1");
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let sinks = api.get("/v1/sinks").await;
    assert_eq!(
        sinks["paused_tenants"],
        json!(["acme", "paused", "resumed"])
    );
    assert_eq!(sinks["sinks"][0]["state"], "paused", "{sinks}");
    assert_eq!(api.get("/v1/replays/r1").await["state"], "paused");

    let leftover = lines.last().unwrap().rsplit(' ').next().unwrap();
    for query in ["erase=true&dry_run=true", "erase=true"] {
        let (api, path) = (
            Api(&service, support::client()),
            format!("/v1/tenants/acme?{query}"),
        );
        let (_, removed) = api.ask(Method::DELETE, &path, Value::Null).await;
        has(removed["warnings"][0].as_str().unwrap(), leftover);
    }
}
