//! The store reports why deliveries are still pending.

use dispatch_api::dispatch::UNROUTED;

use super::fixture::{Fixture, HOUR, ORDERED, hook_of, retry};

on_both_stores!(
    the_retries_of_one_tenant_hide_no_other,
    unrouted_hooks_are_counted_up_to_a_limit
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

async fn unrouted_hooks_are_counted_up_to_a_limit(store: Fixture) {
    for (tenant, sink) in [("acme", UNROUTED), ("acme", "main"), ("default", UNROUTED)] {
        store.add(hook_of(tenant, "shop", "{}", &[sink])).await;
    }
    store.expect_counts(3, 0, 0).await;
    for (tenant, limit, count) in [
        (None, 9, 2),
        (None, 1, 1),
        (Some("acme"), 9, 1),
        (Some("default"), 9, 1),
    ] {
        let groups = store.unrouted(tenant, limit).await.unwrap();
        let groups = groups.iter().map(|group| (&*group.source, group.count));
        assert_eq!(Vec::from_iter(groups), vec![("shop", 1); count]);
    }
}
