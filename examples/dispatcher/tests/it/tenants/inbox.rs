//! The reuse of a name while its earlier tenant's hooks may still be in the inbox.

use std::mem::replace;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::fixture::{ACME, Host, REUSE_ACME};
use crate::support::stores::on_postgres;
use crate::support::{has, postgres, sqs_sink};
use crate::wait::until;

const GLOBEX: &str = "/v1/tenants/globex/sinks";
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

async fn expect_not_yet(host: &Host, path: &str) {
    let definition = json!({"sinks": [host.sink("out", "new")]});
    let rejection = host.call(Method::PUT, path, definition, 409).await;
    has(&rejection.to_string(), NOT_YET);
}

/// Opens a transaction that has enqueued a hook of another tenant.
async fn begin_for_globex(db: &Client) {
    let sql = "BEGIN; SELECT dispatch.enqueue('shop', 'globex', 'of another tenant')";
    db.batch_execute(sql).await.unwrap();
}

/// Returns when a session of this database meets the condition.
async fn until_a_session(host: &Host, condition: &str) {
    let observer = postgres::connect(&host.store).await;
    let sql = format!(
        "SELECT FROM pg_stat_activity
         WHERE datname = current_database() AND pid <> pg_backend_pid() AND {condition}"
    );
    until(condition, async || {
        observer.execute(&sql, &[]).await.unwrap() > 0
    })
    .await;
}

async fn a_retry_waits_for_the_first_attempts_transactions_and_no_later_ones() {
    let (host, db) = deleted_during_a_transaction().await;
    host.put_sinks(GLOBEX, json!([host.sink("out", "other")]))
        .await;
    expect_not_yet(&host, &format!("{REUSE_ACME}&dry_run=true")).await;
    let later = postgres::connect(&host.store).await;
    begin_for_globex(&later).await;
    expect_not_yet(&host, REUSE_ACME).await;

    commit(&db).await;

    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    expect_nothing_inherited(&host, &db, "acme:out").await;
}

async fn one_request_outwaits_another_tenants_overlapping_transactions() {
    let host = Host::start("").await;
    for path in [ACME, GLOBEX] {
        host.put_sinks(path, Value::Null).await;
    }
    host.delete("/v1/tenants/acme", 200).await;
    let mut open = postgres::connect(&host.store).await;
    begin_for_globex(&open).await;

    // Each lasts three seconds, and at least one is open at any time.
    let overlap = async {
        loop {
            let next = postgres::connect(&host.store).await;
            begin_for_globex(&next).await;
            sleep(Duration::from_millis(1_500)).await;
            replace(&mut open, next)
                .batch_execute("COMMIT")
                .await
                .unwrap();
        }
    };
    tokio::select! {
        _ = host.operate("tenants set acme --reuse") => {}
        () = overlap => {}
    }
}

async fn a_reuse_waits_for_a_call_that_waits_for_its_dedupe_key() {
    let (host, first) = deleted_during_a_transaction().await;
    let second = postgres::connect(&host.store).await;
    second.batch_execute("BEGIN").await.unwrap();

    let roll_back_during_the_reuse = async {
        until_a_session(&host, "wait_event = 'transactionid'").await;
        let roll_back = async {
            until_a_session(&host, "query LIKE '%pg_locks%'").await;
            sleep(Duration::from_millis(300)).await;
            first.batch_execute("ROLLBACK").await.unwrap();
        };
        tokio::join!(expect_not_yet(&host, REUSE_ACME), roll_back);
    };
    tokio::join!(
        enqueue(&second, "of the predecessor"),
        roll_back_during_the_reuse
    );

    commit(&second).await;
    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    expect_nothing_inherited(&host, &first, "acme:out").await;
}

async fn a_start_does_not_wait_for_the_transaction() {
    let (mut host, db) = deleted_during_a_transaction().await;
    add_tenant_to_file(&host);

    host.restart().await;

    host.send("shop", "of another tenant").await;
    host.expect("main", &["of another tenant"]).await;
    commit(&db).await;
    let sql = "SELECT dispatch.enqueue('shop', 'acme', 'while it is withheld')";
    db.batch_execute(sql).await.unwrap();
    host.operate("tenants set acme --reuse").await;
    host.wait_for("/v1/dlq", "total", json!(2)).await;
    expect_nothing_inherited(&host, &db, "own").await;
}

async fn a_name_is_not_reused_while_the_inbox_has_its_hooks() {
    let (host, db) = deleted_during_a_transaction().await;
    // No node drains the inbox while this session has the lock.
    let lock = "pg_advisory_lock(hashtext('dispatch'), hashtext('inbox'))";
    let lock_and_commit = format!("SELECT {lock}; COMMIT");
    db.batch_execute(&lock_and_commit).await.unwrap();

    expect_not_yet(&host, REUSE_ACME).await;

    let unlock = "SELECT pg_advisory_unlock_all()";
    db.batch_execute(unlock).await.unwrap();
    until_drained(&db).await;
    host.put_sinks(REUSE_ACME, json!([host.sink("out", "new")]))
        .await;
    expect_nothing_inherited(&host, &db, "acme:out").await;
}

on_postgres!(
    a_retry_waits_for_the_first_attempts_transactions_and_no_later_ones,
    one_request_outwaits_another_tenants_overlapping_transactions,
    a_reuse_waits_for_a_call_that_waits_for_its_dedupe_key,
    a_start_does_not_wait_for_the_transaction,
    a_name_is_not_reused_while_the_inbox_has_its_hooks,
);
