//! Search, with and without the index. In tests, a block has 20 hooks and a page examines 400.

use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::message::EnvelopeId;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::fixture::{Fixture, filter, hook_of, new_id, with_key};
use crate::model::{HookQuery, NewHook};
use crate::wait::until;

on_both_stores!(
    the_index_changes_what_a_search_reads_but_not_what_it_finds,
    a_text_search_stops_says_how_far_it_got_and_continues,
    the_index_survives_corrupt_and_deleted_hooks,
    a_restart_within_a_block_hides_no_hook,
);

/// Its key expires at once.
fn event(tenant: &str, key: &str, received_at: i64, event_type: &str) -> NewHook {
    let envelope = Envelope::new(
        new_id(),
        format!("{tenant}.shop"),
        received_at,
        format!("Order {key}"),
    )
    .with_tenant(tenant)
    .with_event_type(event_type);
    with_key(NewHook::new(envelope, Vec::new()), key, Duration::ZERO)
}

async fn add_others(store: &Fixture, count: usize) {
    join_all((0..count).map(|_| store.add(hook_of("other", "github", "{}", &[])))).await;
}

fn query(mut fields: Value) -> HookQuery {
    let mut take = |name| Some(fields.as_object_mut()?.remove(name)?.as_str()?.to_owned());
    HookQuery {
        key: take("key"),
        text: take("text"),
        filter: filter(fields),
        limit: 2,
        ..HookQuery::default()
    }
}

#[derive(Default)]
struct Results {
    ids: Vec<EnvelopeId>,
    examined: i64,
}

async fn search(store: &Fixture, mut query: HookQuery) -> Results {
    let mut results = Results::default();
    loop {
        let page = store.list_hooks(&query).await.unwrap();
        results
            .ids
            .extend(page.entries.iter().filter_map(|hook| hook.summary.id));
        results.examined += page.scan.examined;
        assert_eq!(page.scan.complete, page.next.is_none());
        query.cursor = page.next;
        if page.scan.complete {
            return results;
        }
    }
}

async fn index(store: &Fixture, blocks: usize) {
    for _ in 0..blocks {
        until("a block is indexed", async || {
            store.extend_index().await.unwrap()
        })
        .await;
    }
}

async fn the_index_changes_what_a_search_reads_but_not_what_it_finds(store: Fixture) {
    let first = store.add(event("acme", "4711", 5_000, "paid")).await;
    let odd = store.add(event("acme", "é\"\\\0%", 6_000, "4711")).await;
    add_others(&store, 100).await;
    let imported = store.add(event("globex", "4711", 2_000, "shipped")).await;
    add_others(&store, 97).await;
    let last = store.add(event("acme", "47110", 7_000, "paid")).await;
    store.prune().await.unwrap();
    let cases = [
        (json!({"key": "4711"}), vec![imported, first]),
        (json!({"key": "4711", "tenant": "acme"}), vec![first]),
        (json!({"key": "47110"}), vec![last]),
        (json!({"key": "é\"\\\0%"}), vec![odd]),
        (json!({"key": "471"}), vec![]),
        (json!({"id": first}), vec![first]),
        (json!({"id": first, "tenant": "globex"}), vec![]),
        (json!({"event_type": "paid"}), vec![last, first]),
        (json!({"source_id": "acme.shop"}), vec![last, odd, first]),
        (
            json!({"since": 2_000, "until": 5_000}),
            vec![imported, first],
        ),
        (json!({"since": 5_001, "event_type": "paid"}), vec![last]),
        (
            json!({"text": "order 4711", "tenant": "acme"}),
            vec![last, first],
        ),
    ];
    for (blocks, max_examined) in [(0, 201), (10, 41)] {
        index(&store, blocks).await;
        for (fields, expected) in &cases {
            let results = search(&store, query(fields.clone())).await;
            assert_eq!(results.ids, *expected, "{fields}, {blocks} blocks");
            assert!(results.examined <= max_examined, "{fields}");
        }
    }
    let of_tenant = search(&store, query(json!({"tenant": "globex"}))).await;
    assert_eq!(of_tenant.examined, 1);
}

async fn a_text_search_stops_says_how_far_it_got_and_continues(store: Fixture) {
    let wanted = store.add(event("acme", "4711", 5_000, "paid")).await;
    store
        .add(hook_of("other", "github", &"x".repeat(4 << 20), &[]))
        .await;
    add_others(&store, 450).await;
    let mut query = query(json!({"text": "4711"}));
    let page = store.list_hooks(&query).await.unwrap();
    assert!(page.entries.is_empty() && !page.scan.complete);
    assert_eq!(page.scan.reached_at, Some(1));
    query.cursor = page.next;
    let rest = search(&store, query).await;
    assert_eq!(rest.ids, [wanted]);
    assert_eq!(page.scan.examined + rest.examined, 452);
}

async fn the_index_survives_corrupt_and_deleted_hooks(mut store: Fixture) {
    add_others(&store, 20).await;
    store.rows("UPDATE hooks SET request = '{'").await;
    store.restart(|_| {}).await;
    index(&store, 1).await;
    store.rows("DELETE FROM hooks").await;
    store.restart(|_| {}).await;
    let id = store.add(event("acme", "4711", 1, "paid")).await;
    assert_eq!(
        search(&store, query(json!({"key": "4711"}))).await.ids,
        [id]
    );

    add_others(&store, 19).await;
    index(&store, 1).await;
    store.expire_index().await.unwrap();
    let blocks = "SELECT block FROM hook_terms UNION SELECT last_hook FROM hook_blocks";
    assert_eq!(store.rows(blocks).await.len(), 1);
    assert_eq!(
        search(&store, query(json!({"key": "4711"}))).await.ids,
        [id]
    );
}

async fn a_restart_within_a_block_hides_no_hook(mut store: Fixture) {
    let mut ids = Vec::new();
    for key in 0..70 {
        if key == 7 {
            store.restart(|_| {}).await;
        }
        ids.push(store.add(event("acme", &key.to_string(), 1, "paid")).await);
    }
    index(&store, 3).await;
    for (key, id) in ids.into_iter().enumerate() {
        let results = search(&store, query(json!({"key": key.to_string()}))).await;
        assert_eq!(results.ids, [id], "{key}");
    }
}
