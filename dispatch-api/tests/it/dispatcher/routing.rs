//! Tests how filters, replaced sinks and unavailable routes affect the routing of deliveries.

use std::collections::BTreeMap;
use std::sync::Arc;

use dispatch_api::dispatch::{MemoryOutbox, UNROUTED};
use dispatch_api::filter::Filter;
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::BuiltSink;
use dispatch_api::routes::{
    NamedSink, Reroute, RouteChange, RouteHistory, RouteId, RouteTable, TenantRoutes,
};
use dispatch_api::{Envelope, Field, Outcome, SinkError};
use serde_json::{Value, json};
use sink_sqs::SqsSink;
use tokio::time::sleep;

use crate::support::{
    SECOND, Scripted, built, busy, hook, named, outbox, settings, start, stored, table,
};

/// Parses a route table. In `a=1 b=2 | c=3`, the source has the sinks `a` and `b`, with the
/// destinations 1 and 2, and the tenant `acme` has the sink `c` instead. If nothing follows the
/// bar, `acme` uses the source's sinks.
fn routes(text: &str) -> RouteTable {
    let sink = |text: &str| {
        let (name, destination) = text.split_once('=').unwrap();
        named(name, &Scripted::new(|_| (SECOND, stored()))).with_destination(destination)
    };
    let sinks = |text: &str| text.split_whitespace().map(sink).collect::<Vec<_>>();
    match text.split_once('|') {
        None => table(sinks(text)),
        Some((shared, "")) => table(sinks(shared)).with_shared_tenant("acme"),
        Some((shared, own)) => table(sinks(shared)).with_tenant("acme", sinks(own)),
    }
}

#[test]
fn a_backlog_moves_to_the_same_destination_or_else_to_new_sinks_even_after_restarts() {
    for (versions, expected) in [
        ("a=1 b=2, y=2 x=1", "x"),
        ("b=1 a=1, x=1 y=1", "y"),
        ("a=1 b=2, x=3 y=2", "x"),
        ("a=1 b=2, b=2 x=3 y=4", "x y"),
        ("a=1 b=2, x=3 b=2, x=3 y=4, z=5 y=4", "z"),
        ("b=2, a=1, x=2", "x"),
        ("a=1, x=2, a=3", "Stay"),
        ("a=1, a=1 x=2, x=2", "x or RouteRemoved"),
        ("a=1 b=2, y=2", " or RouteRemoved"),
        ("a=1 b=2, a=1 b=2 | b=2 x=3", "x"),
        ("x=1 y=2 | a=2 b=1, x=1 y=2 |", "y"),
        ("x=1 | a=2, x=1 | b=3, x=1", " or TenantRemoved"),
    ] {
        let running = TenantRoutes::new(RouteTable::new());
        let mut restarted = TenantRoutes::new(RouteTable::new());
        let mut stored = Vec::new();
        for version in versions.split(", ") {
            let change = RouteChange::replace_all(routes(version));
            restarted = TenantRoutes::new(RouteTable::new());
            restarted.restore(stored.clone());
            let updates = restarted.snapshot().plan(&change).updates;
            stored.extend(
                updates
                    .into_iter()
                    .map(|update| (update.id, update.history)),
            );
            drop((running.apply(&change), restarted.apply(&change)));
        }
        for routes in [running, restarted] {
            let outcome = match routes.snapshot().reroute(&hook(1, "acme"), "a") {
                Reroute::Replace(sinks) => sinks.join(" "),
                Reroute::Orphaned(sinks, error) | Reroute::Missing(sinks, error) => {
                    format!("{} or {}", sinks.join(" "), error.code())
                }
                other => format!("{other:?}"),
            };
            assert_eq!(outcome, expected, "{versions}");
        }
    }
}

/// Release 0.1.2 wrote the file for these versions of the routes. It is frozen: if the test fails,
/// fix the code.
#[test]
fn a_stored_history_is_loaded_and_written_unchanged() {
    let frozen = include_str!("../../vectors/route-history-2b231882.json");
    let running = TenantRoutes::new(RouteTable::new());
    let mut written = BTreeMap::new();
    for version in ["a=1 b=2 | c=3", "y=2 x=1 | d=4", "y=2 x=1"] {
        let change = RouteChange::replace_all(routes(version));
        let updates = running.snapshot().plan(&change).updates;
        written.extend(updates.into_iter().map(|it| (it.id, it.history)));
        drop(running.apply(&change));
    }
    let written: Vec<_> = written.into_values().collect();
    assert_eq!(json!(written), frozen.parse::<Value>().unwrap());

    let loaded: Vec<RouteHistory> = serde_json::from_str(frozen).unwrap();
    assert_eq!(loaded, written);
    let ids = [
        RouteId::Source("github".into()),
        RouteId::Tenant("acme".into()),
    ];
    let restarted = TenantRoutes::new(RouteTable::new());
    restarted.restore(ids.into_iter().zip(loaded));
    drop(restarted.apply(&RouteChange::replace_all(routes("y=2 z=1"))));
    let reroute = restarted.snapshot().reroute(&hook(1, "globex"), "a");
    assert!(
        matches!(&reroute, Reroute::Replace(sinks) if sinks.join(" ") == "z"),
        "{reroute:?}"
    );
}

/// Release 0.1.2 wrote `route-history-defaults-2b231882.json` for the same sinks. That file and the
/// expected destinations are frozen.
#[test]
fn default_destinations_are_stable_and_those_of_an_earlier_release_are_recognized() {
    let keyed =
        |name: &str| NamedSink::new(name, built("1", &Scripted::new(|_| (SECOND, stored()))));
    let described = |name: &str| {
        let url = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks";
        NamedSink::new(
            name,
            BuiltSink::new(Arc::new(SqsSink::for_queue(url).unwrap())),
        )
    };
    let first = RouteChange::replace_all(table([keyed("a"), described("b")]));
    let plan = TenantRoutes::new(RouteTable::new()).snapshot().plan(&first);
    let current = json!(plan.updates[0].history);
    let destination = |index: usize| current["sinks"][index]["destination"].as_str().unwrap();
    assert_eq!(
        [destination(0), destination(1)],
        [
            "735fb2b39911b4a0f80bfd2251ccce1c",
            "cf7d9eb42d6827a6a573755e91cdbae1"
        ]
    );

    let earlier = include_str!("../../vectors/route-history-defaults-2b231882.json");
    for history in [earlier.parse().unwrap(), current.clone()] {
        let restarted = TenantRoutes::new(RouteTable::new());
        let history: RouteHistory = serde_json::from_value(history).unwrap();
        restarted.restore([(RouteId::Source("github".into()), history)]);
        drop(restarted.apply(&RouteChange::replace_all(table([
            described("y"),
            keyed("x"),
        ]))));
        for (former, successor) in [("a", "x"), ("b", "y")] {
            let reroute = restarted.snapshot().reroute(&hook(1, "acme"), former);
            let is_paired = matches!(&reroute, Reroute::Replace(it) if it.join(" ") == successor);
            assert!(is_paired, "{reroute:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_selects_the_same_hooks_at_ingest_when_unrouted_and_after_a_move() {
    let bodies = [
        r#"{"type":"invoice.paid"}"#,
        r#"{"type":"ping","kind":"invoice.paid"}"#,
        r#"{"kind":"invoice.sent"}"#,
        "{}",
        "not JSON",
    ];
    let filter = Filter::parse(&json!({"event_type": {"prefix": "invoice."}})).unwrap();
    for stored_for in [None, Some(UNROUTED), Some("old")] {
        let sink = Scripted::new(|_| (SECOND, stored()));
        let running = start(MemoryOutbox::new(), settings(), routes("old=1"));
        let filtered = table([named("new", &sink).with_filter(filter.clone())]).with_event_type(
            "github",
            ["type", "kind"].map(|path| Field::Json(path.into())),
        );
        drop(running.routes.apply(&RouteChange::set(filtered)));
        for (number, body) in (0..).zip(bodies) {
            let hook = Envelope::new(
                EnvelopeId::v7(number, &[0; 10]),
                "github",
                number as i64,
                body,
            );
            let routed = running.routes.route(&hook).unwrap();
            assert_eq!(routed.undecided.len(), usize::from(body == "not JSON"));
            running.outbox.push(
                &hook,
                stored_for.map_or(routed.sinks, |sink| vec![sink.into()]),
            );
        }
        sleep(5 * SECOND).await;
        assert_eq!(sink.numbers(), [0, 2], "{stored_for:?}");
        assert!(running.outbox.is_empty());
        assert_eq!(running.outbox.take_dead().len(), 1, "{stored_for:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_a_broken_route_stays_pending_until_it_is_fixed() {
    for broken in [
        RouteTable::new().with_tenant("acme", [NamedSink::unavailable("own")]),
        RouteTable::new().with_suspended_tenant("acme"),
        RouteTable::new().with_suspended_source("github", "acme"),
    ] {
        let [shared, own] = [(); 2].map(|()| Scripted::new(|_| (SECOND, stored())));
        let table = table([named("main", &shared)]);
        let running = start(
            outbox([1], "acme", "own"),
            settings(),
            table.clone().merge(broken),
        );
        let new = hook(2, "acme");
        running
            .outbox
            .push(&new, running.routes.route(&new).unwrap().sinks);
        sleep(100_000 * SECOND).await;
        assert_eq!(running.outbox.len(), 2);

        let fixed = table.with_tenant("acme", [named("own", &own)]);
        drop(running.routes.apply(&RouteChange::set(fixed)));
        sleep(2 * SECOND).await;
        assert_eq!((own.numbers(), shared.numbers()), (vec![1, 2], vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_throttle_of_a_replaced_sink_does_not_delay_its_successor() {
    let throttle =
        || SinkError::retry_after(3_600 * SECOND, Outcome::NotStored, "Throttled", "slow down");
    let old = Scripted::new(move |_| (2 * SECOND, Err(throttle())));
    let new = Scripted::new(|_| (SECOND, stored()));
    let running = start(
        outbox(0..8, "acme", "main"),
        settings(),
        table([named("main", &old)]),
    );
    sleep(SECOND).await;
    let swapped = table([NamedSink::new("main", built("other options", &new))]);
    drop(running.routes.apply(&RouteChange::set(swapped)));
    sleep(5 * SECOND).await;
    assert_eq!(new.calls().len(), 8);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_one_tenant_does_not_probe_the_sinks_of_others() {
    let down = Scripted::new(|_| (SECOND / 100, busy()));
    let running = start(
        outbox(0..5_000, "acme", "main"),
        settings(),
        table([named("main", &down)]),
    );
    sleep(100 * SECOND).await;
    let next_probe = || running.dispatcher.open_breakers()[0].until;
    let before = next_probe();
    let other = RouteTable::new().with_tenant("globex", [named("own", &down)]);
    drop(running.routes.apply(&RouteChange::set(other)));
    sleep(SECOND / 100).await;
    assert_eq!(next_probe(), before);
}
