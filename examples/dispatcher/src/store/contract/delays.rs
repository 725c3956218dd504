//! The store reports why deliveries are still pending.

use dispatch_api::dispatch::UNROUTED;

use super::fixture::{Fixture, HOUR, ORDERED, dead, delivered, hook_of, retry};
use crate::model::Cutoff;

on_both_stores!(
    an_erasure_covers_a_success_after_its_cutoff,
    dead_letters_count_from_their_first_attempt_unless_they_are_too_large,
    the_history_of_a_lane_outlasts_its_node,
    the_retries_of_one_tenant_hide_no_other,
    unrouted_hooks_are_counted_up_to_a_limit_for_each_tenant
);

async fn the_retries_of_one_tenant_hide_no_other(store: Fixture) {
    let hook = |tenant, sink| hook_of(tenant, "github", r#"{"key":"a"}"#, &[sink]);
    let mut ids = Vec::new();
    for (tenant, sink, first_at) in [
        ("acme", "main", 20),
        ("acme", "main", 10),
        ("acme", "main", 30),
        ("globex", "main", 40),
        ("globex", ORDERED, 50),
    ] {
        ids.push(store.add(hook(tenant, sink)).await.to_string());
        let mut due = store.claim(1).await;
        due[0].tries.first_at = Some(first_at);
        store.settle(due, retry(HOUR)).await;
    }
    for tenant in ["globex", "untried"] {
        store.add(hook(tenant, "main")).await;
    }
    store.expect_counts(7, 5, 0).await;

    for (limit, is_partial) in [(100, false), (2, true)] {
        let retries = store.retries(limit).await.unwrap();
        let mut found = Vec::new();
        for (sink, lanes) in &retries.sinks {
            for (tenant, retry) in lanes {
                let error = retry.error.as_ref().unwrap();
                assert_eq!(error.reason, "the queue is down");
                found.push((
                    &**sink,
                    &**tenant,
                    retry.since,
                    &error.hook,
                    retry.is_blocking,
                ));
            }
        }
        let expected = [
            ("main", "acme", 10, &ids[1], false),
            ("main", "globex", 40, &ids[3], false),
            (ORDERED, "globex", 50, &ids[4], true),
        ];
        assert_eq!(found, expected);
        assert_eq!(retries.partial.contains("main"), is_partial);
    }
}

async fn unrouted_hooks_are_counted_up_to_a_limit_for_each_tenant(store: Fixture) {
    for (tenant, source, sink) in [
        ("acme", "shop", UNROUTED),
        ("acme", "shop", UNROUTED),
        ("acme", "shop", "main"),
        ("acme", "shpo", UNROUTED),
        ("default", "shop", UNROUTED),
    ] {
        store.add(hook_of(tenant, source, "{}", &[sink])).await;
    }
    store.expect_counts(5, 0, 0).await;
    assert_eq!(store.count_unrouted(), 4);
    for (limit, expected) in [
        (9, "acme shop 2, acme shpo 1, default shop 1"),
        (1, "acme shop 1, default shop 1"),
    ] {
        let groups = store.unrouted(limit).await.unwrap().into_iter();
        let groups =
            groups.map(|group| format!("{} {} {}", group.tenant, group.source, group.count));
        let mut groups = Vec::from_iter(groups);
        groups.sort();
        assert_eq!(groups.join(", "), expected);
    }
}

async fn an_erasure_covers_a_success_after_its_cutoff(store: Fixture) {
    for tenant in ["acme", "globex"] {
        for end in [dead(), delivered()] {
            let hook = hook_of(tenant, "github", "{}", &["main"]);
            store.add_ended(hook, end).await;
        }
    }

    let cutoff = Cutoff {
        at: 1,
        ..Cutoff::NONE
    };
    store.erase_tenant("acme", cutoff).await.unwrap();

    let sql = "SELECT tenant FROM last_hooks WHERE source <> 'github'";
    let rows = store.rows(sql).await;
    let tenants = rows.iter().map(|row| row.get::<String>("tenant").unwrap());
    assert_eq!(Vec::from_iter(tenants), ["globex"]);
}

async fn dead_letters_count_from_their_first_attempt_unless_they_are_too_large(store: Fixture) {
    for tenant in ["acme", "acme", "globex", "globex"] {
        let hook = hook_of(tenant, "github", "{}", &["main"]);
        store.add_ended(hook, dead()).await;
    }
    let enlarge = "UPDATE deliveries SET code = 'MessageTooLarge' WHERE tenant = 'globex'";
    store.tamper(enlarge, Vec::new()).await;

    let lanes = &store.retries(100).await.unwrap().histories["main"];
    let starts = lanes
        .iter()
        .map(|(tenant, it)| (&**tenant, it.retrying_since));
    assert_eq!(Vec::from_iter(starts), [("acme", Some(1))]);
}

async fn the_history_of_a_lane_outlasts_its_node(mut store: Fixture) {
    let hook = |tenant| hook_of(tenant, "github", "{}", &["main"]);
    store.add_ended(hook("acme"), dead()).await;
    let age = "UPDATE deliveries SET due = due - 200000";
    store.tamper(age, Vec::new()).await;
    for end in [dead(), dead(), retry(HOUR)] {
        store.add_ended(hook("acme"), end).await;
    }
    for end in [retry(HOUR), retry(HOUR), retry(HOUR), delivered()] {
        store.add_ended(hook("globex"), end).await;
    }
    // A closing PostgreSQL store drops the activity that it cannot write within five seconds.
    store.flush_activity().await.unwrap();
    store.restart(|_| {}).await;
    store.expect_counts(4, 4, 3).await;

    let retries = store.retries(100).await.unwrap();
    let lanes = &retries.histories["main"];
    let (acme, globex) = (&lanes["acme"], &lanes["globex"]);
    assert_eq!([acme.pending, acme.recent_dead_letters], [1, 2]);
    assert!(acme.earlier_dead_letter_at.is_some());
    assert_eq!(acme.first_dead_letter_at, Some(1));
    assert_eq!(acme.delivered_at, 0);
    assert_eq!([globex.pending, globex.recent_dead_letters], [2, 0]);
    assert_eq!(globex.retrying_since, Some(1));
    assert!(globex.delivered_at > 0);
    assert_eq!(retries.delivered_at["main"], globex.delivered_at);
}
