//! The reuse of a name while its earlier tenant's hooks may still be in the inbox.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;
use tokio_postgres::Client;

use super::fixture::{ACME, Host};
use crate::support::stores::on_postgres;
use crate::support::{has, postgres, sqs_sink};
use crate::wait::until;

const NOT_YET: &str = "cannot reuse the name `acme` yet";

async fn enqueue(db: &Client, body: &str) {
    let sql =
        format!("SELECT dispatch.enqueue('shop', 'acme', '{body}'::text, dedupe_key => 'order')");
    db.batch_execute(&sql).await.unwrap();
}

/// The tenant `acme` is deleted while a transaction that has enqueued its hook is open.
async fn deleted_during_a_transaction() -> (Host, Client) {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let db = postgres::connect(&host.store).await;
    db.batch_execute("BEGIN").await.unwrap();
    enqueue(&db, "of the predecessor").await;
    host.delete("/v1/tenants/acme?deliveries=dead_letter", 200)
        .await;
    (host, db)
}

async fn until_drained(db: &Client) {
    let is_empty = async || db.execute("SELECT FROM dispatch.inbox", &[]).await.unwrap() == 0;
    until("an empty inbox", is_empty).await;
}

async fn commit(db: &Client) {
    db.batch_execute("COMMIT").await.unwrap();
    until_drained(db).await;
}

fn add_tenant_to_file(host: &Host) {
    let sink = sqs_sink(&host.sqs.queue_url("new"));
    let tenant = format!("[sinks.own]\n{sink}[tenants.acme]\nsinks = ['own']\n[store]");
    host.edit_file("[store]", &tenant);
}

/// The new tenant's hook is no duplicate, and is the only one that a replay of its hooks finds.
async fn expect_nothing_inherited(host: &Host, db: &Client, sink: &str) {
    enqueue(db, "of the new tenant").await;
    host.expect("new", &["of the new tenant"]).await;

    let replay = json!({"to": sink, "tenant": "acme", "since": "1h"});
    let preview = host.call(Method::POST, "/v1/replays/preview", replay, 200);
    assert_eq!(preview.await["total"], 1);
}

async fn the_api_reuses_a_name_only_after_the_transaction() {
    let (host, db) = deleted_during_a_transaction().await;
    let sinks = json!([host.sink("out", "new")]);

    for path in [ACME, &format!("{ACME}?dry_run=true")] {
        let rejection = host.call(Method::PUT, path, json!({"sinks": sinks}), 409);
        has(&rejection.await.to_string(), NOT_YET);
    }
    let unused = json!([host.sink("out", "other")]);
    host.put_sinks("/v1/tenants/globex/sinks", unused).await;

    commit(&db).await;
    host.put_sinks(ACME, sinks).await;
    expect_nothing_inherited(&host, &db, "acme:out").await;
}

async fn a_reload_reuses_a_name_only_after_the_transaction() {
    let (mut host, db) = deleted_during_a_transaction().await;
    add_tenant_to_file(&host);

    host.reload(NOT_YET).await;

    commit(&db).await;
    host.reload("configuration reloaded").await;
    expect_nothing_inherited(&host, &db, "own").await;
}

async fn a_start_waits_for_the_transaction() {
    let (mut host, db) = deleted_during_a_transaction().await;
    host.stop().await;
    add_tenant_to_file(&host);

    let observer = postgres::connect(&host.store).await;
    let end_transaction = async {
        let sql = "SELECT FROM pg_stat_activity
                   WHERE datname = current_database() AND query LIKE '%pg_locks%' AND pid <> pg_backend_pid()";
        let is_waiting = async || observer.execute(sql, &[]).await.unwrap() > 0;
        until("the node looks for open transactions", is_waiting).await;
        // Longer than one check waits.
        sleep(Duration::from_millis(1_500)).await;
        db.batch_execute("COMMIT").await.unwrap();
    };
    tokio::join!(host.resume(), end_transaction);

    expect_nothing_inherited(&host, &db, "own").await;
}

async fn a_name_is_not_reused_while_the_inbox_has_its_hooks() {
    let (host, db) = deleted_during_a_transaction().await;
    // No node drains the inbox while this session has the lock.
    let lock = "pg_advisory_lock(hashtext('dispatch'), hashtext('inbox'))";
    let lock_and_commit = format!("SELECT {lock}; COMMIT");
    db.batch_execute(&lock_and_commit).await.unwrap();

    let sinks = json!([host.sink("out", "new")]);
    let rejection = host.call(Method::PUT, ACME, json!({"sinks": sinks}), 409);
    has(&rejection.await.to_string(), NOT_YET);

    let unlock = "SELECT pg_advisory_unlock_all()";
    db.batch_execute(unlock).await.unwrap();
    until_drained(&db).await;
    host.put_sinks(ACME, sinks).await;
    expect_nothing_inherited(&host, &db, "acme:out").await;
}

on_postgres!(
    the_api_reuses_a_name_only_after_the_transaction,
    a_reload_reuses_a_name_only_after_the_transaction,
    a_start_waits_for_the_transaction,
    a_name_is_not_reused_while_the_inbox_has_its_hooks,
);
