//! Retention of hooks, dedupe keys and claim-check bodies.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fixture::{Fixture, HOUR, dead, delivered, hook, retry, with_key};
use crate::model::Filter;
use crate::store::Kept;
use crate::wait::until;

on_both_stores!(
    a_hook_stays_until_it_is_both_old_and_finished,
    a_dedupe_key_outlives_a_delivered_hook_but_not_a_discarded_one,
    a_body_outlives_a_hook_that_is_deleted_early_until_keep_is_lowered,
    the_retention_of_a_body_counts_from_its_delivery,
);

async fn a_hook_stays_until_it_is_both_old_and_finished(mut store: Fixture) {
    let pending = store.add_ended(hook(), retry(HOUR)).await;
    let letter = store.add_ended(hook(), dead()).await;
    let finished = store.add_ended(hook(), delivered()).await;
    store.prune().await.unwrap();
    assert!(store.hook(finished).await.unwrap().is_some());

    store
        .restart(|settings| settings.keep = Duration::ZERO)
        .await;
    store.expect_deleted(finished).await;

    store.restart(|_| {}).await;
    store.set_paused("main", false).await.unwrap();
    store.settle(store.claim(1).await, delivered()).await;
    store.expect_deleted(pending).await;
    assert_eq!(store.discard(&Filter::default()).await.unwrap(), 1);
    store.expect_deleted(letter).await;

    // A store that was emptied goes on expiring hooks.
    store.restart(|_| {}).await;
    store
        .expect_deleted(store.add_ended(hook(), delivered()).await)
        .await;
}

async fn a_dedupe_key_outlives_a_delivered_hook_but_not_a_discarded_one(mut store: Fixture) {
    let event = |key| with_key(hook(), key, HOUR);
    let finished = store.add_ended(event("delivered"), delivered()).await;
    let discarded = store.add_ended(event("discarded"), dead()).await;
    store.discard(&Filter::default()).await.unwrap();
    store
        .restart(|settings| settings.keep = Duration::ZERO)
        .await;
    store.expect_deleted(finished).await;
    store.expect_deleted(discarded).await;
    assert_eq!(
        store.insert(event("delivered")).await.unwrap(),
        Kept::Repeat(finished)
    );
    assert_eq!(store.insert(event("discarded")).await.unwrap(), Kept::New);
}

async fn a_body_outlives_a_hook_that_is_deleted_early_until_keep_is_lowered(mut store: Fixture) {
    let hook = hook();
    assert!(!store.add_body("acme/1", &hook.envelope).await.unwrap());
    assert!(store.add_body("acme/1", &hook.envelope).await.unwrap());
    let id = store.add_ended(hook, delivered()).await;
    store.restart(|settings| settings.keep_bytes = 0).await;
    store.expect_deleted(id).await;
    for (keep, expired) in [(HOUR, 0), (Duration::ZERO, 1)] {
        store.shorten_retention(keep).await.unwrap();
        let bodies = store.bodies_to_delete(Duration::ZERO).await.unwrap();
        assert_eq!(bodies.len(), expired);
    }
}

async fn the_retention_of_a_body_counts_from_its_delivery(mut store: Fixture) {
    let keep = Duration::from_secs(2);
    store.restart(|settings| settings.keep = keep).await;
    let hook = hook();
    let digest = hook.envelope.sha256().to_owned();
    store.add_body("acme/1", &hook.envelope).await.unwrap();
    let id = store.add(hook).await;
    sleep(keep).await;
    let delivered_at = Instant::now();
    store.settle(store.claim(1).await, delivered()).await;
    store.expect_deleted(id).await;
    until("the body expires", async || {
        assert!(store.bodies_to_delete(HOUR).await.unwrap().is_empty());
        store.bodies_to_delete(Duration::ZERO).await.unwrap() == ["acme/1"]
    })
    .await;
    // A node's estimate of the database's clock may be up to a second ahead.
    assert!(delivered_at.elapsed() >= keep - Duration::from_secs(1));
    assert_eq!(store.digest_of_body("acme/1").await.unwrap(), Some(digest));
    store.forget_body("acme/1").await.unwrap();
    assert_eq!(store.digest_of_body("acme/1").await.unwrap(), None);
}
