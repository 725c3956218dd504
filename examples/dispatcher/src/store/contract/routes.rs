//! What a route change or a tenant's pause does to pending deliveries.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{DueDelivery, End};
use dispatch_api::filter::Filter;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::routes::{DeliveryOptions, NamedSink, RouteChange, RouteTable, TenantRoutes};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::fixture::{
    Fixture, HOUR, ORDERED, delivered, hook_of, ids, new_id, retry, transient, with_key,
};
use super::swaps::Endpoint;
use crate::model::{ConfigKey, Kept};
use crate::routing::{Change, PAGE};
use crate::store::{Key, Store};
use crate::wait::until;

on_both_stores!(
    renamed_sinks_keep_their_backlog_and_pause_across_a_restart,
    a_swap_ends_backoffs_whether_or_not_the_name_changes,
    a_failed_head_stays_ahead_of_its_key,
    only_the_changed_source_leaves_a_shared_lane,
    a_preview_predicts_what_is_moved_and_filtered,
    a_removed_tenant_is_dead_lettered_although_paused_or_in_flight,
    a_pause_follows_a_tenant_to_a_shared_sink_and_stops_no_other,
    only_a_backlog_that_its_pause_can_follow_leaves_a_paused_sink,
    a_requeued_delivery_leaves_a_paused_former_sink_after_a_restart,
    requeued_deliveries_move_in_the_order_of_their_hooks,
    a_requeue_does_not_keep_waking_a_program_without_a_dispatcher,
    a_backlog_follows_swaps_back_to_earlier_sinks_and_records_each_move,
    retention_counts_from_the_time_at_which_a_delivery_was_filtered_out,
    a_deleted_tenant_leaves_no_dedupe_key_or_hook_to_its_successor,
    a_deletion_takes_the_hooks_accepted_meanwhile_unless_the_name_is_in_use_again,
);

/// `a=1 b=2`: the sinks `a` and `b`, with the destinations 1 and 2.
pub(super) fn sinks(text: &str) -> Vec<NamedSink> {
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

pub(super) fn source(id: &str, text: &str) -> RouteTable {
    RouteTable::new().with_source(id, sinks(text), HeaderForwarding::Default)
}

/// The routes of `serve`, without its dispatcher.
pub(super) struct Serving {
    store: Store,
    pub(super) routes: Arc<TenantRoutes>,
}

impl Serving {
    pub(super) async fn start(store: &Store, table: RouteTable) -> Self {
        let serving = Self {
            store: store.clone(),
            routes: Arc::new(TenantRoutes::new(RouteTable::new())),
        };
        serving.reload(table).await;
        serving
    }

    pub(super) async fn reload(&self, table: RouteTable) {
        let router = self.store.router();
        router
            .apply(&self.routes, &replace_all(table))
            .await
            .unwrap();
        router.step_now().await;
    }
}

fn replace_all(table: RouteTable) -> Change {
    Change {
        routes: RouteChange::replace_all(table),
        ..Change::default()
    }
}

async fn transfers(store: &Fixture) -> usize {
    store.router().step_now().await;
    store.router().rollout().await.unwrap().transfers
}

async fn until_moved(store: &Fixture) {
    until("all transfers end", async || transfers(store).await == 0).await;
}

/// The ids of their sinks.
fn names(due: &[DueDelivery<Key>]) -> Vec<&str> {
    due.iter().map(|due| &*due.sink).collect()
}

async fn renamed_sinks_keep_their_backlog_and_pause_across_a_restart(mut store: Fixture) {
    drop(Serving::start(&store.store, source("github", "a=1 b=2")).await);
    store.set_paused("b", true).await.unwrap();
    store
        .add(hook_of("acme", "github", "{}", &["a", "b"]))
        .await;
    store.settle(store.claim(1).await, delivered()).await;

    store.restart(|_| {}).await;
    let _router = Serving::start(&store.store, source("github", "y=2 x=1")).await;
    until_moved(&store).await;
    store.claim(0).await;
    store.set_paused("y", false).await.unwrap();
    let due = store.claim(1).await;
    assert_eq!(names(&due), ["b"]);
    assert_eq!(store.deliveries(due[0].envelope.id()).await[1].sink, "y");
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_with_a_wrong_file_does_not_affect_later_changes() {
    let store = Fixture::postgres().await;
    let router = Serving::start(&store.store, source("github", "a=1")).await;
    store.set_paused("a", true).await.unwrap();
    let id = store.add(hook_of("acme", "github", "{}", &["a"])).await;
    let services = dispatch_api::plugin::HostServices::new();
    let stray = Store::open(&store.settings, &services).await.unwrap();
    drop(Serving::start(&stray, source("typo", "a=1")).await);
    assert_eq!(transfers(&store).await, 0);
    stray.close().await.unwrap();

    router.reload(source("github", "b=2")).await;
    until_moved(&store).await;
    assert_eq!(store.deliveries(id).await[0].sink, "b");
    store.claim(0).await;
}

async fn a_swap_ends_backoffs_whether_or_not_the_name_changes(store: Fixture) {
    let router = Serving::start(&store.store, source("github", "a=1")).await;
    store
        .add_ended(hook_of("acme", "github", "{}", &["a"]), retry(HOUR))
        .await;
    for (next, name) in [("a=2", "a#2"), ("b=3", "b")] {
        router.reload(source("github", next)).await;
        until_moved(&store).await;
        let due = store.claim(1).await;
        assert_eq!(names(&due), [name]);
        store.settle(due, retry(HOUR)).await;
    }
    store.expect_counts(1, 1, 0).await;
}

async fn a_failed_head_stays_ahead_of_its_key(store: Fixture) {
    let router = Serving::start(&store.store, source("github", "a=1")).await;
    let hook = |sink| hook_of("acme", "github", "{}", &[sink]);
    let first = store.add(hook("a")).await;
    let in_flight = store.claim(1).await;
    router.reload(source("github", "b=2")).await;
    let second = store.add(hook("b")).await;
    router.reload(source("github", "ordered=3")).await;
    let third = store.add(hook(ORDERED)).await;
    until("the second hook moves", async || {
        transfers(&store).await;
        store.deliveries(second).await[0].sink == ORDERED
    })
    .await;
    // Long enough for a transfer to end, if it wrongly could.
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert_ne!(transfers(&store).await, 0);
    store.claim(0).await;

    store.settle(in_flight, retry(HOUR)).await;
    until_moved(&store).await;
    for id in [first, second, third] {
        let due = store.claim(1).await;
        assert_eq!(ids(&due), [id]);
        store.settle(due, delivered()).await;
    }
}

async fn only_the_changed_source_leaves_a_shared_lane(store: Fixture) {
    let routes = |github| source("github", github).merge(source("stripe", "a=1"));
    let router = Serving::start(&store.store, routes("a=1")).await;
    // Several pages, in two lanes.
    let hooks = (0..900).map(|number| {
        let (tenant, source) = (
            ["acme", "globex"][number % 2],
            ["github", "stripe", "stripe"][number % 3],
        );
        store.add(hook_of(tenant, source, "{}", &["a"]))
    });
    join_all(hooks).await;
    router.reload(routes("b=2")).await;
    until_moved(&store).await;
    assert_eq!(store.backlog_of("acme", None).await.unwrap().pending, 450);
    for due in store.claim(900).await {
        assert_eq!(&*due.sink == "b", due.envelope.source_id() == "github");
    }
}

async fn a_preview_predicts_what_is_moved_and_filtered(store: Fixture) {
    let router = Serving::start(&store.store, source("github", "a=1 b=2")).await;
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
    let own = sinks("own=3").remove(0).with_filter(filter);
    let table = source("github", "a=1 b=2").with_tenant("acme", [own]);
    let moves = store
        .router()
        .preview(&replace_all(table.clone()))
        .await
        .unwrap();
    let mut moves = json!(moves);
    for entry in moves.as_array_mut().unwrap() {
        // The admin API adds these.
        let entry = entry.as_object_mut().unwrap();
        entry.retain(|key, _| !key.contains("destination"));
    }
    assert_eq!(
        moves,
        json!([
            {"from": "a", "to": ["own"], "outcome": "moved", "pending": 2, "dead_letters": 0, "truncated": false},
            {"from": "a", "to": [], "outcome": "filtered", "pending": 1, "dead_letters": 0, "truncated": false},
            {"from": "b", "to": [], "outcome": "filtered", "pending": 1, "dead_letters": 0, "truncated": false},
        ])
    );
    store.expect_counts(4, 0, 0).await;

    router.reload(table).await;
    until_moved(&store).await;
    store.expect_counts(2, 0, 0).await;
    assert_eq!(ids(&store.claim(2).await), hooks[..2]);
    assert!(store.deliveries(hooks[2]).await.is_empty());
}

async fn a_removed_tenant_is_dead_lettered_although_paused_or_in_flight(store: Fixture) {
    let shared = source("github", "main=1");
    let router = Serving::start(
        &store.store,
        shared.clone().with_tenant("acme", sinks("own=2")),
    )
    .await;
    let hook = || hook_of("acme", "github", "{}", &["own"]);
    let first = store.add(hook()).await;
    let in_flight = store.claim(1).await;
    store.set_paused("own", true).await.unwrap();
    let second = store.add(hook()).await;

    router.reload(shared).await;
    assert_ne!(transfers(&store).await, 0);
    store.expect_counts(1, 0, 1).await;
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
    let router = Serving::start(
        &store.store,
        shared.clone().with_tenant("acme", sinks("own=2")),
    )
    .await;
    store.set_paused("own", true).await.unwrap();
    let paused = store.add(hook_of("acme", "github", "{}", &["own"])).await;
    let other = store
        .add(hook_of("globex", "github", "{}", &["main"]))
        .await;
    router.reload(shared.with_shared_tenant("acme")).await;
    until_moved(&store).await;
    drop(router);

    store.restart(|_| {}).await;
    assert!(store.paused_tenants().await.unwrap().contains_key("acme"));
    assert_eq!(ids(&store.claim(1).await), [other]);
    store.set_tenant_paused("acme", false).await.unwrap();
    let due = store.claim(1).await;
    assert_eq!((ids(&due), names(&due)), (vec![paused], vec!["main"]));
}

/// The sources `github`, `crm` and `shop`.
fn three_sources([github, crm, shop]: [&str; 3]) -> RouteTable {
    source("github", github)
        .with_source("crm", sinks(crm), HeaderForwarding::Default)
        .with_source("shop", sinks(shop), HeaderForwarding::Default)
}

async fn only_a_backlog_that_its_pause_can_follow_leaves_a_paused_sink(store: Fixture) {
    let router = Serving::start(&store.store, three_sources(["old=1", "old=1", "busy=2"])).await;
    store.set_paused("old", true).await.unwrap();
    let held = store.add(hook_of("acme", "github", "{}", &["old"])).await;
    let moved = store.add(hook_of("acme", "crm", "{}", &["old"])).await;
    // The pause can pass to `new`, but not to `busy`.
    router
        .reload(three_sources(["busy=2", "new=3", "busy=2"]))
        .await;
    until_moved(&store).await;
    for (id, sink) in [(held, "old"), (moved, "new")] {
        assert_eq!(store.deliveries(id).await[0].sink, sink);
    }
}

async fn a_requeued_delivery_leaves_a_paused_former_sink_after_a_restart(mut store: Fixture) {
    let router = Serving::start(&store.store, three_sources(["old=1", "old=1", "old=1"])).await;
    let hook = |key| with_key(hook_of("acme", "github", "{}", &["old"]), key, HOUR);
    let dead = || End::Dead(transient());
    store.add_ended(hook("duplicated"), dead()).await;
    let resent = store.add_ended(hook("resent"), dead()).await;
    let swapped = || three_sources(["new=2", "old=1", "old=1"]);
    router.reload(swapped()).await;
    until_moved(&store).await;
    drop(router);
    store.set_paused("old", true).await.unwrap();
    store.insert(hook("duplicated")).await.unwrap();
    assert!(store.resend(resent, None, new_id()).await.unwrap());

    store.restart(|_| {}).await;
    let _router = Serving::start(&store.store, swapped()).await;
    until("no marker is left", async || {
        store.router().step_now().await;
        store.rows("SELECT 1 FROM requeued").await.is_empty()
    })
    .await;
    assert_eq!(names(&store.claim(2).await), ["new", "new"]);
}

async fn requeued_deliveries_move_in_the_order_of_their_hooks(store: Fixture) {
    let router = Serving::start(&store.store, source("github", "old=1")).await;
    let hook = |key: usize| {
        let hook = hook_of("acme", "github", "{}", &["old"]);
        with_key(hook, &key.to_string(), HOUR)
    };
    let insert_all = || join_all((0..=PAGE).map(|key| store.insert(hook(key))));
    insert_all().await;
    let all = Default::default();
    store.dead_letter(&all, None).await.unwrap();
    router.reload(source("github", "new=2")).await;
    until_moved(&store).await;
    insert_all().await;

    store.router().step_now().await;
    let sinks = store.rows("SELECT sink FROM deliveries ORDER BY hook");
    let sinks = Vec::from_iter(
        sinks
            .await
            .iter()
            .map(|it| it.get::<String>("sink").unwrap()),
    );
    assert_eq!(sinks, [vec!["new"; PAGE], vec!["old"]].concat());
}

async fn a_requeue_does_not_keep_waking_a_program_without_a_dispatcher(store: Fixture) {
    let hook = || with_key(hook_of("acme", "github", "{}", &["a"]), "event", HOUR);
    store.add_ended(hook(), End::Dead(transient())).await;
    store.insert(hook()).await.unwrap();
    let wait = || timeout(Duration::from_millis(50), store.router().state.wait());
    _ = wait().await;
    wait().await.unwrap_err();
}

async fn a_backlog_follows_swaps_back_to_earlier_sinks_and_records_each_move(store: Fixture) {
    let router = Serving::start(&store.store, source("github", "a=1")).await;
    let id = store.add(hook_of("acme", "github", "{}", &["a"])).await;
    for next in ["b=2", "a=1", "b=2", "a=1"] {
        router.reload(source("github", next)).await;
        until_moved(&store).await;
        store.expect_counts(1, 0, 0).await;
    }
    let history = store.hook(id).await.unwrap().unwrap().reroutes;
    let sinks = Vec::from_iter(history.iter().map(|entry| &*entry.sink));
    assert_eq!(sinks, ["a", "b", "a", "b"]);
    store.settle(store.claim(1).await, delivered()).await;
}

async fn retention_counts_from_the_time_at_which_a_delivery_was_filtered_out(mut store: Fixture) {
    let keep = Duration::from_secs(2);
    store.restart(|settings| settings.keep = keep).await;
    let router = Serving::start(&store.store, source("github", "a=1")).await;
    let id = store.add(hook_of("acme", "github", "{}", &["a"])).await;
    tokio::time::sleep(keep).await;

    let filter = Filter::parse(&json!({"json.paid": "true"})).unwrap();
    let sinks = [sinks("a=2").remove(0).with_filter(filter)];
    let changed_at = tokio::time::Instant::now();
    router
        .reload(RouteTable::new().with_source("github", sinks, HeaderForwarding::Default))
        .await;
    until_moved(&store).await;
    store.expect_counts(0, 0, 0).await;
    store.expect_deleted(id).await;
    assert!(changed_at.elapsed() >= keep - Duration::from_millis(100));
}

async fn a_deleted_tenant_leaves_no_dedupe_key_or_hook_to_its_successor(store: Fixture) {
    let _router = Serving::start(&store.store, source("github", "a=1")).await;
    let hook = || with_key(hook_of("acme", "github", "{}", &["a"]), "event", HOUR);
    let old = store.add(hook()).await;
    store.delete_tenant("acme").await.unwrap();
    store.router().refresh().await.unwrap();
    let new = store.add(hook()).await;
    for (id, has_ended) in [(old, true), (new, false)] {
        let number = store.sequence_number(id).await.unwrap().unwrap();
        assert_eq!(store.router().state.has_ended("acme", number), has_ended);
    }
}

async fn a_deletion_takes_the_hooks_accepted_meanwhile_unless_the_name_is_in_use_again(
    store: Fixture,
) {
    let _router = Serving::start(&store.store, source("github", "a=1")).await;
    for (tenant, is_taken) in [("vacant", true), ("reused", false), ("stored", false)] {
        store.begin_erasure(tenant).await.unwrap();
        match tenant {
            "reused" => store.reuse_name(tenant).await.unwrap(),
            "stored" => store.put(&ConfigKey::tenant(tenant), "secret").await,
            _ => {}
        }
        // The hook's time is before the deletion, so a node that learns of that now would reject it.
        store.router().refresh().await.unwrap();
        let hook = || with_key(hook_of(tenant, "github", "{}", &["a"]), "event", HOUR);
        let id = store.add(hook()).await;
        store.complete_deletion(tenant, true).await.unwrap();

        store.router().refresh().await.unwrap();
        let number = store.sequence_number(id).await.unwrap().unwrap();
        let erasures = store.unfinished_erasures().await.unwrap();
        let erasure = erasures.iter().find(|it| it.tenant == tenant).unwrap();
        let taken = [
            store.router().state.has_ended(tenant, number),
            number <= erasure.cutoff.last_hook,
            store.insert(hook()).await.unwrap() == Kept::New,
        ];
        assert_eq!(taken, [is_taken; 3], "{tenant}");
    }
}
