//! Operators' actions.

use futures_util::future::try_join_all;
use serde_json::json;

use super::fixture::{
    Fixture, HOUR, ORDERED, dead, delivered, filter, hook, hook_of, ids, new_id, retry,
};
use crate::model::{
    Backlog, Filter, NewReplay, ReplayChange, ReplayKind, ReplayStart, ReplayState,
};
use crate::wait::until;

on_both_stores!(
    a_pause_survives_a_restart_and_a_probe_passes_it,
    a_resend_reaches_only_the_named_sink,
    a_replay_requeues_and_counts_each_dead_letter_once,
    dead_lettering_takes_the_matches_that_are_not_in_flight,
    the_backlog_of_a_source_is_found_beside_a_large_one,
    a_backlog_that_is_dead_lettered_in_several_steps_is_replayed_in_order,
    a_blocked_key_is_visible_until_its_head_is_dead_lettered,
);

async fn a_pause_survives_a_restart_and_a_probe_passes_it(mut store: Fixture) {
    store.set_paused("main", true).await.unwrap();
    let hooks = [store.add(hook()).await, store.add(hook()).await];
    store.restart(|_| {}).await;
    store.claim(0).await;
    assert_eq!(store.probe("main").await.unwrap().as_deref(), Some("acme"));
    assert_eq!(ids(&store.claim(1).await), hooks[..1]);
    store.set_paused("main", false).await.unwrap();
    assert_eq!(ids(&store.claim(1).await), hooks[1..]);
}

async fn a_resend_reaches_only_the_named_sink(store: Fixture) {
    let hook = hook_of("acme", "github", "{}", &["a", "b"]);
    let (id, replay) = (store.add_ended(hook, delivered()).await, new_id());
    for (id, sink, is_found) in [(new_id(), "a", false), (id, "c", false), (id, "b", true)] {
        assert_eq!(
            store.resend(id, Some(sink), replay).await.unwrap(),
            is_found
        );
    }
    let due = store.claim(1).await.remove(0);
    assert_eq!((&*due.sink, due.replay_id), ("b", Some(replay.to_string())));
}

async fn a_replay_requeues_and_counts_each_dead_letter_once(store: Fixture) {
    let all = Filter::default();
    for _ in 0..3 {
        store.add_ended(hook(), dead()).await;
    }
    let new = || NewReplay {
        kind: ReplayKind::Dlq,
        to: None,
        id: new_id(),
        filter: all.clone(),
        rate: 1,
        max_lag_ms: 100,
    };
    let ReplayStart::Created(replay) = store.start_replay(&new()).await.unwrap() else {
        unreachable!("there was no other replay");
    };
    let again = store.start_replay(&new()).await.unwrap();
    let ReplayStart::Exists(same) = again else {
        unreachable!("the filter is the same");
    };
    assert_eq!(same.id, replay.id);

    let letters = store.scan_dead_letters(&all, None, 10).await.unwrap();
    let hooks: Vec<_> = letters.iter().map(|letter| letter.cursor.hook).collect();
    for (state, requeued) in [(ReplayState::Paused, 0), (ReplayState::Running, 3)] {
        let change = ReplayChange {
            state: Some(state),
            ..ReplayChange::default()
        };
        store.update_replay(&replay.id, change).await.unwrap();
        assert_eq!(
            store
                .requeue(&replay, &"main".into(), &hooks, Vec::new())
                .await
                .unwrap(),
            requeued
        );
    }
    for (due, end) in store
        .claim(3)
        .await
        .into_iter()
        .zip([delivered(), dead(), retry(HOUR)])
    {
        store.settle([due], end).await;
    }
    store.dead_letter(&all, None).await.unwrap();
    store.complete_replay(&same).await.unwrap();
    let done = store
        .list_replays(Some(ReplayState::Done))
        .await
        .unwrap()
        .remove(0);
    assert_eq!(
        [done.total, done.moved, done.delivered, done.dead],
        [3, 3, 1, 2]
    );
}

async fn dead_lettering_takes_the_matches_that_are_not_in_flight(store: Fixture) {
    let failing = store.add_ended(hook(), retry(HOUR)).await;
    store.add(hook()).await;
    let in_flight = store.claim(1).await;
    store.set_paused("main", true).await.unwrap();
    store.add(hook()).await;
    store
        .add(hook_of("globex", "stripe", "{}", &["main"]))
        .await;
    assert_eq!(
        store.backlog_of("acme", Some("github")).await.unwrap(),
        Backlog {
            pending: 3,
            in_flight: 1
        }
    );

    let result = store
        .dead_letter(&filter(json!({"tenant": "acme"})), None)
        .await
        .unwrap();
    assert_eq!(
        (result.dead_lettered, result.in_flight, result.more),
        (2, 1, false)
    );
    store.settle(in_flight, delivered()).await;
    store.expect_counts(1, 0, 2).await;
    let by_id = filter(json!({"id": failing}));
    let letter = store
        .list_dead_letters(&by_id, None, 1)
        .await
        .unwrap()
        .entries
        .remove(0);
    assert_eq!(letter.code.as_deref(), Some("DeadLetteredByOperator"));
    assert_eq!(
        letter.reason,
        "dead-lettered by an operator after: the queue is down"
    );

    store.dead_letter(&Filter::default(), None).await.unwrap();
    until("the empty sink reports no lag", async || {
        let sinks = store.overview().await.unwrap().sinks;
        sinks.iter().all(|sink| sink.oldest_due.is_none())
    })
    .await;
}

async fn a_backlog_that_is_dead_lettered_in_several_steps_is_replayed_in_order(store: Fixture) {
    let all = Filter::default();
    store.add(hook()).await;
    let in_flight = store.claim(1).await;
    try_join_all((0..600).map(|_| store.insert(hook())))
        .await
        .unwrap();
    let first = store.dead_letter(&all, None).await.unwrap();
    store.settle(in_flight, retry(HOUR)).await;
    store.dead_letter(&all, Some(first.as_of)).await.unwrap();
    let letters = store.scan_dead_letters(&all, None, 1_000).await.unwrap();
    assert_eq!(letters.len(), 601);
    assert!(letters.is_sorted_by_key(|letter| letter.cursor.hook));
}

async fn a_blocked_key_is_visible_until_its_head_is_dead_lettered(mut store: Fixture) {
    let hook = |key: &str| hook_of("acme", "shop", &json!({"key": key}).to_string(), &[ORDERED]);
    let all = Filter::default();
    let head = store.add_ended(hook("order-1"), retry(HOUR)).await;
    let mut queued = Vec::new();
    for _ in 0..4 {
        queued.push(store.add(hook("order-1")).await);
    }
    store.add_ended(hook("order-2"), delivered()).await;
    store.restart(|_| {}).await;

    let keys = store.blocked_keys(&all, 10).await.unwrap();
    let [key] = &keys[..] else {
        unreachable!("{keys:?}")
    };
    assert_eq!(
        (key.hook, key.waiting, &*key.reason),
        (head, 4, "the queue is down")
    );
    assert!(key.key.contains("order-1"), "{key:?}");
    let blocked = store.deliveries(queued[1]).await.remove(0);
    assert_eq!((blocked.blocked_by, blocked.due_at), (Some(head), None));
    until("the sink reports the key", async || {
        let sinks = store.overview().await.unwrap().sinks;
        sinks.iter().any(|sink| sink.blocked_keys == 1)
    })
    .await;

    // Neither of these lets a hook overtake the head.
    store.resend(queued[1], None, new_id()).await.unwrap();
    store
        .dead_letter(&filter(json!({"id": queued[0]})), None)
        .await
        .unwrap();
    store.claim(0).await;

    store
        .dead_letter(&filter(json!({"id": head})), None)
        .await
        .unwrap();
    assert!(store.blocked_keys(&all, 10).await.unwrap().is_empty());
    let next = store.claim(1).await;
    assert_eq!(ids(&next), [queued[1]]);

    // Dead-lettering a whole key leaves it usable.
    store.settle(next, retry(HOUR)).await;
    assert_eq!(
        store.dead_letter(&all, None).await.unwrap().dead_lettered,
        3
    );
    store.add_ended(hook("order-1"), delivered()).await;
    store.expect_counts(0, 0, 5).await;
}

async fn the_backlog_of_a_source_is_found_beside_a_large_one(store: Fixture) {
    store.add(hook_of("acme", "small", "{}", &["a", "z"])).await;
    store.add(hook_of("globex", "small", "{}", &["a"])).await;
    let large = || hook_of("acme", "large", "{}", &["a", "b", "c", "d", "e"]);
    try_join_all((0..200).map(|_| store.insert(large())))
        .await
        .unwrap();
    for (tenant, source, pending) in [
        ("acme", "empty", 0),
        ("acme", "small", 2),
        ("acme", "small", 0),
        ("initech", "small", 0),
        ("globex", "small", 1),
    ] {
        let backlog = store.backlog_of(tenant, Some(source)).await.unwrap();
        assert_eq!(backlog.pending, pending, "{tenant} {source}");
        let filter = filter(json!({"tenant": tenant, "source_id": source}));
        let ended = store.dead_letter(&filter, None).await.unwrap();
        assert_eq!(ended.dead_lettered as i64, pending, "{tenant} {source}");
    }
}
