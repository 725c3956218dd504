//! Stored tenants and sources, and their change feed.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::fixture::{Fixture, spec, stored};
use crate::model::Stored::{Deleted, Present, Unreadable};
use crate::model::{ConfigKey, Expect, Revision};
use crate::wait::until;

on_both_stores!(
    a_write_happens_only_if_its_expectation_is_met,
    the_feed_has_only_what_changed,
    a_follower_misses_no_concurrent_write,
    a_lost_revision_gets_a_snapshot,
    a_replacement_loses_against_another_write,
    the_state_of_notifications_has_one_writer_per_revision,
);

async fn a_write_happens_only_if_its_expectation_is_met(store: Fixture) {
    for key in [ConfigKey::tenant("acme"), ConfigKey::source("acme", "a")] {
        let mut expected = Deleted;
        for (text, expect, is_written) in [
            ("1", Expect::Present, false),
            ("2", Expect::Absent, true),
            ("3", Expect::Absent, false),
            ("4", Expect::Present, true),
            ("5", Expect::Any, true),
        ] {
            let result = store.put_config(&key, &spec(text), expect).await;
            assert_eq!(result.unwrap(), is_written, "{key:?} {text}");
            if is_written {
                expected = Present(spec(text));
            }
            assert_eq!(stored(&*store, &key).await, expected);
        }
        assert!(store.delete_config(&key).await.unwrap());
        assert!(!store.delete_config(&key).await.unwrap());
    }
}

async fn the_feed_has_only_what_changed(mut store: Fixture) {
    let (acme, source) = (ConfigKey::tenant("acme"), ConfigKey::source("acme", "a"));
    let keys = [&acme, &source, &ConfigKey::tenant("globex")];
    for key in keys {
        store.put(key, "1").await;
    }
    store.restart(|_| {}).await;
    let all = store.config_changes(Revision::default()).await.unwrap();
    assert!(all.is_snapshot);
    assert_eq!(
        all.entries,
        keys.map(|key| (key.clone(), Present(spec("1")))).into()
    );

    assert!(store.delete_tenant("acme").await.unwrap());
    // As an older node writes.
    let insert =
        r#"INSERT INTO sources VALUES('old', 'a', '{"secret":"2"}'), ('bad', 'a', '"hunter2"')"#;
    store.tamper(insert, Vec::new()).await;
    let changes = store.config_changes(all.revision).await.unwrap();
    let cause = "the stored configuration is not a JSON object";
    let expected = [
        (acme, Deleted),
        (source, Deleted),
        (ConfigKey::source("old", "a"), Present(spec("2"))),
        (ConfigKey::source("bad", "a"), Unreadable(cause.to_owned())),
    ];
    assert_eq!(changes.entries, expected.into());

    let none = store.config_changes(changes.revision).await.unwrap();
    assert!(!none.is_snapshot && none.entries.is_empty());
    assert_eq!(none.revision, changes.revision);
}

async fn a_follower_misses_no_concurrent_write(store: Fixture) {
    let writers = ["a", "b", "c"].map(async |tenant| {
        for name in 0..10 {
            store
                .put(&ConfigKey::source(tenant, name.to_string()), "")
                .await;
        }
    });
    let (mut revision, mut seen) = (Revision::default(), BTreeMap::new());
    let follower = until("every write is seen", async || {
        let changes = store.config_changes(revision).await.unwrap();
        assert_eq!(changes.is_snapshot, revision == Revision::default());
        revision = changes.revision;
        seen.extend(changes.entries);
        seen.len() == 30
    });
    tokio::join!(join_all(writers), follower);
}

async fn a_lost_revision_gets_a_snapshot(store: Fixture) {
    store.put(&ConfigKey::tenant("lost"), "").await;
    let before = store.config_changes(Revision::default()).await.unwrap();
    // A standby that lacks the write is promoted, and gives its revision to another.
    for sql in [
        "DELETE FROM tenants",
        "DELETE FROM config_log WHERE tenant = 'lost'",
    ] {
        store.tamper(sql, Vec::new()).await;
    }
    let key = ConfigKey::tenant("acme");
    store.put(&key, "").await;
    let after = store.config_changes(before.revision).await.unwrap();
    assert_eq!(after.revision.number, before.revision.number);
    assert!(after.is_snapshot);
    assert_eq!(after.entries, [(key, Present(spec("")))].into());
}

async fn a_replacement_loses_against_another_write(store: Fixture) {
    let key = ConfigKey::tenant("acme");
    store.put(&key, "new").await;
    for (old, is_replaced, expected) in [("old", false, "new"), ("new", true, "replaced")] {
        let result = store
            .replace_config(&key, &spec(old), &spec("replaced"))
            .await;
        assert_eq!(result.unwrap(), is_replaced);
        assert_eq!(stored(&*store, &key).await, Present(spec(expected)));
    }
}

async fn the_state_of_notifications_has_one_writer_per_revision(store: Fixture) {
    assert_eq!(store.notification_state().await.unwrap().json, None);
    for json in ["1", "2"] {
        let revision = store.notification_state().await.unwrap().revision;
        let writes = join_all((0..4).map(|_| store.replace_notification_state(revision, json)));
        let winners = writes.await.into_iter().filter(|it| *it.as_ref().unwrap());
        assert_eq!(winners.count(), 1);
        store.expire_activity().await.unwrap();
        let state = store.notification_state().await.unwrap();
        assert_eq!(state.json.as_deref(), Some(json));
    }
    assert!(store.maintenance_failures().await.unwrap().is_empty());
}
