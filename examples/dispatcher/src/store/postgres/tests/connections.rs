//! The limit on a node's sessions, and what their end tells the other nodes.

use futures_util::future::join_all;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::*;
use crate::connector::Pool;

const SESSIONS: &str =
    "pg_stat_activity WHERE datname = current_database() AND application_name = 'dispatcher'";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_abandoned_session_keeps_its_place_until_it_has_ended() {
    let db = Database::create().await;
    let settings = Settings {
        max_connections: 4,
        ..Settings::default()
    };
    let node = open(&db.url, &settings).await;
    // As while it waits for a standby, the session does not notice that its client has gone.
    let stall = "SET client_connection_check_interval = 0; SELECT pg_sleep(1.5)";
    let stalled = (0..5).map(|_| {
        node.with_client(Duration::from_millis(200), async |client| {
            client.batch_execute(stall).await
        })
    });
    let most = async {
        let mut most = 0;
        for _ in 0..30 {
            sleep(Duration::from_millis(50)).await;
            most = most.max(
                db.count(&format!("{SESSIONS} AND wait_event = 'PgSleep'"))
                    .await,
            );
        }
        most
    };
    let (results, most) = tokio::join!(join_all(stalled), most);
    assert!(results.iter().all(Result::is_err));
    assert!((1..=3).contains(&most), "{most} sessions");
    until("the node stores a hook", async || {
        node.insert(hook(envelope("1"))).await.is_ok()
    })
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_timeout_discards_the_older_connections_once() {
    let db = Database::create().await;
    let node = db.node().await;
    let pool = &node.0.pool;
    let [first, second, idle] =
        [pool.get().await, pool.get().await, pool.get().await].map(Result::unwrap);
    let pid: i32 = idle
        .query_one("SELECT pg_backend_pid()", &[])
        .await
        .unwrap()
        .get(0);
    idle.release();
    assert!(first.discard_with_older());
    assert!(!second.discard_with_older());
    db.until(&format!(
        "SELECT count(*) = 0 FROM {SESSIONS} AND pid = {pid}"
    ))
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_unordered_claims_are_taken_over_when_the_sessions_of_a_node_end() {
    let db = Database::create().await;
    let (dying, survivor) = (db.node().await, db.node().await);
    insert(&dying, &["ordered"]).await;
    let mut unordered = hook(envelope("unordered"));
    unordered.sinks = vec!["other".into()];
    dying.insert(unordered).await.unwrap();
    assert_eq!(next_claim(&dying, ordered()).await.len(), 2);
    db.run("DELETE FROM owners WHERE sink = 'other'").await;
    survivor.recover_from_dead_nodes().await.unwrap();
    assert!(survivor.state().lease.take_sessionless().is_empty());

    let id = dying.state().lease.node();
    dying.0.jobs.lock().await.shutdown().await;
    dying.0.pool.close();
    db.run(&format!(
        "UPDATE nodes SET leased_until = now_ms() * 2 WHERE id = {id}"
    ))
    .await;
    db.until("SELECT node IS NULL FROM deliveries WHERE sink = 'other'")
        .await;
    assert_eq!(
        db.count("deliveries WHERE sink = 'main' AND node IS NOT NULL")
            .await,
        1
    );
}

/// Returns a URL that leads through a proxy. A message cuts its connections.
async fn proxy(url: &str) -> (String, watch::Sender<()>) {
    let server = url.rsplit(['@', '/']).nth(1).unwrap().to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url.replace(&server, &listener.local_addr().unwrap().to_string());
    let cut = watch::Sender::new(());
    let cuts = cut.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&server).await.unwrap();
            let mut cut = cuts.subscribe();
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                    _ = cut.changed() => {}
                }
            });
        }
    });
    (url, cut)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_session_of_a_broken_connection_is_awaited() {
    let db = Database::empty("").await;
    let (url, cut) = proxy(&db.url).await;
    let pool = Pool::open(&url.parse().unwrap(), 4).await.unwrap();
    let standby = db.begin("SELECT pg_advisory_xact_lock(1)").await;
    let client = pool.get().await.unwrap();
    let settings = "SET client_connection_check_interval = 0; SET lock_timeout = 0";
    client.batch_execute(settings).await.unwrap();
    let stall = client.batch_execute("SELECT pg_advisory_xact_lock(1)");
    let (response, ()) = tokio::join!(stall, async {
        db.until_blocked("lock(1)").await;
        cut.send_replace(());
    });
    response.unwrap_err();
    until("the client is closed", async || client.is_closed()).await;
    drop(client);
    assert!(!pool.await_abandoned(Duration::ZERO).await);
    standby.run("COMMIT").await;
    assert!(pool.await_abandoned(Duration::from_secs(60)).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_busy_session_replaces_a_plan_that_was_made_for_an_empty_table() {
    let db = Database::create().await;
    db.run("CREATE TABLE growing(id bigint PRIMARY KEY) WITH (autovacuum_enabled = off)")
        .await;
    db.run("VACUUM ANALYZE growing").await;
    let node = db.node().await;
    // All further statements then use the same session.
    node.0.jobs.lock().await.shutdown().await;
    let prepare = "PREPARE find AS SELECT FROM json_to_recordset('[]') AS wanted(id bigint) JOIN growing USING (id)";
    node.query(prepare, &[]).await.unwrap();
    let reads_all = async || {
        let plan = node.query("EXPLAIN EXECUTE find", &[]).await.unwrap();
        !plan
            .iter()
            .any(|line| line.get::<_, &str>(0).contains("Index Cond"))
    };
    assert!(reads_all().await);
    db.run("INSERT INTO growing SELECT generate_series(1, 20000)")
        .await;
    node.query("SELECT pg_sleep(3)", &[]).await.unwrap();
    assert!(!reads_all().await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_commit_waits_for_the_disk_whatever_the_databases_default() {
    let db = Database::create().await;
    for (default, expected) in [
        ("off", "on"),
        ("false", "on"),
        ("local", "local"),
        ("remote_apply", "remote_apply"),
    ] {
        let name = &db.name;
        db.run(&format!(
            "ALTER DATABASE {name} SET synchronous_commit = {default}"
        ))
        .await;

        let node = db.node().await;
        let rows = node.query("SHOW synchronous_commit", &[]).await.unwrap();
        assert_eq!(rows[0].get::<_, &str>(0), expected);
    }
}
