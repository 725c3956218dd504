//! Strict order with several nodes.

use dispatch_api::{Outcome, SinkError};

use super::*;

fn strict() -> Claim<Key> {
    ordered().with_strict_order("main", None)
}

fn retry_in_an_hour() -> End {
    let error = SinkError::transient(Outcome::NotStored, "Down", "the sink is down");
    End::Retry(Duration::from_secs(3_600), error)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_head_blocks_its_key_on_every_node() {
    let db = Database::create().await;
    let (first, second) = (db.node().await, db.node().await);
    insert(&first, &["1", "2"]).await;
    assert_eq!(bodies(&claim(&first, strict()).await), ["1"]);
    insert(&second, &["3"]).await;
    assert!(claim(&second, strict()).await.is_empty());

    first.close().await.unwrap();
    let head = claim(&second, strict()).await;
    assert_eq!(bodies(&head), ["1"]);
    settle(&second, &head, retry_in_an_hour()).await;
    let third = db.node().await;
    assert!(claim(&third, strict()).await.is_empty());

    // Even if parked deliveries are made due by hand.
    db.run("UPDATE deliveries SET due = 1").await;
    for (node, body) in [(&third, "1"), (&second, "2"), (&third, "3")] {
        let head = next_claim(node, strict()).await;
        assert_eq!(bodies(&head), [body]);
        settle(node, &head, delivered()).await;
    }
    assert_eq!(db.count("key_queue").await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_delivery_is_not_parked_behind_a_head_that_is_being_removed() {
    let db = Database::create().await;
    let node = db.node().await;
    insert(&node, &["1"]).await;
    settle(&node, &claim(&node, strict()).await, retry_in_an_hour()).await;
    let operator = db.begin("UPDATE deliveries SET state = 2").await;
    insert(&node, &["2"]).await;
    let (claimed, ()) = tokio::join!(next_claim(&node, strict()), async {
        db.until_blocked("strict_lanes").await;
        operator.run("COMMIT").await;
    });
    assert_eq!(bodies(&claimed), ["2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_oldest_waiting_hook_becomes_the_head_even_if_it_returned_later() {
    let db = Database::create().await;
    let node = db.node().await;
    insert(&node, &["1", "2", "3", "4", "5"]).await;
    settle(&node, &claim(&node, strict()).await, delivered()).await;
    let head = claim(&node, strict()).await;
    assert_eq!(bodies(&head), ["2"]);

    db.run("UPDATE deliveries SET state = 0, due = now_ms() - 1 WHERE state = 1")
        .await;
    assert!(claim(&node, strict()).await.is_empty());
    assert_eq!(db.count("key_queue WHERE is_newer = 1").await, 4);
    // As an older node would have entered it.
    db.run(
        "UPDATE key_queue SET is_newer = 0 WHERE hook = (SELECT seq FROM hooks WHERE body = '4')",
    )
    .await;
    settle(&node, &head, delivered()).await;
    for body in ["1", "3", "4", "5"] {
        let head = claim(&node, strict()).await;
        assert_eq!(bodies(&head), [body]);
        settle(&node, &head, delivered()).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_plan_that_was_made_for_empty_key_queues_reads_few_entries_of_long_ones() {
    let db = Database::create().await;
    db.run("VACUUM ANALYZE key_queue").await;
    let session = db
        .begin(
            "SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan;
             PREPARE by_hook AS SELECT is_head FROM key_queue WHERE hook = $1 AND sink = $2;
             PREPARE by_key AS SELECT hook FROM key_queue WHERE (sink, tenant, key) = ($1, $2, $3)
                 ORDER BY is_head DESC, hook LIMIT 1;
             EXECUTE by_hook(0, ''); EXECUTE by_key('', '', '');
             INSERT INTO key_queue SELECT n, 'main', 'acme', 'key', 0, 0 FROM generate_series(1, 20000) n",
        )
        .await;

    let blocks = "SELECT sum(pg_stat_get_xact_blocks_fetched(indexrelid))::bigint FROM pg_index
                  WHERE indrelid = 'key_queue'::regclass";
    let before: i64 = session.get(blocks).await;
    let lookups = "EXECUTE by_hook(10000, 'main'); EXECUTE by_key('main', 'acme', 'other')";
    session.run(lookups).await;
    let read = session.get::<i64>(blocks).await - before;
    assert!(read < 20, "{read} blocks");
}
