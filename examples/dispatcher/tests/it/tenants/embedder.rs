//! A program like `examples/embedded.rs`, which makes no call for routing.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::TenantRoutes;
use dispatcher::store::NewHook;
use dispatcher::{Config, Store};
use tokio::time::Instant;

use crate::support::stores::{on_both_stores, store_url};
use crate::support::{Workplace, server_with, sqs_sink, stored_bodies};
use crate::wait::{HANG_TIMEOUT, until};

/// Accepts a hook of each of these tenants, and runs until the store has these counts.
pub(super) async fn run(config: &str, tenants: &[&str], pending: i64, dead: i64) {
    let services = HostServices::new().with_environment(|_| None);
    let config = Config::parse(config, &Registry::linked().unwrap(), services).unwrap();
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
    let engine = Dispatcher::new(
        Arc::new(store.clone()),
        routes,
        config.services,
        config.settings,
    );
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

async fn backlogs_follow_the_changes_between_two_runs() {
    let (sqs, workplace) = (
        server_with(&["main", "old", "new"]).await,
        Workplace::new(""),
    );
    let store = store_url().replace(
        "sqlite:",
        &format!("sqlite:{}", workplace.path("").display()),
    );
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

on_both_stores!(backlogs_follow_the_changes_between_two_runs,);
