//! Encryption of stored secrets.

use super::fixture::{Fixture, keys, spec};
use crate::model::Stored::{Present, Unreadable};
use crate::model::{ConfigKey, Revision};
use crate::wait::until;

on_both_stores!(
    secrets_are_encrypted_and_rotated_and_need_their_key,
    a_spec_copied_to_another_row_is_unreadable_and_stops_nothing,
);

async fn restart_with(store: &mut Fixture, numbers: &[u8]) {
    store
        .restart(|settings| settings.secrets_keys = keys(numbers))
        .await;
    let unfinished = "SELECT 1 FROM encryption WHERE needs_scrub = 1";
    until("the key has changed", async || {
        store.rows(unfinished).await.is_empty()
    })
    .await;
}

async fn secrets_are_encrypted_and_rotated_and_need_their_key(mut store: Fixture) {
    let rows = [
        ConfigKey::tenant("a"),
        ConfigKey::source("a", "a"),
        ConfigKey::tenant("b"),
    ];
    store.put(&rows[0], &"hunter2".repeat(2_000)).await;
    store.put(&rows[0], "hunter2").await;
    store.put(&rows[1], "hunter2").await;
    assert!(store.contains("hunter2").await);
    restart_with(&mut store, &[1]).await;
    store.put(&rows[2], "hunter2").await;
    assert!(!store.contains("hunter2").await);

    restart_with(&mut store, &[2, 1]).await;
    store.close().await.unwrap();
    for (numbers, cause) in [
        (&[][..], "secrets_key is not set"),
        (&[1], "secrets_key has only"),
    ] {
        let opened = store.open_another(|settings| settings.secrets_keys = keys(numbers));
        let error = opened.await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let opened = store.open_another(|settings| settings.secrets_keys = keys(&[2]));
    let opened = opened.await.unwrap();
    let all = opened.backend().config_changes(Revision::default()).await;
    assert_eq!(
        all.unwrap().entries,
        rows.map(|key| (key, Present(spec("hunter2")))).into()
    );
}

async fn a_spec_copied_to_another_row_is_unreadable_and_stops_nothing(mut store: Fixture) {
    let (original, copy) = (ConfigKey::tenant("a"), ConfigKey::tenant("b"));
    restart_with(&mut store, &[1]).await;
    store.put(&original, "1").await;
    store
        .tamper(
            "INSERT INTO tenants SELECT 'b', spec FROM tenants",
            Vec::new(),
        )
        .await;
    restart_with(&mut store, &[2, 1]).await;
    restart_with(&mut store, &[2]).await;
    let all = store.config_changes(Revision::default()).await.unwrap();
    assert_eq!(all.entries[&original], Present(spec("1")));
    assert!(matches!(all.entries[&copy], Unreadable(_)));
}
