//! What claims and settlements leave in the store. `sink_testkit::outbox` tests what they return.

use std::time::Duration;

use dispatch_api::dispatch::{Claim, DispatchSettings, End, Outbox as _};

use super::fixture::{
    Fixture, ORDERED, dead, delivered, hook, hook_of, ids, new_id, retry, transient,
};
use crate::database::values;
use crate::model::DeliveryState::{Dead, Delivered, Pending};

on_both_stores!(
    a_corrupt_hook_is_dead_lettered_and_delays_no_other,
    only_the_last_hundred_failures_are_stored,
    a_move_adds_the_missing_sinks_or_dead_letters,
    an_older_hook_that_is_moved_to_a_key_goes_before_a_head_that_is_not_in_flight,
    a_moved_hook_does_not_pass_an_older_one_that_is_blocked,
    claims_stay_within_the_byte_limit_and_serve_every_tenant,
);

async fn a_corrupt_hook_is_dead_lettered_and_delays_no_other(mut store: Fixture) {
    let hook_with = |body: &str| hook_of("acme", "github", body, &["main", ORDERED]);
    let hook = || hook_with("{}");
    let mut corrupt = Vec::new();
    for (sql, size) in [
        ("UPDATE hooks SET body = id WHERE id = $1", 2),
        ("UPDATE hooks SET body = id WHERE id = $1", 10_000),
        ("UPDATE hooks SET request = '{' WHERE id = $1", 2),
    ] {
        let id = store.add(hook_with(&" ".repeat(size))).await;
        store.tamper(sql, values![id]).await;
        corrupt.push(id);
    }
    store
        .tamper("UPDATE deliveries SET attempts = 1", Vec::new())
        .await;
    let intact = store.add(hook()).await;
    store.restart(|_| {}).await;
    assert_eq!(ids(&store.claim(2).await), [intact, intact]);
    store.expect_counts(2, 0, 6).await;
    for id in corrupt {
        for delivery in store.deliveries(id).await {
            assert_eq!(
                (delivery.state, delivery.code.as_deref()),
                (Dead, Some("Damaged"))
            );
        }
    }
}

async fn only_the_last_hundred_failures_are_stored(store: Fixture) {
    let id = store.add(hook()).await;
    // A resend resets the attempt number, but not the history.
    for _ in 0..2 {
        for _ in 0..54 {
            store
                .settle(store.claim(1).await, retry(Duration::ZERO))
                .await;
        }
        store.settle(store.claim(1).await, dead()).await;
        store.resend(id, None, new_id()).await.unwrap();
    }
    let failures = store.deliveries(id).await.remove(0).failures.unwrap();
    let attempts: Vec<_> = failures.iter().map(|failure| failure.attempt).collect();
    assert_eq!(attempts, (11..=55).chain(1..=55).collect::<Vec<_>>());
}

async fn a_move_adds_the_missing_sinks_or_dead_letters(store: Fixture) {
    let id = store
        .add(hook_of("acme", "github", "{}", &["a", "b"]))
        .await;
    let to = |sinks: &[&str]| {
        End::Moved(
            sinks.iter().map(|sink| (*sink).into()).collect(),
            transient(),
        )
    };
    let states = async || -> Vec<_> {
        let deliveries = store.deliveries(id).await.into_iter();
        deliveries
            .map(|delivery| (delivery.sink, delivery.state))
            .collect()
    };
    for due in store.claim(2).await {
        let end = if &*due.sink == "a" {
            delivered()
        } else {
            to(&["a", "c"])
        };
        store.settle([due], end).await;
    }
    assert_eq!(
        states().await,
        [("a".into(), Delivered), ("c".into(), Pending)]
    );
    store.settle(store.claim(1).await, to(&["a"])).await;
    assert_eq!(
        states().await,
        [("a".into(), Delivered), ("c".into(), Dead)]
    );
    store.expect_counts(0, 0, 1).await;
}

async fn an_older_hook_that_is_moved_to_a_key_goes_before_a_head_that_is_not_in_flight(
    store: Fixture,
) {
    let add = async |sink| {
        store
            .add(hook_of("acme", "github", r#"{"key":1}"#, &[sink]))
            .await
    };
    for (head_ends, expected) in [
        (Some(End::NotTried), [0, 1, 2]),
        (Some(retry(Duration::from_secs(3_600))), [0, 1, 2]),
        (None, [1, 0, 2]),
    ] {
        let older = add("main").await;
        let moving = store.claim(1).await;
        let hooks = [older, add(ORDERED).await, add(ORDERED).await];
        let (mut head, mut order) = (store.claim(1).await, Vec::new());
        if let Some(end) = head_ends {
            store.settle(std::mem::take(&mut head), end).await;
        }
        store
            .settle(moving, End::Moved(vec![ORDERED.into()], transient()))
            .await;
        head.extend(store.claim(1 - head.len()).await);
        while !head.is_empty() {
            order.extend(ids(&head));
            store.settle(head, delivered()).await;
            head = store.claim(usize::from(order.len() < 3)).await;
        }
        assert_eq!(order, expected.map(|index| hooks[index]));
    }
}

async fn a_moved_hook_does_not_pass_an_older_one_that_is_blocked(store: Fixture) {
    let add = async |sink| {
        store
            .add(hook_of("acme", "github", r#"{"key":1}"#, &[sink]))
            .await
    };
    let to_ordered = || End::Moved(vec![ORDERED.into()], transient());
    let (first, second) = (add("main").await, add("main").await);
    let mut moving = store.claim(2).await;
    let third = add(ORDERED).await;
    let head = store.claim(1).await;
    store.settle([moving.remove(0)], to_ordered()).await;
    store.claim(0).await;
    store.settle(head, End::NotTried).await;
    store.settle(moving, to_ordered()).await;
    let mut order = Vec::new();
    for _ in 0..3 {
        let head = store.claim(1).await;
        order.extend(ids(&head));
        store.settle(head, delivered()).await;
    }
    order.retain(|id| *id != third);
    assert_eq!(order, [first, second]);
}

async fn claims_stay_within_the_byte_limit_and_serve_every_tenant(store: Fixture) {
    let body = "x".repeat(10_000);
    for tenant in ["a", "b", "c"].repeat(3) {
        store.add(hook_of(tenant, "github", &body, &["main"])).await;
    }
    let mut settings = DispatchSettings::default();
    settings.max_inflight_bytes = (2 * body.len()).try_into().unwrap();
    for tenant in ["a", "b", "c", "a"] {
        let mut claim = Claim::new(&settings);
        store.store.claim(&mut claim).await.unwrap();
        let due = claim.take_due();
        let tenants = Vec::from_iter(due.iter().map(|due| due.envelope.tenant_id()));
        assert_eq!(tenants, [Some(tenant)]);
        store.settle(due, delivered()).await;
    }
}
