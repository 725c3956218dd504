//! Restores of SQLite backups. `tests/it/compat` serves every format after one.

use indicatif::ProgressBar;
use tempfile::TempDir;

use super::*;
use crate::model::Filter;
use crate::store::backend::Queues as _;
use crate::store::{Location, Store, restore_into_postgres};

/// An SQLite store with the hooks `1` and `2`, which are also their dedupe keys.
async fn backup() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let settings = Settings {
        location: Location::File(folder.path().join("hooks.db")),
        ..Settings::default()
    };
    let store = Store::open(&settings, &HostServices::new()).await.unwrap();
    for body in ["1", "2"] {
        store
            .keep(hook(envelope(body).with_dedupe_key(body)))
            .await
            .unwrap();
    }
    store.close().await.unwrap();
    folder
}

async fn restore(backup: &TempDir, db: &Database) {
    let (path, server) = (backup.path().join("hooks.db"), db.url.parse().unwrap());
    restore_into_postgres(&path, &server, None, &ProgressBar::hidden())
        .await
        .unwrap();
}

#[tokio::test]
async fn hooks_that_are_enqueued_before_and_during_a_restore_follow_the_restored_ones() {
    let Some(db) = Database::create().await else {
        return;
    };
    let enqueue = async |body: &str, key: &str| {
        db.run(&format!(
            "SELECT enqueue('orders', 'acme', '{body}', dedupe_key => '{key}')"
        ))
        .await;
    };
    let backup = backup().await;
    enqueue("before", "2").await;
    let lock = db.begin("LOCK replays").await;
    tokio::join!(restore(&backup, &db), async {
        db.until_blocked("replays").await;
        enqueue("during", "3").await;
        lock.run("COMMIT").await;
    });
    for key in ["1", "2", "3"] {
        enqueue("duplicate", key).await;
    }
    db.run("SELECT drain_inbox()").await;
    assert_eq!(db.bodies().await, ["1", "2", "before", "during"]);
}

#[tokio::test]
async fn a_backup_whose_clock_was_ahead_is_delivered_at_once_and_in_order() {
    let Some(db) = Database::create().await else {
        return;
    };
    let backup = backup().await;
    let step = "UPDATE hooks SET kept_at = kept_at * 2; UPDATE deliveries SET due = due * 2";
    rusqlite::Connection::open(backup.path().join("hooks.db"))
        .unwrap()
        .execute_batch(step)
        .unwrap();
    restore(&backup, &db).await;
    let node = db.node().await;
    insert(&node, &["3"]).await;
    assert_eq!(bodies(&next_claim(&node, ordered()).await), ["1", "2", "3"]);
}

#[tokio::test]
async fn a_blocked_key_stays_blocked() {
    let Some(db) = Database::create().await else {
        return;
    };
    let backup = tempfile::tempdir().unwrap();
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/compat/stores/sqlite-7/store.sql"
    );
    rusqlite::Connection::open(backup.path().join("hooks.db"))
        .unwrap()
        .execute_batch(&std::fs::read_to_string(fixture).unwrap())
        .unwrap();
    restore(&backup, &db).await;
    let node = db.node().await;
    let keys = node.blocked_keys(&Filter::default(), 10).await.unwrap();
    let keys = Vec::from_iter(keys.iter().map(|key| (&*key.key, key.waiting)));
    assert_eq!(keys, [("down/shop", 1)]);
}
