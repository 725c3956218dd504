//! Tests route changes while deliveries are pending.

use dispatch_api::dispatch::{End, MemoryOutbox};
use dispatch_api::routes::{RouteChange, RouteTable};
use tokio::time::{Instant, sleep};

use crate::support::{SECOND, Scripted, busy, hook, named, outbox, settings, start, stored, table};

#[tokio::test(start_paused = true)]
async fn the_backlog_of_a_removed_sink_moves_to_new_sinks_although_its_breaker_is_open() {
    let old = Scripted::new(|_| (SECOND, busy()));
    let (new, kept) = (
        Scripted::new(|_| (SECOND, stored())),
        Scripted::new(|_| (SECOND, stored())),
    );
    let outbox = MemoryOutbox::new();
    for number in 0..1_000 {
        outbox.push(&hook(number, "acme"), ["old", "kept"]);
    }
    let sinks = [named("old", &old), named("kept", &kept)];
    let running = start(outbox, settings(), table(sinks));
    sleep(260 * SECOND).await;
    assert_eq!(running.outbox.len(), 1_000);

    let sinks = [named("new", &new), named("kept", &kept)];
    let deadline = Instant::now() + SECOND;
    running.routes.swap(table(sinks), deadline).await;
    sleep(260 * SECOND).await;
    assert_eq!((new.calls().len(), kept.calls().len()), (1_000, 1_000));
    assert!(running.outbox.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_delivery_for_a_removed_sink_without_a_successor_is_dead_lettered() {
    let kept = Scripted::new(|_| (SECOND, stored()));
    let tables = [
        (table([named("kept", &kept)]), "RouteRemoved"),
        (RouteTable::new(), "NoRoute"),
    ];
    for (table, code) in tables {
        let outbox = MemoryOutbox::new();
        outbox.push(&hook(1, "acme"), ["main", "kept"]);
        let before = self::table([named("main", &kept), named("kept", &kept)]);
        let running = start(outbox, settings(), before);
        drop(running.routes.apply(&RouteChange::replace_all(table)));
        sleep(2 * SECOND).await;
        assert!(running.outbox.is_empty());
        let dead = running.outbox.take_dead();
        let main = dead.iter().find(|ended| &*ended.delivery.sink == "main");
        let End::Dead(error) = &main.unwrap().end else {
            panic!("{dead:?}");
        };
        assert_eq!(error.code(), code);
    }
}

#[tokio::test(start_paused = true)]
async fn while_the_routes_are_drained_deliveries_wait_for_new_ones() {
    let old = Scripted::new(|_| (SECOND, stored()));
    let new = Scripted::new(|_| (SECOND, stored()));
    let outbox = outbox(0..100, "acme", "main");
    let running = start(outbox, settings(), table([named("main", &old)]));
    sleep(SECOND / 2).await;
    running.routes.drain(Instant::now() + SECOND).await;
    running.outbox.push(&hook(100, "acme"), ["main"]);
    sleep(10 * SECOND).await;
    assert_eq!((old.calls().len(), running.outbox.len()), (4, 97));
    let deadline = Instant::now() + SECOND;
    running
        .routes
        .swap(table([named("main", &new)]), deadline)
        .await;
    sleep(26 * SECOND).await;
    assert!(running.outbox.is_empty());
    assert_eq!(running.outbox.take_dead().len(), 0);
}
