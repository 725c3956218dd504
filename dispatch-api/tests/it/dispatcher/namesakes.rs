//! Tests different sinks that have one name. The public API's randomized test covers those of tenants.

use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::Envelope;
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::plugin::Ordering;
use dispatch_api::routes::{DeliveryOptions, NamedSink, RouteChange, RouteTable, TenantRoutes};
use tokio::time::sleep;

use crate::support::{
    Running, SECOND, Scripted, built, busy, hook, settings, start, stored, table,
};

/// Sinks with equal options are the same sink.
fn out(options: &str, sink: &Arc<Scripted>) -> NamedSink {
    NamedSink::new("out", built(options, sink))
}

fn publish(running: &Running, source: &str, tenant: &str, number: u64) {
    let id = EnvelopeId::v7(number, &[0; 10]);
    let hook = Envelope::new(id, source, number.cast_signed(), "{}").with_tenant(tenant);
    let routed = running.routes.route(&hook).unwrap();
    running.outbox.push(&hook, routed.sinks);
}

#[test]
fn a_stored_name_has_a_suffix_only_while_it_could_mean_another_sink() {
    let sinks = |options: &[&str]| {
        let sink = |options: &&str| out(options, &Scripted::new(|_| (SECOND, stored())));
        Vec::from_iter(options.iter().map(sink))
    };
    let source = |id, options| {
        let table = RouteTable::new().with_source(id, sinks(options), HeaderForwarding::Default);
        RouteChange::set(table)
    };
    let tenant = |id, options| RouteChange::set(RouteTable::new().with_tenant(id, sinks(options)));

    let routes = TenantRoutes::new(RouteTable::new());
    // After each change, the names of the source `a` for an undeclared tenant, and for `acme`.
    for (change, shared, own) in [
        (source("a", &["1"]), "out", "out"),
        (tenant("acme", &["1"]), "out", "out"),
        (tenant("globex", &["3"]), "out", "out"),
        (source("a", &["2"]), "out", "out (own)"),
        (source("b", &["2"]), "out", "out (own)"),
        (source("b", &["1"]), "out (source a)", "out (own)"),
        (source("a", &[]), "", "out"),
        (source("b", &[]), "", "out"),
        (tenant("acme", &["1", "2", "1"]), "", "out, out (2), out"),
    ] {
        drop(routes.apply(&change));
        let names = ["other", "acme"].map(|it| routes.names("a", Some(it)).unwrap().join(", "));
        assert_eq!(names, [shared, own], "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_sinks_of_two_sources_share_a_breaker_only_if_they_are_the_same() {
    for (options, delivered) in [("other", 50), ("down", 0)] {
        let down = Scripted::new(|_| (SECOND / 100, busy()));
        let working = Scripted::new(|_| (SECOND / 100, stored()));
        let routes = table([out("down", &down)]);
        let routes = routes.with_source(
            "stripe",
            [out(options, &working)],
            HeaderForwarding::Default,
        );
        let running = start(MemoryOutbox::new(), settings(), routes);

        (0..100).for_each(|number| publish(&running, "github", "acme", number));
        sleep(600 * SECOND).await;
        (100..150).for_each(|number| publish(&running, "stripe", "acme", number));
        sleep(SECOND).await;

        assert_eq!(working.calls().len(), delivered);
        assert_eq!(&*running.dispatcher.open_breakers()[0].sink, "out");
    }
}

#[tokio::test(start_paused = true)]
async fn two_sinks_of_one_route_each_get_the_hook() {
    let [first, second] = [(); 2].map(|()| Scripted::new(|_| (SECOND, stored())));
    let routes = table([out("1", &first), out("2", &second)]);
    let running = start(MemoryOutbox::new(), settings(), routes);
    publish(&running, "github", "acme", 7);
    sleep(2 * SECOND).await;
    assert_eq!((first.numbers(), second.numbers()), (vec![7], vec![7]));
}

#[tokio::test(start_paused = true)]
async fn a_backlog_follows_its_sink_when_another_source_takes_the_name() {
    let sink = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |_| (SECOND, stored()));
    let other = Scripted::new(|_| (SECOND, stored()));
    for is_restart in [false, true] {
        sink.calls().clear();
        let source = [out("other", &other)];
        let source = RouteTable::new().with_source("stripe", source, HeaderForwarding::Default);
        let mut routes = table([out("first", &sink)]);
        if is_restart {
            routes = routes.merge(source.clone());
        }
        let running = start(MemoryOutbox::new(), settings(), routes);
        (0..30).for_each(|number| running.outbox.push(&hook(number, "acme"), ["out"]));

        sleep(SECOND * 5 / 2).await;
        drop(running.routes.apply(&RouteChange::set(source)));
        publish(&running, "github", "acme", 30);
        sleep(40 * SECOND).await;
        assert_eq!(sink.numbers(), Vec::from_iter(0..=30));
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_keeps_its_order_when_it_leaves_a_sink_that_another_still_has() {
    for leaves_shared in [false, true] {
        // The first request is still in flight at the swap, and then fails.
        let old = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |_| (2 * SECOND, busy()));
        let new = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |_| (SECOND / 50, stored()));
        let routes = match leaves_shared {
            true => table([out("old", &old)]),
            false => table([]).with_tenant("acme", [out("old", &old)]),
        };
        let routes = routes.with_tenant("globex", [out("old", &old)]);
        let running = start(MemoryOutbox::new(), settings(), routes);
        (0..2_000).for_each(|number| publish(&running, "github", "acme", number));
        sleep(SECOND).await;

        let swapped = RouteTable::new().with_tenant("acme", [out("new", &new)]);
        drop(running.routes.apply(&RouteChange::set(swapped)));
        publish(&running, "github", "acme", 2_000);
        sleep(60 * SECOND).await;
        assert_eq!(new.numbers(), Vec::from_iter(0..=2_000), "{leaves_shared}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hold_applies_to_every_sink_with_the_name() {
    let [shared, own] = [(); 2].map(|()| Scripted::new(|_| (SECOND, stored())));
    let mut options = DeliveryOptions::default();
    options.concurrency = NonZeroUsize::new(1);
    let routes = table([out("1", &shared)]);
    let routes = routes.with_tenant("acme", [out("2", &own).with_options(options)]);
    let running = start(MemoryOutbox::new(), settings(), routes);

    let hold = running.dispatcher.hold("out");
    publish(&running, "github", "acme", 1);
    publish(&running, "github", "globex", 2);
    sleep(10 * SECOND).await;
    assert_eq!(running.outbox.len(), 2);

    drop(hold);
    sleep(2 * SECOND).await;
    assert_eq!((own.numbers(), shared.numbers()), (vec![1], vec![2]));
}
