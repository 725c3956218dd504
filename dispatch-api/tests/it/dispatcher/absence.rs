//! Tests the deliveries of a sink, tenant or source that the routes lack.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{End, MemoryOutbox, UNROUTED};
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::routes::{RouteChange, RouteTable, TenantRoutes};
use tokio::time::{Instant, sleep};

use crate::support::{Running, SECOND, Scripted, hook, named, settings, start, stored, table};

/// What the dispatcher's routes go through before it finds the delivery.
#[derive(Clone, Copy, Debug)]
enum Past {
    Nothing,
    /// The tenant is declared with the shared sink.
    Shared,
    /// The tenant has the sink `other`.
    Other,
    /// The tenant had the sink `own`, and was removed.
    Removed,
    /// The tenant had the sink `own`, and was moved to the shared sink.
    MovedToShared,
    /// The tenant had the sink `own` when the routes were drained.
    Drained,
    /// The routes have the history of an earlier run, with the shared sink `old` and the tenant.
    Restored,
    /// The source uses its own sinks for every tenant.
    KeepingSource,
    /// The source has no sinks.
    NoSharedSink,
    NoSource,
    RemovedSource,
}

struct Sinks {
    shared: Arc<Scripted>,
    own: Arc<Scripted>,
}

impl Past {
    async fn play(self, routes: &TenantRoutes, sinks: &Sinks) {
        let sink = |name| named(name, &Scripted::new(|_| (SECOND, stored())));
        let set = |table| drop(routes.apply(&RouteChange::replace_all(table)));
        let shared = table([named("main", &sinks.shared)]);

        if let Self::Removed | Self::MovedToShared | Self::Drained | Self::RemovedSource = self {
            set(shared.clone().with_tenant("acme", [sink("own")]));
        }
        if let Self::Drained = self {
            routes.drain(Instant::now()).await;
        }
        if let Self::Restored = self {
            let earlier = table([sink("old")]).with_tenant("acme", [sink("own")]);
            let plan = routes.snapshot().plan(&RouteChange::set(earlier));
            routes.restore(plan.updates.into_iter().map(|it| (it.id, it.history)));
        }

        set(match self {
            Self::Nothing | Self::Removed | Self::Drained | Self::Restored => shared,
            Self::Shared | Self::MovedToShared => shared.with_shared_tenant("acme"),
            Self::Other => shared.with_tenant("acme", [named("other", &sinks.own)]),
            Self::KeepingSource => shared.with_own_sinks("github"),
            Self::NoSharedSink => table([]),
            Self::NoSource | Self::RemovedSource => RouteTable::new(),
        });
    }
}

/// Returns where the delivery has ended, and after how many minutes.
async fn outcome(running: &Running, sinks: &Sinks) -> (String, u64) {
    let began = Instant::now();
    while !running.outbox.is_empty() && began.elapsed() < 3_600 * SECOND {
        sleep(SECOND).await;
    }

    let mut ends = Vec::from_iter(
        running
            .outbox
            .take_dead()
            .into_iter()
            .map(|it| match it.end {
                End::Dead(error) => error.code().to_owned(),
                other => format!("{other:?}"),
            }),
    );
    ends.extend(sinks.shared.calls().iter().map(|_| "shared".to_owned()));
    ends.extend(sinks.own.calls().iter().map(|_| "own".to_owned()));
    (ends.join(" "), began.elapsed().as_secs() / 60)
}

fn sinks() -> Sinks {
    let [shared, own] = [(); 2].map(|()| Scripted::new(|_| (Duration::ZERO, stored())));
    Sinks { shared, own }
}

#[tokio::test(start_paused = true)]
async fn a_delivery_waits_for_what_the_routes_lack_unless_they_know_its_fate() {
    let acme = Some("acme");
    for (past, tenant, stored_for, end, minutes) in [
        (Past::Nothing, acme, "own", "TenantRemoved", 5),
        (Past::Nothing, acme, "main (own)", "TenantRemoved", 5),
        (Past::Nothing, acme, "main", "shared", 0),
        (Past::Nothing, acme, UNROUTED, "shared", 0),
        (Past::Nothing, None, "old", "shared", 5),
        (Past::KeepingSource, acme, "old", "shared", 5),
        (Past::NoSharedSink, acme, "own", "TenantRemoved", 5),
        (Past::Shared, acme, "own", "TenantRemoved", 5),
        (Past::Other, acme, "own", "own", 0),
        (Past::Removed, acme, "own", "TenantRemoved", 0),
        (Past::Removed, acme, UNROUTED, "TenantRemoved", 0),
        (Past::MovedToShared, acme, "own", "shared", 0),
        (Past::Drained, acme, "own", "TenantRemoved", 5),
        (Past::Restored, acme, "own", "TenantRemoved", 5),
        (Past::Restored, acme, "old", "shared", 0),
        (Past::NoSource, acme, "main", "NoRoute", 5),
        (Past::NoSource, acme, UNROUTED, "NoRoute", 5),
        (Past::RemovedSource, acme, "main", "NoRoute", 0),
    ] {
        let (running, sinks) = (
            start(MemoryOutbox::new(), settings(), RouteTable::new()),
            sinks(),
        );
        past.play(&running.routes, &sinks).await;
        // The wait begins when the dispatcher misses the sink, not when it starts.
        sleep(3_600 * SECOND).await;

        let hook = match tenant {
            Some(tenant) => hook(1, tenant),
            None => Envelope::new(EnvelopeId::v7(1, &[0; 10]), "github", 1, "{}"),
        };
        running.outbox.push(&hook, [stored_for]);

        let outcome = outcome(&running, &sinks).await;
        assert_eq!(outcome, (end.to_owned(), minutes), "{past:?}, {stored_for}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hook_that_is_newer_than_its_tenants_move_or_removal_waits_for_the_tenant() {
    for past in [Past::MovedToShared, Past::Removed] {
        let sinks = sinks();
        let running = start(MemoryOutbox::new(), settings(), RouteTable::new());
        past.play(&running.routes, &sinks).await;

        // Another process has given the tenant its sink again.
        running.outbox.push(&hook(1 << 47, "acme"), ["own"]);
        sleep(60 * SECOND).await;
        let tenant = RouteTable::new().with_tenant("acme", [named("other", &sinks.own)]);
        drop(running.routes.apply(&RouteChange::set(tenant)));

        assert_eq!(outcome(&running, &sinks).await, ("own".to_owned(), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn the_hooks_of_all_sources_in_a_lane_share_one_wait() {
    let sinks = sinks();
    let shared = [named("main", &sinks.shared)];
    let routes = table(shared.clone()).with_source("stripe", shared, HeaderForwarding::Default);
    let running = start(MemoryOutbox::new(), settings(), routes);
    for number in 0..3_000 {
        let source = if number < 2_000 { "github" } else { "stripe" };
        let hook = Envelope::new(EnvelopeId::v7(number, &[0; 10]), source, 0, "{}");
        running.outbox.push(&hook.with_tenant("acme"), ["own"]);
    }

    sleep(310 * SECOND).await;
    assert_eq!(running.outbox.take_dead().len(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn the_dead_letter_of_a_renamed_shared_sink_names_the_remedy() {
    let sinks = sinks();
    let running = start(
        MemoryOutbox::new(),
        settings(),
        table([named("main", &sinks.shared)]),
    );
    running.outbox.push(&hook(1, "acme"), ["old"]);
    sleep(301 * SECOND).await;

    let dead = running.outbox.take_dead();
    let End::Dead(error) = &dead[0].end else {
        panic!("{dead:?}");
    };
    assert!(error.text().contains("TenantRoutes::restore"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_delivery_delays_no_hook_of_another_source_at_that_sink() {
    let (sinks, audit) = (sinks(), Scripted::new(|_| (SECOND, stored())));
    let routes = table([named("main", &sinks.shared)]);
    let routes = routes.with_source(
        "stripe",
        [named("audit", &audit)],
        HeaderForwarding::Default,
    );
    let running = start(MemoryOutbox::new(), settings(), routes);
    running.outbox.push(&hook(1, "acme"), ["audit"]);
    sleep(SECOND).await;

    let other = Envelope::new(EnvelopeId::v7(2, &[0; 10]), "stripe", 2, "{}").with_tenant("acme");
    running.outbox.push(&other, ["audit"]);
    sleep(2 * SECOND).await;
    assert_eq!(audit.numbers(), [2]);

    let tenant = RouteTable::new().with_tenant("acme", [named("own", &sinks.own)]);
    drop(running.routes.apply(&RouteChange::set(tenant)));
    assert_eq!(outcome(&running, &sinks).await, ("own".to_owned(), 0));
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_is_missed_again_much_later_gets_a_new_wait() {
    let sinks = sinks();
    let routes = table([named("main", &sinks.shared)]);
    let running = start(MemoryOutbox::new(), settings(), routes);
    for (number, minutes, then) in [(1, 5, 60), (2, 0, 86_400), (3, 5, 0)] {
        running.outbox.push(&hook(number, "acme"), ["own"]);
        let outcome = outcome(&running, &sinks).await;
        assert_eq!(outcome, ("TenantRemoved".to_owned(), minutes), "{number}");
        sleep(then * SECOND).await;
    }
}
