//! A program like `examples/embedded.rs`, which makes no call for routing.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, Stop};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{RouteChange, RouteTable, TenantRoutes};
use dispatcher::store::{NewHook, Settings};
use dispatcher::{Config, Store};
use sink_testkit::doubles::RecordingSink;
use tokio::time::Instant;

use super::fixture::Host;
use crate::support::stores::{on_both_stores, store_url};
use crate::support::{Workplace, server_with, sqs_sink, stored_bodies};
use crate::wait::{HANG_TIMEOUT, until};

struct Program {
    store: Store,
    routes: Arc<TenantRoutes>,
    engine: Dispatcher<Store>,
}

/// Stores a hook of each of these tenants, and returns a dispatcher that does not run yet.
async fn accept(config: &str, tenants: &[&str]) -> Program {
    let services = HostServices::new().with_environment(|_| None);
    let mut config = Config::parse(config, &Registry::linked().unwrap(), services).unwrap();
    config.settings.route_patience = Duration::from_secs(1);
    let store = Store::open(&config.store.unwrap(), &config.services)
        .await
        .unwrap();
    let routes = Arc::new(TenantRoutes::new(config.routes));
    for tenant in tenants {
        let id = config.services.new_envelope_id();
        let hook = Envelope::new(id, "shop", 1, tenant.to_string()).with_tenant(*tenant);
        let sinks = routes.route(&hook).unwrap().sinks;
        store.keep(NewHook::new(hook, sinks)).await.unwrap();
    }

    let outbox = Arc::new(store.clone());
    let engine = Dispatcher::new(
        outbox,
        Arc::clone(&routes),
        config.services,
        config.settings,
    );
    Program {
        store,
        routes,
        engine,
    }
}

/// Accepts a hook of each of these tenants, and runs until the store has these counts.
pub(super) async fn run(config: &str, tenants: &[&str], pending: i64, dead: i64) {
    let Program { store, engine, .. } = accept(config, tenants).await;
    let stop = Stop::new();
    let settled = async {
        let has_counts = async || (store.counts().pending, store.counts().dead) == (pending, dead);
        tokio::time::sleep(Duration::from_millis(500)).await;
        until("the expected counts", has_counts).await;
        stop.by(Instant::now() + HANG_TIMEOUT);
    };
    tokio::join!(engine.run(stop.clone()), settled);
    store.close().await.unwrap();
}

fn store_in(workplace: &Workplace, url: &str) -> String {
    let folder = workplace.path("");
    url.replace("sqlite:", &format!("sqlite:{}", folder.display()))
}

fn store_settings(workplace: &Workplace, services: &HostServices) -> Settings {
    let config = format!(
        "store.url = '{}'\nsinks.main.kind = 'log'\n\
         sources.shop = {{ verify.type = 'none', sinks = ['main'] }}",
        store_in(workplace, &store_url())
    );
    let config = Config::parse(&config, &Registry::linked().unwrap(), services.clone());
    config.unwrap().store.unwrap()
}

async fn backlogs_follow_the_changes_between_two_runs() {
    let (sqs, workplace) = (
        server_with(&["main", "old", "new"]).await,
        Workplace::new(""),
    );
    let store = store_in(&workplace, &store_url());
    let config = |rest: &str| {
        let sinks = ["main", "old", "new"]
            .map(|name| format!("[sinks.{name}]\n{}", sqs_sink(&sqs.queue_url(name))));
        format!(
            "store.url = '{store}'\nsources.shop = {{ verify.type = 'none', sinks = ['main'] }}\n{rest}\n{}",
            sinks.join("\n")
        )
    };
    let before =
        "dispatch.paused = true\ntenants = { removed.sinks = ['old'], swapped.sinks = ['old'] }";
    run(&config(before), &["removed", "swapped"], 2, 0).await;
    run(&config("tenants.swapped.sinks = ['new']"), &[], 0, 1).await;
    for (queue, expected) in [("main", &[][..]), ("old", &[]), ("new", &["swapped"])] {
        assert_eq!(stored_bodies(&sqs, queue), expected, "{queue}");
    }
}

async fn a_backlog_waits_for_a_tenant_that_is_loaded_late_but_not_for_a_removed_one() {
    let (workplace, services) = (Workplace::new(""), HostServices::new());
    let settings = store_settings(&workplace, &services);

    // All sinks have one name.
    let [shared, late, removed] = [(); 3].map(|()| RecordingSink::new());
    let tenant = |id, sink: &RecordingSink| RouteTable::new().with_tenant(id, [sink.named("main")]);
    let table = RouteTable::new().with_source("shop", [shared.named("main")], Default::default());
    let table = table.merge(tenant("removed", &removed));

    for is_restart in [false, true] {
        let store = Store::open(&settings, &services).await.unwrap();
        let routes = Arc::new(TenantRoutes::new(table.clone()));
        let apply = |change| drop(routes.apply(&change));
        let has_counts = async |pending, dead| {
            let has = async || (store.counts().pending, store.counts().dead) == (pending, dead);
            until("the expected counts", has).await;
        };
        let publish = async |tenant: &str| {
            let hook = services.new_envelope("shop", "{}").with_tenant(tenant);
            let sinks = routes.route(&hook).unwrap().sinks;
            store.keep(NewHook::new(hook, sinks)).await.unwrap();
        };

        let mut paused = DispatchSettings::default();
        paused.paused = true;
        let (outbox, stop) = (Arc::new(store.clone()), Stop::new());
        let engine = Dispatcher::new(outbox, Arc::clone(&routes), services.clone(), paused);
        let application = async {
            if is_restart {
                has_counts(1, 1).await;
                engine.set_paused(false);
                publish("undeclared").await;
                shared.wait_for(1).await;
                apply(RouteChange::set(tenant("late", &late)));
                has_counts(0, 1).await;
            } else {
                publish("removed").await;
                apply(RouteChange::set(tenant("late", &late)));
                publish("late").await;
                apply(RouteChange::set(RouteTable::new()).without_tenant("removed"));
                has_counts(1, 1).await;
            }
            stop.by(Instant::now() + HANG_TIMEOUT);
        };
        tokio::join!(biased; engine.run(stop.clone()), application);
        store.close().await.unwrap();
    }

    let counts = [shared, late, removed].map(|sink| sink.hooks().len());
    assert_eq!(counts, [1, 1, 0]);
}

async fn a_hook_that_is_stored_before_the_dispatcher_runs_follows_no_earlier_move() {
    let (sqs, workplace) = (server_with(&["main", "own"]).await, Workplace::new(""));
    let store = store_in(&workplace, &store_url());
    let config = |shared: &str, tenants: &str| {
        let [main, own] = ["main", "own"].map(|queue| sqs_sink(&sqs.queue_url(queue)));
        format!(
            "store.url = '{store}'\nsources.shop = {{ verify.type = 'none', sinks = ['{shared}'] }}\n\
             {tenants}\n[sinks.{shared}]\n{main}\n[sinks.own]\n{own}"
        )
    };
    let with_own = config("main", "tenants.acme.sinks = ['own']");
    run(&with_own, &[], 0, 0).await;
    run(&config("main", "tenants.acme = {}"), &[], 0, 0).await;

    // The tenant has its sink again, but the program stops before its dispatcher runs.
    let early = accept(&with_own, &["acme"]).await;
    early.store.close().await.unwrap();
    // A hook for the shared sink is not mistaken for a tenant's, although that sink is renamed.
    run(&config("renamed", ""), &["undeclared"], 0, 1).await;

    assert_eq!(stored_bodies(&sqs, "main"), ["undeclared"]);
}

async fn hooks_that_are_stored_before_the_dispatcher_runs_are_not_overtaken() {
    let (workplace, services) = (Workplace::new(""), HostServices::new());
    let settings = store_settings(&workplace, &services);

    // The second run begins as if one hook was stored before the routes were recorded, and the next
    // one between that moment and the first claim.
    for stored_names in [["main"; 2], ["(unrecorded) main", "main"]] {
        let store = Store::open(&settings, &services).await.unwrap();
        for name in stored_names {
            let hook = services.new_envelope("shop", name).with_tenant("acme");
            store
                .keep(NewHook::new(hook, vec![name.into()]))
                .await
                .unwrap();
        }

        let sink = RecordingSink::new();
        let table = RouteTable::new().with_source("shop", [sink.named("main")], Default::default());
        let (outbox, routes) = (Arc::new(store.clone()), Arc::new(TenantRoutes::new(table)));
        let engine = Dispatcher::new(outbox, routes, services.clone(), Default::default());
        let stop = Stop::new();
        let application = async {
            sink.wait_for(stored_names.len()).await;
            stop.by(Instant::now() + HANG_TIMEOUT);
        };
        tokio::join!(engine.run(stop.clone()), application);
        store.close().await.unwrap();

        let hooks = sink.hooks();
        let bodies = hooks.iter().map(|it| it.body().as_ref());
        assert_eq!(Vec::from_iter(bodies), stored_names.map(str::as_bytes));
    }
}

async fn an_unreadable_body_does_not_reach_a_filtered_sink_that_is_not_active() {
    let mut host = Host::start("").await;
    host.stop().await;
    let sink = sqs_sink(&host.sqs.queue_url("new"));
    host.edit_file("[store]", &format!("[sinks.next]\n{sink}\n[store]"));
    host.edit_file(
        r#"["main"]"#,
        "[{ name = 'next', filter.'json.account' = 'a' }]",
    );

    // The routes of the service stay active while a program embeds its store.
    let config = host.workplace.read("dispatcher.toml");
    let config = config.replace(&host.store, &store_in(&host.workplace, &host.store));
    let Program {
        store,
        routes,
        engine,
    } = accept(&config, &[]).await;
    let stop = Stop::new();
    let application = async {
        let hook = HostServices::new().new_envelope("shop", "not JSON");
        let sinks = routes.route(&hook).unwrap().sinks;
        store.keep(NewHook::new(hook, sinks)).await.unwrap();
        until("the hook has ended", async || store.counts().dead == 1).await;
        stop.by(Instant::now() + HANG_TIMEOUT);
    };
    tokio::join!(biased; engine.run(stop.clone()), application);
    store.close().await.unwrap();

    assert!(stored_bodies(&host.sqs, "new").is_empty());
    host.resume().await;
    let hooks = host.get("/v1/hooks?code=UnreadableBody").await;
    assert_eq!(hooks["entries"].as_array().unwrap().len(), 1);
}

on_both_stores!(
    an_unreadable_body_does_not_reach_a_filtered_sink_that_is_not_active,
    hooks_that_are_stored_before_the_dispatcher_runs_are_not_overtaken,
    a_hook_that_is_stored_before_the_dispatcher_runs_follows_no_earlier_move,
    backlogs_follow_the_changes_between_two_runs,
    a_backlog_waits_for_a_tenant_that_is_loaded_late_but_not_for_a_removed_one,
);
