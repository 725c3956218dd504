//! The quarantine.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::fixture::{
    Fixture, HOUR, NO_LIMITS, filter, hook, hook_of, new_id, request_of, with_key,
};
use crate::model::{
    Filter, Kept, NewHook, NewReplay, Order, QuarantineLimits, Quarantined, ReplayKind, ReplayStart,
};
use crate::wait::until;

on_both_stores!(
    a_flood_stops_at_each_limit,
    entries_are_listed_deleted_and_expired,
    a_request_is_released_once,
);

async fn a_flood_stops_at_each_limit(store: Fixture) {
    let request = |source| request_of(&hook_of("acme", source, "body", &[]));
    let bytes = 3 * request("a").stored_bytes() as u64;
    for (limits, expected) in [
        (
            QuarantineLimits {
                max_bytes: bytes,
                ..NO_LIMITS
            },
            [3, 0],
        ),
        (
            QuarantineLimits {
                max_entries: 3,
                ..NO_LIMITS
            },
            [3, 0],
        ),
        (
            QuarantineLimits {
                max_source_bytes: bytes,
                ..NO_LIMITS
            },
            [3, 3],
        ),
        (
            QuarantineLimits {
                max_source_entries: 3,
                ..NO_LIMITS
            },
            [3, 3],
        ),
    ] {
        for (source, expected) in ["a", "b"].into_iter().zip(expected) {
            let mut results =
                join_all((0..6).map(|_| store.quarantine(request(source), &limits))).await;
            results.retain(|result| result.clone().unwrap() == Quarantined::Stored);
            assert_eq!(results.len(), expected, "{limits:?}");
        }
        let usage = &store.quarantine_usage().await.unwrap()[0];
        assert_eq!((usage.entries, usage.bytes), (3, bytes as i64));
        store
            .delete_quarantined(&Filter::default(), 100)
            .await
            .unwrap();
        assert_eq!(store.quarantine_usage().await.unwrap(), []);
    }
}

async fn entries_are_listed_deleted_and_expired(store: Fixture) {
    let mut requests = ["a", "b", "a"].map(|name| request_of(&hook_of(name, name, "body", &[])));
    for (time, request) in (0..).zip(&mut requests) {
        request.entry.received_at = time;
        store.quarantine(request.clone(), &NO_LIMITS).await.unwrap();
    }
    let brief = QuarantineLimits {
        keep: Duration::ZERO,
        ..NO_LIMITS
    };
    store.quarantine(request_of(&hook()), &brief).await.unwrap();
    until("the entry expires", async || {
        store.prune().await.unwrap();
        store.quarantine_usage().await.unwrap().len() == 2
    })
    .await;

    for (fields, order, expected) in [
        (json!({}), Order::NewestFirst, &[2, 1, 0][..]),
        (json!({"source_id": "a"}), Order::OldestFirst, &[0, 2]),
        (json!({"tenant": "b"}), Order::OldestFirst, &[1]),
        (json!({"since": 1, "until": 1}), Order::OldestFirst, &[1]),
        (
            json!({"id": requests[2].entry.id}),
            Order::OldestFirst,
            &[2],
        ),
    ] {
        let (filter, mut times, mut after) = (filter(fields), Vec::new(), None);
        loop {
            let page = store
                .list_quarantined(&filter, order, after, 2)
                .await
                .unwrap();
            times.extend(page.entries.iter().map(|entry| entry.received_at));
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        assert_eq!(times, expected, "{filter:?}");
    }

    let [oldest, next, _] = requests;
    let deleted = store
        .delete_quarantined(&Filter::default(), 1)
        .await
        .unwrap();
    assert_eq!(
        (deleted.deleted, deleted.bytes),
        (1, oldest.stored_bytes() as u64)
    );
    assert_eq!(store.quarantined(oldest.entry.id).await.unwrap(), None);
    assert_eq!(store.quarantined(next.entry.id).await.unwrap(), Some(next));
}

async fn a_request_is_released_once(store: Fixture) {
    let (first, duplicate) = (hook(), with_key(hook(), "event", HOUR));
    for hook in [&first, &duplicate] {
        store
            .quarantine(request_of(hook), &NO_LIMITS)
            .await
            .unwrap();
    }
    let new = NewReplay {
        id: new_id(),
        kind: ReplayKind::Quarantine,
        to: None,
        filter: Filter::default(),
        rate: 1,
        max_lag_ms: 1,
    };
    let ReplayStart::Created(replay) = store.start_replay(&new).await.unwrap() else {
        panic!("no replay was created");
    };
    let copy = || NewHook::new(first.envelope.clone(), first.sinks.clone());
    let results = join_all((0..3).map(|_| store.release(copy(), Some(&replay.id)))).await;
    let released: Vec<_> = results.into_iter().filter_map(Result::unwrap).collect();
    assert_eq!(released, [Kept::New]);
    assert_eq!(store.claim(1).await[0].replay_id.as_ref(), Some(&replay.id));

    let original = store.add(with_key(hook(), "event", HOUR)).await;
    let released = store.release(duplicate, Some(&replay.id)).await.unwrap();
    assert_eq!(released, Some(Kept::Repeat(original)));
    assert_eq!(store.quarantine_usage().await.unwrap(), []);
    let replay = store.replay(&replay.id).await.unwrap().unwrap();
    assert_eq!((replay.kind, replay.total, replay.moved), (new.kind, 2, 1));
}
