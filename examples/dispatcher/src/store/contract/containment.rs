//! One tenant's trouble costs the others nothing, and a pause costs its deliveries no time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{DrainReport, Guarantees, HostServices};
use dispatch_api::routes::{RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use super::fixture::{
    Fixture, HOUR, NO_LIMITS, dead, delivered, filter, hook, hook_of, new_id, request_of, retry,
    transient,
};
use super::swaps::named;
use crate::database::values;
use crate::model::{NewReplay, QuarantineLimits, Quarantined, ReplayKind, ReplayStart};
use crate::store::newest::MAX_RETRIES_READ;
use crate::wait::until;

on_both_stores!(
    good_hooks_pass_a_run_of_poison_hooks,
    good_hooks_are_found_behind_any_number_of_retries,
    the_retry_of_a_new_hook_passes_a_run_of_poison_hooks,
    a_pause_does_not_count_as_retry_time,
    a_grace_period_is_stored_and_outlasts_a_pause,
    a_claimed_delivery_has_an_age,
    the_retries_of_a_paused_tenant_do_not_age_its_sink,
    a_flood_leaves_other_tenants_room_in_the_quarantine,
    the_replays_of_one_tenant_keep_out_no_other,
    dead_letters_leave_other_tenants_some_history,
);

/// Fails the hooks whose body is `poison` or `forbidden`, and the first request whose body is `flaky`.
/// It counts the requests.
#[derive(Debug, Default)]
struct Picky(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    total: usize,
    successes: usize,
    until_last_success: usize,
    has_seen_flaky: bool,
}

#[async_trait]
impl Sink for Picky {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let mut counts = self.0.lock().unwrap();
        counts.total += 1;
        let is_flaky = **hook.body() == *b"flaky";
        let is_first_flaky = is_flaky && !std::mem::replace(&mut counts.has_seen_flaky, true);
        if is_first_flaky || **hook.body() == *b"poison" {
            return Err(transient());
        }
        if **hook.body() == *b"forbidden" {
            return Err(transient().with_status(403));
        }
        counts.successes += 1;
        counts.until_last_success = counts.total;
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

async fn good_hooks_pass_a_run_of_poison_hooks(store: Fixture) {
    add_hooks(&store, "poison", 1_000).await;
    add_hooks(&store, "good", 50).await;
    expect_good_hooks(&store, 50).await;
}

async fn good_hooks_are_found_behind_any_number_of_retries(store: Fixture) {
    let retries = MAX_RETRIES_READ * 5 / 2;
    // After a 403, first attempts are slow, so only the search can reach the good hooks in time.
    add_hooks(&store, "forbidden", retries).await;
    let tried = store.claim(retries).await;
    add_hooks(&store, "forbidden", 1_000).await;
    add_hooks(&store, "good", 20).await;
    store.settle(tried, retry(Duration::from_millis(100))).await;
    expect_good_hooks(&store, 20).await;
}

async fn the_retry_of_a_new_hook_passes_a_run_of_poison_hooks(store: Fixture) {
    add_hooks(&store, "poison", 1_000).await;
    add_hooks(&store, "flaky", 1).await;
    add_hooks(&store, "poison", 2).await;
    add_hooks(&store, "good", 20).await;
    expect_good_hooks(&store, 21).await;
}

async fn add_hooks(store: &Fixture, body: &str, count: usize) {
    join_all((0..count).map(|_| store.add(hook_of("acme", "github", body, &["main"])))).await;
}

/// They must arrive without most of the poison hooks having been tried.
async fn expect_good_hooks(store: &Fixture, count: usize) {
    let sink = Arc::new(Picky::default());
    let sinks = [named(Arc::<Picky>::clone(&sink), "main", "picky")];
    let routes = RouteTable::new().with_source("github", sinks, HeaderForwarding::Default);
    let dispatcher = Dispatcher::new(
        Arc::new(store.store.clone()),
        Arc::new(TenantRoutes::new(routes)),
        HostServices::new(),
        DispatchSettings::default(),
    );
    tokio::select! {
        _ = dispatcher.run(Stop::new()) => unreachable!("it was not stopped"),
        () = until("the good hooks arrive", async || sink.0.lock().unwrap().successes == count) => {}
    }
    let requests = sink.0.lock().unwrap().until_last_success;
    assert!(requests < 500, "{requests} requests");
}

async fn a_pause_does_not_count_as_retry_time(store: Fixture) {
    let hour = HOUR.as_millis() as i64;
    for tenant in ["acme", "globex"] {
        store
            .add_ended(hook_of(tenant, "github", "{}", &["main"]), retry(HOUR))
            .await;
    }
    let hours_added = async || -> Vec<i64> {
        let rows = store
            .rows("SELECT first_at FROM deliveries ORDER BY tenant")
            .await;
        let first_attempts = rows.iter().map(|row| row.get::<i64>("first_at").unwrap());
        first_attempts.map(|at| at / hour).collect()
    };
    let lengthen = async |sql| store.tamper(sql, values![hour]).await;

    store.set_tenant_paused("acme", true).await.unwrap();
    lengthen("UPDATE tenant_pauses SET at = at - $1").await;
    store.set_tenant_paused("acme", false).await.unwrap();
    assert_eq!(hours_added().await, [1, 0]);

    store.set_paused("main", true).await.unwrap();
    lengthen("UPDATE pauses SET at = at - $1").await;
    for is_paused in [true, false, false] {
        store.set_paused("main", is_paused).await.unwrap();
    }
    assert_eq!(hours_added().await, [2, 1]);

    store.record_delivery_pause(true).await.unwrap();
    lengthen("UPDATE delivery_pause SET at = at - $1").await;
    for is_paused in [true, false, false] {
        store.record_delivery_pause(is_paused).await.unwrap();
    }
    assert_eq!(hours_added().await, [3, 2]);
}

async fn a_grace_period_is_stored_and_outlasts_a_pause(store: Fixture) {
    store.add(hook()).await;
    let mut due = store.claim(1).await;
    due[0].tries.grace_at = Some(7);
    (due[0].tries.attempts, due[0].tries.first_at) = (1, Some(1));
    store.settle(due, retry(Duration::ZERO)).await;
    let due = store.claim(1).await;
    assert_eq!(due[0].tries.grace_at, Some(7));

    store.settle(due, retry(HOUR)).await;
    store.set_paused("main", true).await.unwrap();
    let hour = HOUR.as_millis() as i64;
    store
        .tamper("UPDATE pauses SET at = at - $1", values![hour])
        .await;
    store.set_paused("main", false).await.unwrap();
    let rows = store.rows("SELECT grace_at FROM deliveries").await;
    assert_eq!(rows[0].get::<i64>("grace_at").unwrap() / hour, 1);
}

async fn a_claimed_delivery_has_an_age(mut store: Fixture) {
    store.add(hook()).await;
    let hour = HOUR.as_millis() as i64;
    store
        .tamper("UPDATE deliveries SET due = due - $1", values![hour])
        .await;
    store.restart(|_| {}).await;
    store.claim(1).await;
    let sink = store.overview().await.unwrap().sinks.remove(0);
    let (age, tenant) = sink.oldest_due.unwrap();
    assert_eq!((&*tenant, sink.lanes.due.len()), ("acme", 1));
    assert!(age >= hour - 2_000, "{age}");
}

async fn a_flood_leaves_other_tenants_room_in_the_quarantine(store: Fixture) {
    let request = |tenant: &str| request_of(&hook_of(tenant, "shop", "body", &[]));
    let limits = QuarantineLimits {
        max_source_bytes: 100 * request("a").stored_bytes() as u64,
        is_shared: true,
        ..NO_LIMITS
    };
    for _ in 0..2 {
        let mut stored = Vec::new();
        for tenant in ["a", "b", "c"] {
            let mut count = 0;
            while store.quarantine(request(tenant), &limits).await.unwrap() == Quarantined::Stored {
                count += 1;
            }
            stored.push(count);
        }
        assert_eq!(stored, [50, 11, 8]);
        store
            .delete_quarantined(&filter(json!({})), 100)
            .await
            .unwrap();
    }
}

async fn the_replays_of_one_tenant_keep_out_no_other(store: Fixture) {
    let start = async |tenant: &str, since: i64| {
        let replay = NewReplay {
            kind: ReplayKind::Dlq,
            to: None,
            id: new_id(),
            filter: filter(json!({"tenant": tenant, "since": since})),
            rate: 1,
            max_lag_ms: 100,
        };
        matches!(
            store.start_replay(&replay).await.unwrap(),
            ReplayStart::Created(_)
        )
    };
    for since in 0..17 {
        assert_eq!(start("acme", since).await, since < 16);
    }
    assert!(start("globex", 0).await);
}

async fn dead_letters_leave_other_tenants_some_history(mut store: Fixture) {
    let mut rng = fastrand::Rng::with_seed(1);
    let incompressible = String::from_iter((0..200_000).map(|_| rng.alphanumeric()));
    let large = |tenant| hook_of(tenant, "github", &incompressible, &["main"]);
    for _ in 0..30 {
        store.add_ended(large("acme"), dead()).await;
    }
    until("the backlog is counted", async || {
        store.backlog_bytes("acme") == 6_000_000
    })
    .await;
    store
        .restart(|settings| settings.keep_bytes = 5_000_000)
        .await;
    let mut history = Vec::new();
    for _ in 0..10 {
        history.push(store.add_ended(large("globex"), delivered()).await);
    }
    store.expect_deleted(history[0]).await;
    store.prune().await.unwrap();
    assert!(store.hook(history[9]).await.unwrap().is_some());
}

async fn the_retries_of_a_paused_tenant_do_not_age_its_sink(store: Fixture) {
    store.add_ended(hook(), retry(HOUR)).await;
    let has_age = async || {
        let sinks = store.overview().await.unwrap().sinks;
        sinks
            .iter()
            .any(|sink| sink.counts.scheduled == 1 && sink.oldest_due.is_some())
    };
    until("the retry has an age", &has_age).await;
    store.set_tenant_paused("acme", true).await.unwrap();
    assert!(!has_age().await);
}
