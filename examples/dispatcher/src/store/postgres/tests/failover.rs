//! Nodes that die, and a database that loses its latest transactions.

use super::*;

const TABLES: [&str; 5] = ["nodes", "claim_log", "owners", "deliveries", "key_queue"];

impl Database {
    /// Marks the last change that the standby receives.
    async fn stop_replication(&self) {
        let copy = TABLES.map(|table| format!("CREATE TABLE standby_{table} AS TABLE {table};"));
        self.run(&copy.concat()).await;
    }

    /// Returns to that state, on a server with another start time.
    async fn promote_standby(&self) {
        let restore = TABLES.map(|table| {
            format!("DELETE FROM {table}; INSERT INTO {table} OVERRIDING SYSTEM VALUE TABLE standby_{table};")
        });
        self.run(&format!(
            "SET LOCAL session_replication_role = replica; LOCK nodes; {}
             UPDATE nodes SET reconciled_with = 'epoch', leased_until = now_ms() + 15000",
            restore.concat()
        ))
        .await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_delivery_whose_settlement_is_lost_is_claimed_again_in_its_order() {
    let db = Database::create().await;
    let node = db.node().await;
    insert(&node, &["1"]).await;
    let first = claim(&node, ordered()).await;
    insert(&node, &["2"]).await;
    db.stop_replication().await;
    settle(&node, &first, End::NotTried).await;
    db.promote_standby().await;
    let both = next_claim(&node, ordered()).await;
    assert_eq!(bodies(&both), ["1", "2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_idle_node_finds_a_lost_settlement() {
    let db = Database::create().await;
    let node = db.node().await;
    insert(&node, &["1"]).await;
    let first = claim(&node, ordered()).await;
    db.stop_replication().await;
    settle(&node, &first, delivered()).await;
    db.promote_standby().await;
    assert_eq!(bodies(&next_claim(&node, ordered()).await), ["1"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_delivery_whose_claim_is_lost_is_not_in_flight_twice_on_one_node() {
    let db = Database::create().await;
    let node = db.node().await;
    insert(&node, &["1"]).await;
    db.stop_replication().await;
    let mut claimed = claim(&node, ordered()).await;
    db.promote_standby().await;
    insert(&node, &["2"]).await;
    claimed.extend(next_claim(&node, ordered()).await);
    assert_eq!(bodies(&claimed), ["1", "2"]);
    settle(&node, &claimed, delivered()).await;
    assert_eq!(db.count("deliveries WHERE state = 1").await, 2);
    assert_eq!(db.count("owners WHERE node > 0").await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lane_whose_ownership_is_lost_has_only_its_new_owner() {
    let db = Database::create().await;
    let (former, owner) = (db.node().await, db.node().await);
    insert(&former, &["1"]).await;
    db.stop_replication().await;
    let lost = claim(&former, ordered()).await;
    db.promote_standby().await;
    assert_eq!(bodies(&next_claim(&owner, ordered()).await), ["1"]);
    insert(&former, &["2"]).await;
    // Before and after it has reconciled.
    for _ in 0..2 {
        assert!(claim(&former, ordered()).await.is_empty());
    }
    settle(&former, &lost, End::NotTried).await;
    assert_eq!(bodies(&next_claim(&owner, ordered()).await), ["2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lost_node_id_is_not_reused_and_its_node_registers_once_nothing_is_in_flight() {
    let db = Database::create().await;
    db.stop_replication().await;
    let node = db.node().await;
    let lost_id = node.state().lease.node();
    insert(&node, &["1"]).await;
    let claimed = claim(&node, ordered()).await;
    db.promote_standby().await;
    db.run("SELECT setval('hook_count', 1, false), setval('nodes_id_seq', 1, false)")
        .await;
    assert_ne!(db.node().await.state().lease.node(), lost_id);

    node.renew_lease().await.unwrap();
    assert_eq!(node.state().lease.node(), lost_id);
    assert!(!node.state().lease.is_held_by(lost_id));
    settle(&node, &claimed, End::NotTried).await;
    insert(&node, &["2"]).await;
    assert_eq!(bodies(&next_claim(&node, ordered()).await), ["2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn removing_a_node_of_either_version_releases_its_deliveries() {
    let db = Database::create().await;
    let mut node = db.node().await;
    insert(&node, &["1"]).await;
    assert_eq!(bodies(&claim(&node, ordered()).await), ["1"]);
    for disguise in ["", "UPDATE nodes SET version = 1; DELETE FROM claim_log"] {
        let id = node.state().lease.node();
        // Compacts the claim log.
        node.reconcile(id).await.unwrap();
        db.run(disguise).await;
        node = db.node().await;
        assert_eq!(node.remove_node(id).await.unwrap(), 1);
        assert_eq!(bodies(&claim(&node, ordered()).await), ["1"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_late_settlement_leaves_the_deliveries_to_the_next_owner() {
    let db = Database::create().await;
    let (late, next) = (db.node().await, db.node().await);
    insert(&late, &["1"]).await;
    let claimed = claim(&late, ordered()).await;
    insert(&late, &["2"]).await;
    let id = late.state().lease.node();
    let removal = db
        .begin(&format!("DELETE FROM nodes WHERE id = {id}"))
        .await;
    let finish_removal = async {
        db.until_blocked("Settles").await;
        removal
            .run("DELETE FROM owners; UPDATE deliveries SET node = NULL; COMMIT")
            .await;
        next_claim(&next, ordered()).await
    };
    let ((), taken_over) = tokio::join!(settle(&late, &claimed, delivered()), finish_removal);
    assert_eq!(bodies(&taken_over), ["1", "2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hook_is_not_a_duplicate_of_its_own_attempt_whose_response_was_lost() {
    let db = Database::create().await;
    let node = db.node().await;
    // Stands in for the first attempt: it stores the hook, while the node loses its connection.
    let mut new = hook(envelope("1"));
    new.has_new_id = true;
    let id = new.envelope.id();
    db.run(
        "CREATE SEQUENCE attempts;
         CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM pg_sleep(30) WHERE nextval(''attempts'') = 1; RETURN NULL; END';
         CREATE TRIGGER stall BEFORE INSERT ON deliveries EXECUTE FUNCTION stall()",
    )
    .await;
    let lose_response = async {
        let stalled =
            "pg_stat_activity WHERE datname = current_database() AND query LIKE '-- Stores hooks%'";
        db.until("SELECT is_called FROM attempts").await;
        db.run(&format!(
            "INSERT INTO hooks VALUES (next_hook(), uuid_send('{id}'), now_ms(), '', 'acme', '', '')"
        ))
        .await;
        db.run(&format!("SELECT pg_terminate_backend(pid) FROM {stalled}"))
            .await;
    };
    let (kept, ()) = tokio::join!(node.insert(new), lose_response);
    assert_eq!(kept.unwrap(), Kept::New);
    assert_eq!(db.count("hooks").await, 1);
}

/// A logical subscriber has the rows of its publisher, and sequences that were never used.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_switch_to_a_logical_subscriber_keeps_enqueue_working_and_in_order() {
    let db = Database::empty("").await;
    let ((owner, owner_url), (role, node_url)) = (db.role("owner").await, db.role("node").await);
    db.run(&format!("GRANT CREATE ON DATABASE {} TO {owner}", db.name))
        .await;
    install(&owner_url, &[role], &[]).await.unwrap();
    let identities =
        "information_schema.columns WHERE table_schema = 'dispatch' AND is_identity = 'YES'";
    let forgotten = format!(
        "{identities} AND table_name <> 'nodes'
         AND strpos(pg_get_functiondef('advance_sequences'::regproc), quote_literal(table_name)) = 0"
    );
    assert_eq!(db.count(&forgotten).await, 0);
    let switch = format!(
        "SELECT setval(pg_get_serial_sequence(table_name, column_name), 1, false) FROM {identities}"
    );

    db.run("SELECT enqueue('orders', 'acme', '1'), enqueue('orders', 'acme', '2')")
        .await;
    db.run(&switch).await;
    install(&owner_url, &[], &[]).await.unwrap();
    db.run("SELECT enqueue('orders', 'acme', '3'); SELECT drain_inbox()")
        .await;
    assert_eq!(db.bodies().await, ["1", "2", "3"]);

    let quarantine = "INSERT INTO quarantine(id, source, received_at, expires, reason, bytes, head, body)
                      VALUES (uuid_send(gen_random_uuid()), 'orders', 0, now_ms() * 2, '', 1, '', '')";
    db.run(quarantine).await;
    db.run(&switch).await;
    let _node = open(&node_url, &Settings::default()).await;
    db.run(quarantine).await;
}
