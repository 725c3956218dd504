//! A body that the store compresses is read and counted as it was accepted.

use serde_json::json;

use super::fixture::{Fixture, hook_of};
use crate::database::values;
use crate::model::HookQuery;
use crate::wait::until;

on_both_stores!(a_compressible_body_keeps_its_content_and_size);

async fn a_compressible_body_keeps_its_content_and_size(mut store: Fixture) {
    let body = json!({"padding": "text ".repeat(20_000), "order": "text 4711"}).to_string();
    let id = store.add(hook_of("acme", "github", &body, &["main"])).await;
    store.restart(|_| {}).await;

    assert!(store.body(id).await.unwrap().unwrap() == body.as_bytes());
    assert!(store.envelope(id).await.unwrap().unwrap().body() == &body);
    let query = HookQuery {
        text: Some("text 4711".to_owned()),
        limit: 10,
        ..HookQuery::default()
    };
    let found = store.list_hooks(&query).await.unwrap().entries;
    assert_eq!(found[0].summary.size, body.len() as i64);
    if store.cluster().is_none() {
        assert!(found[0].stored_size < 2_000, "{}", found[0].stored_size);
    }
    until("the quota counts the original size", async || {
        store.prune().await.unwrap();
        store.backlog_bytes("acme") == body.len() as u64
    })
    .await;
    assert!(store.claim(1).await[0].envelope.body() == &body);

    if store.cluster().is_none() {
        for size in [values!["x"], values![-1_i64], values![1_i64 << 40]] {
            store.tamper("UPDATE hooks SET body_size = $1", size).await;
            let all = HookQuery {
                text: None,
                ..query.clone()
            };
            let found = store.list_hooks(&all).await.unwrap().entries;
            assert!((1..2_000).contains(&found[0].summary.size));
        }
    }
}
