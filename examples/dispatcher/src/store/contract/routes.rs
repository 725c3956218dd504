//! What a route change or a tenant's pause does to pending deliveries.

use std::time::Duration;

use dispatch_api::dispatch::DueDelivery;
use dispatch_api::filter::Filter;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::routes::{DeliveryOptions, NamedSink, RouteChange, RouteTable};
use serde_json::json;

use super::fixture::{Fixture, HOUR, ORDERED, delivered, eventually, hook_of, ids, retry};
use super::swaps::Endpoint;
use crate::store::model::Revision;
use crate::store::{Key, Router, RoutesVersion, Store};

on_both_stores!(
    renamed_sinks_keep_their_backlog_and_pause_across_a_restart,
    a_swap_ends_backoffs_whether_or_not_the_name_changes,
    a_failed_head_stays_ahead_of_its_key,
    only_the_changed_source_leaves_a_shared_lane,
    a_preview_predicts_what_is_moved_filtered_and_dead_lettered,
    a_removed_tenant_is_dead_lettered_although_paused_or_in_flight,
    a_pause_follows_a_tenant_to_a_shared_sink_and_stops_no_other,
);

/// `a=1 b=2`: the sinks `a` and `b`, with the destinations 1 and 2.
fn sinks(text: &str) -> Vec<NamedSink> {
    let sinks = text.split_whitespace().map(|text| {
        let (name, destination) = text.split_once('=').unwrap();
        let mut options = DeliveryOptions::default();
        options.ordered = name == ORDERED;
        Endpoint::default()
            .named(name, destination)
            .with_options(options)
    });
    sinks.collect()
}

fn source(id: &str, text: &str) -> RouteTable {
    RouteTable::new().with_source(id, sinks(text), HeaderForwarding::Default)
}

fn version(table: &RouteTable) -> RoutesVersion {
    RoutesVersion {
        file: table.fingerprint(),
        revision: Revision::default(),
    }
}

async fn start(store: &Store, table: RouteTable) -> Router {
    let version = version(&table);
    Router::start(store, table, version).await.unwrap()
}

async fn reload(router: &Router, table: RouteTable) {
    let version = version(&table);
    router
        .apply(&RouteChange::replace_all(table), version)
        .await
        .unwrap();
}

async fn until_moved(store: &Fixture) {
    let is_idle = async || store.store.routing().transfers().await.unwrap().is_empty();
    eventually("all transfers end", is_idle).await;
}

fn names(due: &[DueDelivery<Key>]) -> Vec<&str> {
    due.iter().map(|due| &*due.sink).collect()
}

async fn renamed_sinks_keep_their_backlog_and_pause_across_a_restart(mut store: Fixture) {
    drop(start(&store.store, source("github", "a=1 b=2")).await);
    store.set_paused("b", true).await.unwrap();
    store
        .add(hook_of("acme", "github", "{}", &["a", "b"]))
        .await;
    store.settle(store.claim(1).await, delivered()).await;

    store.restart(|_| {}).await;
    let _router = start(&store.store, source("github", "y=2 x=1")).await;
    until_moved(&store).await;
    assert_eq!(
        store.store.routing().paused_sinks().await.unwrap(),
        ["y".into()].into()
    );
    store.claim(0).await;
    store.set_paused("y", false).await.unwrap();
    assert_eq!(names(&store.claim(1).await), ["y"]);
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_node_with_a_wrong_file_does_not_affect_later_changes() {
    let Some(store) = Fixture::postgres().await else {
        return;
    };
    let router = start(&store.store, source("github", "a=1")).await;
    store.set_paused("a", true).await.unwrap();
    let id = store.add(hook_of("acme", "github", "{}", &["a"])).await;
    let github = [dispatch_api::routes::RouteId::Source("github".to_owned())];
    let history = async || {
        let stored = store.store.routing().route_histories(Some(&github)).await;
        stored.unwrap().remove(0).history
    };
    let original = history().await;

    let services = dispatch_api::plugin::HostServices::new();
    let stray = Store::open(&store.settings, &services).await.unwrap();
    drop(start(&stray, source("typo", "a=1")).await);
    assert_ne!(history().await, original);
    stray.close().await.unwrap();
    eventually("the history is corrected", async || {
        history().await == original
    })
    .await;

    reload(&router, source("github", "b=1")).await;
    until_moved(&store).await;
    assert_eq!(store.deliveries(id).await[0].sink, "b");
    store.claim(0).await;
}

async fn a_swap_ends_backoffs_whether_or_not_the_name_changes(store: Fixture) {
    let router = start(&store.store, source("github", "a=1")).await;
    store
        .add_ended(hook_of("acme", "github", "{}", &["a"]), retry(HOUR))
        .await;
    for (next, name) in [("a=2", "a"), ("b=3", "b")] {
        reload(&router, source("github", next)).await;
        until_moved(&store).await;
        let due = store.claim(1).await;
        assert_eq!(names(&due), [name]);
        store.settle(due, retry(HOUR)).await;
    }
    store.expect_counts(1, 1, 0).await;
}

async fn a_failed_head_stays_ahead_of_its_key(store: Fixture) {
    let router = start(&store.store, source("github", "a=1")).await;
    let hook = |sink| hook_of("acme", "github", "{}", &[sink]);
    let first = store.add(hook("a")).await;
    let in_flight = store.claim(1).await;
    reload(&router, source("github", "b=1")).await;
    let second = store.add(hook("b")).await;
    reload(&router, source("github", "ordered=1")).await;
    let third = store.add(hook(ORDERED)).await;
    eventually("the second hook moves", async || {
        store.deliveries(second).await[0].sink == ORDERED
    })
    .await;
    // Long enough for a transfer to end, if it wrongly could.
    tokio::time::sleep(Duration::from_millis(400)).await;
    store.claim(0).await;

    store.settle(in_flight, retry(HOUR)).await;
    for id in [first, second, third] {
        let due = store.claim(1).await;
        assert_eq!(ids(&due), [id]);
        store.settle(due, delivered()).await;
    }
}

async fn only_the_changed_source_leaves_a_shared_lane(store: Fixture) {
    let routes = |github| source("github", github).merge(source("stripe", "a=1"));
    let router = start(&store.store, routes("a=1")).await;
    // Several pages, in two lanes.
    let hooks = (0..900).map(|number| {
        let (tenant, source) = (
            ["acme", "globex"][number % 2],
            ["github", "stripe", "stripe"][number % 3],
        );
        store.add(hook_of(tenant, source, "{}", &["a"]))
    });
    futures_util::future::join_all(hooks).await;
    reload(&router, routes("b=2")).await;
    until_moved(&store).await;
    assert_eq!(store.backlog_of_tenant("acme").await.unwrap().pending, 450);
    for due in store.claim(900).await {
        assert_eq!(&*due.sink == "b", due.envelope.source_id() == "github");
    }
}

async fn a_preview_predicts_what_is_moved_filtered_and_dead_lettered(store: Fixture) {
    let router = start(&store.store, source("github", "a=1 b=2")).await;
    let mut hooks = Vec::new();
    for (body, sink) in [
        (r#"{"paid":true}"#, "a"),
        ("not JSON", "a"),
        ("{}", "a"),
        ("{}", "b"),
    ] {
        hooks.push(store.add(hook_of("acme", "github", body, &[sink])).await);
    }
    let filter = Filter::parse(&json!({"json.paid": "true"})).unwrap();
    let own = sinks("own=1").remove(0).with_filter(filter);
    let table = source("github", "a=1 b=2").with_tenant("acme", [own]);
    let moves = router
        .preview(&RouteChange::set(table.clone()))
        .await
        .unwrap();
    assert_eq!(
        json!(moves),
        json!([
            {"from": "a", "to": ["own"], "outcome": "moved", "pending": 2, "truncated": false},
            {"from": "a", "to": [], "outcome": "filtered", "pending": 1, "truncated": false},
            {"from": "b", "to": [], "outcome": "dead_lettered", "pending": 1, "truncated": false},
        ])
    );
    store.expect_counts(4, 0, 0).await;

    reload(&router, table).await;
    until_moved(&store).await;
    store.expect_counts(2, 0, 1).await;
    assert_eq!(ids(&store.claim(2).await), hooks[..2]);
    assert!(store.deliveries(hooks[2]).await.is_empty());
}

async fn a_removed_tenant_is_dead_lettered_although_paused_or_in_flight(store: Fixture) {
    let shared = source("github", "main=1");
    let router = start(
        &store.store,
        shared.clone().with_tenant("acme", sinks("own=2")),
    )
    .await;
    let hook = || hook_of("acme", "github", "{}", &["own"]);
    let first = store.add(hook()).await;
    let in_flight = store.claim(1).await;
    store.set_paused("own", true).await.unwrap();
    let second = store.add(hook()).await;

    reload(&router, shared).await;
    store.expect_counts(1, 0, 1).await;
    assert!(!router.settled("acme", Duration::ZERO).await.unwrap());
    store.settle(in_flight, retry(HOUR)).await;
    until_moved(&store).await;
    for id in [first, second] {
        assert_eq!(
            store.deliveries(id).await[0].code.as_deref(),
            Some("TenantRemoved")
        );
    }
}

async fn a_pause_follows_a_tenant_to_a_shared_sink_and_stops_no_other(mut store: Fixture) {
    let shared = source("github", "main=1");
    let router = start(
        &store.store,
        shared.clone().with_tenant("acme", sinks("own=2")),
    )
    .await;
    store.set_paused("own", true).await.unwrap();
    let paused = store.add(hook_of("acme", "github", "{}", &["own"])).await;
    let other = store
        .add(hook_of("globex", "github", "{}", &["main"]))
        .await;
    reload(&router, shared.with_shared_tenant("acme")).await;
    until_moved(&store).await;
    drop(router);

    store.restart(|_| {}).await;
    assert!(store.paused_tenants().await.unwrap().contains_key("acme"));
    assert_eq!(ids(&store.claim(1).await), [other]);
    store.set_tenant_paused("acme", false).await.unwrap();
    let due = store.claim(1).await;
    assert_eq!((ids(&due), names(&due)), (vec![paused], vec!["main"]));
}
