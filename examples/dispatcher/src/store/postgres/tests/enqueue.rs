//! `dispatch.enqueue`, as an application sees it.

use dispatch_api::message::is_ever_forwarded;

use super::*;

fn keyed(key: &str) -> String {
    format!("SELECT enqueue('orders', 'acme', '{key}', dedupe_key => '{key}')::text")
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn arguments_become_the_hook_or_a_clear_error() {
    let db = Database::create().await;
    let uuid = "0b9d7d0e-6c1f-4c5e-9a55-3d2f1f6f7a10";
    let uuid_tenant = format!("'{uuid}'::uuid, '{{}}'");
    for (arguments, tenant) in [
        ("NULL, '{}'", "default"),
        ("'', '{}'::bytea, NULL, NULL", "default"),
        ("'a'::varchar, '{}'::varchar", "a"),
        ("'a', '{}'::json, dedupe_key => ''", "a"),
        ("'a', '{}'::jsonb, dedupe_key => ''", "a"),
        ("42, '{}'", "42"),
        (&uuid_tenant, uuid),
    ] {
        let id: String = db
            .get(&format!("SELECT enqueue('orders', {arguments})::text"))
            .await;
        assert_eq!(&id[14..15], "7", "the UUID version");
        db.run("SELECT drain_inbox()").await;
        let stored =
            format!("hooks WHERE id = uuid_send('{id}') AND tenant = '{tenant}' AND body = '{{}}'");
        assert_eq!(db.count(&stored).await, 1, "{arguments}");
    }
    for (arguments, error) in [
        ("'', 'a', '{}'", "needs a source"),
        ("'s', 'a', NULL", "and a body"),
        ("'s', 'a/b', '{}'", "expected a tenant"),
        ("'s', repeat('a', 65), '{}'", "expected a tenant"),
        ("'s', 'a', '{}', headers => '[]'", "must be a JSON object"),
        (
            "'s', 'a', repeat(repeat('x', 1024), 32769)",
            "max_body_bytes",
        ),
        ("'s', 'a', '{}', repeat('x', 1048577)", "exceed 1 MiB"),
    ] {
        db.fails(&format!("SELECT enqueue({arguments})"), error)
            .await;
    }
    let limited = "SET dispatch.max_body_bytes = '1 bytes'; SELECT enqueue('s', 'a', '{}')";
    db.fails(limited, "a body of 2 bytes").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn it_stores_the_same_headers_as_http_ingest() {
    let db = Database::create().await;
    // Every quoted string in either source is a candidate, so a name added to only one list fails.
    let rust =
        include_str!("../../../../../../dispatch-api/src/contract/message/headers.rs").split('"');
    let sql = include_str!("../schema-2-inbox.sql").split('\'');
    let names: Vec<_> = rust.chain(sql).filter(|name| name.len() < 64).collect();
    let enqueue = "SELECT enqueue('s', 'a', '{}', headers => jsonb_object($1, $1))";
    db.0.execute(enqueue, &[&names]).await.unwrap();
    let stored = "SELECT array_agg(header ->> 0) FROM inbox, json_array_elements(headers) header";
    let stored: Vec<String> = db.get(stored).await;
    for name in names {
        let expected = is_ever_forwarded(&name.to_ascii_lowercase());
        assert_eq!(
            stored.iter().any(|stored| stored == name),
            expected,
            "{name}"
        );
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn hooks_follow_those_committed_earlier_even_when_the_counter_wraps() {
    let db = Database::create().await;
    let slow = db.begin("SELECT enqueue('orders', 'acme', '2')").await;
    db.run("BEGIN; SELECT enqueue('orders', 'acme', 'rolled back'); ROLLBACK")
        .await;
    db.run("SELECT enqueue('orders', 'acme', '1'); SELECT drain_inbox()")
        .await;
    slow.run("COMMIT").await;
    db.run("SELECT enqueue('orders', 'acme', n::text) FROM generate_series(3, 50) n")
        .await;
    db.run("SELECT setval('hook_count', 1048550); SELECT drain_inbox()")
        .await;
    let expected: Vec<_> = (1..=50).map(|number| number.to_string()).collect();
    assert_eq!(db.bodies().await, expected);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_duplicate_takes_no_lock_and_requeues_dead_letters() {
    let db = Database::create().await;
    let id: String = db.get(&keyed("a")).await;
    db.run(&keyed("b")).await;
    db.run("SELECT drain_inbox(); UPDATE deliveries SET state = 2")
        .await;

    let (first, second) = (db.begin(&keyed("a")).await, db.begin(&keyed("b")).await);
    first.run(&keyed("b")).await;
    assert_eq!(second.get::<String>(&keyed("a")).await, id);
    second.run("COMMIT; SELECT drain_inbox()").await;
    assert_eq!(db.bodies().await, ["a", "b"]);
    assert_eq!(db.count("deliveries WHERE state = 0").await, 2);

    for (what, columns) in [
        ("a discarded dead letter", "state = 3"),
        ("an export", "state = 2, origin = 2"),
    ] {
        db.run(&format!("UPDATE deliveries SET {columns}")).await;
        db.run(&format!("{}; SELECT drain_inbox()", keyed("a")))
            .await;
        assert_eq!(db.count("deliveries WHERE state = 0").await, 0, "{what}");
    }

    // A batch of duplicates is progress, or the hooks behind it would wait for the next poll.
    let node = db.node().await;
    node.0.jobs.lock().await.shutdown().await;
    first.run("COMMIT").await;
    until("the duplicates are drained", async || {
        db.run(&keyed("a")).await;
        node.drain_inbox().await.unwrap()
    })
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_erasure_covers_the_hooks_that_leave_the_inbox_after_its_cutoff() {
    let db = Database::create().await;
    let node = db.node().await;
    node.0.jobs.lock().await.shutdown().await;
    db.run(&keyed("erased")).await;
    let cutoff = crate::model::Cutoff {
        last_hook: 0,
        at: db.get("SELECT now_ms()").await,
    };
    db.run("SELECT pg_sleep(0.01)").await;
    db.run(&format!("{}; SELECT drain_inbox()", keyed("successor")))
        .await;
    assert_eq!(node.erase_tenant("acme", cutoff).await.unwrap().hooks, 1);
    assert_eq!(db.bodies().await, ["successor"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn maintenance_spares_an_expired_key_that_is_being_renewed() {
    let db = Database::create().await;
    let expired: String = db.get(&keyed("a")).await;
    db.run("UPDATE repeats SET expires = 0").await;
    let application = db.begin("").await;
    let renewed: String = application.get(&keyed("a")).await;
    assert_ne!(renewed, expired);
    db.node().await.prune().await.unwrap();
    application.run("COMMIT").await;
    assert_eq!(db.get::<String>(&keyed("a")).await, renewed);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn it_needs_no_table_that_maintenance_locks() {
    let db = Database::create().await;
    let _maintenance = db
        .begin("LOCK hooks, deliveries, failures, tallies, nodes")
        .await;
    db.run(&keyed("a")).await;
    assert_eq!(db.count("inbox").await, 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_inbox_is_drained_in_turns_and_each_tenant_in_order() {
    let db = Database::create().await;
    // Hooks without a tenant are in the same sequence as those of `default`.
    db.run(
        "SELECT enqueue('orders', 'bulk', n::text) FROM generate_series(1, 5000) n;
         SELECT enqueue('orders', 't' || n, '1') FROM generate_series(1, 300) n;
         SELECT enqueue('orders', (ARRAY[NULL, '', 'default'])[n % 3 + 1], n::text) FROM generate_series(1, 30) n",
    )
    .await;
    db.run("SELECT drain_inbox(); SELECT drain_inbox()").await;
    assert_eq!(db.count("inbox WHERE tenant LIKE 't%'").await, 0);
    assert!(db.count("inbox WHERE tenant = 'bulk'").await > 2_000);

    db.run("SELECT drain_inbox() FROM generate_series(1, 10)")
        .await;
    let misplaced =
        "(SELECT body, row_number() OVER (PARTITION BY tenant ORDER BY seq) AS n FROM hooks) h
                     WHERE convert_from(body, 'UTF8') <> n::text";
    assert_eq!(
        (db.count("hooks").await, db.count(misplaced).await),
        (5_330, 0)
    );
}
