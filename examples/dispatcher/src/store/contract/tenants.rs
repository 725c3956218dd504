//! A tenant's backlog size, and erasing its data.

use std::cell::Cell;
use std::time::Duration;

use dispatch_api::SinkError;
use dispatch_api::dispatch::End;
use futures_util::future::join_all;

use super::fixture::{
    Fixture, HOUR, NO_LIMITS, ORDERED, dead, delivered, hook_of, new_id, request_of, retry,
    with_key,
};
use crate::model::{Cutoff, Erased, Filter, Kept};
use crate::wait::until;

on_both_stores!(
    an_erased_tenant_leaves_nothing_behind,
    erasing_waits_for_a_delivery_in_flight_and_can_be_repeated,
    erasing_loses_no_concurrent_hook_of_another_tenant,
    the_backlog_size_follows_the_deliveries,
);

const MARKER: &str = "personal-data";

async fn an_erased_tenant_leaves_nothing_behind(mut store: Fixture) {
    let marked = |size, sink| {
        let body = format!(r#"{{"key":"{MARKER}","text":"{}"}}"#, MARKER.repeat(size));
        with_key(
            hook_of("acme", "s", &body, &[sink]),
            &format!("{MARKER}{}", new_id()),
            HOUR,
        )
    };
    store
        .restart(|settings| settings.keep = Duration::ZERO)
        .await;
    for size in [1, 50_000] {
        let expired = store.add_ended(marked(size, "main"), delivered()).await;
        store.expect_deleted(expired).await;
    }
    store.restart(|settings| settings.keep = HOUR).await;
    for end in [
        delivered(),
        retry(HOUR),
        End::Dead(SinkError::permanent("No", MARKER)),
    ] {
        store.add_ended(marked(1_000, "main"), end).await;
    }
    store.add_ended(marked(1, ORDERED), retry(HOUR)).await;
    store.add(marked(1, ORDERED)).await;
    store.claim(0).await;
    join_all((0..300).map(|_| store.add(marked(1, "main")))).await;
    let of_other = || with_key(hook_of("acme2", "s", "", &["main"]), "kept", HOUR);
    let other = of_other();
    for hook in [&marked(1, "main"), &other] {
        let path = format!("{}/1", hook.envelope.tenant_id().unwrap());
        store.add_body(&path, &hook.envelope).await.unwrap();
        store
            .quarantine(request_of(hook), &NO_LIMITS)
            .await
            .unwrap();
    }
    let other = store.add(other).await;
    assert!(store.contains(MARKER).await);

    store.end_tenant("acme").await.unwrap();
    let erased = store.erase_tenant("acme", Cutoff::NONE).await.unwrap();
    assert_eq!(
        erased,
        Erased {
            hooks: 305,
            quarantined: 1
        }
    );
    store.remove_remnants().await.unwrap();
    assert!(!store.contains(MARKER).await);
    assert!(!format!("{:?}", store.overview().await.unwrap()).contains(MARKER));
    let keys = "SELECT 1 FROM repeats WHERE tenant = 'acme'";
    assert!(store.rows(keys).await.is_empty());
    assert_eq!(store.insert(of_other()).await.unwrap(), Kept::Repeat(other));
    assert_eq!(store.bodies_to_delete(HOUR).await.unwrap(), ["acme/1"]);
    store.expect_counts(1, 0, 0).await;
    assert_eq!(store.claim(1).await[0].envelope.id(), other);
    assert!(store.quarantined(other).await.unwrap().is_some());
}

async fn erasing_waits_for_a_delivery_in_flight_and_can_be_repeated(store: Fixture) {
    let claimed = store.add(hook_of("acme", "s", MARKER, &["main"])).await;
    let in_flight = store.claim(1).await;
    let pending = store.add(hook_of("acme", "s", MARKER, &["main"])).await;
    tokio::select! {
        result = store.erase_tenant("acme", Cutoff::NONE) => panic!("did not wait: {result:?}"),
        () = store.expect_deleted(pending) => {}
    }
    assert!(store.hook(claimed).await.unwrap().is_some());
    let (erased, ()) = tokio::join!(
        store.erase_tenant("acme", Cutoff::NONE),
        store.settle(in_flight, retry(HOUR))
    );
    erased.unwrap();
    store.remove_remnants().await.unwrap();
    assert!(!store.contains(MARKER).await);
    store.expect_counts(0, 0, 0).await;
}

async fn erasing_loses_no_concurrent_hook_of_another_tenant(mut store: Fixture) {
    let (is_done, mut added) = (Cell::new(false), 0);
    let erase = async {
        for _ in 0..3 {
            store.erase_tenant("acme", Cutoff::NONE).await.unwrap();
        }
        is_done.set(true);
    };
    let ingest = async {
        while !is_done.get() {
            store
                .add_ended(hook_of("globex", "s", "", &["main"]), dead())
                .await;
            added += 1;
        }
    };
    tokio::join!(erase, ingest);
    store.restart(|_| {}).await;
    store.expect_counts(0, 0, added).await;
    assert_eq!(store.rows("SELECT 1 FROM hooks").await.len() as i64, added);
}

async fn the_backlog_size_follows_the_deliveries(mut store: Fixture) {
    let expect = async |store: &Fixture, tenant, bytes| {
        until(&format!("{tenant} has {bytes} bytes"), async || {
            store.prune().await.unwrap();
            store.backlog_bytes(tenant) == bytes
        })
        .await;
    };
    let hook = |size| hook_of("acme", "s", &"x".repeat(size), &["main"]);
    store.set_paused("paused", true).await.unwrap();
    store.add_ended(hook(9_000), delivered()).await;
    let letter = store.add_ended(hook(1_000), dead()).await;
    join_all((0..1_100).map(|_| store.add(hook_of("small", "s", "", &["paused"])))).await;
    expect(&store, "small", 1_100 * 512).await;
    expect(&store, "acme", 1_000).await;

    store.restart(|_| {}).await;
    assert_eq!(store.backlog_bytes("acme"), 1_000);
    let moved = End::Moved(
        vec!["a".into(), "b".into()],
        SinkError::permanent("Gone", ""),
    );
    store.add_ended(hook(2_000), moved).await;
    expect(&store, "acme", 5_000).await;
    store.settle(store.claim(2).await, delivered()).await;
    store.discard(&Filter::default()).await.unwrap();
    expect(&store, "acme", 0).await;
    store.erase_tenant("small", Cutoff::NONE).await.unwrap();
    // A resend counts as little as a replay.
    store.resend(letter, None, new_id()).await.unwrap();
    store.add(hook(3_000)).await;
    expect(&store, "acme", 3_000).await;
    expect(&store, "small", 0).await;
}
