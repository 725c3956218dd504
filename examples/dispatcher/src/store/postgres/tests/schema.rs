//! `dispatcher schema`: installation, migration and privileges.

use std::slice;

use dispatch_api::SinkError;

use super::*;
use crate::store::postgres::schema::{MIGRATIONS, VERSION};
use crate::store::schema_file;

const WIN1252: &str = "TEMPLATE template0 ENCODING WIN1252 LOCALE 'C'";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_migration_blocks_no_application_and_loses_no_enqueued_hook() {
    let db = Database::of_version_1("").await;
    let open_transaction = db.begin("SELECT enqueue('orders', 'acme', '1')").await;
    let (version, ()) = tokio::join!(install(&db.url, &[], &[]), async {
        db.until_blocked("second step;").await;
        db.run("SET LOCAL lock_timeout = 1; SELECT enqueue('orders', 'acme', '2')")
            .await;
        open_transaction
            .run("SELECT enqueue('orders', 'acme', '3'); COMMIT")
            .await;
    });
    assert_eq!(version, Ok(15));
    db.run("SELECT drain_inbox()").await;
    let mut bodies = db.bodies().await;
    bodies.sort();
    assert_eq!(bodies, ["1", "2", "3"]);
    let is_measured = "SELECT measure_hooks() = (SELECT sum(hook_size(request, body)) FROM hooks)";
    assert!(db.get::<bool>(is_measured).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_migration_keeps_existing_roles_working_and_leaves_foreign_objects_alone() {
    let db = Database::of_version_1("").await;
    let ((node, node_url), (shop, shop_url)) = (db.role("node").await, db.role("shop").await);
    db.run(&format!(
        "GRANT USAGE ON SCHEMA dispatch TO {node}, {shop};
         GRANT INSERT ON nodes TO {node};
         GRANT EXECUTE ON FUNCTION enqueue(text, text, text, text, jsonb, text, text) TO {shop};
         CREATE TABLE trucks(id integer);
         CREATE FUNCTION route() RETURNS integer RETURN 1"
    ))
    .await;
    install(&db.url, &[], &[]).await.unwrap();
    Session::open(&shop_url)
        .await
        .run("SELECT route(), enqueue('orders', 7, '1')")
        .await;
    let node = open(&node_url, &Settings::default()).await;
    assert_eq!(bodies(&next_claim(&node, ordered()).await), ["1"]);
    Session::open(&node_url)
        .await
        .fails("DELETE FROM trucks", "permission denied")
        .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn roles_need_and_get_only_minimal_privileges() {
    let db = Database::empty("").await;
    let (owner, owner_url) = db.role("owner").await;
    let ((node, node_url), (shop, shop_url)) = (db.role("node").await, db.role("shop").await);
    db.run(&format!(
        "CREATE SCHEMA dispatch AUTHORIZATION {owner}; REVOKE TEMP ON DATABASE {} FROM PUBLIC",
        db.name
    ))
    .await;
    install(&owner_url, &[node], &[]).await.unwrap();
    // As after `pg_restore --no-acl`.
    db.run("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA dispatch TO PUBLIC")
        .await;
    install(&owner_url, &[], slice::from_ref(&shop))
        .await
        .unwrap();
    let callable = format!(
        "SELECT array_agg(DISTINCT proname::text) FROM pg_proc
         WHERE pronamespace = 'dispatch'::regnamespace AND has_function_privilege('{shop}', oid, 'EXECUTE')"
    );
    assert_eq!(db.get::<Vec<String>>(&callable).await, ["enqueue"]);

    let application = Session::open(&shop_url).await;
    application.fails("TABLE inbox", "permission denied").await;
    application
        .run(r#"RESET search_path; SELECT dispatch.enqueue('s', 'a', '1', '', '{"a":1}', 'key')"#)
        .await;
    let settings = Settings {
        keep: Duration::ZERO,
        ..Settings::default()
    };
    let node = open(&node_url, &settings).await;
    settle(&node, &next_claim(&node, ordered()).await, delivered()).await;
    node.prune().await.unwrap();
    node.refresh_stats().await.unwrap();
    node.close().await.unwrap();
    assert_eq!(db.count("hooks").await + db.count("nodes").await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_unsuitable_database_is_rejected_with_the_cause() {
    for (options, setup, cause) in [
        (WIN1252, "", "requires UTF8"),
        (
            "",
            "CREATE SCHEMA dispatch; CREATE TABLE trucks()",
            "table trucks",
        ),
    ] {
        let db = Database::empty(options).await;
        db.run(setup).await;
        let error = install(&db.url, &[], &[]).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_existing_store_in_a_legacy_encoding_takes_any_text() {
    let db = Database::of_version_1(WIN1252).await;
    install(&db.url, &[], &[]).await.unwrap();
    let (node, text) = (db.node().await, "日本🦀");
    node.insert(hook(envelope("1").with_dedupe_key(text)))
        .await
        .unwrap();
    let claimed = claim(&node, ordered()).await;
    assert_eq!(claimed[0].envelope.dedupe_key(), Some(text));
    settle(&node, &claimed, End::Dead(SinkError::permanent(text, text))).await;
    node.refresh_stats().await.unwrap();
    assert_eq!(db.count("deliveries WHERE state = 2").await, 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_migration_keeps_a_grant_to_public_and_waits_for_vacuum_without_blocking_nodes() {
    let db = Database::of_version_1("").await;
    let (_, url) = db.role("anyone").await;
    db.run(
        "GRANT USAGE ON SCHEMA dispatch TO PUBLIC;
         GRANT EXECUTE ON FUNCTION enqueue(text, text, bytea, text, jsonb, text, text) TO PUBLIC",
    )
    .await;
    let vacuum = db
        .begin("LOCK deliveries_other IN SHARE UPDATE EXCLUSIVE MODE")
        .await;
    let (version, ()) = tokio::join!(install(&db.url, &[], &[]), async {
        db.until_blocked("second step;").await;
        Session::open(&url)
            .await
            .run("SELECT enqueue('orders', 'acme', '1')")
            .await;
        db.run("SET LOCAL lock_timeout = 1; SELECT drain_inbox()")
            .await;
        vacuum.run("COMMIT").await;
    });
    assert_eq!(version, Ok(15));
    assert_eq!(db.bodies().await, ["1"]);
}

/// A row version in another page would need an entry in every index.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn claiming_a_backlog_keeps_its_rows_in_their_pages() {
    let db = Database::create().await;
    let node = db.node().await;
    db.run(
        "INSERT INTO deliveries(hook, sink, tenant, state, due)
         SELECT next_hook(), 'main', 'acme', 0, now_ms() FROM generate_series(1, 1000)",
    )
    .await;
    let pages = "SELECT array_agg((ctid::text::point)[0] ORDER BY hook) FROM deliveries";
    let before: Vec<f64> = db.get(pages).await;
    let id = node.state().lease.node();
    db.run(&format!("UPDATE deliveries SET node = {id}")).await;
    assert_eq!(db.get::<Vec<f64>>(pages).await, before);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn schema_sql_is_current() {
    let db = Database::create().await;
    let mut definitions: String = db.get(include_str!("definitions.sql")).await;
    // Each version of the server prints a view differently, so its text comes from the migrations.
    let migrations = MIGRATIONS
        .concat()
        .concat()
        .replace("CREATE OR REPLACE ", "CREATE ");
    let views = "SELECT ARRAY(SELECT viewname::text FROM pg_views WHERE schemaname = 'dispatch' ORDER BY viewname)";
    for view in db.get::<Vec<String>>(views).await {
        let start = migrations.rfind(&format!("CREATE VIEW {view} AS")).unwrap();
        definitions += "\n\n";
        definitions += migrations[start..]
            .split_inclusive(";\n")
            .next()
            .unwrap()
            .trim_end();
    }
    let note =
        format!("Version {VERSION}, without privileges. Every object is in the schema `dispatch`.");
    schema_file::assert_current("postgres", &note, &definitions);
}
